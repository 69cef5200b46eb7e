//! Simulates a cluster: a run of many steps with faults, followed by a phase without faults in which the members must
//! converge.

mod ailments;
mod backup;
mod beginnings;
mod betrayal;
mod bucket;
mod clients;
mod convergence;
mod damage;
mod evidence;
mod faults;
mod full_disk;
mod integrity;
mod link_recovery;
mod locks;
mod member;
mod members_file;
mod membership;
mod messages;
mod network;
mod only_copy;
mod program;
mod quota;
mod raw_damage;
mod sick_minority;
mod transport;
mod wire;
mod world;

use crate::Mutation;
use crate::failure::{Failure, RunError, catch_panic};
use world::World;

/// Configuration of a run. The seed determines everything that happens in it.
#[derive(Clone, Debug)]
pub struct Cluster {
    seed: u64,
    mutation: Option<Mutation>,
    steps: u64,
    has_damage: bool,
    has_backup: bool,
    has_sick_minority: bool,
    has_betrayal: bool,
    has_members_file: bool,
}

/// Statistics of one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Steps of all members.
    pub steps: u64,
    /// Simulated time.
    pub seconds: u64,
    /// Power losses.
    pub crashes: u64,
    /// Other process exits: killed, stopped, failed fsync, full disk.
    pub other_exits: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Streams between members that were stalled, broken or opened twice.
    pub stream_faults: u64,
    /// Writes that were committed at the first attempt after the links had recovered.
    pub writes_after_recovery: u64,
    /// Times that a file became slow or hung.
    pub delayed_files: u64,
    /// Phases with a healthy majority and a sick minority.
    pub sick_minorities: u64,
    /// Times that a client acquired the lock.
    pub locks_acquired: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Times that a member gave up its leader because of true or false evidence.
    pub early_elections: u64,
    /// Committed entries.
    pub entries: u64,
    /// Applied membership changes.
    pub conf_changes: u64,
    /// Attempts to add a learner that the members file lists.
    pub list_additions: u64,
    /// Attempts to promote such a learner.
    pub list_promotions: u64,
    /// Attempts to remove a listed member that has lost its data.
    pub list_replacements: u64,
    /// Attempts to remove a member that the file omits.
    pub list_removals: u64,
    /// Attempts of an omitted leader to hand its leadership over.
    pub list_handovers: u64,
    /// Removed members that were listed again, and have set their files aside.
    pub rejoins: u64,
    /// Volumes that were lost in runs with a members file.
    pub lost_volumes: u64,
    /// Logs and databases that were damaged beyond repair in such runs.
    pub unusable_volumes: u64,
    /// Volumes that were exchanged for an older copy in such runs.
    pub older_volumes: u64,
    /// Attempts to remove a listed member that cannot use its data.
    pub unusable_removals: u64,
    /// Members that have set unusable files aside after their removal.
    pub unusable_rejoins: u64,
    /// Successful reads, puts, deletes and transactions.
    pub replies: u64,
    /// Requests without a response.
    pub unanswered: u64,
    /// Linearizable reads and failed swaps among the replies. Both return the value of a register.
    pub reads: u64,
    /// Snapshots saved by members.
    pub snapshots: u64,
    /// Snapshots received from a leader and installed.
    pub restores: u64,
    /// Batches of entries that a leader has read from its WAL for a follower.
    pub log_reads: u64,
    /// Blocks of the key index that were split.
    pub index_splits: u64,
    /// Steps after which an overdue compaction kept the apply thread.
    pub extended_compaction_turns: u64,
    /// Times that missed entries have waited for a compaction.
    pub deferrals: u64,
    /// Times that a comparison confirmed an intact member.
    pub confirmations: u64,
    /// Times that a comparison found a damaged member.
    pub found_by_comparison: u64,
    /// Starts and steps that failed because of damage that no comparison had found.
    pub found_by_error: u64,
    /// Times that a database was damaged.
    pub damaged_databases: u64,
    /// Snapshots that a leader sent before it knew of its damage.
    pub damaged_snapshots: u64,
    /// Comparisons that could not tell who is right.
    pub disputes: u64,
    /// Losses of synced data that a member has noticed.
    pub betrayals_found: u64,
    /// Losses of synced data that neither the files nor the leader reveal.
    pub betrayals_hidden: u64,
    /// Reads that failed in a trial with raw damage.
    pub refused_reads: u64,
    /// Snapshots that failed in such a trial.
    pub refused_copies: u64,
    /// Entries that stopped the store in such a trial.
    pub refused_entries: u64,
    /// Members that have ended because they came back without entries.
    pub bans: u64,
    /// Members that have remembered a conflict with a leader across a power loss.
    pub only_copies: u64,
    /// Completed repairs.
    pub repairs: u64,
    /// Power losses during repairs.
    pub interrupted_repairs: u64,
    /// States that were restored from a backup and compared with the model.
    pub restored_states: u64,
    /// Objects of a backup that were deleted.
    pub expired_objects: u64,
    /// Events received by watchers.
    pub events: u64,
    /// Watchers cancelled because their start revision was compacted.
    pub compacted: u64,
    /// NOSPACE alarms that a member has cleared after its quota was filled.
    pub alarms_cleared: u64,
    /// Compactions because history nearly filled the quota.
    pub early_compactions: u64,
    /// Leases that expired.
    pub leases_expired: u64,
    /// Successful lease keep-alives.
    pub leases_renewed: u64,
    /// Clusters that `--force-new-cluster` made from the files of one member.
    pub forced_clusters: u64,
    /// Runs that lost their quorum for good.
    pub quorum_lost: u64,
    /// Registers whose history was too concurrent for the linearizability check.
    pub undecided: u64,
}

impl Cluster {
    /// Returns the configuration of a random run.
    #[must_use]
    pub fn new(seed: u64) -> Cluster {
        Cluster {
            seed,
            mutation: None,
            steps: 20_000,
            has_damage: false,
            has_backup: false,
            has_sick_minority: false,
            has_betrayal: false,
            has_members_file: false,
        }
    }

    /// Lets the members compare their data, and damages databases if a quorum remains without one member.
    #[must_use]
    pub fn with_damage(self) -> Cluster {
        Cluster { has_damage: true, ..self }
    }

    /// Lets the members write a continuous backup to a failing store, and restores it.
    #[must_use]
    pub fn with_backup(self) -> Cluster {
        Cluster { has_backup: true, ..self }
    }

    /// Shortens the random phase, and adds one in which a healthy majority must serve its clients.
    #[must_use]
    pub fn with_sick_minority(self) -> Cluster {
        Cluster { has_sick_minority: true, steps: 2000, ..self }
    }

    /// Lets disks lose synced pages, sectors of the log, and whole directories. Not together with other damage.
    #[must_use]
    pub fn with_betrayal(self) -> Cluster {
        Cluster { has_betrayal: true, has_damage: false, ..self }
    }

    /// Lets the members follow a changing members file. With damage, their files also become unusable. Not together
    /// with the other scenarios.
    #[must_use]
    pub fn with_members_file(self) -> Cluster {
        Cluster { has_members_file: true, steps: 40_000, ..self }
    }

    /// Injects a bug.
    #[must_use]
    #[cfg(feature = "mutations")]
    pub fn with_mutation(self, mutation: Mutation) -> Cluster {
        Cluster { mutation: Some(mutation), ..self }
    }

    /// Executes the random run of this seed.
    ///
    /// # Errors
    /// Returns the first violation found, with the timeline of the run.
    pub fn run(seed: u64) -> Result<Summary, Failure> {
        Cluster::new(seed).execute()
    }

    /// Executes this run.
    ///
    /// # Errors
    /// Returns the first violation found, with the timeline of the run.
    pub fn execute(&self) -> Result<Summary, Failure> {
        let mutation = self.mutation.map_or(String::new(), |mutation| format!(" --mutation {mutation:?}"));
        let damage = if self.has_damage { " --damage" } else { "" };
        let backup = if self.has_backup { " --backup" } else { "" };
        let sick = if self.has_sick_minority { " --sick" } else { "" };
        let betray = if self.has_betrayal { " --betray" } else { "" };
        let members = if self.has_members_file { " --members" } else { "" };
        let replay = format!("cargo xtask sim --seed {{}}{damage}{backup}{sick}{betray}{members}{mutation}");

        Failure::run_traced(self.seed, &replay, |traced| {
            let start_error = |what| RunError { what, timeline: Vec::new() };
            let mut world = World::new(self.seed, self.mutation, traced).map_err(start_error)?;
            world.damage = self.has_damage.then(|| damage::Damage::new(self.seed, world.initial_members));
            if self.has_members_file {
                world.fleet = members_file::Fleet::new(world.initial_members);
            }

            catch_panic(|| {
                world.backup = self.has_backup.then(|| backup::Backup::new(self.seed)).transpose()?;
                match self.has_betrayal {
                    true => world.run_with_betrayal(self.steps).map_err(|error| error.0)?,
                    false => world.run_with_faults(self.steps)?,
                }

                world.check_backup()?;
                world.force_new_cluster_from_copy()?;
                world.settle(self.has_sick_minority)
            })
            .map_err(|what| RunError { what, timeline: std::mem::take(&mut world.timeline) })
        })
    }
}

impl std::ops::AddAssign for Summary {
    fn add_assign(&mut self, other: Summary) {
        self.steps += other.steps;
        self.seconds += other.seconds;
        self.crashes += other.crashes;
        self.other_exits += other.other_exits;
        self.partitions += other.partitions;
        self.delayed_files += other.delayed_files;
        self.sick_minorities += other.sick_minorities;
        self.locks_acquired += other.locks_acquired;
        self.leaders += other.leaders;
        self.early_elections += other.early_elections;
        self.entries += other.entries;
        self.conf_changes += other.conf_changes;
        self.list_additions += other.list_additions;
        self.list_promotions += other.list_promotions;
        self.list_replacements += other.list_replacements;
        self.list_removals += other.list_removals;
        self.list_handovers += other.list_handovers;
        self.rejoins += other.rejoins;
        self.lost_volumes += other.lost_volumes;
        self.unusable_volumes += other.unusable_volumes;
        self.older_volumes += other.older_volumes;
        self.unusable_removals += other.unusable_removals;
        self.unusable_rejoins += other.unusable_rejoins;
        self.replies += other.replies;
        self.unanswered += other.unanswered;
        self.reads += other.reads;
        self.snapshots += other.snapshots;
        self.restores += other.restores;
        self.log_reads += other.log_reads;
        self.stream_faults += other.stream_faults;
        self.writes_after_recovery += other.writes_after_recovery;
        self.index_splits += other.index_splits;
        self.extended_compaction_turns += other.extended_compaction_turns;
        self.deferrals += other.deferrals;
        self.confirmations += other.confirmations;
        self.found_by_comparison += other.found_by_comparison;
        self.found_by_error += other.found_by_error;
        self.damaged_databases += other.damaged_databases;
        self.damaged_snapshots += other.damaged_snapshots;
        self.disputes += other.disputes;
        self.betrayals_found += other.betrayals_found;
        self.betrayals_hidden += other.betrayals_hidden;
        self.refused_reads += other.refused_reads;
        self.refused_copies += other.refused_copies;
        self.refused_entries += other.refused_entries;
        self.bans += other.bans;
        self.only_copies += other.only_copies;
        self.repairs += other.repairs;
        self.interrupted_repairs += other.interrupted_repairs;
        self.restored_states += other.restored_states;
        self.expired_objects += other.expired_objects;
        self.events += other.events;
        self.compacted += other.compacted;
        self.alarms_cleared += other.alarms_cleared;
        self.early_compactions += other.early_compactions;
        self.leases_expired += other.leases_expired;
        self.leases_renewed += other.leases_renewed;
        self.forced_clusters += other.forced_clusters;
        self.quorum_lost += other.quorum_lost;
        self.undecided += other.undecided;
    }
}
