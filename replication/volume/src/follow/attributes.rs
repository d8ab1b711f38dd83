//! What Linux does to metadata by itself, so that the log has no record of it.
//!
//! An access ACL and the mode always agree, a new entry inherits the default ACL of its folder, and a file loses its
//! capabilities with a new content or owner.

use hedgerow_replication::log::{NewEntry, Stamp};

use crate::state::{Editor, Kind, Node, Number, View};
use crate::{Error, Result};

pub(super) fn set_stamp(state: &mut Editor, number: Number, old: &Node, new: Stamp) -> Result<()> {
    if old.kind != Kind::Folder && (old.stamp.uid, old.stamp.gid) != (new.uid, new.gid) {
        drop_capabilities(state, number)?;
    }
    if old.stamp.mode != new.mode
        && let Some(acl) = xattr(state, number, ACCESS_ACL)?
    {
        Acl::parse(&acl)?.with_mode(new.mode).store(state, number, ACCESS_ACL)?;
    }
    state.set_stamp(number, new)
}

pub(super) fn set_xattr(
    state: &mut Editor,
    number: Number,
    stamp: Stamp,
    name: &[u8],
    value: Option<&[u8]>,
) -> Result<()> {
    let (ACCESS_ACL | DEFAULT_ACL, Some(acl)) = (name, value) else {
        return state.set_xattr(number, name, value);
    };
    let acl = Acl::parse(acl)?;
    if name == ACCESS_ACL {
        state.set_stamp(number, Stamp { mode: acl.applied_to(stamp.mode), ..stamp })?;
    }
    acl.store(state, number, name)
}

/// Gives a new entry the default ACL of its folder.
pub(super) fn inherit(
    state: &mut Editor,
    parent: Number,
    number: Number,
    entry: NewEntry<'_>,
    mode: u32,
) -> Result<()> {
    let Some(acl) = xattr(state, parent, DEFAULT_ACL)? else { return Ok(()) };
    match entry {
        NewEntry::Symlink(_) => return Ok(()),
        NewEntry::Folder => state.set_xattr(number, DEFAULT_ACL, Some(&acl))?,
        NewEntry::File | NewEntry::Whiteout => {}
    }
    Acl::parse(&acl)?.with_mode(mode).store(state, number, ACCESS_ACL)
}

pub(super) fn drop_capabilities(state: &mut Editor, number: Number) -> Result<()> {
    match xattr(state, number, CAPABILITIES)? {
        Some(_) => state.set_xattr(number, CAPABILITIES, None),
        None => Ok(()),
    }
}

fn xattr(state: &Editor, number: Number, name: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(state.xattrs(number)?.into_iter().find(|it| it.name.0 == name).map(|it| it.value.0))
}

/// Each entry is a tag (`u16`), permissions (`u16`) and a user or group (`u32`), little-endian.
struct Acl(Vec<[u8; 8]>);

impl Acl {
    fn parse(value: &[u8]) -> Result<Self> {
        match value.strip_prefix(&VERSION).map(<[u8]>::as_chunks) {
            Some((entries, [])) => Ok(Self(entries.to_vec())),
            _ if value.is_empty() => Ok(Self(Vec::new())),
            _ => Err(Error::invalid("an ACL has an unknown format")),
        }
    }

    fn with_mode(mut self, mode: u32) -> Self {
        for (index, shift) in self.mode_entries() {
            self.0[index][PERMISSIONS] = (mode >> shift & 7) as u8;
        }
        self
    }

    fn applied_to(&self, mode: u32) -> u32 {
        self.mode_entries().fold(mode, |mode, (index, shift)| {
            mode & !(7 << shift) | u32::from(self.0[index][PERMISSIONS] & 7) << shift
        })
    }

    /// The entries that the mode shows, each with the position of its bits.
    fn mode_entries(&self) -> impl Iterator<Item = (usize, u32)> + use<> {
        let all = [self.find(OWNER), self.find(MASK).or(self.find(GROUP)), self.find(OTHERS)];
        all.into_iter().zip([6, 3, 0]).filter_map(|(index, shift)| Some((index?, shift)))
    }

    fn find(&self, tag: u8) -> Option<usize> {
        self.0.iter().position(|entry| entry[0] == tag)
    }

    /// An access ACL without a mask says no more than the mode, and is not stored.
    fn store(&self, state: &mut Editor, number: Number, name: &[u8]) -> Result<()> {
        let is_stored = self.find(if name == ACCESS_ACL { MASK } else { OWNER }).is_some();
        let value = is_stored.then(|| [&VERSION, self.0.as_flattened()].concat());
        state.set_xattr(number, name, value.as_deref())
    }
}

pub(super) const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub(super) const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
pub(super) const CAPABILITIES: &[u8] = b"security.capability";
const VERSION: [u8; 4] = 2u32.to_le_bytes();
/// The offset of the permissions in an entry.
const PERMISSIONS: usize = 2;
const OWNER: u8 = 1;
const GROUP: u8 = 4;
const MASK: u8 = 16;
const OTHERS: u8 = 32;
