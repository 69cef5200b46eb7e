//! Three members with the settings of `etcdutl init`, and the commands of their operator.
use std::fs::File;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;

use backend::{Backend, Bucket, schema};
use client::Client;
use cluster::process;
use disk::OsDisk;
use raft::{HardState, Index, Snapshot, Term};
use tls::ClientFiles;
use wal::{SnapshotRecord, Wal};

use crate::Result;
use crate::sandbox::{self, DIR};
use crate::site::Site;

pub const NAMES: [&str; 3] = ["m1", "m2", "m3"];
/// The member that a drill restores.
const SPARE_URL: &str = "http://127.0.0.9:2379";

/// Where the counters of the cluster begin.
pub struct Start {
    pub revision: i64,
    pub index: u64,
    pub term: u64,
}

pub struct Members {
    pub site: Site,
    pub processes: Vec<Child>,
}

impl Members {
    /// Restores the members from the snapshot of an empty one, because only a restore can raise the revision.
    pub fn start(site: Site, start: &Start) -> Result<Members> {
        sandbox::run("ip link set lo up")?;
        let mut members = Members { site, processes: Vec::new() };
        members.site.shell(&format!(
            "mkdir backup && etcdutl init pki m1=127.0.0.1 m2=127.0.0.2 m3=127.0.0.3 --backup-url=file://{DIR}/backup"
        ))?;

        members.with_spare(|| {
            members.site.shell(&format!("etcdctl --endpoints={SPARE_URL} snapshot save empty.db"))
        })?;

        for name in NAMES {
            members.site.shell(&format!(
                "sed 's,/etc/etcd,pki/{name},; s,/var/lib/etcd/,,' pki/{name}/etcd.conf.yml > {name}.yml"
            ))?;
            members.site.shell(&format!(
                "etcdutl snapshot restore empty.db --config-file={name}.yml --bump-revision={} --mark-compacted",
                start.revision
            ))?;
            advance_log(&Path::new(DIR).join(name).join("member"), start)?;
            members.processes.push(members.spawn(name, &[format!("--config-file={name}.yml")])?);
        }

        members
            .site
            .shell(". pki/admin/env && etcdctl endpoint health --command-timeout=60s --dial-timeout=60s")?;
        Ok(members)
    }

    fn spawn(&self, name: &str, flags: &[String]) -> Result<Child> {
        let log =
            File::options().append(true).create(true).open(self.site.out.join(format!("{name}.log")))?;
        Ok(process::command(&self.site.etcd).args(flags).current_dir(DIR).stderr(log).spawn()?)
    }

    /// Runs a further member on the directory `spare` for the time of `action`, and then removes that.
    fn with_spare<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let urls = ["listen", "advertise"].map(|kind| format!("--{kind}-client-urls={SPARE_URL}"));
        let others = ["--data-dir=spare", "--listen-peer-urls=http://127.0.0.9:2380"].map(String::from);
        let mut spare = self.spawn("spare", &[urls, others].concat())?;
        let result = self
            .site
            .shell(&format!(
                "etcdctl --endpoints={SPARE_URL} endpoint health --command-timeout=60s --dial-timeout=60s"
            ))
            .and_then(|_| action());
        spare.kill()?;
        spare.wait()?;
        self.site.shell("rm -r spare")?;
        result
    }

    /// Restores the latest state of the backup, and fails unless its keys below `prefix` are those of the cluster.
    pub fn check_backup(&self, prefix: &str) -> Result {
        self.site.shell(&format!(
            "etcdutl backup restore file://{DIR}/backup --key-file=pki/admin/backup.key --data-dir=spare"
        ))?;
        let get = format!("get --prefix {prefix}");
        let restored =
            self.with_spare(|| self.site.shell(&format!("etcdctl --endpoints={SPARE_URL} {get}")))?;
        match restored == self.site.shell(&format!(". pki/admin/env && etcdctl {get}"))? {
            true => Ok(()),
            false => Err("a restore from the backup has other keys than the cluster".into()),
        }
    }

    /// Returns a client for each member. They have the current certificate, and new connections.
    pub fn connect(&self) -> Result<Vec<Client>> {
        let file = |name: &str| format!("{DIR}/pki/admin/{name}");
        let connect = |number: usize| {
            let mut options = client::Options::new([format!("https://127.0.0.{number}:2379")]);
            let ca_file = file("ca.pem");
            let cert_file = file("root.pem");
            let key_file = file("root.key");
            options.tls = Some(ClientFiles { ca_file, cert_file, key_file, ..ClientFiles::default() });
            Ok(Client::connect_lazily(options)?.with_timeout(Some(super::PATIENCE)))
        };
        (1..=NAMES.len()).map(connect).collect()
    }
}

/// Makes the restored files in `member` look as if they were at a late index and term.
fn advance_log(member: &Path, start: &Start) -> Result {
    let wal_dir = member.join("wal");
    let snap_dir = member.join("snap");
    let index = Index(start.index);
    let term = Term(start.term);
    let record = wal::snapshot_records(&OsDisk, &wal_dir)?.pop().ok_or("the restored log has no snapshot")?;
    let restored = wal::snap::find(&OsDisk, &snap_dir, &record).ok_or("the restored snapshot is missing")?;
    let snapshot = Snapshot { index, term, ..restored };
    wal::snap::save(&OsDisk, &snap_dir, &snapshot)?;

    let (mut wal, _) = Wal::open(Arc::new(OsDisk), &wal_dir, &record, wal::Options::default())?;
    wal.save_snapshot(&SnapshotRecord::from_snapshot(&snapshot))?;
    wal.append(Some(&HardState { term, commit: index, ..HardState::default() }), &[])?;
    wal.close()?;

    let mut database = Backend::open(Arc::new(OsDisk), &snap_dir.join("db"), backend::Options::default())?;
    for (key, value) in [(schema::meta::CONSISTENT_INDEX, start.index), (schema::meta::TERM, start.term)] {
        database.put(Bucket::Meta, key.into(), value.to_be_bytes().to_vec().into());
    }
    database.commit()?;
    Ok(())
}
