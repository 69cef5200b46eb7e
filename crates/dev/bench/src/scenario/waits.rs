//! Waits that a person notices: a login, and the pause while a cluster gets its second voter.
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use benchmark::load::histogram;
use benchmark::report::Figure;
use benchmark::request;
use benchmark::wire::{Client, Event};
use proto::etcdserverpb as pb;

use super::{Env, micros, quantile_ms};
use crate::Result;

const BCRYPT_COST: u32 = 10;
const LOGINS: u64 = 100;
/// Keeps the logins below the rate from which Balsa hashes them again.
const LOGIN_PAUSE: Duration = Duration::from_millis(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub fn login(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let method = |name: &str| format!("/etcdserverpb.Auth/{name}");
    let name = "root".to_owned();
    let password = "secret".to_owned();
    let mut client = Client::connect(env.member.port, 1, false)?;
    client.unary(&method("UserAdd"), &pb::AuthUserAddRequest { name: name.clone(), ..Default::default() })?;
    // The members of the benchmark would hash with a lower cost than the default. Only this call takes a finished hash.
    let hashed_password = STANDARD.encode(bcrypt::hash(&password, BCRYPT_COST)?);
    let change =
        pb::AuthUserChangePasswordRequest { name: name.clone(), hashed_password, ..Default::default() };
    client.unary(&method("UserChangePassword"), &change)?;
    client.unary(
        &method("UserGrantRole"),
        &pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() },
    )?;
    client.unary(&method("AuthEnable"), &pb::AuthEnableRequest {})?;

    let login = pb::AuthenticateRequest { name, password };
    let mut latency = histogram()?;
    client.unary(&method("Authenticate"), &login)?;
    let before = env.member.cost()?;
    for _ in 0..env.options.scaled(LOGINS) {
        std::thread::sleep(LOGIN_PAUSE);
        let start = Instant::now();
        client.unary(&method("Authenticate"), &login)?;
        latency.saturating_record(start.elapsed().as_nanos() as u64);
    }
    let cpu_ms = micros((env.member.cost()? - before).cpu) / 1e3 / latency.len() as f64;
    Ok(vec![
        Figure::less("repeated login, server CPU, ms", cpu_ms),
        Figure::less("repeated login, p50, ms", quantile_ms(&latency, 0.5)),
    ])
}

/// The probes do not wait for each other, because one can be stuck until its timeout.
pub fn growth(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let mut client = Client::connect(env.member.port, 1, true)?;
    let put = prost::Message::encode_to_vec(&pb::PutRequest { key: "growth".into(), ..Default::default() });
    let start = Instant::now();
    env.followers.push(env.member.add_voter()?);

    let mut events = Vec::new();
    for probe in 0.. {
        client.call(0, request::PUT, probe, &put, true);
        client.poll_until(Instant::now() + PROBE_INTERVAL, &mut events)?;
        if events.drain(..).any(|event| matches!(event, Event::Message { .. })) {
            break;
        }
        if start.elapsed() > PAUSE_MAX {
            return Err(format!("no write succeeded for {PAUSE_MAX:?} after the member was added").into());
        }
    }
    let pause = start.elapsed();
    env.followers.iter_mut().try_for_each(crate::member::Member::wait_healthy)?;
    Ok(vec![Figure::less("from `member add` to the next write, ms", micros(pause) / 1e3)])
}
