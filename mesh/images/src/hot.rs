//! The *hot* parts of an image: those that a running service has used. A standby reads them in advance, so that a
//! takeover does not wait for its card.
//!
//! The page cache alone does not tell, because it has all of an image that was unpacked lately. So for the files that
//! processes have mapped, their page tables decide, and these files come first.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use hedgerow_sys::beneath::{Folder, Kind};
use hedgerow_sys::page_cache::cached_pages;
use rustix::fs::{Advice, OFlags, fadvise, fcntl_setfl};
use rustix::param::page_size;
use serde::{Deserialize, Serialize};

/// Files are listed and read in blocks of this size. A smaller request takes an SD card as long.
pub const BLOCK_BYTES: u64 = 32 << 10;
/// The most blocks in one read. An fsync of another service waits for at most one.
const READ_BLOCKS_MAX: usize = 4;
/// The most entries of an image that are looked at.
const ENTRIES_MAX: usize = 100_000;
/// The most bytes of one file or mapping that are looked at.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// An entry of `/proc/PID/pagemap`, and its bit for a page that is present.
const PAGEMAP_ENTRY_BYTES: usize = 8;
const PRESENT: u64 = 1 << 63;

/// The numbers of the hot blocks, by the path of their file in the image.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HotBlocks(BTreeMap<String, BTreeSet<u32>>);

impl HotBlocks {
    /// Adds the blocks that a process has in its page tables. The paths are those that it sees.
    pub fn add_mapped(&mut self, process: u32) -> io::Result<()> {
        let folder = Path::new("/proc").join(process.to_string());
        let (maps, pagemap) = (fs::read(folder.join("maps"))?, File::open(folder.join("pagemap"))?);
        let page_bytes = page_size() as u64;

        for mapping in String::from_utf8_lossy(&maps).lines().filter_map(Mapping::parse) {
            let pages = mapping.length.min(FILE_BYTES_MAX) / page_bytes;
            let mut entries = vec![0; pages as usize * PAGEMAP_ENTRY_BYTES];
            let at = mapping.address / page_bytes * PAGEMAP_ENTRY_BYTES as u64;
            pagemap.read_exact_at(&mut entries, at)?;

            let entries = entries.as_chunks::<PAGEMAP_ENTRY_BYTES>().0.iter();
            let present = entries.map(|entry| u64::from_ne_bytes(*entry) & PRESENT != 0);
            let blocks = self.0.entry(mapping.path.to_owned()).or_default();
            blocks.extend(blocks_of(present, mapping.offset));
        }
        Ok(())
    }

    /// Those of these mapped blocks that belong to the image at `root`. They are taken from `budget`, in bytes.
    pub fn within(&self, root: &Folder, budget: &mut u64) -> Self {
        let mut hot = Self::default();
        for (path, blocks) in &self.0 {
            if root.status(path).is_ok_and(|status| status.kind == Kind::File) {
                hot.add(path, blocks.iter().copied(), budget);
            }
        }
        hot
    }

    /// Adds the cached blocks of all other files in the image at `root`, as far as `budget` allows.
    pub fn add_cached(&mut self, root: &Folder, budget: &mut u64) {
        let (mut folders, mut entries) = (vec![String::new()], 0);
        while let Some(folder) = folders.pop() {
            let open = if folder.is_empty() { root.try_clone() } else { root.folder(&folder) };
            let Ok((names, open)) = open.and_then(|open| Ok((open.list()?, open))) else {
                continue;
            };

            for name in names.map_while(Result::ok).filter_map(|name| name.into_string().ok()) {
                entries += 1;
                if entries > ENTRIES_MAX || *budget < BLOCK_BYTES {
                    return;
                }
                let Ok(status) = open.status(&name) else { continue };
                let path = format!("{folder}{name}");

                if status.kind == Kind::Folder {
                    folders.push(path + "/");
                } else if status.kind == Kind::File && !self.0.contains_key(&path) {
                    let length = status.len.min(FILE_BYTES_MAX) as usize;
                    let cached = open.file(&name).and_then(|file| cached_pages(&file, length));
                    self.add(&path, blocks_of(cached.unwrap_or_default(), 0), budget);
                }
            }
        }
    }

    /// Reads these blocks of the image at `root` into the page cache, as far as `budget` allows. The list may come from
    /// another board, and name anything.
    pub fn read(&self, root: &Folder, budget: &mut u64) {
        let mut buffer = vec![0; READ_BLOCKS_MAX * BLOCK_BYTES as usize];
        for (path, blocks) in &self.0 {
            let Ok(file) = root.file(path) else { continue };
            // The kernel would read on into cold blocks.
            let _ = fadvise(&file, 0, None, Advice::Random);
            // Otherwise each file costs a write to the card once a day.
            let _ = fcntl_setfl(&file, OFlags::NOATIME);

            let blocks = Vec::from_iter(blocks.iter().copied());
            let runs = blocks.chunk_by(|one, next| next - one == 1);
            for run in runs.flat_map(|run| run.chunks(READ_BLOCKS_MAX)) {
                let length = run.len() as u64 * BLOCK_BYTES;
                let Some(left) = budget.checked_sub(length) else { return };
                *budget = left;

                let at = u64::from(run[0]) * BLOCK_BYTES;
                if !file.read_at(&mut buffer[..length as usize], at).is_ok_and(|read| read > 0) {
                    break;
                }
            }
        }
    }

    fn add(&mut self, path: &str, blocks: impl IntoIterator<Item = u32>, budget: &mut u64) {
        let blocks = BTreeSet::from_iter(blocks).into_iter().take((*budget / BLOCK_BYTES) as usize);
        let blocks = BTreeSet::from_iter(blocks);
        *budget -= blocks.len() as u64 * BLOCK_BYTES;
        if !blocks.is_empty() {
            self.0.insert(path.to_owned(), blocks);
        }
    }
}

/// The blocks of the pages that are true. The first page is at `offset` in its file.
fn blocks_of(pages: impl IntoIterator<Item = bool>, offset: u64) -> impl Iterator<Item = u32> {
    let offsets = (offset..).step_by(page_size()).zip(pages);
    let page_bytes = page_size() as u64;
    let ranges = offsets.filter(|(_, is_hot)| *is_hot).map(move |(at, _)| at..at + page_bytes);
    // A page may be larger than a block.
    let blocks = ranges.flat_map(|page| page.start / BLOCK_BYTES..page.end.div_ceil(BLOCK_BYTES));
    blocks.filter_map(|block| block.try_into().ok())
}

/// A file in `/proc/PID/maps`.
struct Mapping<'a> {
    address: u64,
    length: u64,
    offset: u64,
    /// Without its first slash.
    path: &'a str,
}

impl<'a> Mapping<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (fields, path) = line.split_once(" /")?;
        let mut fields = fields.split(' ');
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let (start, end) = fields.next()?.split_once('-')?;
        let (address, offset) = (hex(start)?, hex(fields.nth(1)?)?);
        let length = hex(end)?.checked_sub(address)?;
        (offset < FILE_BYTES_MAX).then_some(Self { address, length, offset, path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS: u64 = 64;

    fn cached_blocks(root: &Folder, mut budget: u64) -> HotBlocks {
        let mut hot = HotBlocks::default();
        hot.add_cached(root, &mut budget);
        hot
    }

    #[test]
    fn exactly_the_listed_blocks_inside_the_image_are_read_until_the_budget_ends() {
        let folder = hedgerow_testkit::temp_dir();
        fs::create_dir_all(folder.path().join("image/bin")).unwrap();
        for name in ["image/bin/app", "secret"] {
            fs::write(folder.path().join(name), vec![1; (BLOCKS * BLOCK_BYTES) as usize]).unwrap();
            let file = File::open(folder.path().join(name)).unwrap();
            file.sync_all().unwrap();
            fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        }
        std::os::unix::fs::symlink("../secret", folder.path().join("image/link")).unwrap();
        let (all, image) = (Folder::open(folder.path()).unwrap(), folder.path().join("image"));
        let listed = |name: &str, blocks: &[u32]| {
            (name.to_owned(), BTreeSet::from_iter(blocks.iter().copied()))
        };

        let hostile =
            [listed("../secret", &[0]), listed("bin/app", &[3, 4, 40, 50]), listed("link", &[0])];
        HotBlocks(hostile.into()).read(&Folder::open(&image).unwrap(), &mut (3 * BLOCK_BYTES));
        assert_eq!(
            cached_blocks(&all, u64::MAX),
            HotBlocks([listed("image/bin/app", &[3, 4, 40])].into())
        );
        assert_eq!(
            cached_blocks(&all, BLOCK_BYTES),
            HotBlocks([listed("image/bin/app", &[3])].into())
        );
    }

    #[test]
    fn the_code_that_runs_is_mapped() {
        let mut mapped = HotBlocks::default();
        mapped.add_mapped(std::process::id()).unwrap();
        let hot = mapped.within(&Folder::open("/").unwrap(), &mut { u64::MAX });
        let program = std::env::current_exe().unwrap();
        assert!(hot.0.contains_key(&program.to_str().unwrap()[1..]), "{hot:?}");
    }
}
