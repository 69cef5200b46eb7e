//! One round: a new cluster under load, episodes of faults, and the checks at the end.
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster::{Setup, process};
use fastrand::Rng;
use history::liveness::Period;
use parking_lot::Mutex;

use crate::clients::{Clients, prefix, put};
use crate::disk::CANARY;
use crate::machines::Machines;
use crate::members::Members;
use crate::options::Options;
use crate::plan::{self, Episode};
use crate::program::memory_limit_bytes;
use crate::record::{Record, now_ms};
use crate::rounds::{Plan, Settings};
use crate::sandbox::{self, DIR};
use crate::{Result, load, network, report};

const TICK: Duration = Duration::from_millis(100);
/// Time for all members to recover without faults. On a busy machine, a repair takes up to a minute.
const RECOVERY_MS: u64 = 180_000;

/// Runs a round inside the sandbox, and returns whether it passed.
pub fn run(options: &Options, settings: &Settings) -> Result<bool> {
    let mut kinds = Vec::new();
    for &kind in &settings.kinds {
        match settings.unmet_requirement(kind, options) {
            Some(reason) => println!("  not tested: {} {reason}", kind.name()),
            None => kinds.push(kind),
        }
    }

    sandbox::mount()?;
    let balsa = options.programs.iter().find(|program| program.is_balsa());
    let etcdutl = balsa.map(|balsa| balsa.path.with_file_name("etcdutl"));
    if let Some(etcdutl) = &etcdutl {
        backup(etcdutl, &["keygen", "backup.key"])
            .map_err(|error| format!("{error}; put Balsa's etcdutl beside etcd"))?;
    }
    let lived = options.lived();
    // All programs must be able to read what the past leaves.
    let oldest = options.programs.iter().min_by_key(|program| program.go_minor.unwrap_or(7));
    let setup = Setup::lived(&oldest.unwrap_or(&options.programs[0]).path, &lived, Path::new(DIR));
    let machines = Machines::create(Setup { flags: options.member_flags.clone(), ..setup }, settings.fs)?;
    network::apply(&[])?;
    if etcdutl.is_some() {
        machines.cluster.give_to_members(&Path::new(DIR).join("backup.key"))?;
    }

    let mut rng = Rng::with_seed(options.seed);
    let episodes = match settings.plan {
        Plan::Random { seconds } => plan::random(&mut rng, &kinds, options.members(), seconds),
        Plan::Tour => plan::tour(&mut rng, &kinds, options.members()),
    };
    let out = options.create_out_dir()?;
    let clients = Clients::new(&machines.cluster)?;
    let record = Mutex::new(Record::default());
    record.lock().acknowledged.extend(machines.cluster.old_keys.clone());
    let members = Members::new(machines, options, &clients, &record);
    let round = Round { members, clients: &clients, record: &record, has_backup: etcdutl.is_some() };
    let result = round.run(episodes, &mut rng);

    let mut record = record.into_inner();
    record.violations.extend(result.err().map(|error| error.to_string()));
    record.check();
    if let Some(etcdutl) = &etcdutl {
        let verified = backup(etcdutl, &["verify", &format!("file://{DIR}/backup"), "--key-file=backup.key"]);
        record.violations.extend(verified.err().map(|error| error.to_string()));
        let limit_bytes = memory_limit_bytes(&lived);
        if record.memory_max_bytes > limit_bytes {
            record.violations.push(format!("a member exceeded --memory-limit-bytes={limit_bytes}"));
        }
    }
    report::write(&record, options, &settings.args(options), &out)?;
    Ok(record.violations.is_empty())
}

/// Fails until the newest timeline of the backup in `store` has a base. Without one, `verify` rightly fails.
pub fn check_newest_base(store: &Path) -> Result {
    let timelines = std::fs::read_dir(store.join("timelines"))?.flatten().map(|entry| entry.file_name());
    let newest = timelines.max().ok_or("it has no timeline")?;
    let mut bases = std::fs::read_dir(store.join(&newest).join("bases"))?.flatten();
    match bases.any(|base| !base.file_name().as_encoded_bytes().starts_with(b".")) {
        true => Ok(()),
        false => Err(format!("timeline {} has no base", newest.display()).into()),
    }
}

fn backup(etcdutl: &Path, args: &[&str]) -> Result<String> {
    sandbox::output(
        process::command(etcdutl).arg("backup").args(args).env("TMPDIR", DIR).current_dir(DIR),
        "",
    )
}

struct Round<'a> {
    members: Members<'a>,
    clients: &'a Clients,
    record: &'a Mutex<Record>,
    has_backup: bool,
}

impl<'a> Round<'a> {
    /// Returns the violation that ended the round early. The members are killed in any case.
    fn run(mut self, episodes: Vec<Episode>, rng: &mut Rng) -> Result {
        let clients = self.clients;
        self.eventually("the cluster did not start", Members::check_recovered)?;
        self.eventually("the first put failed", |_| clients.call(0, |c| c.put(put(CANARY.0, CANARY.1, 0))))?;
        self.record.lock().acknowledged.insert(CANARY.0.into(), CANARY.1.into());
        self.torture(episodes, rng)?;
        self.eventually("leases did not end", |_| {
            match clients.call(0, |c| c.range(prefix(load::LEASED)))?.count {
                0 => Ok(()),
                count => Err(format!("{count} of their keys remain").into()),
            }
        })?;
        self.check_values()?;
        if self.has_backup {
            self.eventually("the backup did not begin", |_| {
                check_newest_base(&Path::new(DIR).join("backup"))
            })?;
        }
        Ok(())
    }

    fn torture(&mut self, episodes: Vec<Episode>, rng: &mut Rng) -> Result {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            load::start(scope, self.clients, self.record, &is_done, rng);
            let result =
                self.calm().and_then(|()| episodes.into_iter().try_for_each(|faults| self.episode(faults)));
            is_done.store(true, Ordering::Relaxed);
            result
        })
    }

    fn episode(&mut self, mut faults: Episode) -> Result {
        let start = now_ms();
        let leader = self.members.leader;
        let count = self.clients.count();
        let seconds = plan::end_ms(&faults).div_ceil(1000);
        for fault in &mut faults {
            fault.member = (leader + fault.member) % count;
            fault.peer = fault.peer.map(|peer| (leader + peer) % count);
            fault.during_ms = start + fault.during_ms.start..start + fault.during_ms.end;
        }

        let names: Vec<String> = faults.iter().map(ToString::to_string).collect();
        println!("{:5} s  m{} leads; for {seconds} s: {}", start / 1000, leader + 1, names.join(", "));
        self.record.lock().note(leader, "leads");

        let to = plan::end_ms(&faults);
        while now_ms() < to {
            self.members
                .inject(faults.iter().filter(|f| f.during_ms.contains(&now_ms())).cloned().collect())?;
            self.tick()?;
        }
        self.members.inject(Vec::new())?;

        let healthy = (0..count).filter(|at| !faults.iter().any(|fault| fault.affects(*at)));
        let members: Vec<u64> = healthy.map(|at| at as u64 + 1).collect();
        if members.len() > count / 2 {
            let from = faults.iter().map(|fault| fault.during_ms.start).max().unwrap_or(to);
            self.record.lock().periods.push(Period { from, to, members });
        }

        self.eventually("the cluster did not recover", Members::check_recovered)?;
        self.calm()?;
        self.members.end_episode()
    }

    /// Leaves a second without faults, in which a member may still exit because of the last ones.
    fn calm(&mut self) -> Result {
        (0..10).try_for_each(|_| self.tick())?;
        self.eventually("the cluster did not stay healthy", Members::check_recovered)
    }

    fn tick(&mut self) -> Result {
        self.members.supervise()?;
        std::thread::sleep(TICK);
        Ok(())
    }

    /// Checks that each member has all acknowledged values, and has applied no write twice.
    fn check_values(&mut self) -> Result {
        let clients = self.clients;
        for at in 0..clients.count() {
            let kvs =
                self.eventually("the last read failed", |_| clients.call(at, |c| c.range(prefix(""))))?.kvs;
            self.record.lock().check_values(at, &kvs)?;
        }
        Ok(())
    }

    fn eventually<T>(&mut self, failure: &str, attempt: impl Fn(&mut Members<'a>) -> Result<T>) -> Result<T> {
        let start = now_ms();
        loop {
            self.tick()?;
            let is_last = now_ms() > start + RECOVERY_MS;
            match attempt(&mut self.members) {
                Ok(value) => return Ok(value),
                Err(error) if is_last => {
                    return Err(format!("{failure} from {start} to {}: {error}", now_ms()).into());
                }
                Err(_) => {}
            }
        }
    }
}
