//! Reads the stored changes in the order of their revisions, and continues after a damaged value.

use std::ops::{ControlFlow, Range};

use backend::Bucket;
use bytes::Bytes;

use crate::read_view::View;
use crate::{Error, Event, EventKind, Revision, key_after, record};

/// A stored change.
pub(super) struct Record {
    pub revision: Revision,
    pub kind: EventKind,
    value: Bytes,
    /// Set if the client's value in the record is damaged. Its key is intact.
    pub damage: Option<Error>,
}

impl Record {
    /// Returns the stored size in bytes.
    pub fn len(&self) -> usize {
        self.value.len()
    }

    /// Returns the changed key.
    pub fn key(&self) -> Result<&[u8], Error> {
        Ok(record::fields(&self.value, self.revision)?.key)
    }

    pub fn event(&self) -> Result<Event, Error> {
        let mod_revision = self.revision.main;
        let fields = record::fields(&self.value, self.revision)?;
        let key = self.value.slice_ref(fields.key);
        let (create_revision, record) = match self.kind {
            EventKind::Put => (fields.create_revision, self.value.clone()),
            EventKind::Delete => (0, record::encode_delete_event(key.clone(), mod_revision)),
        };
        Ok(Event {
            kind: self.kind,
            key,
            record,
            create_revision,
            mod_revision,
            prev_revision: 0,
            prev_kv: None,
        })
    }
}

/// Passes the records of `revisions` to `each` until it breaks. Returns the value of that break.
pub(super) fn visit<B>(
    view: &View,
    revisions: Range<Revision>,
    mut each: impl FnMut(Record) -> Result<ControlFlow<B>, Error>,
) -> Result<Option<B>, Error> {
    let start = revisions.start.to_bytes();
    let end = revisions.end.to_bytes();
    let mut items = view.tx.range(Bucket::Key, &start, Some(&end));
    let mut last_key: Option<Bytes> = None;

    while let Some(item) = items.next() {
        let (key, value, damage) = match item {
            Ok((key, value)) => (key, value, None),
            Err(error) => {
                let from = last_key.as_deref().map_or_else(|| start.to_vec().into(), key_after);
                let Some((key, value)) = first_unchecked(view, &from, &end)? else {
                    return Err(error.into());
                };
                // A range ends at its first error.
                items = view.tx.range(Bucket::Key, &key_after(&key), Some(&end));
                (key, value, Some(Error::from(error)))
            }
        };
        let stored = record::decode_key(&key)?;
        last_key = Some(key);

        let kind = if stored.tombstone { EventKind::Delete } else { EventKind::Put };
        if let ControlFlow::Break(result) = each(Record { revision: stored.revision, kind, value, damage })? {
            return Ok(Some(result));
        }
    }
    Ok(None)
}

/// Returns the first record of a range without checking its value. The checksum of its node covers all of the record
/// except the client's value.
#[cold]
fn first_unchecked(view: &View, from: &[u8], to: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
    let mut first = None;
    view.tx.scan(Bucket::Key, from, Some(to), |scanned| {
        if first.is_none() {
            let (key, record) = scanned?;
            first = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(record.unchecked_value())));
        }
        Ok::<(), Error>(())
    })?;
    Ok(first)
}
