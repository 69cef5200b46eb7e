//! The sandbox as an operator sees it: a cluster on plain directories, its logs, and a shell with the tools.
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use cluster::{Cluster, Setup, process};

use crate::options::Options;
use crate::sandbox::{self, DIR};
use crate::shaper::Shaper;
use crate::{Result, network};

pub struct Site {
    /// The server under test. Its tools are beside it.
    pub etcd: PathBuf,
    /// The directory for logs and transcripts.
    pub out: PathBuf,
    /// The environment of the shell.
    variables: Vec<(&'static str, String)>,
}

impl Site {
    /// Mounts [`DIR`], so it must be called once, inside the sandbox.
    pub fn enter(options: &Options, out: PathBuf) -> Result<Site> {
        sandbox::mount()?;
        let etcd = options.programs[0].path.clone();
        let path = format!("{}:{}", etcd.with_file_name("").display(), std::env::var("PATH")?);
        Ok(Site { etcd, out, variables: vec![("PATH", path), ("TMPDIR", "/run".into())] })
    }

    /// Returns a cluster whose past is over and whose members are stopped. `etcdctl` in the shell connects to it.
    pub fn create_cluster(&mut self, mut setup: Setup) -> Result<Cluster> {
        let lived = setup.lived.clone();
        setup.hosts = network::create(setup.programs.len())?;
        let mut cluster = Cluster::prepare(setup)?;
        for member in &mut cluster.members {
            member.log = self.out.join(&member.name).with_extension("log");
        }
        cluster.live()?;
        Shaper::new(&lived)?;
        self.variables.extend(cluster.client_variables());
        Ok(cluster)
    }

    /// Returns a command that runs a script in the shell.
    pub fn command(&self, script: &str) -> Command {
        let mut command = process::command("sh");
        command.args(["-c", script]).current_dir(DIR).envs(self.variables.clone());
        command
    }

    /// Runs a script that must succeed, and adds it to the transcript `operator.txt`.
    pub fn shell(&self, script: &str) -> Result<String> {
        self.transcribe("operator", script, &mut self.command(script))
    }

    /// Runs a command that must succeed, and adds `line` and the output to the transcript with this name.
    pub fn transcribe(&self, name: &str, line: &str, command: &mut Command) -> Result<String> {
        let result = sandbox::output(command, "");
        let path = self.out.join(name).with_extension("txt");
        let mut transcript = File::options().append(true).create(true).open(path)?;
        writeln!(
            transcript,
            "$ {line}\n{}",
            result.as_ref().map_or_else(ToString::to_string, String::clone)
        )?;
        result
    }
}

/// Repeats an attempt until it succeeds or `timeout` has passed.
pub fn retry<T>(timeout: Duration, pause: Duration, attempt: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < timeout => std::thread::sleep(pause),
            result => return result,
        }
    }
}
