//! The keys at one point of the log, and a hash of them that does not depend on the progress of a compaction.

use backend::{Bucket, ReadTx};

use crate::sequence::Sequence;
use crate::{Error, KvReader, record};

/// The readable history of all keys at one revision. Pins the pages of the database.
pub struct PinnedKeys {
    /// The current revision.
    pub revision: i64,
    /// The compact revision, or -1.
    pub compact_revision: i64,
    /// The transaction that contains the records.
    pub tx: ReadTx,
    reader: KvReader,
}

impl KvReader {
    /// Pins the current state. The writer must not change the store during the call.
    #[must_use]
    pub fn pin_keys(&self) -> PinnedKeys {
        let revision = self.shared.current();
        let compact_revision = self.shared.compacted();
        PinnedKeys { revision, compact_revision, tx: self.backend.read(), reader: self.clone() }
    }
}

impl PinnedKeys {
    /// Returns the CRC-32C of all records that a read can return. Reads the whole bucket. Returns `None` if a
    /// later compaction has changed the index, or once `is_canceled` returns true.
    ///
    /// # Errors
    /// [`Error::Damaged`] if one of these records is missing or malformed, [`Error::Backend`].
    pub fn hash(&self, is_canceled: &dyn Fn() -> bool) -> Result<Option<u32>, Error> {
        const RECORDS_PER_CHECK: usize = 64;
        let compacted = self.compact_revision;
        let kept = self.reader.revisions_to_keep(compacted, compacted).revisions;
        if self.reader.shared.compacted() != compacted {
            return Ok(None);
        }

        let mut crc = 0;
        let mut sequence = Sequence::after(compacted);
        let mut found = 0;
        let mut records = 0_usize;
        let scanned = self.tx.for_each(Bucket::Key, &[], None, |key, value| {
            if records.is_multiple_of(RECORDS_PER_CHECK) && is_canceled() {
                return Err(Stop::Canceled);
            }
            records += 1;
            let revision = record::decode_key(key)?.revision;

            let is_readable =
                revision.main <= self.revision && (revision.main > compacted || kept.contains(revision));
            if is_readable {
                record::fields(value, revision)?;
                sequence.add(revision)?;
                found += usize::from(revision.main <= compacted);
                crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value);
            }
            Ok(())
        });
        self.tx.advise_dont_need();

        let hash = match scanned {
            Ok(()) if found < kept.len() => {
                Err(Error::Damaged(format!("{} keys have no record", kept.len() - found)))
            }
            Ok(()) => sequence.finish(self.revision).map(|()| Some(crc)),
            Err(Stop::Canceled) => Ok(None),
            Err(Stop::Failed(error)) => Err(error),
        };
        if let Err(error) = &hash
            && error.is_lost_record()
        {
            self.reader.shared.record_damage(error);
        }
        hash
    }
}

/// Why a scan ended before the last record.
enum Stop {
    Canceled,
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}
