//! Reads the input once, and finds its trees and the traces of its last writes.
use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;

use backend::Bucket;
use backend::bolt::raw::{RawFile, Root};
use backend::schema::{cluster, meta};
use bytes::Bytes;
use disk::{Disk, Open};
use replica::{Finding, Findings, Purpose, Reaction, Reading};
use restore::source::Source;
use store::{Member, Members, Version};

use crate::replay::Replayed;
use crate::traces::Traces;
use crate::{Input, Position, Report, Result, SnapshotOrigin, keys, requests};

/// Only this many trees of a file are tried, because older ones have hardly any pages left.
const TREES_MAX: usize = 6;

/// The state of a file after one commit.
#[derive(Clone)]
pub(crate) struct Tree {
    pub file: Arc<RawFile>,
    pub root: Root,
    /// The last applied entry and its term, or 0.
    pub index: u64,
    pub term: u64,
    pub compacted: i64,
    pub emulation: Option<store::Emulation>,
    /// Whether a hash covers the file.
    pub is_proven: bool,
    /// Whether it looks whole, but lacks keys. See [`Traces::mark_cut_trees`].
    pub is_cut: bool,
}

impl Tree {
    pub fn new(file: &Arc<RawFile>, root: Root, is_proven: bool) -> Tree {
        let mut tree = Tree {
            file: file.clone(),
            root,
            index: 0,
            term: 0,
            compacted: 0,
            emulation: None,
            is_proven,
            is_cut: false,
        };

        for (key, value) in tree.records(Bucket::Meta) {
            let stored = value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            let number = stored.min(keys::REVISION_MAX as u64);
            match &key[..] {
                meta::CONSISTENT_INDEX => tree.index = number,
                meta::EMULATION => tree.emulation = store::Emulation::parse(&value),
                meta::TERM => tree.term = number,
                meta::SCHEDULED_COMPACT | meta::FINISHED_COMPACT => {
                    tree.compacted = tree.compacted.max(number as i64)
                }
                _ => {}
            }
        }
        tree
    }

    /// Fails if a newer etcd has written the tree. A version that only one of its two records names may be damaged.
    pub fn check_version(&self) -> Result<()> {
        let version_in = |bucket, name: &[u8]| {
            let (_, value) = self.records(bucket).into_iter().find(|(key, _)| key == name)?;
            Version::parse(str::from_utf8(&value).ok()?)
        };
        let storage = version_in(Bucket::Meta, meta::STORAGE_VERSION);
        match storage.min(version_in(Bucket::Cluster, cluster::VERSION)) {
            Some(version) if version > Version::V3_7 => {
                Err(store::Error::UnsupportedStorageVersion(version).into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the undamaged records of a small bucket.
    pub fn records(&self, bucket: Bucket) -> Vec<(Bytes, Bytes)> {
        self.table(bucket).0
    }

    /// Returns the undamaged records of a small bucket, and whether these are all.
    pub fn table(&self, bucket: Bucket) -> (Vec<(Bytes, Bytes)>, bool) {
        let mut records = Vec::new();
        let mut is_intact = true;
        let holes = self.file.walk(&self.root, bucket, &mut |record| {
            if record.integrity.is_damaged() {
                is_intact = false;
            } else {
                records.push((record.key.to_vec().into(), record.value.to_vec().into()));
            }
        });
        (records, is_intact && holes.is_empty())
    }
}

/// Where a database file comes from.
#[derive(Clone, Copy, PartialEq)]
enum Provenance {
    /// A continuous backup, whose hashes were verified.
    Backup,
    Unknown,
}

/// All that is left of a member.
pub struct Evidence {
    pub(crate) input: Input,
    pub(crate) log: wal::LogScan,
    pub(crate) findings: Findings,
    /// The database, and the older snapshot.
    pub(crate) files: Vec<Arc<RawFile>>,
    /// The trees of both, the newest first.
    pub(crate) trees: Vec<Tree>,
    /// The tree of the older snapshot, with the index that it claims.
    pub(crate) snapshot: Option<Tree>,
    /// The highest revision of a record on any page, and the highest index in a name.
    pub(crate) revision: i64,
    named_index: u64,
    /// The traces of writes in the first file.
    pub(crate) traces: Traces,
    /// The entry after which the database had another commit, whose root is lost.
    before_lost_commit: Option<u64>,
}

impl Evidence {
    /// Reads all files. Fails if they contain no data.
    pub fn read(input: Input) -> Result<Evidence> {
        let evidence = Evidence::read_any(input)?;
        evidence.check_has_data()?;
        Ok(evidence)
    }

    /// Fails if nothing is left of the database and the log.
    pub fn check_has_data(&self) -> Result<()> {
        if self.trees.is_empty() && self.revision == 0 && self.last_log_index() == 0 {
            return Err("the files contain no data of etcd; check the path, or restore a backup".into());
        }
        Ok(())
    }

    /// Like [`Evidence::read`], also for files without data, which a backup can replace.
    pub fn read_any(input: Input) -> Result<Evidence> {
        let disk = input.disk.clone();
        let progress = (input.progress)("reading the log", 0);
        let Reading { log, findings } = Reading::of(disk.clone(), &input.database, input.wal_dir.as_deref())?;
        drop(progress);
        let named_index =
            if input.wal_dir.is_some() { last_snap_index(&*disk, disk::parent(&input.database)) } else { 0 };

        let mut evidence = Evidence {
            input: input.clone(),
            findings,
            log,
            files: Vec::new(),
            trees: Vec::new(),
            snapshot: None,
            revision: 0,
            named_index,
            before_lost_commit: None,
            traces: Traces::default(),
        };

        // A crash can leave the database from the leader under this name.
        let received = input.database.with_file_name(wal::snap::received_db_name(raft::Index(named_index)));
        for path in [&input.database, &received] {
            if disk.exists(path) {
                evidence.add_file(path, Provenance::Unknown)?;
            }
        }

        if let Some(path) = &input.snapshot {
            evidence.add_snapshot(path)?;
        }

        evidence.trees.sort_by_key(|tree| Reverse(tree.index));
        Ok(evidence)
    }

    /// Adds the older snapshot at `path`. Fails if it belongs to another cluster.
    fn add_snapshot(&mut self, path: &Path) -> Result<()> {
        let first_tree = self.trees.len();
        let own_id = self.log.ids.map(|(id, _)| id.0).or(self.members().voters().next());
        let provenance = match self.input.snapshot_origin {
            SnapshotOrigin::Unknown => Provenance::Unknown,
            SnapshotOrigin::Backup | SnapshotOrigin::BackupOfLog => Provenance::Backup,
        };
        self.add_file(path, provenance)?;

        let knows_member = |tree: &Tree| own_id.is_none_or(|id| members_of(tree).is_known_id(id));
        if !self.trees.get(first_tree).is_some_and(knows_member) {
            return Err(format!(
                "{} is no snapshot of a cluster with this member; leave it out",
                path.display()
            )
            .into());
        }
        self.snapshot = Some(self.trees[first_tree].clone());

        // A restore keeps ids and counts the entries anew, so the index of a snapshot may belong to another log.
        let is_of_log = self.input.snapshot_origin == SnapshotOrigin::BackupOfLog
            || requests::leads_to(&self.log, &self.trees[first_tree]);
        if self.input.wal_dir.is_some() && !is_of_log {
            for tree in &mut self.trees[first_tree..] {
                tree.index = 0;
                tree.is_proven = false;
            }
        }
        Ok(())
    }

    /// Adds the trees of a database file, and raises the known revision to that of its records.
    fn add_file(&mut self, path: &Path, provenance: Provenance) -> Result<()> {
        let source = Source::open(&*self.input.disk, path)?;
        let is_backup = provenance == Provenance::Backup;
        let has_valid_hash =
            || source.has_hash && source.read(|_| Ok(())).and_then(|hash| source.check(hash)).is_ok();
        let is_proven = is_backup || has_valid_hash();
        let file = Arc::new(RawFile::new(self.input.disk.open(path, Open::read())?));
        let mut trees =
            Vec::from_iter(file.stored_roots().into_iter().map(|root| Tree::new(&file, root, is_proven)));

        // A restore counts the entries anew, so trees from before it seem newer. No entry has followed one of term 1.
        let newest = trees.first().filter(|tree| tree.root.is_newest && !tree.root.is_damaged).cloned();
        let is_unused = self.log.is_restored
            && self.log.last().1.0 == 1
            && newest.as_ref().is_some_and(|tree| tree.term == 1);
        if is_proven || is_unused {
            trees.truncate(1);
            for tree in trees.iter().filter(|_| is_backup || self.files.is_empty()) {
                self.revision = self.revision.max(tree.compacted);
                file.walk(&tree.root, Bucket::Key, &mut |record| {
                    self.revision =
                        self.revision.max(keys::decode(&record).map_or(0, |(key, _)| key.revision.main));
                });
            }
        } else {
            if let [newer, older] = &trees[..]
                && newer.index < older.index
                && self.files.is_empty()
            {
                self.before_lost_commit = Some(older.index);
            }

            let advance = (self.input.progress)("scanning all pages", file.size_bytes());
            let mut traces = Traces::default();
            // A scan does not look into inline buckets.
            for tree in trees.iter().take(1).filter(|tree| file.top(&tree.root, Bucket::Key).is_none()) {
                file.walk(&tree.root, Bucket::Key, &mut |record| {
                    self.revision = self.revision.max(traces.add(&record))
                });
            }
            // A snapshot of Go etcd can have free pages from commits after its own. That is a trace of writes, too.
            let roots =
                file.scan(&mut |record| self.revision = self.revision.max(traces.add(&record)), &advance);

            traces.add_deletions(&self.log);
            let found = roots.into_iter().map(|id| Tree::new(&file, file.root(id), false));
            trees.extend(found.filter(|tree| !self.is_from_before_restore(tree, newest.as_ref())));
            trees.retain(|tree| {
                newest
                    .as_ref()
                    .is_none_or(|newest| tree.index <= newest.index || tree.compacted >= newest.compacted)
            });
            // A root that its fingerprints reject must not come back without them.
            trees.sort_by_key(|tree| Reverse(tree.index));
            trees.dedup_by(|later, first| {
                later.index == first.index && first.index > 0 && !later.root.is_stored
            });
            trees.truncate(TREES_MAX);
            traces.mark_cut_trees(&mut trees);
            if self.files.is_empty() {
                self.traces = traces;
            }
        }

        self.trees.append(&mut trees);
        self.files.push(file);
        Ok(())
    }

    /// Returns whether a tree on a free page counts the entries of an earlier cluster. If it has later writes after all,
    /// their records still reveal them.
    fn is_from_before_restore(&self, tree: &Tree, newest: Option<&Tree>) -> bool {
        if self.log.is_restored && newest.is_some_and(|newest| tree.index > newest.index) {
            return true;
        }

        let (last_index, last_term) = self.log.last();
        if tree.index <= last_index.0 {
            return self.log.is_restored && self.log.contradicts(tree.index, tree.term);
        }

        let members = members_of(tree);
        let lacks_member =
            !members.list.is_empty() && self.log.ids.is_some_and(|(id, _)| !members.is_known_id(id.0));
        let may_continue_log = self.log.has_damaged_end && tree.term >= last_term.0;
        lacks_member || (self.log.is_restored && !may_continue_log)
    }

    /// Returns the index of the last entry in the log.
    pub(crate) fn last_log_index(&self) -> u64 {
        self.log.last().0.0
    }

    /// Returns the last entry of which there is a trace.
    pub(crate) fn last_index(&self) -> u64 {
        self.trees.iter().map(|tree| tree.index).fold(self.log.known_index.max(self.named_index), u64::max)
    }

    /// Returns the term of that entry, as far as it is known.
    pub(crate) fn last_term(&self) -> u64 {
        self.trees.first().map_or(0, |tree| tree.term).max(self.log.last().1.0)
    }

    /// Returns where the files end.
    pub fn end(&self) -> Position {
        Position { term: self.last_term(), index: self.last_index(), revision: self.revision }
    }

    /// Returns the revision up to which the database is compacted. After a restore, no key may have such a high one.
    pub fn compacted_revision(&self) -> i64 {
        self.trees.first().filter(|tree| !tree.root.is_damaged).map_or(0, |tree| tree.compacted)
    }

    /// Returns the index up to which the entries of the log are known to be committed.
    pub fn commit(&self) -> u64 {
        let is_of_log = |tree: &&Tree| self.log.term_at(tree.index) == Some(raft::Term(tree.term));
        let applied = self.trees.first().filter(is_of_log).map_or(0, |tree| tree.index);
        self.log.commit.max(applied)
    }

    /// Returns an entry of the log, if it is readable.
    pub fn entry(&self, index: u64) -> Option<raft::Entry> {
        self.log.entries_after(index.checked_sub(1)?).next().filter(|entry| entry.index.0 == index)
    }

    /// Returns the id of the cluster, which only the log has.
    pub fn cluster_id(&self) -> Option<u64> {
        self.log.ids.map(|(_, cluster_id)| cluster_id)
    }

    /// Returns whether the log shows that the member is the only voter.
    pub fn is_only_voter(&self) -> bool {
        // etcd 3.5 can store voters as learners.
        self.log.voter_count().unwrap_or_else(|| self.members().list.len()) == 1 && !self.was_removed()
    }

    /// Returns whether the member has left its cluster, so that all members in its files are others.
    fn was_removed(&self) -> bool {
        let members = self.members();
        self.log
            .ids
            .is_some_and(|(id, _)| members.removed.contains(&id.0) && !members.list.contains_key(&id.0))
    }

    /// Returns the members in the newest readable `.snap` file, and its index.
    fn members_of_snapshot(&self) -> Option<(Members, u64)> {
        let disk = &*self.input.disk;
        let dir = disk::parent(&self.input.database);
        let names = disk.list(dir).ok()?;
        let snapshot = names
            .iter()
            .rev()
            .filter(|name| name.ends_with(".snap"))
            .find_map(|name| wal::snap::read(disk, &dir.join(name)).ok())?;
        Some((store::v2::decode(&snapshot.data).ok()?, snapshot.index.0))
    }

    /// Returns the trees to which the log may be applied, the best first. `None` is the empty one.
    pub(crate) fn starts(&self) -> Vec<Option<&Tree>> {
        let is_of_log = |tree: &Tree| !self.log.contradicts(tree.index, tree.term);
        let usable = self
            .trees
            .iter()
            .filter(|tree| !tree.is_cut && !tree.root.is_damaged && tree.index > 0 && is_of_log(tree));
        let empty = (!self.log.is_restored && self.log.reach(0) > 0).then_some(None);
        let mut starts = Vec::from_iter(usable.map(Some).chain(empty));
        starts.sort_by_key(|tree| {
            Reverse((
                self.log.reach(tree.map_or(0, |tree| tree.index)),
                tree.is_none_or(|tree| tree.is_proven),
            ))
        });
        starts
    }

    /// Returns whether the member has found that its database lacks records, or differs from that of others.
    pub(crate) fn is_known_wrong(&self) -> bool {
        self.findings
            .calling_for(Purpose::Salvage, Reaction::Warn)
            .any(|problem| problem.finding == Finding::Wrong)
    }

    pub(crate) fn is_reached_by(&self, replayed: &Replayed) -> bool {
        replayed.index >= self.last_index() && replayed.revision >= self.revision
    }

    /// Returns the members at the end of the log, as far as they are known.
    pub fn members(&self) -> Members {
        let stored = self
            .trees
            .iter()
            .map(|tree| (members_of(tree), tree.index))
            .find(|(members, _)| !members.list.is_empty());
        let (mut members, index) = stored.or_else(|| self.members_of_snapshot()).unwrap_or_default();
        for (_, change) in self.log.changes_after(index).flat_map(|entry| wal::codec::conf_change_of(&entry))
        {
            members.replay(&change);
        }
        members
    }

    /// Returns the member that has written the files.
    pub fn member(&self) -> Option<Member> {
        if self.was_removed() {
            return None;
        }
        let mut list = self.members().list;
        if list.len() == 1 { list.into_values().next() } else { list.remove(&self.log.ids?.0.0) }
    }

    /// Adds the reasons for which there may have been later writes than those of the replay.
    pub(crate) fn explain_end(&self, replayed: Option<&Replayed>, report: &mut Report) {
        let log = &self.log;
        let last = self.last_log_index();
        let doubts = &mut report.doubts;
        doubts.extend(restore::better_source(
            &*self.input.disk,
            &self.input.database,
            self.input.wal_dir.is_some(),
            self.last_index(),
        ));
        if self.input.wal_dir.is_none() {
            let is_proven =
                self.trees.iter().any(|tree| tree.is_proven && Arc::ptr_eq(&tree.file, &self.files[0]));
            if !is_proven {
                doubts.push("The file has no valid hash, so any value may have changed.".into());
            }
            return;
        }

        let from =
            replayed.map_or(self.trees.first().map_or(0, |tree| tree.index), |replayed| replayed.index);
        doubts.extend(
            log.gaps_after(from)
                .iter()
                .map(|gap| format!("The log lacks the entries {} to {}.", gap.start(), gap.end())),
        );

        let is_overtaken = self.last_index() > last
            || self.before_lost_commit >= Some(last)
            || replayed.is_some_and(|replayed| replayed.index == last && replayed.revision < self.revision);
        if last == 0 {
            doubts.push(
                "There is no log, so the last writes may be missing. If it is elsewhere, give --old-wal-dir."
                    .into(),
            );
        } else if log.has_damaged_end || is_overtaken {
            doubts.push(format!("The log is lost after entry {last}, so the last writes may be missing."));
        }
        if log.has_dropped_commits {
            doubts.push("An earlier start has cut committed entries off the log.".into());
        }
        if log.voter_count().unwrap_or_else(|| self.members().list.len()) > 1 || self.was_removed() {
            doubts.push("Other members may have later writes. If a quorum of them is intact, run 'etcdctl member replace' instead.".into());
        }

        let is_proven = replayed.is_some_and(|replayed| replayed.is_proven);
        for problem in self.findings.calling_for(Purpose::Salvage, Reaction::Warn) {
            match problem.finding {
                // The sentences above describe that damage.
                Finding::DamagedLog => {}
                // A proven result has taken nothing from the database.
                Finding::Wrong | Finding::Disputed if is_proven => {}
                _ => doubts.push(format!("The member has found that {}.", problem.text)),
            }
        }
    }
}

/// Returns the highest index in the name of a `.snap` file in `dir`, or 0.
fn last_snap_index(disk: &dyn Disk, dir: &Path) -> u64 {
    let index = |name: &String| u64::from_str_radix(name.strip_suffix(".snap")?.split_once('-')?.1, 16).ok();
    disk.list(dir).unwrap_or_default().iter().filter_map(index).max().unwrap_or(0)
}

fn members_of(tree: &Tree) -> Members {
    let list = tree
        .records(Bucket::Members)
        .into_iter()
        .flat_map(|(_, json)| serde_json::from_slice::<Member>(&json));
    let removed = tree
        .records(Bucket::MembersRemoved)
        .into_iter()
        .flat_map(|(id, _)| u64::from_str_radix(&String::from_utf8_lossy(&id), 16));
    Members {
        list: list.map(|member| (member.id, member)).collect(),
        removed: removed.collect(),
        ..Members::default()
    }
}
