//! Counts the records of each limited prefix, from when they are written until a compaction removes them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use parking_lot::Mutex;
use usage::QuotaUse;

use super::Rules;
use crate::index::{Index, KeyRange};
use crate::key_index::KeyMeta;
use crate::run::Run;
use crate::usage::RECORD_BYTES;
use crate::{KvReader, Revision};

/// When the ledger has this many accounts, it drops the emptier half.
const ACCOUNTS_MAX: usize = if cfg!(test) { 8 } else { 32_768 };

/// The space of a prefix.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Account {
    /// Position in the [`Rules`].
    pub rule: usize,
    pub limit_bytes: u64,
    pub used_bytes: u64,
    pub live_bytes: u64,
    /// Live bytes that were given up near the limit, and are neither replaced nor compacted.
    pub freed_bytes: u64,
    /// The last revision at which a write ended within the limit.
    pub fitted_at: i64,
    /// Older records are not counted: they belong to a forgotten account.
    since: i64,
}

impl Account {
    /// Replaces a live record. A size of 0 stands for no record.
    pub fn replace(&mut self, old_bytes: u64, new_bytes: u64) {
        self.live_bytes = (self.live_bytes + new_bytes).saturating_sub(old_bytes);
        let is_near = self.used_bytes > self.limit_bytes / 4 * 3;
        self.freed_bytes = if is_near { (self.freed_bytes + old_bytes).saturating_sub(new_bytes) } else { 0 };
    }

    fn counted_bytes(&self, meta: KeyMeta) -> u64 {
        if meta.modified.main < self.since { 0 } else { size(meta.record_len as usize) }
    }

    /// Returns a number that orders accounts by their used share, the fullest first.
    fn rank(&self) -> u64 {
        !(self.used_bytes as f64 / self.limit_bytes as f64).to_bits()
    }
}

/// Returns the space of a record in the file.
pub(super) fn size(record_len: usize) -> u64 {
    record_len as u64 + RECORD_BYTES
}

#[derive(Debug)]
pub(crate) struct Ledger {
    pub(super) rules: Rules,
    /// Lock order: the index must not be locked while this lock is held.
    accounts: Mutex<BTreeMap<Box<[u8]>, Account>>,
}

impl Ledger {
    /// Counts the records of a store that is being opened. Returns `None` without rules.
    pub fn open(rules: &Rules, runs: &[Run], index: &Index) -> Option<Ledger> {
        if rules.all().is_empty() {
            return None;
        }

        let ledger = Ledger { rules: rules.clone(), accounts: Mutex::default() };
        for (key, revision, len) in runs.iter().flat_map(Run::lengths) {
            ledger.add(key, revision, len, |_| {});
        }
        index.visit(&KeyRange::From(Bytes::new()), i64::MAX, usize::MAX, |key, meta| {
            ledger.change(key, |account| account.live_bytes += account.counted_bytes(meta));
            ControlFlow::Continue(())
        });
        Some(ledger)
    }

    /// Takes the counts of a ledger with the same rules.
    pub fn replace(&self, other: &Ledger) {
        std::mem::swap(&mut *self.accounts.lock(), &mut *other.accounts.lock());
    }

    /// Counts a put that replaces `old`.
    pub fn put(&self, key: &[u8], old: Option<KeyMeta>, revision: i64, len: usize) {
        self.add(key, revision, len, |account| {
            account.replace(old.map_or(0, |old| account.counted_bytes(old)), size(len));
        });
    }

    /// Counts the deletion of a range that is still in `index`.
    pub fn delete(&self, index: &Index, range: &KeyRange, revision: i64) {
        index.visit(range, i64::MAX, usize::MAX, |key, old| {
            let len = 1 + prost::length_delimiter_len(key.len()) + key.len();
            self.add(key, revision, len, |account| account.replace(account.counted_bytes(old), 0));
            ControlFlow::Continue(())
        });
    }

    /// Subtracts a compacted record.
    pub fn remove(&self, key: &[u8], record_bytes: usize, revision: Revision) {
        self.change(key, |account| {
            if revision.main >= account.since {
                account.used_bytes = account.used_bytes.saturating_sub(size(record_bytes));
                account.freed_bytes =
                    account.freed_bytes.min(account.used_bytes.saturating_sub(account.live_bytes));
            }
        });
    }

    pub(super) fn account(&self, prefix: &[u8], rule: usize) -> Account {
        self.accounts.lock().get(prefix).copied().unwrap_or_else(|| self.empty(rule, 0))
    }

    pub(super) fn describe(&self, prefix: &[u8], account: &Account) -> QuotaUse {
        let Account { rule, used_bytes, live_bytes, limit_bytes, .. } = *account;
        let pattern = self.rules.all()[rule].pattern.clone();
        QuotaUse { prefix: usage::prefix_text(prefix), pattern, used_bytes, live_bytes, limit_bytes }
    }

    fn empty(&self, rule: usize, since: i64) -> Account {
        Account { rule, limit_bytes: self.rules.all()[rule].limit_bytes, since, ..Account::default() }
    }

    fn add(&self, key: &[u8], revision: i64, len: usize, then: impl Fn(&mut Account)) {
        for (prefix, rule) in self.rules.prefixes(key) {
            let prefix = &*prefix;
            let mut accounts = self.accounts.lock();
            if accounts.len() >= ACCOUNTS_MAX {
                let mut ranks: Vec<_> = accounts.values().map(Account::rank).collect();
                let median = *ranks.select_nth_unstable(ACCOUNTS_MAX / 2).1;
                accounts.retain(|_, account| account.rank() < median);
            }

            let account = match accounts.get_mut(prefix) {
                Some(account) => account,
                None => accounts.entry(prefix.into()).or_insert(self.empty(rule, revision)),
            };
            account.used_bytes += size(len);
            if account.used_bytes <= account.limit_bytes {
                account.fitted_at = revision;
            }
            then(account);
        }
    }

    fn change(&self, key: &[u8], change: impl Fn(&mut Account)) {
        for (prefix, _) in self.rules.prefixes(key) {
            let prefix = &*prefix;
            let mut accounts = self.accounts.lock();
            let Some(account) = accounts.get_mut(prefix) else { continue };
            change(account);
            if account.used_bytes == 0 {
                accounts.remove(prefix);
            }
        }
    }
}

impl KvReader {
    /// Returns at most `count` limited prefixes, the fullest first.
    pub fn fullest_prefixes(&self, count: usize) -> Vec<QuotaUse> {
        let Some(ledger) = &self.shared.ledger else { return Vec::new() };
        let accounts = ledger.accounts.lock();
        let mut all: Vec<_> = accounts.iter().collect();
        if all.len() > count {
            all.select_nth_unstable_by_key(count, |(_, account)| account.rank());
            all.truncate(count);
        }
        all.sort_by_key(|(_, account)| account.rank());
        all.into_iter().map(|(prefix, account)| ledger.describe(prefix, account)).collect()
    }

    /// Returns the fullest prefix of each rule. It is empty if the rule matches no record.
    pub fn fullest_prefix_by_rule(&self) -> Vec<QuotaUse> {
        let Some(ledger) = &self.shared.ledger else { return Vec::new() };
        let accounts = ledger.accounts.lock();
        let mut fullest: Vec<(&[u8], _)> =
            (0..ledger.rules.all().len()).map(|rule| (&[][..], ledger.empty(rule, 0))).collect();
        for (prefix, account) in &*accounts {
            if account.used_bytes > fullest[account.rule].1.used_bytes {
                fullest[account.rule] = (prefix, *account);
            }
        }
        fullest.iter().map(|(prefix, account)| ledger.describe(prefix, account)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_directories_do_not_displace_a_full_one() {
        let rules = Rules::parse(&["*/=1kB".into()], None).unwrap();
        let ledger = Ledger::open(&rules, &[], &Index::default()).unwrap();
        ledger.put(b"full/key", None, 2, 900);
        (3..100).for_each(|n| ledger.put(format!("{n}/key").as_bytes(), None, n, 10));
        assert!(ledger.accounts.lock().len() <= ACCOUNTS_MAX);
        assert_eq!(ledger.account(b"full/", 0).used_bytes, size(900));
        assert_eq!(ledger.account(b"other/", 0).used_bytes, 0);
    }
}
