//! Turns the number of a backing inode into the id of its node, and back.
//!
//! They are equal, except for the root and for files that were [emptied](super::emptying). Each exception exchanges two
//! ids, so no two inodes ever share one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::lock;
use crate::nodes::ROOT;

/// Clones share the table.
#[derive(Clone)]
pub(crate) struct InodeMap(Arc<Mutex<Exceptions>>);

#[derive(Default)]
struct Exceptions {
    ids: HashMap<u64, u64>,
    inodes: HashMap<u64, u64>,
}

impl InodeMap {
    pub(super) fn new(root_inode: u64) -> Self {
        let map = Self(Arc::default());
        map.exchange(ROOT, root_inode);
        map
    }

    pub(crate) fn id(&self, inode: u64) -> u64 {
        lock(&self.0).ids.get(&inode).copied().unwrap_or(inode)
    }

    pub(crate) fn inode(&self, id: u64) -> u64 {
        lock(&self.0).inodes.get(&id).copied().unwrap_or(id)
    }

    pub(super) fn is_full(&self) -> bool {
        lock(&self.0).ids.len() >= EXCEPTIONS_MAX
    }

    /// Gives each of two ids the inode of the other one.
    pub(super) fn exchange(&self, one: u64, other: u64) {
        let pairs = [(one, self.inode(other)), (other, self.inode(one))];
        let Exceptions { ids, inodes } = &mut *lock(&self.0);
        for (id, inode) in pairs {
            if id == inode {
                ids.remove(&inode);
                inodes.remove(&id);
            } else {
                ids.insert(inode, id);
                inodes.insert(id, inode);
            }
        }
    }
}

/// About 2 MB of memory. An exception lasts as long as the server, because programs remember inode numbers.
const EXCEPTIONS_MAX: usize = 1 << 15;
