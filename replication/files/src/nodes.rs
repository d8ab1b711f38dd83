//! The inodes that the kernel knows, and their names. No input or output.
//!
//! The *id* of a node is the number of its backing inode, with [exceptions](crate::tree::InodeMap). The kernel limits the
//! number of nodes: it sends `FORGET` when it needs memory.

use std::collections::HashMap;

use hedgerow_replication::path::PATH_BYTES_MAX;
use rustix::fs::FileType;

pub(crate) struct Nodes {
    by_id: HashMap<u64, Node>,
    /// The further known names of files with hard links.
    aliases: HashMap<u64, Vec<Name>>,
}

struct Node {
    /// The reference count: the kernel's lookups, plus the known names in this folder.
    uses: u64,
    /// None: the root, an unnamed file, or all its known names were removed.
    name: Option<Name>,
    kind: NodeKind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Name {
    pub(crate) parent: u64,
    pub(crate) text: Box<[u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeKind {
    File,
    Folder,
    Symlink,
    Whiteout,
    /// A socket, a pipe or a device. It is not part of a state.
    Special,
}

impl NodeKind {
    pub(crate) fn of(mode: u32, device: u64) -> NodeKind {
        match FileType::from_raw_mode(mode) {
            FileType::RegularFile => NodeKind::File,
            FileType::Directory => NodeKind::Folder,
            FileType::Symlink => NodeKind::Symlink,
            FileType::CharacterDevice if device == 0 => NodeKind::Whiteout,
            _ => NodeKind::Special,
        }
    }
}

impl Nodes {
    pub(crate) fn new() -> Nodes {
        let root = Node { uses: 1, name: None, kind: NodeKind::Folder };
        Nodes { by_id: HashMap::from([(ROOT, root)]), aliases: HashMap::new() }
    }

    pub(crate) fn kind(&self, id: u64) -> Option<NodeKind> {
        self.by_id.get(&id).map(|node| node.kind)
    }

    pub(crate) fn name(&self, id: u64) -> Option<&Name> {
        self.by_id.get(&id)?.name.as_ref()
    }

    /// Whether `name` is the only known name of the node.
    pub(crate) fn is_last_name(&self, id: u64, name: &Name) -> bool {
        self.name(id) == Some(name) && !self.aliases.contains_key(&id)
    }

    /// None if the node has no known name, or if the path is too long for a manifest.
    pub(crate) fn path(&self, mut id: u64) -> Option<Vec<u8>> {
        let mut backwards = Vec::with_capacity(64);
        while id != ROOT && backwards.len() <= PATH_BYTES_MAX + 1 {
            let name = self.name(id)?;
            backwards.extend(name.text.iter().rev());
            backwards.push(b'/');
            id = name.parent;
        }
        backwards.pop();
        backwards.reverse();
        (backwards.len() <= PATH_BYTES_MAX).then_some(backwards)
    }

    /// As [`Nodes::path`], for a name.
    pub(crate) fn path_of(&self, name: &Name) -> Option<Vec<u8>> {
        let mut path = self.path(name.parent)?;
        if !path.is_empty() {
            path.push(b'/');
        }
        path.extend_from_slice(&name.text);
        (path.len() <= PATH_BYTES_MAX).then_some(path)
    }

    /// The paths of the known names besides the first.
    pub(crate) fn other_paths(&self, id: u64) -> impl Iterator<Item = Vec<u8>> {
        self.aliases.get(&id).into_iter().flatten().filter_map(|name| self.path_of(name))
    }

    /// Adds a new file without a name, with one reference.
    pub(crate) fn add_unnamed(&mut self, id: u64) {
        self.by_id.entry(id).or_insert(Node { uses: 0, name: None, kind: NodeKind::File }).uses +=
            1;
    }

    /// Records that `name` leads to this node, and adds `uses` to its reference count.
    pub(crate) fn add_name(&mut self, id: u64, kind: NodeKind, name: Name, uses: u64) {
        let node = self.by_id.entry(id).or_insert(Node { uses: 0, name: None, kind });
        node.uses += uses;
        let parent = name.parent;
        match &node.name {
            None => node.name = Some(name),
            Some(first) if *first == name => return,
            Some(_) => {
                let aliases = self.aliases.entry(id).or_default();
                if aliases.contains(&name) {
                    return;
                }
                aliases.push(name);
            }
        }
        if let Some(parent) = self.by_id.get_mut(&parent) {
            parent.uses += 1;
        }
    }

    /// Records that `name` no longer leads to this node. Returns the nodes that this frees.
    pub(crate) fn remove_name(&mut self, id: u64, name: &Name) -> Vec<u64> {
        let Some(node) = self.by_id.get_mut(&id) else { return Vec::new() };
        let mut aliases = self.aliases.remove(&id).unwrap_or_default();
        let known = if node.name.as_ref() == Some(name) {
            node.name = aliases.pop();
            true
        } else {
            aliases
                .iter()
                .position(|alias| alias == name)
                .map(|at| aliases.swap_remove(at))
                .is_some()
        };
        if !aliases.is_empty() {
            self.aliases.insert(id, aliases);
        }
        if known { self.forget(name.parent, 1) } else { Vec::new() }
    }

    /// Subtracts `uses` from the reference count. Returns the nodes that this frees.
    pub(crate) fn forget(&mut self, id: u64, uses: u64) -> Vec<u64> {
        let (mut pending, mut freed) = (vec![(id, uses)], Vec::new());
        while let Some((id, uses)) = pending.pop() {
            let Some(node) = self.by_id.get_mut(&id) else { continue };
            node.uses = node.uses.saturating_sub(uses);
            if node.uses > 0 || id == ROOT {
                continue;
            }
            let first = self.by_id.remove(&id).and_then(|node| node.name);
            let names = first.into_iter().chain(self.aliases.remove(&id).unwrap_or_default());
            pending.extend(names.map(|name| (name.parent, 1)));
            freed.push(id);
        }
        if self.by_id.capacity() > 8 * self.by_id.len() + SPARE_NODES_MAX {
            self.by_id.shrink_to(2 * self.by_id.len());
        }
        freed
    }
}

/// The kernel's id for the root. A backing inode with this number gets the root's inode number as its id.
pub(crate) const ROOT: u64 = 1;
const SPARE_NODES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn name(parent: u64, text: &str) -> Name {
        Name { parent, text: text.as_bytes().into() }
    }

    #[test]
    fn a_folder_stays_while_a_name_in_it_is_known() {
        let mut nodes = Nodes::new();
        nodes.add_name(2, NodeKind::Folder, name(ROOT, "ab"), 1);
        nodes.add_name(3, NodeKind::File, name(2, "cd"), 1);
        nodes.add_name(3, NodeKind::File, name(ROOT, "e"), 1);
        assert!(nodes.forget(2, 1).is_empty());
        assert_eq!(nodes.path(3).unwrap(), b"ab/cd");
        assert_eq!(nodes.remove_name(3, &name(2, "cd")), [2]);
        assert_eq!(nodes.path(3).unwrap(), b"e");
        assert_eq!(nodes.forget(3, 2), [3]);
        assert_eq!(nodes.path(ROOT).unwrap(), b"");
    }
}
