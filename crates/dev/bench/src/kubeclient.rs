//! Builds and runs the Go program in `kubeclient/`, which uses the storage code of Kubernetes' API server.
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::Value;

use crate::{Result, certificates};

/// Builds the program beside this one, unless it is up to date.
pub fn build() -> Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name("kubeclient");
    let mut go = Command::new("go");
    go.args(["build", "-C", concat!(env!("CARGO_MANIFEST_DIR"), "/kubeclient"), "-buildvcs=false", "-o"]);
    match go.arg(&program).env("CGO_ENABLED", "0").status() {
        Ok(status) if status.success() => Ok(program),
        Ok(_) => Err("the Go client could not be built; see the message above".into()),
        Err(error) => Err(format!("go: {error}; the scenarios kube138-* need Go 1.27 or later").into()),
    }
}

/// A running client. Killed when dropped.
pub struct KubeClient {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl KubeClient {
    /// Starts the client for members with TLS, and returns when its warm-up has ended.
    pub fn start(mut command: Command, ports: impl Iterator<Item = u16>) -> Result<KubeClient> {
        let endpoints: Vec<_> = ports.map(|port| format!("https://127.0.0.1:{port}")).collect();
        command.arg(format!("--endpoints={}", endpoints.join(","))).args(certificates::tool_flags());
        // The variable is meant for the servers.
        command.env_remove("GOMAXPROCS");

        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("the Go client has no output")?);
        let mut client = KubeClient { child, output };
        client.read_line()?;
        Ok(client)
    }

    /// Waits for the end of the load. Fails if a watch has lost or reordered an event.
    pub fn finish(mut self) -> Result<Report> {
        let report = self.read_line()?;
        if let Some(error) = report["watch_error"].as_str() {
            return Err(error.into());
        }
        Ok(Report(report))
    }

    fn read_line(&mut self) -> Result<Value> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err(
                format!("the Go client ended with {}; see the message above", self.child.wait()?).into()
            );
        }
        Ok(serde_json::from_str(&line)?)
    }
}

impl Drop for KubeClient {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub struct Report(Value);

impl Report {
    /// Returns a field of the summary of an operation, such as `p99_ms`.
    pub fn number(&self, operation: &str, field: &str) -> Result<f64> {
        let number = self.0["operations"][operation][field].as_f64();
        Ok(number
            .ok_or_else(|| format!("the Go client has reported no {field} of {operation}: {}", self.0))?)
    }

    /// Returns the number of failed operations and the first error, if there are any.
    pub fn failures(&self) -> Option<(u64, &str)> {
        self.0["failures"].as_u64().zip(self.0["first_failure"].as_str())
    }
}
