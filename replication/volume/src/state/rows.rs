//! The format of the rows, and the rules that each row keeps by itself.
//!
//! A key is a file number, a tag and a rest. Integers are big-endian. Each content has only one form, because boards
//! compare hashes.
//!
//! | tag | rest | value |
//! |---|---|---|
//! | 0, with number 0 | | next number, entries, bytes, chunks |
//! | 0 | | mode, owner, group, time, kind; then a file's size or a link's text |
//! | 1 | parent, name | nothing |
//! | 2 | name of an extended attribute | its value |
//! | 3 | name in this folder | the child's number; whether it is a folder |
//! | 4 | index ÷ 32 | a bit for each chunk that is not a hole; their hashes |

use std::ops::Range;

use hedgerow_replication::ChunkId;
use hedgerow_replication::capture::{LOST_AND_FOUND, is_copied_xattr};
use hedgerow_replication::log::Stamp;
use hedgerow_replication::manifest::XATTR_BYTES_MAX;
use hedgerow_replication::path::{NAME_BYTES_MAX, PATH_BYTES_MAX, RelPath};

use super::{CHUNK, Kind, Link, Node, Number, ROOT, Totals};
use crate::tree::Keys;
use crate::{Error, Result};

/// A key without its file number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Key<'a> {
    Totals,
    Node,
    Link(Number, &'a [u8]),
    Xattr(&'a [u8]),
    Child(&'a [u8]),
    Group(u64),
}

impl<'a> Key<'a> {
    pub(super) fn of(self, number: Number) -> Vec<u8> {
        let (tag, integer, name): (u8, Option<u64>, &[u8]) = match self {
            Self::Totals | Self::Node => (NODE, None, b""),
            Self::Link(parent, name) => (LINK, Some(parent), name),
            Self::Xattr(name) => (XATTR, None, name),
            Self::Child(name) => (CHILD, None, name),
            Self::Group(group) => (GROUP, Some(group), b""),
        };
        let integer = integer.map(u64::to_be_bytes);
        [&number.to_be_bytes()[..], &[tag], integer.as_slice().as_flattened(), name].concat()
    }

    pub(super) fn parse(mut rest: &'a [u8]) -> Result<(Number, Self)> {
        let number = integer(&mut rest)?;
        let key = match (number, take(&mut rest)?, rest.len()) {
            (0, [NODE], 0) => Self::Totals,
            (1.., [NODE], 0) => Self::Node,
            (1.., [LINK], _) => Self::Link(integer(&mut rest)?, rest),
            (1.., [XATTR], _) => Self::Xattr(rest),
            (1.., [CHILD], _) => Self::Child(rest),
            (1.., [GROUP], 8) => Self::Group(integer(&mut rest)?),
            _ => return Err(malformed()),
        };
        Ok((number, key))
    }

    /// Whether a state may have this row.
    pub(super) fn allows(self, number: Number, value: &[u8]) -> bool {
        match self {
            Self::Totals => exact::<Totals>(value).is_some_and(|it| it.next <= SIGNED_MAX),
            Self::Node => exact::<Node>(value).is_some_and(|it| it.is_valid()),
            Self::Link(..) => value.is_empty(),
            Self::Xattr(name) => {
                is_text(name, NAME_BYTES_MAX)
                    && is_copied_xattr(name)
                    && value.len() <= XATTR_BYTES_MAX
            }
            Self::Child(name) => {
                Link::new(number, name).is_valid() && exact::<Child>(value).is_some()
            }
            Self::Group(group) => {
                group <= SIGNED_MAX / CHUNK / GROUP_CHUNKS
                    && exact::<Group>(value).is_some_and(|it| it.count() > 0)
            }
        }
    }
}

/// The rows of an entry that have this tag.
pub(super) fn tagged(number: Number, tag: u8) -> Keys {
    Keys::prefix(&[&number.to_be_bytes()[..], &[tag]].concat())
}

/// The rows that hold these chunks.
pub(super) fn groups(number: Number, indexes: &Range<u64>) -> Keys {
    let start = indexes.start / GROUP_CHUNKS;
    let end = indexes.end.div_ceil(GROUP_CHUNKS).max(start);
    Keys::between(&Key::Group(start).of(number), &Key::Group(end).of(number))
}

/// What follows the tag of a key.
pub(super) fn rest(key: &[u8]) -> &[u8] {
    key.get(9..).unwrap_or_default()
}

impl Link {
    pub(super) fn child_key(&self) -> Vec<u8> {
        Key::Child(&self.name).of(self.parent)
    }

    pub(super) fn key_of(&self, number: Number) -> Vec<u8> {
        Key::Link(self.parent, &self.name).of(number)
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_reserved = self.parent == ROOT && self.name == LOST_AND_FOUND.as_bytes();
        !is_reserved && !self.name.contains(&b'/') && RelPath::new(&*self.name).is_ok()
    }
}

impl Node {
    pub(super) fn is_valid(&self) -> bool {
        let is_bad = matches!(&self.kind, Kind::Symlink(text) if !is_text(text, PATH_BYTES_MAX));
        !is_bad && self.stamp.mode <= 0o7777 && self.size <= SIGNED_MAX
    }
}

/// What a name leads to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Child {
    pub(super) number: Number,
    /// Saves a walk from reading each node.
    pub(super) is_folder: bool,
}

/// Neighbouring chunks of a file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Group(pub(super) [Option<ChunkId>; GROUP_CHUNKS as usize]);

impl Group {
    pub(super) fn count(&self) -> u64 {
        self.0.iter().flatten().count() as u64
    }
}

/// A typed part of a row.
pub(crate) trait Value: Sized {
    fn encode(&self) -> Vec<u8>;

    fn decode(bytes: &[u8]) -> Result<Self>;

    fn decode_any(bytes: &Option<Vec<u8>>) -> Result<Option<Self>> {
        bytes.as_deref().map(Self::decode).transpose()
    }
}

impl Value for u64 {
    fn encode(&self) -> Vec<u8> {
        self.to_be_bytes().to_vec()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        integer(&mut bytes)
    }
}

impl Value for (u64, u64) {
    fn encode(&self) -> Vec<u8> {
        [self.0, self.1].map(u64::to_be_bytes).concat()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        Ok((integer(&mut bytes)?, integer(&mut bytes)?))
    }
}

impl Value for Link {
    fn encode(&self) -> Vec<u8> {
        [&self.parent.to_be_bytes()[..], &self.name].concat()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        Ok(Self::new(integer(&mut bytes)?, bytes))
    }
}

impl Value for Totals {
    fn encode(&self) -> Vec<u8> {
        [self.next, self.entries, self.bytes, self.chunks].map(u64::to_be_bytes).concat()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        let mut read = || integer(&mut bytes);
        Ok(Self { next: read()?, entries: read()?, bytes: read()?, chunks: read()? })
    }
}

impl Value for Node {
    fn encode(&self) -> Vec<u8> {
        let (Stamp { mode, uid, gid, mtime_ns }, size) = (self.stamp, self.size.to_be_bytes());
        let (kind, rest): (u8, &[u8]) = match &self.kind {
            Kind::File => (0, &size),
            Kind::Folder => (1, b""),
            Kind::Symlink(text) => (2, text),
            Kind::Whiteout => (3, b""),
        };
        let rights = [mode, uid, gid].map(u32::to_be_bytes);
        [rights.as_flattened(), &mtime_ns.to_be_bytes(), &[kind], rest].concat()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        let mut read = || take(&mut bytes).map(u32::from_be_bytes);
        let (mode, uid, gid) = (read()?, read()?, read()?);
        let stamp = Stamp { mode, uid, gid, mtime_ns: i64::from_be_bytes(take(&mut bytes)?) };
        let (kind, size) = match take(&mut bytes)? {
            [0] => (Kind::File, integer(&mut bytes)?),
            [1] => (Kind::Folder, 0),
            [2] => (Kind::Symlink(bytes.to_vec()), 0),
            [3] => (Kind::Whiteout, 0),
            _ => return Err(malformed()),
        };
        Ok(Self { kind, stamp, size })
    }
}

impl Value for Child {
    fn encode(&self) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &[self.is_folder.into()]].concat()
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        Ok(Self { number: integer(&mut bytes)?, is_folder: bytes == [1] })
    }
}

impl Value for Group {
    fn encode(&self) -> Vec<u8> {
        let bits = self.0.iter().rfold(0, |bits, id| bits << 1 | u32::from(id.is_some()));
        let mut bytes = bits.to_be_bytes().to_vec();
        self.0.iter().flatten().for_each(|id| bytes.extend_from_slice(&id.0));
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Result<Self> {
        let (mut bits, mut group) = (u32::from_be_bytes(take(&mut bytes)?), Self::default());
        while bits != 0 {
            group.0[bits.trailing_zeros() as usize] = Some(ChunkId(take(&mut bytes)?));
            bits &= bits - 1;
        }
        Ok(group)
    }
}

/// Decodes bytes only if they are the one form of their value.
fn exact<T: Value>(bytes: &[u8]) -> Option<T> {
    T::decode(bytes).ok().filter(|value| value.encode() == bytes)
}

fn is_text(text: &[u8], bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && !text.contains(&0)
}

fn integer(bytes: &mut &[u8]) -> Result<u64> {
    take(bytes).map(u64::from_be_bytes)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N]> {
    let (head, rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
    *bytes = rest;
    Ok(*head)
}

pub(super) fn malformed() -> Error {
    Error::damaged("a row of the index is missing or malformed")
}

const NODE: u8 = 0;
pub(super) const LINK: u8 = 1;
pub(super) const XATTR: u8 = 2;
pub(super) const CHILD: u8 = 3;
const GROUP: u8 = 4;
pub(super) const GROUP_CHUNKS: u64 = 32;
/// The greatest file size and file number.
const SIGNED_MAX: u64 = i64::MAX as u64;
