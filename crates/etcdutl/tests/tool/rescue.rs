//! The commands that logs and `diagnostic` print, run as printed on supervised clusters that have lived.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use cluster::lived::{Lived, PREFIX};
use cluster::{Cluster, Setup, process};

use super::fixture::{balsa, etcdctl, etcdutl};

const SETUPS: [&str; 2] = ["supervised,aged,kubeadm", "supervised,aged,init,wal-dir,mounts"];

struct Site {
    cluster: Cluster,
    dir: tempfile::TempDir,
}

fn until<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = std::time::Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(error) => assert!(start.elapsed() < cluster::WAIT_MAX, "{error}"),
        }
        std::thread::sleep(cluster::pause_since(start));
    }
}

impl Site {
    fn start(traits: &str, has_backup: bool) -> Site {
        let lived: Lived = traits.parse().unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("key"), format!("{}=\n", "A".repeat(43))).unwrap();
        let backup = format!(
            "--backup-url=file://{0}/backup --backup-key-file={0}/key --backup-interval=1s",
            dir.path().display()
        );
        let flags = backup.split(' ').filter(|_| has_backup).map(String::from).collect();
        let cluster = Cluster::start(Setup { flags, ..Setup::lived(&balsa(), &lived, dir.path()) }).unwrap();
        Site { cluster, dir }
    }

    /// Runs a script, and answers its question. A supervised member has its database open during each attempt to start,
    /// so a rescue that has refused for this reason is repeated.
    fn sh(&self, script: &str) -> Result<String, String> {
        until(|| match self.sh_once(script) {
            Err(text) if text.contains("is in use; stop") || text.contains("waits for the old database") => {
                Err(text)
            }
            result => Ok(result),
        })
    }

    fn sh_once(&self, script: &str) -> Result<String, String> {
        let path = [etcdutl().with_file_name(""), etcdctl().with_file_name(""), PathBuf::from("/usr/bin")];
        let mut command = process::command("sh");
        command.args(["-c", script]).env("PATH", std::env::join_paths(path).unwrap()).current_dir(&self.dir);
        command.env("XDG_STATE_HOME", self.dir.path());
        process::run_with_input(command.envs(self.cluster.client_variables()), "y\n")
    }

    fn write_last(&self, at: usize) {
        until(|| {
            self.sh(&format!(
                "ETCDCTL_ENDPOINTS={} etcdctl put last write",
                self.cluster.members[at].client_url()
            ))
        });
    }

    /// A follower answers before its own log has the write. A stop saves it.
    fn save_last(&mut self, at: usize) {
        self.write_last(at);
        self.cluster.members[at].stop().unwrap();
        self.cluster.restart(at).unwrap();
    }

    /// Returns the command in the line of `diagnostic` that has `cause`.
    fn advice(&self, cause: &str) -> String {
        let line = until(|| self.sh(&format!("etcdctl diagnostic --command-timeout=2s | grep '{cause}'")));
        line.split('`').nth(1).unwrap().into()
    }

    /// Returns the command in the log of a member that begins with `start`.
    fn logged(&self, at: usize, start: &str) -> String {
        until(|| {
            let log = std::fs::read_to_string(&self.cluster.members[at].log).unwrap();
            let command = log.find(start).and_then(|at| log[at..].split_once(['\'', '"']));
            command.map(|(command, _)| command.into()).ok_or(format!("no advice in {log}"))
        })
    }

    /// Zeroes the first `bytes` of the first member's database, leaves it to its supervisor, and returns the command in its log.
    fn damage(&mut self, bytes: usize) -> String {
        self.cluster.members.iter_mut().for_each(cluster::Member::kill);
        let has_others = self.cluster.members.len() > 1;
        let member = &mut self.cluster.members[0];
        // A repair would look for the others for a minute.
        member.flags.extend(has_others.then(|| "--auto-repair=false".into()));
        let file = std::fs::File::options().write(true).open(member.data_dir.join("member/snap/db")).unwrap();
        file.write_all_at(&vec![0; bytes.min(file.metadata().unwrap().len() as usize)], 0).unwrap();
        self.cluster.spawn(0).unwrap();
        self.logged(0, "etcdutl salvage /")
    }

    fn wait_backed_up(&self, at: usize) {
        until(|| self.sh("etcdutl backup verify file://$PWD/backup --key-file=key"));
        until(|| {
            self.write_last(at);
            self.sh("etcdutl backup log file://$PWD/backup --key-file=key | grep -w last")
        });
    }

    /// Runs a printed `member replace`, and starts the member without files and with the settings that it prints.
    fn replace(&mut self, at: usize, command: &str) {
        self.cluster.members[at].erase().unwrap();
        let settings = until(|| self.sh(&format!("{command} --no-wait")));
        let list =
            settings.split("ETCD_INITIAL_CLUSTER=\"").nth(1).expect(&settings).split('"').next().unwrap();
        let flags = [format!("--initial-cluster={list}"), "--initial-cluster-state=existing".into()];
        self.cluster.members[at].flags.extend(flags);
        self.cluster.spawn(at).unwrap();
        until(|| self.sh(command));
        self.assert_served(0..3);
    }

    /// Stops a member, and starts it with a marker in its directory `member`. It does not repair itself.
    fn mark(&mut self, at: usize, marker: &str) {
        let member = &mut self.cluster.members[at];
        member.kill();
        member.flags.push("--auto-repair=false".into());
        std::fs::write(member.data_dir.join("member").join(marker), "").unwrap();
        self.cluster.spawn(at).unwrap();
    }

    /// Checks that each member in `all` has all data.
    fn assert_served(&self, all: std::ops::Range<usize>) {
        let expected =
            String::from_iter(self.cluster.old_keys.iter().map(|(key, value)| format!("{key}\n{value}\n")));
        for member in &self.cluster.members[all] {
            let get = |what: &str| {
                until(|| {
                    self.sh(&format!(
                        "ETCDCTL_ENDPOINTS={} etcdctl get {what} 2> /dev/null",
                        member.client_url()
                    ))
                })
            };
            assert_eq!(get("last").trim(), "last\nwrite");
            assert!(get(&format!("--prefix {PREFIX}")).trim() == expected.trim());
        }
    }

    /// Lets all machines boot. Only the first may serve, with all data.
    fn assert_rescued(mut self) {
        self.cluster.members[0].kill();
        self.cluster.restart(0).unwrap();
        for at in 1..self.cluster.members.len() {
            self.cluster.spawn(at).unwrap();
            let member = &mut self.cluster.members[at];
            assert!(until(|| member.take_restarts().pop().ok_or("an old member runs".into())).success());
            member.kill();
        }
        self.assert_served(0..1);
    }
}

#[test]
#[ignore = "external: root"]
fn survivor_is_recovered_also_by_a_second_run() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, false)) {
        site.save_last(0);
        site.cluster.members[1..].iter_mut().for_each(cluster::Member::kill);
        let command = site.advice("quorum is lost");
        site.cluster.members[0].kill();
        // This directory stops the exchange after the new database is in place, and before the new log is.
        let obstacle = site.cluster.members[0].wal_path().join("rescue.part");
        std::fs::create_dir(&obstacle).unwrap();
        assert!(site.sh(&command).unwrap_err().contains("run the command again"));
        site.cluster.spawn(0).unwrap();
        until(|| site.sh(&format!("grep 'if it was interrupted' {}", site.cluster.members[0].log.display())));
        std::fs::remove_dir(obstacle).unwrap();
        let other = &site.cluster.members[1];
        let returned = std::net::TcpListener::bind((other.address, other.peer_port)).unwrap();
        assert!(site.sh(&command).unwrap_err().contains("other members are running"));
        drop(returned);
        until(|| site.sh(&command));
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn stale_survivor_gets_the_data_of_the_backup() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, true)) {
        until(|| site.sh("etcdutl backup verify file://$PWD/backup --key-file=key"));
        site.cluster.members[0].kill();
        until(|| {
            site.write_last(1);
            site.sh("etcdutl backup log file://$PWD/backup --key-file=key | grep -w last")
        });
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        site.cluster.spawn(0).unwrap();
        let command = site.advice("the backup has index");
        site.cluster.members[0].kill();
        assert!(
            site.sh(&command.replace("--trust-backup", "< /dev/null"))
                .unwrap_err()
                .contains("nothing was changed")
        );
        site.sh(&format!("{command} < /dev/null")).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn only_member_is_salvaged_while_its_supervisor_restarts_it() {
    for mut site in SETUPS.iter().map(|traits| Site::start(&format!("{traits},one"), false)) {
        site.write_last(0);
        let command = site.damage(8192);
        if let Err(refusal) = site.sh(&command) {
            // The entry that has turned authentication off may be purged.
            assert!(refusal.contains("--accept-loss"), "{refusal}");
            site.sh(&format!("{command} --without-auth")).unwrap();
        }
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn damaged_member_is_salvaged_only_when_the_others_are_down() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, false)) {
        site.save_last(0);
        let preview = site.damage(8192);
        assert!(site.sh(&preview).unwrap().contains("The files end with term"));
        let command = preview.replace("--dry-run", "--in-place --accept-loss");
        let other = &site.cluster.members[1];
        let living = std::net::TcpListener::bind((other.address, other.peer_port)).unwrap();
        assert!(site.sh(&command).unwrap_err().contains("other members are running"));
        drop(living);
        until(|| site.sh(&command));
        // A second run must not forget who was removed.
        site.cluster.members[0].kill();
        site.sh(&command).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn only_member_gets_its_database_from_the_backup_and_its_last_writes_from_the_log() {
    for mut site in SETUPS.iter().map(|traits| Site::start(&format!("{traits},one"), true)) {
        site.wait_backed_up(0);
        until(|| site.sh("etcdctl put after backup"));
        let command = site.damage(usize::MAX);
        site.sh(&command).or_else(|_| site.sh(&format!("{command} --accept-loss --without-auth"))).unwrap();
        // A second run must not prefer the backup to the result of the first.
        site.cluster.members[0].kill();
        site.sh(&format!("{command} --accept-loss --without-auth")).unwrap();
        site.cluster.restart(0).unwrap();
        assert_eq!(until(|| site.sh("etcdctl get after 2> /dev/null")).trim(), "after\nbackup");
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn salvage_takes_a_newer_backup_unless_it_still_grows() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, true)) {
        site.cluster.members[0].kill();
        site.wait_backed_up(1);
        let member = &site.cluster.members[0];
        let preview = format!(
            "etcdutl salvage {} --old-wal-dir={} --backup-url=file://$PWD/backup --key-file=key",
            member.data_dir.display(),
            member.wal_path().display()
        );
        // The others seem lost, and go on writing.
        let names = Vec::from_iter(site.cluster.members[1..].iter().map(|member| member.name.as_str()));
        let writer =
            format!("ETCDCTL_ENDPOINTS={} etcdctl put last write", site.cluster.members[1].client_url());
        let beside_writes = format!(
            "while :; do {writer} > /dev/null 2>&1; sleep 0.2; done & {preview} --in-place --accept-loss --lost={}; \
             status=$?; kill $!; exit $status",
            names.join(",")
        );
        assert!(site.sh(&beside_writes).unwrap_err().contains("the backup still grows"));

        let command = site.damage(8192);
        assert!(site.sh(&command).unwrap().contains("The data is that of the backup"));
        site.sh(&command.replace("--dry-run", "--in-place --accept-loss")).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn only_member_that_knows_of_its_damage_is_salvaged_as_diagnostic_says() {
    for mut site in SETUPS.iter().map(|traits| Site::start(&format!("{traits},one"), false)) {
        site.write_last(0);
        site.cluster.members[0].kill();
        std::fs::write(site.cluster.members[0].data_dir.join("member/snap/db.needs-repair"), "").unwrap();
        site.cluster.spawn(0).unwrap();
        let preview = site.advice("No member that responds is intact");
        site.cluster.members[0].kill();
        assert!(site.sh(&preview).unwrap().contains("The files end with term"));
        site.sh(&preview.replace("--dry-run", "--in-place --accept-loss")).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn member_without_its_files_is_replaced() {
    let mut site = Site::start(SETUPS[1], false);
    site.write_last(0);
    site.cluster.members[2].erase().unwrap();
    site.cluster.spawn(2).unwrap();
    let command = site.logged(2, "etcdctl member replace");
    until(|| site.sh(&command));
    site.assert_served(0..3);
}

#[test]
#[ignore = "external: root"]
fn rebuilt_machines_get_the_data_of_the_backup() {
    for size in [",one", ""] {
        let mut site = Site::start(&format!("{}{size}", SETUPS[1]), true);
        let all = 0..site.cluster.members.len();
        site.wait_backed_up(0);
        site.cluster.members.iter_mut().for_each(|member| member.erase().unwrap());
        all.clone().for_each(|at| site.cluster.spawn(at).unwrap());
        let commands = Vec::from_iter(all.clone().map(|at| site.logged(at, "etcdutl backup restore")));
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        if all.len() > 1 {
            // The file of a first member lists only that one.
            let (tool, rest) = commands[0].split_once('=').unwrap();
            let (file, token) = rest.split_once(' ').unwrap();
            assert!(token.starts_with("--initial-cluster-token=restored-after-timeline-"), "{token}");
            assert!(commands.iter().all(|command| command.ends_with(token)), "{commands:?}");
            let outdated = format!("grep -v '^initial-cluster:' {file} > first.yml && {tool}=first.yml");
            assert!(site.sh(&outdated).unwrap_err().contains(&site.cluster.initial()));
        }
        for command in commands {
            site.sh(&command).unwrap();
        }
        site.cluster.start_all().unwrap();
        site.assert_served(all);
    }
}

#[test]
#[ignore = "external: root"]
fn only_member_without_its_log_is_salvaged() {
    for mut site in SETUPS.iter().map(|traits| Site::start(&format!("{traits},one"), false)) {
        site.write_last(0);
        site.cluster.members[0].stop().unwrap();
        site.sh(&format!("rm {}/*", site.cluster.members[0].wal_path().display())).unwrap();
        site.cluster.spawn(0).unwrap();
        let command = site.logged(0, "etcdutl salvage /");
        assert!(site.sh(&command).unwrap_err().contains("--accept-loss"));
        site.sh(&format!("{command} --accept-loss --without-auth")).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn survivor_beside_rebuilt_machines_is_recovered() {
    let mut site = Site::start(SETUPS[1], false);
    site.save_last(0);
    for at in [1, 2] {
        site.cluster.members[at].erase().unwrap();
        site.cluster.spawn(at).unwrap();
        site.logged(at, "etcdctl member replace");
    }
    let command = site.advice("quorum is lost");
    site.cluster.members.iter_mut().for_each(cluster::Member::kill);
    site.sh(&command).unwrap();
    site.cluster.restart(0).unwrap();
    site.assert_served(0..1);
}

#[test]
#[ignore = "external: root"]
fn probes_of_a_starting_member_do_not_disturb_the_exchange() {
    let mut site = Site::start(&format!("{},one", SETUPS[1]), false);
    site.write_last(0);
    let command = site.damage(8192) + " --accept-loss --without-auth";
    let member = &site.cluster.members[0];
    let dirs = [member.data_dir.join("member"), member.data_dir.join("member/snap"), member.wal_path()];
    let probes = dirs.map(|dir| dir.join(".touch"));
    let (running, ended) = std::sync::mpsc::channel::<()>();
    let prober = std::thread::spawn(move || {
        while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
            probes.iter().for_each(|probe| _ = std::fs::write(probe, ""));
            std::thread::sleep(std::time::Duration::from_micros(100));
            probes.iter().for_each(|probe| _ = std::fs::remove_file(probe));
            std::thread::sleep(std::time::Duration::from_micros(100));
        }
    });
    site.sh(&command).unwrap();
    drop(running);
    prober.join().unwrap();
    site.assert_rescued();
}

#[test]
#[ignore = "external: root"]
fn doubtful_member_is_replaced_as_its_log_says() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, false)) {
        site.write_last(0);
        site.mark(0, "data.banned.false-members");
        site.replace(0, &site.logged(0, "etcdctl member replace"));
    }
}

#[test]
#[ignore = "external: root"]
fn member_with_false_members_is_forced_as_its_log_says() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, false)) {
        site.write_last(0);
        site.cluster.members[0].stop().unwrap();
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        site.mark(0, "data.banned.false-members");
        let advice = site.logged(0, "start this one with ");
        site.cluster.members[0].kill();
        site.cluster.members[0].flags.extend(advice.split(' ').next_back().map(String::from));
        site.cluster.restart(0).unwrap();
        site.assert_served(0..1);
    }
}

#[test]
#[ignore = "external: root"]
fn damaged_survivor_with_later_entries_is_preferred_to_an_intact_one() {
    for mut site in SETUPS.iter().map(|traits| Site::start(&format!("{traits},five"), false)) {
        site.cluster.members[1].kill();
        site.write_last(0);
        site.cluster.members[0].stop().unwrap();
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        site.mark(0, "snap/db.needs-repair");
        site.cluster.spawn(1).unwrap();
        let line =
            until(|| site.sh("etcdctl diagnostic --command-timeout=2s | grep -o 'so first see what.*'"));
        let preview = line.split('\'').nth(1).unwrap();
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        assert!(site.sh(preview).unwrap().contains("The files end with term"));
        site.sh(&preview.replace("--dry-run", "--in-place --accept-loss")).unwrap();
        site.assert_rescued();
    }
}

#[test]
#[ignore = "external: root"]
fn member_that_cannot_be_forced_is_salvaged() {
    for mut site in SETUPS.iter().map(|traits| Site::start(traits, false)) {
        site.write_last(0);
        site.cluster.members[0].stop().unwrap();
        site.cluster.members.iter_mut().for_each(cluster::Member::kill);
        // The member was interrupted after it had recorded a snapshot from the leader.
        let dir = site.cluster.members[0].wal_path();
        let newest = wal::recent_snapshot_records(&disk::OsDisk, &dir).unwrap().pop().unwrap();
        let (log, replay) =
            wal::Unopened::read(std::sync::Arc::new(disk::OsDisk), &dir, &newest, true).unwrap();
        let record = wal::SnapshotRecord { index: raft::Index(newest.index.0 + 100_000), ..newest };
        let mut log = log.open(wal::Options::default()).unwrap();
        log.save_snapshot(&record).unwrap();
        log.append(Some(&replay.hard_state), &[]).unwrap();
        log.sync().unwrap();
        drop(log);

        site.cluster.members[0].flags.push("--force-new-cluster".into());
        site.cluster.spawn(0).unwrap();
        site.logged(0, "cannot force a new cluster");
        let preview = site.logged(0, "etcdutl salvage /");
        site.cluster.members[0].kill();
        site.cluster.members[0].flags.pop();
        assert!(site.sh(&preview).unwrap().contains("The files end with term"));
        site.sh(&preview.replace("--dry-run", "--in-place --accept-loss")).unwrap();
        site.assert_rescued();
    }
}

#[test]
fn removed_member_is_not_taken_for_the_one_that_remains() {
    let dir = tempfile::tempdir().unwrap();
    let flags = vec!["--strict-reconfig-check=false".into()];
    let cluster = Cluster::start(Setup { flags, ..Setup::new(&balsa(), 2, dir.path()) }).unwrap();
    let mut site = Site { cluster, dir };
    let name = &site.cluster.members[0].name;
    let id = until(|| {
        site.sh(&format!("etcdctl member list 2> /dev/null | grep ', {name},' | cut -d, -f1 | grep ."))
    });
    // Of two members, both have saved the removal. Its response may be lost.
    until(|| site.sh(&format!("etcdctl member remove {} 2>&1 | grep 'removed from\\|not found'", id.trim())));
    site.cluster.members[0].kill();
    let command = format!("etcdutl salvage {}", site.cluster.members[0].data_dir.display());
    assert!(
        site.sh(&format!("{command} --dry-run")).unwrap().contains("Other members may have later writes")
    );
    assert!(
        site.sh(&format!("{command} --in-place --accept-loss"))
            .unwrap_err()
            .contains("other members are running")
    );
}
