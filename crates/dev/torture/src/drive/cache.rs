//! A disk image behind a volatile write cache.
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use fastrand::Rng;

const SECTOR_BYTES: usize = 512;

pub struct Cache {
    image: File,
    /// The writes since the last flush with their offsets, oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Cache {
    pub fn new(image: File) -> Cache {
        Cache { image, writes: Vec::new() }
    }

    pub fn unflushed_bytes(&self) -> usize {
        self.writes.iter().map(|(_, data)| data.len()).sum()
    }

    pub fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.image.read_exact_at(&mut bytes, offset)?;
        for (at, data) in &self.writes {
            let from = offset.max(*at);
            let to = (offset + length as u64).min(at + data.len() as u64);
            if from < to {
                let overlap = |base: u64| (from - base) as usize..(to - base) as usize;
                bytes[overlap(offset)].copy_from_slice(&data[overlap(*at)]);
            }
        }
        Ok(bytes)
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) {
        self.writes.push((offset, data.to_vec()));
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.writes.drain(..).try_for_each(|(offset, data)| self.image.write_all_at(&data, offset))
    }

    /// Keeps random sectors, pages or whole writes of the cache, and returns the number of lost bytes.
    pub fn lose_power(&mut self, rng: &mut Rng) -> io::Result<usize> {
        let kept_percent = [0, 50, 50, 90][rng.usize(..4)];
        let part_bytes = [SECTOR_BYTES, 4096, usize::MAX][rng.usize(..3)];
        let mut lost_bytes = 0;
        for (mut offset, data) in self.writes.drain(..) {
            for part in data.chunks(part_bytes) {
                if rng.u8(..100) < kept_percent {
                    self.image.write_all_at(part, offset)?;
                } else {
                    lost_bytes += part.len();
                }
                offset += part.len() as u64;
            }
        }
        Ok(lost_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE_BYTES: usize = 8192;

    fn flushed_ones() -> Cache {
        let mut cache = Cache::new(tempfile::tempfile().unwrap());
        cache.write(0, &[1; SIZE_BYTES]);
        cache.flush().unwrap();
        cache
    }

    #[test]
    fn reads_return_the_newest_write_before_and_after_a_flush() {
        let mut cache = flushed_ones();
        for (offset, value) in [(0, 2), (2, 3), (6, 4), (20, 5)] {
            cache.write(offset, &[value; 3]);
        }
        assert_eq!(cache.read(1, 6).unwrap(), [2, 3, 3, 3, 1, 4]);
        cache.flush().unwrap();
        assert_eq!(cache.read(1, 6).unwrap(), [2, 3, 3, 3, 1, 4]);
    }

    #[test]
    fn power_cut_keeps_loses_or_tears_an_unflushed_write_between_sectors() {
        let losses = Vec::from_iter((0..50).map(|seed| {
            let mut cache = flushed_ones();
            cache.write(0, &[2; SIZE_BYTES]);
            let lost_bytes = cache.lose_power(&mut Rng::with_seed(seed)).unwrap();
            let bytes = cache.read(0, SIZE_BYTES).unwrap();
            let sectors = |value| bytes.chunks(SECTOR_BYTES).filter(|s| *s == [value; SECTOR_BYTES]).count();
            assert_eq!(sectors(1) * SECTOR_BYTES, lost_bytes);
            assert_eq!(sectors(2) * SECTOR_BYTES, SIZE_BYTES - lost_bytes);
            lost_bytes
        }));
        assert!(losses.contains(&0) && losses.contains(&SIZE_BYTES));
        assert!(losses.iter().any(|lost_bytes| lost_bytes % 4096 != 0));
    }
}
