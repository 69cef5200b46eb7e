//! `cargo xtask cluster`: a local cluster with a prompt to kill, pause and disconnect members.
use std::io::BufRead;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster::{Cluster, Setup};

use crate::{Subcommand, Task};

pub static COMMAND: Subcommand = Subcommand {
    usage: "cluster [members]",
    about: "Starts a local cluster, by default of three members, with a prompt for faults",
    run: Some(Task::Own(|_, args| run(args))),
    ..Subcommand::DEFAULTS
};

const HELP: &str = "\
commands (members are 1, 2, 3):
  status               endpoint status of all members
  kill N               SIGKILL                      start N    start again
  stop N               SIGTERM                      pause N, resume N
  cut A B              block traffic from A to B    isolate N  block all traffic of N
  delay A B MS         delay traffic from A to B    heal       remove all blocks and delays
  help, quit           (Ctrl-C also stops all members)";

/// Builds the server and etcdctl, starts the members, and executes commands from standard input.
fn run(args: &[String]) -> crate::Result<()> {
    let count = match args {
        [] => 3,
        [count] => count.parse().map_err(|_| format!("invalid number of members: {count}"))?,
        _ => return Err("the only argument is the number of members".into()),
    };

    let programs = crate::torture::build()?;
    let etcdctl = programs.join("etcdctl");
    let dir = std::env::temp_dir().join(format!("balsa-cluster-{}", std::process::id()));
    let mut cluster =
        Cluster::start(Setup { has_links: true, ..Setup::new(&programs.join("etcd"), count, &dir) })?;
    print_introduction(&cluster, &dir, &etcdctl);

    for line in std::io::stdin().lock().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["quit" | "exit"] => break,
            [] => {}
            words => match execute(&mut cluster, &etcdctl, words) {
                Ok(()) => println!("ok"),
                Err(reason) => println!("{reason}"),
            },
        }
    }

    drop(cluster);
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}

fn print_introduction(cluster: &Cluster, dir: &Path, etcdctl: &Path) {
    println!("{} members are running; their data and logs are in {}", cluster.members.len(), dir.display());
    for (at, member) in cluster.members.iter().enumerate() {
        println!("  {}  clients http://{}  peers {}", at + 1, member.endpoint(), member.peer_url());
    }

    println!("\ntry, in another terminal:");
    println!("  export ETCDCTL_ENDPOINTS={}", cluster.endpoints());
    for line in ["put greeting hello", "get greeting", "endpoint status -w table", "member list -w table"] {
        println!("  {} {line}", etcdctl.display());
    }

    println!("\n{HELP}");
}

fn execute(cluster: &mut Cluster, etcdctl: &Path, words: &[&str]) -> Result<(), String> {
    let count = cluster.members.len();
    let index = |word: &str| match word.parse::<usize>() {
        Ok(number @ 1..) if number <= count => Ok(number - 1),
        _ => Err(format!("invalid member {word}: members are 1 to {count}")),
    };

    match words {
        ["status"] => {
            let args = ["endpoint", "status", "-w", "table", "--endpoints", &cluster.endpoints()];
            Command::new(etcdctl).args(args).status().map_err(|e| e.to_string())?;
        }
        ["kill", n] => cluster.members[index(n)?].kill(),
        ["stop", n] => drop(cluster.members[index(n)?].stop()?),
        ["start", n] if cluster.members[index(n)?].pid().is_some() => {
            return Err("the member is already running".into());
        }
        ["start", n] => cluster.restart(index(n)?)?,
        ["pause", n] => cluster.members[index(n)?].signal("STOP"),
        ["resume", n] => cluster.members[index(n)?].signal("CONT"),
        ["cut", a, b] => cluster.links().cut(index(a)?, index(b)?),
        ["isolate", n] => cluster.links().isolate(index(n)?),
        ["delay", a, b, ms] => {
            let ms = ms.parse().map_err(|_| format!("invalid number of milliseconds: {ms}"))?;
            cluster.links().delay(index(a)?, index(b)?, Duration::from_millis(ms));
        }
        ["heal"] => cluster.links().heal(),
        _ => return Err(HELP.into()),
    }
    Ok(())
}
