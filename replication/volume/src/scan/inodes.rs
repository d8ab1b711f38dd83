//! What this board knows about the inodes of its folder.
//!
//! The tree maps `n` and a number to the inode, and `i` and an inode to the number. If the times of a file prove its
//! content, then its size and times follow the inode.

use crate::Result;
use crate::fs::Status;
use crate::state::{Number, Value};
use crate::tree::{Editor, Root, Trees};

/// Edits the table of inodes, which starts as the empty tree. It describes one state: commit both together.
#[derive(Debug)]
pub struct Inodes(pub(super) Editor);

impl Inodes {
    /// Starts from this table.
    pub fn new(trees: &Trees, table: &Root) -> Self {
        Self(trees.edit(table))
    }

    /// The new table.
    pub fn finish(mut self) -> Result<Root> {
        self.0.root()
    }

    /// The entry that had this inode last.
    pub fn number(&self, inode: u64) -> Result<Option<Number>> {
        Number::decode_any(&self.0.get(&key(BY_INODE, inode))?)
    }

    /// The inode of an entry.
    pub fn inode(&self, number: Number) -> Result<Option<u64>> {
        u64::decode_any(&self.0.get(&key(BY_NUMBER, number))?)
    }

    pub(super) fn inode_in(table: &Root, number: Number) -> Result<Option<u64>> {
        u64::decode_any(&table.get(&key(BY_NUMBER, number))?)
    }

    /// Whether a file still has the status that was recorded.
    pub fn is_unchanged(&self, number: Number, status: &Status) -> Result<bool> {
        Ok(self.0.get(&key(BY_NUMBER, number))? == Some(proof(status)))
    }

    /// Notes that an entry has the content of the state for as long as it has this status.
    pub fn record(&mut self, number: Number, status: &Status) -> Result<()> {
        self.put(number, status.inode, &proof(status))
    }

    /// Notes only the inode, so the next scan reads the file.
    pub fn record_inode(&mut self, number: Number, inode: u64) -> Result<()> {
        self.put(number, inode, &inode.encode())
    }

    /// Removes what is known of an entry.
    pub fn forget(&mut self, number: Number) -> Result<()> {
        let Some(inode) = self.inode(number)? else { return Ok(()) };
        self.0.remove(&key(BY_INODE, inode))?;
        self.0.remove(&key(BY_NUMBER, number))
    }

    fn put(&mut self, number: Number, inode: u64, value: &[u8]) -> Result<()> {
        if self.0.get(&key(BY_NUMBER, number))?.as_deref() == Some(value) {
            return Ok(());
        }
        let owner = self.number(inode)?;
        if owner != Some(number) {
            // A file system uses the inode of a removed entry again.
            owner.into_iter().chain([number]).try_for_each(|it| self.forget(it))?;
            self.0.put(&key(BY_INODE, inode), &number.encode())?;
        }
        self.0.put(&key(BY_NUMBER, number), value)
    }
}

pub(super) fn key(tag: u8, id: u64) -> Vec<u8> {
    [&[tag][..], &id.to_be_bytes()].concat()
}

fn proof(status: &Status) -> Vec<u8> {
    let Status { inode, size, mtime_ns, ctime_ns, .. } = *status;
    [inode, size, mtime_ns.cast_unsigned(), ctime_ns.cast_unsigned()].map(u64::to_be_bytes).concat()
}

pub(super) const BY_NUMBER: u8 = b'n';
const BY_INODE: u8 = b'i';
