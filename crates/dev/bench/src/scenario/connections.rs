//! New and idle connections.
use super::{DEFERRED_WORK_TIME, Env, micros};
use crate::Result;
use crate::report::Figure;
use crate::request;
use crate::wire::Client;

/// Opens connections with one call each and leaves them idle.
pub fn connect(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let connections = env.options.scaled(1_000) as usize;
    // Warms up the server, so that memory shared by all connections is not counted.
    let _warm_up = open(env.member.port, connections / 10)?;
    let (cost, anonymous) = (env.member.cost()?, env.member.anonymous_bytes()?);
    let _idle = open(env.member.port, connections)?;
    std::thread::sleep(DEFERRED_WORK_TIME);
    let cost = env.member.cost()? - cost;
    let held = env.member.anonymous_bytes()?.saturating_sub(anonymous);
    Ok(vec![
        Figure::less("server CPU, µs per connection", micros(cost.cpu) / connections as f64),
        Figure::less("anonymous, KiB per idle connection", held as f64 / 1024.0 / connections as f64),
    ])
}

fn open(port: u16, connections: usize) -> Result<Vec<Client>> {
    let mut get = Vec::new();
    request::get("none".into(), true, &mut get);
    let mut opened = Vec::with_capacity(connections);
    for _ in 0..connections {
        let mut client = Client::connect(port, 1, false)?;
        client.unary_bytes(request::RANGE, &get)?;
        opened.push(client);
    }
    Ok(opened)
}
