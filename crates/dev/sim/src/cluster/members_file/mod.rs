//! Hosts that follow a `--members-file`. Only the decisions of the server start, add and remove members in such a run.
//!
//! Host 2 has the name `m2`, one address and one volume. Its successive members have the ids 2, 12, 22 and so on.

mod checks;
mod faults;
mod rounds;
mod unusable;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use membership::List;

use self::rounds::Task;
use super::member::Departure;
use super::world::World;
use crate::boot::member_info;
use crate::process::{Process, Reply};

const HOSTS: u64 = 6;
/// Distance between the ids of one host.
const ID_STRIDE: u64 = 10;
/// [`membership::HOLD_MS`] at the scale of a run.
const HOLD_MS: u64 = 1500;

/// The date in each members file. The wall clock passes it when the cluster has elected its first leader.
const BOOTSTRAP_UNTIL_S: u64 = 1;

fn host_of(id: u64) -> u64 {
    id % ID_STRIDE
}

/// A members file.
#[derive(Clone, Default, PartialEq)]
struct File {
    text: String,
    /// The hosts that its author has listed. An unusable file has none.
    hosts: BTreeSet<u64>,
}

impl File {
    fn new(hosts: BTreeSet<u64>) -> File {
        let line = |host: &u64| format!("m{host}={}\n", member_info(*host).peer_urls[0]);
        let text = String::from_iter(hosts.iter().map(line)) + &List::bootstrap_line(BOOTSTRAP_UNTIL_S);
        File { text, hosts }
    }

    fn parse(&self) -> Option<List> {
        List::parse(self.text.clone().into_bytes()).ok()
    }
}

#[derive(Default)]
struct Host {
    /// The member that the volume has or last had.
    id: u64,
    has_data: bool,
    /// How often its files were lost or made unusable.
    losses: u64,
    file: File,
    /// The file is not updated until this time.
    stale_until_ms: u64,
    down_until_ms: u64,
    /// Another host that answers at this address, and until when.
    stranger: Option<(u64, u64)>,
    task: Task,
}

/// The hosts of a run, and what their operator wants. Empty in a run without a members file.
#[derive(Default)]
pub(super) struct Fleet {
    hosts: BTreeMap<u64, Host>,
    /// All versions of the file, the oldest first.
    versions: Vec<File>,
}

impl Fleet {
    pub fn new(initial_members: u64) -> Fleet {
        let file = File::new((1..=initial_members).collect());
        let host = |id| (id, Host { id, file: file.clone(), ..Host::default() });
        Fleet { hosts: (1..=HOSTS).map(host).collect(), versions: vec![file] }
    }

    pub fn is_used(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns whether the host of a member is up, and has decided to run it.
    pub fn may_start(&self, id: u64, now_ms: u64) -> bool {
        let host = self.hosts.get(&host_of(id));
        host.is_none_or(|host| {
            let is_waiting = !host.has_data || host.task.waiting.has_unusable_files();
            !is_waiting && host.id == id && host.down_until_ms <= now_ms
        })
    }

    pub fn receive(&mut self, id: u64, reply: &Reply) {
        if let Some(host) = self.hosts.get_mut(&host_of(id)) {
            host.task.receive(reply);
        }
    }

    fn host(&mut self, host: u64) -> &mut Host {
        self.hosts.entry(host).or_default()
    }

    fn newest(&self) -> &File {
        &self.versions[self.versions.len() - 1]
    }
}

impl World {
    /// Updates the files, and lets each host do what is due.
    pub fn step_hosts(&mut self) -> Result<(), String> {
        let now_ms = self.now_ms();
        for number in 1..=self.fleet.hosts.len() as u64 {
            let host = &self.fleet.hosts[&number];
            if host.stale_until_ms <= now_ms && host.file != *self.fleet.newest() {
                self.fleet.host(number).file = self.fleet.newest().clone();
            }

            let host = self.fleet.host(number);
            let is_waiting = host.task.waiting.has_unusable_files();
            match self.members.get(&host.id).filter(|_| host.has_data) {
                Some(member) if member.departure == Some(Departure::DiskLost) => {
                    self.summary.lost_volumes += 1;
                    host.losses += 1;
                    host.has_data = false;
                    host.task = Task::default();
                }
                Some(member) if member.departure.is_none() && member.process.is_none() && !is_waiting => {
                    host.task = Task::default();
                }
                Some(member) if member.paused_until_ms > now_ms => {}
                _ if host.down_until_ms > now_ms => host.task = Task::default(),
                _ => self.step_task(number).map_err(|what| format!("host {number}: {what}"))?,
            }
        }
        Ok(())
    }

    fn process_on(&self, host: u64) -> Option<&Process> {
        self.members.get(&self.fleet.hosts[&host].id)?.process.as_ref()
    }

    fn process_on_mut(&mut self, host: u64) -> Option<&mut Process> {
        self.members.get_mut(&self.fleet.hosts[&host].id)?.process.as_mut()
    }
}
