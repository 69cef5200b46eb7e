//! The store of a member, without the server around it.
use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use disk::{Disk, OsDisk};
use store::Store;

use crate::Result;

/// Creates the store of a member.
pub fn open_store(dir: &Path) -> Result<Store> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let backend = Backend::open(disk, &dir.join("db"), backend::Options::default())?;
    let options = store::Options { member_id: 1, cluster_id: 7, ..store::Options::default() };
    Ok(Store::open(backend, options)?)
}

/// Applies an entry of the log.
pub fn apply_entry(store: &mut Store, index: u64, data: &Bytes) -> Result<store::Outcome> {
    let outcome = store.apply(store::Entry { index, term: 1, data }, |_| true);
    match &outcome.result {
        Ok(_) => Ok(outcome),
        Err(error) => Err(format!("entry {index}: {error}").into()),
    }
}
