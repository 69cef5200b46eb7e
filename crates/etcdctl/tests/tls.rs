//! Tests the error messages and exit codes for TLS problems.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::process::Output;
use std::sync::Arc;

use cluster::process;
use tls::{Acceptor, Protocols, Role};
use tokio::net::TcpListener;

/// Starts a TLS server with a self-signed certificate; returns its address and certificate file.
async fn serve(dir: &tempfile::TempDir) -> (String, String) {
    let generated = tls::generate_self_signed(dir.path(), &["127.0.0.1".into()], 1).unwrap();
    let acceptor = Arc::new(Acceptor::new(&generated.files, &Protocols::default(), Role::Client).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((socket, remote)) = listener.accept().await {
            let acceptor = acceptor.clone();
            // Close each session immediately.
            tokio::spawn(async move { acceptor.accept(socket, Some(remote)).await.map(drop) });
        }
    });
    (address, generated.files.cert_file)
}

async fn etcdctl(arguments: String, env_vars: Vec<(&'static str, String)>) -> Output {
    let run = move || {
        let mut command = process::command(env!("CARGO_BIN_EXE_etcdctl"));
        command.args(arguments.split(' ')).envs(env_vars);
        process::output(&mut command, "").unwrap()
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test]
async fn untrusted_server_is_reported_with_the_exit_code_of_the_command() {
    let dir = tempfile::tempdir().unwrap();
    let (address, _) = serve(&dir).await;
    let cause = format!(
        "cannot connect to https://{address}: the server's certificate is not trusted: x509: certificate signed by \
         unknown authority; name the certificate of the CA that issued it with --cacert"
    );
    let snapshot = format!("snapshot save {}", dir.path().join("db").display());
    for (command, code, expected) in [
        ("get a", 1, format!("Error: {cause}\n")),
        ("put a b", 1, format!("Error: {cause}\n")),
        ("watch a", 1, format!("Error: {cause}\n")),
        ("get a --user=root:x", 2, format!("Error: {cause}\n")),
        (
            "endpoint health",
            1,
            format!("is unhealthy: failed to commit proposal: {cause}\nError: unhealthy cluster\n"),
        ),
        ("endpoint status", 1, format!("Failed to get the status of endpoint https://{address} ({cause})\n")),
        (snapshot.as_str(), 5, format!("Error: {cause}\n")),
    ] {
        let output = etcdctl(format!("{command} --endpoints=https://{address}"), Vec::new()).await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.ends_with(&expected), "{command}: {stderr}");
        assert_eq!(output.status.code(), Some(code), "{command}");
    }
}

#[tokio::test]
async fn tls_flags_and_variables_apply_to_endpoints_without_scheme() {
    let dir = tempfile::tempdir().unwrap();
    let (address, certificate) = serve(&dir).await;
    let get = format!("get a --endpoints={address}");
    for (flag, env_vars, expected) in [
        ("", vec![], "requires TLS"),
        (" --insecure-transport=false", vec![], "is not trusted"),
        // The server accepts the session and closes it.
        (" --insecure-skip-tls-verify", vec![], "closes TLS connections after the handshake"),
        ("", vec![("ETCDCTL_CACERT", certificate.clone())], "closes TLS connections after the handshake"),
        (
            "",
            vec![("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true".into())],
            "closes TLS connections after the handshake",
        ),
    ] {
        let output = etcdctl(format!("{get}{flag}"), env_vars.clone()).await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains(expected), "{flag} {env_vars:?}: {stderr}");
        assert_eq!(output.status.code(), Some(1));
    }
}

#[tokio::test]
async fn debug_logs_which_endpoints_were_tried_and_why_they_failed() {
    let dir = tempfile::tempdir().unwrap();
    let (address, _) = serve(&dir).await;
    let closed_address = format!("127.0.0.1:{}", cluster::free_port());
    let output =
        etcdctl(format!("get a --debug --endpoints=https://{closed_address},https://{address}"), Vec::new())
            .await;
    let stderr = String::from_utf8(output.stderr).unwrap();
    let setting = format!("ETCDCTL_ENDPOINTS=[https://{closed_address},https://{address}]\n");
    assert!(stderr.contains(&setting), "{stderr}");
    for (endpoint, reason) in [(closed_address, "connection refused"), (address, "is not trusted")] {
        let endpoint = format!("\"endpoint\":\"https://{endpoint}\"");
        let has_line = |message: &str, reason: &str| {
            stderr.lines().any(|line| [message, &endpoint, reason].iter().all(|part| line.contains(part)))
        };
        assert!(has_line("\"connecting to endpoint\"", ""), "{stderr}");
        assert!(has_line("\"failed to connect to endpoint\"", reason), "{stderr}");
    }
}
