//! One event on one server, inside a sandbox. All products share the cluster.
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use cluster::{Cluster, Member, process};

use super::Product;
use super::events::{Event, place_leader, start_cluster, wait_healthy};
use super::judge::Outcome;
use crate::Result;
use crate::options::Options;
use crate::record::now_ms;
use crate::sandbox::{self, DIR};

/// The file in `--out` with the outcome of each product.
pub const OUTCOMES_FILE: &str = "outcomes.json";
const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/products");
const START_MAX_MS: u64 = 180_000;
/// A product may notice a lost lease only at its next renewal, so earlier successes do not prove that it survives.
const AFTERMATH_MS: u64 = 12_000;
const RECOVERY_MAX_MS: u64 = 60_000;

pub fn run(options: &Options, event: Event, products: &[Product]) -> Result {
    sandbox::mount()?;
    // Patroni does not run as root, and may be unable to enter the directories above the packages.
    let packages = Path::new(DIR).join("packages");
    std::fs::create_dir(&packages)?;
    process::run(process::command("mount").arg("--bind").arg(super::packages_dir()?).arg(&packages))?;

    let mut machines = start_cluster(&options.programs[0].path, &options.out)?;
    place_leader(&machines.cluster)?;
    let start = |product: &Product| Workload::start(*product, &packages, &machines.cluster, &options.out);
    let mut workloads = products.iter().map(start).collect::<Result<Vec<_>>>()?;
    await_service(&mut workloads)?;

    // The event begins on all servers together, when the input ends.
    println!("the products serve");
    std::io::stdin().read_line(&mut String::new())?;
    // The load of the start may have caused an election.
    place_leader(&machines.cluster)?;
    await_service(&mut workloads)?;

    let start_ms = now_ms();
    (event.stage)(&mut machines)?;
    wait_healthy(&mut machines)?;
    let end_ms = now_ms();

    let mut outcomes = Vec::new();
    for workload in &mut workloads {
        let failure = workload.await_success(end_ms + AFTERMATH_MS, end_ms + RECOVERY_MAX_MS)?;
        outcomes.push(failure.unwrap_or_else(|| Outcome::survived(&workload.successes_ms, start_ms)));
    }
    Ok(std::fs::write(options.out.join(OUTCOMES_FILE), serde_json::to_string(&outcomes)?)?)
}

fn await_service(workloads: &mut [Workload]) -> Result {
    let start_ms = now_ms();
    for workload in workloads {
        if let Some(failure) = workload.await_success(start_ms, start_ms + START_MAX_MS)? {
            return Err(format!("{} does not serve before the event ({failure})", workload.name).into());
        }
    }
    Ok(())
}

/// The running script of a product; see `products/workload.py`.
struct Workload {
    name: &'static str,
    /// Each line of the script, with the time of its arrival.
    lines: Receiver<(u64, String)>,
    successes_ms: Vec<u64>,
}

impl Workload {
    fn start(product: Product, packages: &Path, cluster: &Cluster, out: &Path) -> Result<Workload> {
        let Product { name, script } = product;
        let dir = Path::new(DIR).join(name);
        std::fs::create_dir(&dir)?;

        // PostgreSQL's shared memory would outlive the sandbox without an IPC namespace.
        let mut command = process::command("unshare");
        command.arg("--ipc").arg(packages.join(name).join("bin/python"));
        command
            .arg("-B")
            .arg(Path::new(SCRIPTS).join(script))
            .args(cluster.members.iter().map(Member::endpoint));
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", &dir)
            .env("TMPDIR", &dir)
            .current_dir(&dir);
        command.stdout(Stdio::piped()).stderr(File::create(out.join(format!("{name}.log")))?);
        let output = command.spawn()?.stdout.ok_or("the script has no output")?;

        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(std::io::Result::ok);
            lines.try_for_each(|line| sender.send((now_ms(), line)))
        });
        Ok(Workload { name, lines, successes_ms: Vec::new() })
    }

    /// Waits for a success after `since_ms`. Returns the outcome if none comes.
    fn await_success(&mut self, since_ms: u64, deadline_ms: u64) -> Result<Option<Outcome>> {
        while self.successes_ms.last().is_none_or(|last_ms| *last_ms < since_ms) {
            match self.lines.recv_timeout(Duration::from_millis(deadline_ms.saturating_sub(now_ms()))) {
                Ok((at_ms, line)) if line == "ok" => self.successes_ms.push(at_ms),
                Ok((_, line)) if line == "exited" => return Ok(Some(Outcome::Exited)),
                Err(RecvTimeoutError::Timeout) => return Ok(Some(Outcome::Stuck)),
                _ => return Err(format!("the script of {0} has failed; see {0}.log", self.name).into()),
            }
        }
        Ok(None)
    }
}
