//! The content of a simulated SD card: an image file behind a volatile write cache.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use crate::Rng;

/// What a power cut does to the writes that a card has received since its last flush. The page cache is always lost.
#[derive(Clone, Copy, Debug)]
pub enum Unflushed {
    /// All writes in the card's cache are lost.
    Lost,
    /// Each write is kept, lost, or kept in only some of its sectors.
    Torn {
        /// The same seed tears the same writes alike.
        seed: u64,
    },
    /// Each write is kept or lost as a whole. btrfs needs that: it does not mount with a torn superblock.
    Reordered {
        /// The same seed loses the same writes.
        seed: u64,
    },
}

pub(super) struct Flash {
    image: File,
    /// Offsets and data, oldest first.
    cache: VecDeque<(u64, Vec<u8>)>,
    cached_bytes: usize,
}

impl Flash {
    pub(super) fn new(image: File) -> Self {
        Self { image, cache: VecDeque::new(), cached_bytes: 0 }
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.image.read_exact_at(&mut bytes, offset)?;
        for (at, data) in &self.cache {
            let (start, end) =
                (offset.max(*at), (offset + length as u64).min(at + data.len() as u64));
            if start < end {
                let overlap = |base: u64| (start - base) as usize..(end - base) as usize;
                bytes[overlap(offset)].copy_from_slice(&data[overlap(*at)]);
            }
        }
        Ok(bytes)
    }

    pub(super) fn write(&mut self, offset: u64, data: Vec<u8>) -> io::Result<()> {
        self.evict_to(CACHE_BYTES.saturating_sub(data.len()))?;
        self.cached_bytes += data.len();
        self.cache.push_back((offset, data));
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.evict_to(0)
    }

    pub(super) fn lose_power(self, unflushed: Unflushed) -> io::Result<()> {
        let (seed, percents): (_, &[u64]) = match unflushed {
            Unflushed::Lost => return Ok(()),
            Unflushed::Torn { seed } => (seed, &[0, 50, 100]),
            Unflushed::Reordered { seed } => (seed, &[0, 100]),
        };
        let mut rng = Rng::new(seed);
        for (offset, data) in self.cache {
            let kept_percent = *rng.pick(percents);
            for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(data.chunks(SECTOR_BYTES)) {
                if rng.below(100) < kept_percent {
                    self.image.write_all_at(sector, at)?;
                }
            }
        }
        Ok(())
    }

    fn evict_to(&mut self, bytes_max: usize) -> io::Result<()> {
        while self.cached_bytes > bytes_max
            && let Some((offset, data)) = self.cache.pop_front()
        {
            self.cached_bytes -= data.len();
            self.image.write_all_at(&data, offset)?;
        }
        Ok(())
    }
}

const CACHE_BYTES: usize = 4 << 20;
const SECTOR_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_returns_the_newest_bytes_from_cache_and_image() {
        let (mut rng, mut expected) = (Rng::new(1), vec![0; 1 << 20]);
        let mut flash = Flash::new(tempfile::tempfile().unwrap());
        flash.write(0, expected.clone()).unwrap();
        flash.flush().unwrap();
        for round in 0..100 {
            let [at, length, start] = [(); 3].map(|()| rng.below(1 << 19) as usize);
            expected[at..][..length].copy_from_slice(&crate::random_bytes(round, length));
            flash.write(at as u64, expected[at..][..length].to_vec()).unwrap();
            assert!(flash.read(start as u64, length).unwrap() == expected[start..][..length]);
            assert!(flash.cached_bytes <= CACHE_BYTES);
        }
    }

    #[test]
    fn the_seed_decides_how_writes_are_torn() {
        let torn = |seed| {
            let image = tempfile::NamedTempFile::new().unwrap();
            let mut flash = Flash::new(image.reopen().unwrap());
            (0..20).for_each(|block| flash.write(block * 4096, vec![1; 4096]).unwrap());
            flash.lose_power(Unflushed::Torn { seed }).unwrap();
            std::fs::read(image).unwrap()
        };
        assert!(torn(1) == torn(1) && torn(1) != torn(2));
    }
}
