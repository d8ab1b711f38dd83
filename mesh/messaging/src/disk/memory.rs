//! A disk for tests and for the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use super::Disk;

/// A disk in memory that knows what is synced. A clone is an image of it.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    /// What a reader sees.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The content of each file at its last sync.
    synced: BTreeMap<String, Vec<u8>>,
    /// The names at the last sync of the folder.
    synced_names: BTreeSet<String>,
    /// After this many changes and syncs, all further ones fail. That stops a machine at any of its steps.
    pub steps_left: Option<u64>,
}

/// A power cut keeps or loses pieces of this size.
const PIECE_BYTES: usize = 32;

impl MemoryDisk {
    /// Loses a part of what is not synced. `keeps` decides about each name and each piece of a file.
    pub fn cut_power(&mut self, mut keeps: impl FnMut() -> bool) {
        let names: BTreeSet<_> = self.files.keys().chain(&self.synced_names).cloned().collect();
        let mut survivors = BTreeMap::new();
        for name in names {
            let is_unchanged = self.files.contains_key(&name) && self.synced_names.contains(&name);
            if !is_unchanged && !keeps() {
                continue;
            }

            let mut content = self.synced.get(&name).cloned().unwrap_or_default();
            let written = self.files.get(&name).map_or(&[][..], Vec::as_slice);
            for (offset, piece) in (0..).step_by(PIECE_BYTES).zip(written.chunks(PIECE_BYTES)) {
                if content.get(offset..offset + piece.len()) != Some(piece) && keeps() {
                    overwrite(&mut content, offset, piece);
                }
            }
            survivors.insert(name, content);
        }

        let synced_names = survivors.keys().cloned().collect();
        *self =
            Self { synced: survivors.clone(), files: survivors, synced_names, steps_left: None };
    }

    fn step(&mut self) -> io::Result<()> {
        if let Some(left) = &mut self.steps_left {
            *left = left.checked_sub(1).ok_or_else(|| io::Error::other("the disk has failed"))?;
        }
        Ok(())
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        Ok(self.files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect())
    }

    fn read_at(&self, name: &str, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let file = self.files.get(name).ok_or(ErrorKind::NotFound)?;
        let rest = file.get(offset as usize..).unwrap_or_default();
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        if length == bytes.len() { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.step()?;
        if !self.files.contains_key(name) {
            self.synced.remove(name);
        }
        overwrite(self.files.entry(name.to_owned()).or_default(), offset as usize, bytes);
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.step()?;
        let content = self.files.get(name).ok_or(ErrorKind::NotFound)?;
        self.synced.insert(name.to_owned(), content.clone());
        Ok(())
    }

    fn sync_folder(&mut self) -> io::Result<()> {
        self.step()?;
        self.synced_names = self.files.keys().cloned().collect();
        self.synced.retain(|name, _| self.files.contains_key(name));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.step()?;
        self.files.remove(name).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn replace(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.step()?;
        self.files.insert(name.to_owned(), bytes.to_vec());
        self.synced.insert(name.to_owned(), bytes.to_vec());
        self.synced_names.insert(name.to_owned());
        Ok(())
    }
}

fn overwrite(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    content.resize(content.len().max(end), 0);
    content[offset..end].copy_from_slice(bytes);
}
