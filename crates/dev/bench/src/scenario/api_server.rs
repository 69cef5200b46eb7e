//! What a user of Kubernetes waits for: requests through a real API server.
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use benchmark::encryption::{Encryption, Protocol};
use benchmark::load::histogram;
use benchmark::report::Figure;
use benchmark::wire::{Socket, Target};
use cluster::http::Request;
use cluster::{Process, free_port, process};

use super::{Env, quantile_ms};
use crate::{Result, certificates};

const PROGRAM: &str = "kube-apiserver";
const NAMESPACE: &str = "/api/v1/namespaces/default";
const START_MAX: Duration = Duration::from_secs(180);
/// Time for the API server to finish its own first writes.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Creates and gets ConfigMaps of 2 KB, and lists the pods, of which there are none, after each.
pub fn latencies(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let dir = tempfile::tempdir()?;
    let (_server, target) = start(env, dir.path())?;
    let mut socket = Socket::connect(&target, Protocol::Http1)?;

    let mut latencies = [histogram()?, histogram()?, histogram()?];
    for nth in 0..env.options.scaled(100) {
        let object =
            serde_json::json!({"metadata": {"name": format!("c{nth}")}, "data": {"a": "x".repeat(2000)}});
        let calls = [
            ("POST", "configmaps".to_owned(), object.to_string()),
            ("GET", format!("configmaps/c{nth}"), String::new()),
            ("GET", "pods".to_owned(), String::new()),
        ];
        for ((method, path, body), latency) in calls.iter().zip(&mut latencies) {
            let start = Instant::now();
            call(&mut socket, method, &format!("{NAMESPACE}/{path}"), body)?;
            latency.saturating_record(start.elapsed().as_nanos() as u64);
        }
    }

    let names = [
        ["create, p50, ms", "create, p90, ms"],
        ["get, p50, ms", "get, p90, ms"],
        ["list, p50, ms", "list, p90, ms"],
    ];
    let figures = names.into_iter().zip(&latencies).flat_map(|([median, high], latency)| {
        [Figure::less(median, quantile_ms(latency, 0.5)), Figure::less(high, quantile_ms(latency, 0.9))]
    });
    Ok(figures.collect())
}

fn start(env: &Env<'_>, dir: &Path) -> Result<(Process, Target)> {
    if !process::is_installed(PROGRAM) {
        return Err(
            format!("{PROGRAM} is not on the PATH; install kubernetes-server from conda-forge").into()
        );
    }

    certificates::create(dir)?;
    std::fs::write(dir.join("tokens"), "bench,admin,1,system:masters\n")?;
    let endpoints: Vec<_> = env.members().map(|member| format!("http://127.0.0.1:{}", member.port)).collect();

    let port = free_port();
    let mut command = process::command(PROGRAM);
    command.current_dir(dir).args([
        &format!("--etcd-servers={}", endpoints.join(",")),
        &format!("--secure-port={port}"),
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--tls-cert-file=tls.crt",
        "--tls-private-key-file=tls.key",
        "--service-account-issuer=https://localhost",
        "--service-account-key-file=tls.crt",
        "--service-account-signing-key-file=tls.key",
        "--token-auth-file=tokens",
    ]);
    let mut server = Process::spawn_logged(&mut command, &dir.join("log"))?;

    let files = tls::ClientFiles { ca_file: dir.join("ca.crt").display().to_string(), ..Default::default() };
    let target = Target { encryption: Some(Arc::new(Encryption::new(&files)?)), ..port.into() };
    server.wait_until(PROGRAM, START_MAX, |_| {
        Socket::connect(&target, Protocol::Http1).is_ok_and(|mut socket| {
            ["/readyz", NAMESPACE].iter().all(|path| call(&mut socket, "GET", path, "").is_ok())
        })
    })?;

    std::thread::sleep(SETTLE_TIME);
    Ok((server, target))
}

fn call(socket: &mut Socket, method: &str, path: &str, body: &str) -> Result<()> {
    let headers = [("Authorization", "Bearer bench"), ("Content-Type", "application/json")];
    let response = Request::new(method, path).headers(&headers).send_on(socket, body.as_bytes())?;
    if response.status >= 300 {
        return Err(format!("{method} {path}: {}", response.text()).into());
    }
    Ok(())
}
