//! What a member knows about its own database, and the empty files that preserve it. Go etcd ignores these files.
//!
//! An empty file appears atomically, and needs no free block. The files are listed in docs/repair.md.
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use disk::Open;
use serde::{Deserialize, Serialize};

use crate::Ban;
use crate::{Database, Mutation};

const MARKER: &str = "db.needs-repair";
const UNREADABLE: &str = "data.unreadable";
const FOUNDER: &str = "data.founder";
const BEGAN_EMPTY: &str = "data.began-empty";
const COPY: &str = "data.copied";
const HISTORY: &str = "data.history.";
const GENERATION: &str = "data.generation.";
const DISPUTE: &str = "data.disputed.";

/// How far the database of a member can be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// Whether a comparison, an error or the operator has found the database damaged.
    pub is_damaged: bool,
    /// Whether the only known damage is that parts of the file cannot be read. Answers from the other parts are right.
    pub is_unreadable: bool,
    /// Whether the member has begun its cluster alone and without data. A member that has lost its disk does the same.
    #[serde(skip)]
    pub is_founder: bool,
    /// Whether the member is one of the first of a cluster that was not restored.
    #[serde(skip)]
    pub began_empty: bool,
    /// Why the member must not start again.
    #[serde(skip)]
    pub ban: Option<Ban>,
    /// The members that have other data, while it is not known who is right, each with the generation of that data.
    pub opponents: BTreeMap<u64, u64>,
    /// Whether the database came from another member, and has not been confirmed independently since.
    pub is_copy: bool,
    /// Hash of the first request in the log. It tells apart clusters that were started with the same ids.
    pub history: Option<u64>,
    /// Whether witnesses outside of this member's dispute have the data too. Not saved.
    #[serde(skip)]
    pub is_outvoted: bool,
    /// Number of times that the database was replaced with a copy.
    pub generation: u64,
}

impl Standing {
    /// Returns whether the data is known to be wrong, so that clients must get none of it.
    pub fn is_wrong(&self) -> bool {
        self.is_damaged && !self.is_unreadable
    }

    pub(crate) fn set_unreadable(&mut self) {
        (self.is_damaged, self.is_unreadable) = (true, !self.is_wrong());
    }
    /// Returns whether the member must give no copy to anybody, and should not lead.
    pub fn is_suspect(&self) -> bool {
        self.is_damaged || self.is_disputed()
    }

    /// Returns whether the member differs from another, and either may be right.
    pub fn is_disputed(&self) -> bool {
        !self.is_damaged && !self.opponents.is_empty()
    }

    /// Returns whether a snapshot may replace the database. A disputed one may be the last good copy.
    pub fn accepts_snapshot(&self) -> bool {
        !self.is_disputed() || self.is_outvoted
    }
}

/// The standing that all clones of a [`Database`] share.
#[derive(Default)]
pub(crate) struct SharedStanding {
    /// Never locked during disk access.
    current: Mutex<Standing>,
    /// Whether the marker existed after the last update, or `None` before the first. Locked during an update.
    had_marker: Mutex<Option<bool>>,
    /// [`Standing::is_wrong`], for each request.
    is_wrong: AtomicBool,
    /// See [`Database::doubt`].
    is_doubted: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Database {
    /// Returns the standing after the last load or update. Does not block.
    pub fn standing(&self) -> Standing {
        lock(&self.standing.current).clone()
    }

    /// Returns [`Standing::is_wrong`] without a lock.
    #[inline]
    pub fn is_wrong(&self) -> bool {
        self.standing.is_wrong.load(Ordering::Acquire)
    }

    /// Asks for a comparison, because something has happened that damage would explain. Does not block.
    pub fn doubt(&self) {
        self.standing.is_doubted.store(true, Ordering::Release);
    }

    /// Returns whether [`Database::doubt`] was called since the last call.
    pub fn take_doubt(&self) -> bool {
        self.standing.is_doubted.swap(false, Ordering::AcqRel)
    }

    /// Reads the standing. Later calls notice a marker that the operator has created or deleted, and repeat a failed
    /// save.
    pub fn load_standing(&self) -> io::Result<Standing> {
        self.update_standing(|_| ()).map(|()| self.standing())
    }

    /// Records that the data is wrong.
    pub fn mark_damaged(&self) -> io::Result<()> {
        self.update_standing(|standing| (standing.is_damaged, standing.is_unreadable) = (true, false))
    }

    /// Records that a part of the database cannot be read.
    pub fn mark_unreadable(&self) -> io::Result<()> {
        self.update_standing(Standing::set_unreadable)
    }

    /// Records that the member must not start again.
    pub fn mark_banned(&self, ban: Ban) -> io::Result<()> {
        self.update_standing(|standing| standing.ban = Some(ban))
    }

    /// Returns the state from which the member has begun its cluster, if that is known. See [`wal::origin`].
    pub fn origin(&self, wal_dir: &Path) -> Option<String> {
        let began_empty = || self.disk.exists(&self.dir.with_file_name(BEGAN_EMPTY));
        wal::origin::read(&*self.disk, wal_dir).or_else(|| began_empty().then(|| wal::origin::EMPTY.into()))
    }

    /// Reads the ban from the disk.
    pub(crate) fn ban(&self) -> Option<Ban> {
        Ban::ALL.into_iter().find(|ban| self.disk.exists(&self.dir.with_file_name(ban.file_name())))
    }

    /// Returns the reason of a ban, and what to do about it.
    pub fn explain(&self, ban: Ban) -> String {
        format!(
            "{ban}. If the other members have the right data, move this data directory away and run 'etcdctl member \
             replace' on their endpoints. If this member has it, stop the others for good and delete {}",
            self.dir.with_file_name(ban.file_name()).display()
        )
    }

    /// Ends the dispute with a member that asks for a copy, and so admits that it is damaged. It may be unable to start
    /// and say so in a comparison.
    pub fn record_concession(&self, opponent: u64) -> io::Result<()> {
        self.update_standing(|standing| _ = standing.opponents.remove(&opponent))
    }

    /// Records the result of a comparison that began with the standing `before`, unless that is outdated.
    pub fn record_standing(&self, before: &Standing, after: Standing) -> io::Result<()> {
        self.update_standing(|standing| {
            if standing == before {
                *standing = after;
            }
        })
    }

    /// Runs `replace`, which puts a copy in the place of the database. No crash lets the copy pass for an original.
    pub(crate) fn replace_with_copy(&self, replace: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.update_standing(|standing| standing.is_copy = true)?;
        replace()?;
        self.update_standing(|standing| {
            let (history, generation) = (standing.history, standing.generation + 1);
            let Standing { ban, began_empty, .. } = *standing;
            *standing =
                Standing { is_copy: true, history, generation, ban, began_empty, ..Standing::default() };
        })
    }

    /// Returns whether the marker of a damaged database exists.
    pub fn is_marked(&self) -> bool {
        self.disk.exists(&self.dir.join(MARKER))
    }

    /// Changes the standing and saves it. The change holds for this process even if it cannot be saved.
    pub(crate) fn update_standing(&self, change: impl FnOnce(&mut Standing)) -> io::Result<()> {
        let mut had_marker = lock(&self.standing.had_marker);
        let (saved, files) = self.read_standing()?;
        let mut standing = self.standing();
        match *had_marker {
            None => standing = saved,
            Some(had) if had != saved.is_damaged => standing.is_damaged = saved.is_damaged,
            Some(_) => {}
        }
        let was_marked = files.contains(&self.dir.join(MARKER));
        standing.is_unreadable &= standing.is_damaged;
        change(&mut standing);
        standing.is_unreadable &= standing.is_damaged;
        lock(&self.standing.current).clone_from(&standing);
        self.standing.is_wrong.store(standing.is_wrong(), Ordering::Release);
        if self.mutation.is(Mutation::VerdictNotSaved) {
            standing = Standing { is_damaged: false, opponents: BTreeMap::new(), ..standing };
        }
        let result = self.change_files(&files, &self.files_of(&standing));
        let is_unchanged = was_marked == standing.is_damaged;
        *had_marker = Some(if is_unchanged { was_marked } else { self.disk.exists(&self.dir.join(MARKER)) });
        result
    }

    fn read_standing(&self) -> io::Result<(Standing, BTreeSet<PathBuf>)> {
        let names = self.disk.list(disk::parent(&self.dir))?;
        let suffixes = |prefix: &'static str| names.iter().filter_map(move |name| name.strip_prefix(prefix));
        let parse = |text: &str| u64::from_str_radix(text, 16).ok();
        let disputes = suffixes(DISPUTE).filter_map(|suffix| suffix.split_once('.'));
        let standing = Standing {
            is_damaged: self.disk.exists(&self.dir.join(MARKER)),
            opponents: disputes.filter_map(|(id, generation)| parse(id).zip(parse(generation))).collect(),
            is_unreadable: names.iter().any(|name| name == UNREADABLE),
            is_founder: names.iter().any(|name| name == FOUNDER),
            began_empty: names.iter().any(|name| name == BEGAN_EMPTY),
            ban: self.ban(),
            is_copy: names.iter().any(|name| name == COPY),
            history: suffixes(HISTORY).filter_map(parse).max(),
            generation: suffixes(GENERATION).filter_map(parse).max().unwrap_or(0),
            ..Standing::default()
        };
        let mut files = self.files_of(&standing);
        // A crash can leave the old and the new name.
        let is_numbered =
            |name: &&String| [HISTORY, GENERATION, DISPUTE].iter().any(|prefix| name.starts_with(prefix));
        files.extend(names.iter().filter(is_numbered).map(|name| self.dir.with_file_name(name)));
        Ok((standing, files))
    }

    fn files_of(&self, standing: &Standing) -> BTreeSet<PathBuf> {
        let dispute =
            |(id, generation): (&u64, &u64)| self.numbered(&format!("{DISPUTE}{id:x}."), *generation);
        let mut files: BTreeSet<_> = standing.opponents.iter().map(dispute).collect();
        files.extend((standing.generation > 0).then(|| self.numbered(GENERATION, standing.generation)));
        files.extend(standing.history.map(|history| self.numbered(HISTORY, history)));
        files.extend(standing.is_copy.then(|| self.dir.with_file_name(COPY)));
        files.extend(standing.is_unreadable.then(|| self.dir.with_file_name(UNREADABLE)));
        files.extend(standing.is_founder.then(|| self.dir.with_file_name(FOUNDER)));
        files.extend(standing.began_empty.then(|| self.dir.with_file_name(BEGAN_EMPTY)));
        files.extend(standing.ban.map(|ban| self.dir.with_file_name(ban.file_name())));
        files.extend(standing.is_damaged.then(|| self.dir.join(MARKER)));
        files
    }

    fn numbered(&self, prefix: &str, number: u64) -> PathBuf {
        self.dir.with_file_name(format!("{prefix}{number:x}"))
    }

    /// Creates files before it removes others, so that a crash leaves the member no less suspect.
    fn change_files(&self, old: &BTreeSet<PathBuf>, new: &BTreeSet<PathBuf>) -> io::Result<()> {
        for path in new.difference(old) {
            self.disk.open(path, Open::create(0o600))?;
            self.disk.sync_dir(disk::parent(path))?;
        }
        // The marker goes first. Alone, it would mean that the data is wrong.
        for path in old.iter().rev().filter(|path| !new.contains(*path)) {
            self.disk.remove(path)?;
            self.disk.sync_dir(disk::parent(path))?;
        }
        Ok(())
    }
}

/// Returns the [`Standing::history`] of a log with this first request, which contains a member id and a time.
pub(crate) fn history_of(request: &[u8]) -> u64 {
    request.iter().fold(0, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}
