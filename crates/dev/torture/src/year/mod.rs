//! A simulated year: both clocks step through 400 days under light churn (docs/testing.md).
mod churn;
mod clock;
mod growth;
mod members;

use std::time::Duration;

use cli::Flags;
use client::Client;
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest, StatusResponse};

use self::churn::{Churn, PUTS_PER_DAY};
use self::growth::Growth;
use self::members::{Members, Start};
use crate::options::{Options, Requirements};
use crate::site::Site;
use crate::{Command, Mode, Result, sandbox};

const DAYS: u64 = 400;
const DAY_SECONDS: i64 = 24 * 3600;
/// The real time in which the members do what a night has made due, and in which they finish that before the next.
const MORNING: Duration = Duration::from_millis(500);
const EVENING: Duration = Duration::from_millis(500);
const PATIENCE: Duration = Duration::from_secs(30);
/// One for each month, and a few that a busy machine causes.
const ELECTIONS_MAX: u64 = DAYS / 30 + 5;
/// Each counter begins below this, and must end above it.
const BOUNDARY: u64 = 1 << 32;
const START: Start = Start {
    revision: (BOUNDARY - 100 * PUTS_PER_DAY) as i64,
    index: BOUNDARY - 200 * PUTS_PER_DAY,
    term: BOUNDARY - 8,
};

pub static COMMAND: Command = Command {
    usage: "year",
    about: "Steps the clocks of a cluster through 400 days, which takes about ten minutes",
    run: Some(Mode { run, print_names: || () }),
    ..Command::DEFAULTS
};

fn run(flags: &Flags) -> Result<bool> {
    let options = Options::new(flags, Vec::new(), Requirements::DEFAULT)?;
    if sandbox::is_inside() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let outcome = runtime.block_on(live(&options));
        match &outcome {
            Ok(()) => println!("the year has passed"),
            Err(problem) => println!("FAILED: {problem}; logs: {}", options.out.display()),
        }
        return Ok(outcome.is_ok());
    }
    sandbox::check_requirements()?;
    let out = options.create_out_dir()?;
    let mut command = sandbox::command()?;
    clock::preload(&mut command, &out.join("clock"))?;
    sandbox::passes(command.args(["year", "--etcd"]).arg(&options.programs[0].path).arg("--out").arg(out))
}

async fn live(options: &Options) -> Result {
    let members = Members::start(Site::enter(options, options.out.clone())?, &START)?;
    let clients = members.connect()?;
    let first = status(&clients[0]).await?;
    let churn = Churn::start(&clients[0]).await?;
    let mut year = Year { members, clients, churn, growth: Growth::default(), term: first.raft_term };
    for day in 1..=DAYS {
        year.live_day(day).await.map_err(|problem| format!("day {day}: {problem}"))?;
    }

    let last = status(&year.members.connect()?[0]).await?;
    for ((name, first), (_, last)) in counters(&first).into_iter().zip(counters(&last)) {
        println!("{name}: from {first} to {last}");
        if !(first..last).contains(&BOUNDARY) {
            return Err(format!("the {name} has not crossed 2^32").into());
        }
    }
    // Each election puts off the end of the leases, so many of them would leave that unchecked.
    if last.raft_term - first.raft_term > ELECTIONS_MAX {
        return Err(format!("there were {} elections", last.raft_term - first.raft_term).into());
    }
    year.growth.judge()
}

struct Year {
    members: Members,
    clients: Vec<Client>,
    churn: Churn,
    growth: Growth,
    term: u64,
}

impl Year {
    async fn live_day(&mut self, day: u64) -> Result {
        clock::step(DAY_SECONDS)?;
        std::thread::sleep(MORNING);
        let term = status(&self.clients[0]).await?.raft_term;
        if std::mem::replace(&mut self.term, term) != term {
            self.churn.note_election(day);
        }
        self.churn.live_day(&self.clients, day).await?;

        if day.is_multiple_of(30) {
            // This renews the certificates in their last 30 days.
            self.members.site.shell("etcdutl init pki")?;
            self.clients = self.members.connect()?;
            self.move_leader().await?;
            println!("day {day}");
        }
        if day.is_multiple_of(100) {
            // Uploads are ten seconds apart.
            clock::step(60)?;
            std::thread::sleep(4 * MORNING);
            self.members.check_backup(churn::PLAIN)?;
        }
        std::thread::sleep(EVENING);
        self.growth.sample(&self.members, &self.clients).await
    }

    async fn move_leader(&self) -> Result {
        let mut ids = Vec::new();
        for client in &self.clients {
            ids.push(status(client).await?.header.unwrap_or_default().member_id);
        }
        let leader = status(&self.clients[0]).await?.leader;
        let at = ids.iter().position(|id| *id == leader).ok_or("there is no leader")?;
        self.clients[at].move_leader(MoveLeaderRequest { target_id: ids[(at + 1) % ids.len()] }).await?;
        Ok(())
    }
}

async fn status(client: &Client) -> Result<StatusResponse> {
    let status = client.status(StatusRequest {}).await?;
    if status.errors.is_empty() { Ok(status) } else { Err(status.errors.join("; ").into()) }
}

fn counters(status: &StatusResponse) -> [(&'static str, u64); 3] {
    let revision = status.header.unwrap_or_default().revision.unsigned_abs();
    [("revision", revision), ("index", status.raft_index), ("term", status.raft_term)]
}
