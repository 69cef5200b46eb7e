//! Keeps the values of a plan. They may not fit in memory, and their revision may be compacted while the user decides.
use std::cell::RefCell;
use std::io::{Read, Seek, SeekFrom, Write};

use tempfile::SpooledTempFile;

use crate::{Error, Result};

/// More bytes go to a file without a name.
const MEMORY_BYTES_MAX: usize = 32 << 20;

pub struct Spool(RefCell<SpooledTempFile>);

/// The position of a value in the spool.
#[derive(Clone, Copy, Default)]
pub struct Stored {
    offset: u64,
    pub len: usize,
}

impl Spool {
    pub fn new() -> Spool {
        Spool(RefCell::new(SpooledTempFile::new(MEMORY_BYTES_MAX)))
    }

    pub fn add(&mut self, value: &[u8]) -> Result<Stored> {
        let file = self.0.get_mut();
        let offset = file.seek(SeekFrom::End(0)).map_err(Error::temporary_file)?;
        file.write_all(value).map_err(Error::temporary_file)?;
        Ok(Stored { offset, len: value.len() })
    }

    pub fn get(&self, Stored { offset, len }: Stored) -> Result<Vec<u8>> {
        let mut file = self.0.borrow_mut();
        let mut value = vec![0; len];
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| file.read_exact(&mut value))
            .map_err(Error::temporary_file)?;
        Ok(value)
    }
}
