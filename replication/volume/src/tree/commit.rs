//! The commit record, and the two heads at the start of the file that point to it.
//!
//! ```text
//! file   = spare_head main_head (page | record)*    each head has its own block
//! head   = "hedgeidx" version:u32 check_at_bytes:u64 link checksum
//! record = a page of level 0: "" -> blob, "/NAME" -> link, or nothing for an empty root
//! ```
//!
//! A commit syncs pages, record and spare head together. Then it writes and syncs the main head, which decides.
//! If the main head is torn, the spare one and its pages are already durable. If it is damaged later, the spare
//! one is not older. So damage never brings an earlier commit back, as it would with heads that take turns.

use std::collections::BTreeMap;

use super::file::PageFile;
use super::page::{Draft, Link, take};
use super::{COMMIT_BYTES_MAX, Hash, KEY_BYTES_MAX, Root, check_length};
use crate::{Error, Result};

/// All that survives a restart.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The trees, by name.
    pub roots: BTreeMap<String, Root>,
    /// Any bytes of the caller.
    pub blob: Vec<u8>,
}

impl Commit {
    /// The root with this name, or the empty one.
    pub fn root(&self, name: &str) -> Root {
        self.roots.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn write(
        &self,
        file: &PageFile,
        offset: u64,
        link_of: impl Fn(&Root) -> Result<Option<Link>>,
    ) -> Result<Link> {
        let mut draft = Draft::default();
        draft.push(b"", &self.blob);
        for (name, root) in &self.roots {
            check_length("name", name.len(), KEY_BYTES_MAX)?;
            let link = link_of(root)?.map(|link| link.encode());
            draft.push(format!("/{name}").as_bytes(), &link.unwrap_or_default());
        }
        let (bytes, link) = draft.encode(0, offset);
        check_length("commit", bytes.len(), COMMIT_BYTES_MAX)?;
        file.write(offset, &bytes)?;
        Ok(link)
    }

    pub(super) fn read(
        file: &PageFile,
        record: Link,
        mut root_at: impl FnMut(Option<Link>) -> Root,
    ) -> Result<Self> {
        let page = file.load(record)?;
        let roots = page.entries().filter_map(|(key, link)| {
            let name = String::from_utf8_lossy(key.strip_prefix(b"/")?).into_owned();
            Some((name, root_at(Link::decode(link))))
        });
        Ok(Self { roots: roots.collect(), blob: page.value(0).to_vec() })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Head {
    pub record: Link,
    /// The file length at which to look for garbage again.
    pub check_at_bytes: u64,
}

impl Head {
    /// Finds the valid head, and makes both copies of it durable.
    pub(super) fn recover(file: &PageFile) -> Result<Self> {
        let spare = Self::read(file, SPARE);
        let head = Self::find(file)?;
        if spare.ok() != Some(head) {
            head.write(file, SPARE)?;
            file.sync()?;
        }
        // After a failed sync, the main head may be readable but not on the disk.
        head.write(file, MAIN)?;
        file.sync()?;
        Ok(head)
    }

    pub(super) fn find(file: &PageFile) -> Result<Self> {
        match Self::read(file, MAIN) {
            Err(Error::Damaged(_)) => Self::read(file, SPARE),
            main => main,
        }
    }

    /// Where the next pages go. A torn write there cannot reach a committed block.
    pub(super) fn end(&self) -> u64 {
        (self.record.offset + u64::from(self.record.bytes)).next_multiple_of(BLOCK_BYTES)
    }

    pub(super) fn write(&self, file: &PageFile, offset: u64) -> Result<()> {
        let check_at = self.check_at_bytes.to_le_bytes();
        let body = [&MAGIC[..], &VERSION.to_le_bytes(), &check_at, &self.record.encode()].concat();
        file.write(offset, &[&body[..], blake3::hash(&body).as_bytes()].concat())
    }

    fn read(file: &PageFile, offset: u64) -> Result<Self> {
        match Self::decode(&file.read(offset, HEAD_BYTES)?) {
            Some((VERSION, head)) => Ok(head),
            Some((version, _)) => Err(Error::invalid(format!(
                "the index has format {version}, but this program reads format {VERSION}; update Hedgerow"
            ))),
            None => Err(Error::damaged("the index has no valid head")),
        }
    }

    fn decode(bytes: &[u8]) -> Option<(u32, Self)> {
        let (body, checksum): (_, &Hash) = bytes.split_last_chunk()?;
        let mut rest = body.strip_prefix(MAGIC).filter(|_| blake3::hash(body) == *checksum)?;
        let version = u32::from_le_bytes(take(&mut rest)?);
        let check_at_bytes = u64::from_le_bytes(take(&mut rest)?);
        Some((version, Self { record: Link::decode(rest)?, check_at_bytes }))
    }
}

pub(super) const SPARE: u64 = 0;
pub(super) const MAIN: u64 = BLOCK_BYTES;
pub(super) const FIRST_PAGE: u64 = 2 * BLOCK_BYTES;
const BLOCK_BYTES: u64 = 4096;
const HEAD_BYTES: usize = 96;
const MAGIC: &[u8; 8] = b"hedgeidx";
/// Later formats keep the layout of a head, so that this program can tell them from damage.
const VERSION: u32 = 1;
