//! The format of a page, and the rule that says where a page ends. Both decide the root hash.
//!
//! ```text
//! page  = body place*                  one place for each entry, except at level 0
//! body  = level:u8 count:u32 entry+    the hash covers only this; numbers are little-endian
//! entry = key_length:u16 value_length:u32 key value
//! place = offset:u64 length:u32
//! ```
//!
//! At level 0 an entry is a row. Above, it is the first key and the hash of a child. A damaged place leads to
//! bytes with the wrong hash, so it needs no checksum.

use std::ops::Range;

use super::{COMMIT_BYTES_MAX, Hash, KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// What a page is, and where it is in its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Link {
    pub hash: Hash,
    pub offset: u64,
    pub bytes: u32,
}

impl Link {
    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.hash[..], &self.offset.to_le_bytes(), &self.bytes.to_le_bytes()].concat()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::at(take(&mut bytes)?, bytes)
    }

    fn at(hash: Hash, mut place: &[u8]) -> Option<Self> {
        let offset = u64::from_le_bytes(take(&mut place)?);
        let bytes = u32::from_le_bytes(take(&mut place)?);
        (offset <= OFFSET_MAX && bytes as usize <= COMMIT_BYTES_MAX).then_some(Self {
            hash,
            offset,
            bytes,
        })
    }
}

/// A verified page, with at least one entry.
pub(super) struct Page {
    pub hash: Hash,
    pub body: Vec<u8>,
    /// Where each key is in the body. Its value follows it.
    keys: Vec<Range<usize>>,
    /// Empty at level 0, and in a page of a peer.
    pub children: Vec<Link>,
}

impl Page {
    /// Parses a page with its places.
    pub(super) fn decode(bytes: &[u8], hash: Hash) -> Option<Self> {
        let mut page = Self::decode_body(bytes, hash)?;
        let mut rest = &bytes[page.body.len()..];
        if page.level() > 0 {
            let link =
                |at| Link::at(page.value(at).try_into().ok()?, &take::<PLACE_BYTES>(&mut rest)?);
            page.children = (0..page.len()).map(link).collect::<Option<_>>()?;
        }
        rest.is_empty().then_some(page)
    }

    /// Parses the body at the start of `bytes`.
    pub(super) fn decode_body(bytes: &[u8], hash: Hash) -> Option<Self> {
        let mut rest = bytes;
        let [level] = take(&mut rest)?;
        let mut keys = Vec::new();
        for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
            let key_bytes = usize::from(u16::from_le_bytes(take(&mut rest)?));
            let value_bytes = u32::from_le_bytes(take(&mut rest)?) as usize;
            let start = bytes.len() - rest.len();
            rest = rest.get(key_bytes..)?.get(value_bytes..)?;
            keys.push(start..start + key_bytes);
        }
        let body = &bytes[..bytes.len() - rest.len()];
        let valid = level <= LEVEL_MAX && !keys.is_empty() && blake3::hash(body) == hash;
        valid.then(|| Self { hash, body: body.to_vec(), keys, children: Vec::new() })
    }

    pub(super) fn level(&self) -> u8 {
        self.body[0]
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        &self.body[self.keys[at].clone()]
    }

    pub(super) fn next_key(&self, at: usize) -> Option<&[u8]> {
        (at + 1 < self.len()).then(|| self.key(at + 1))
    }

    pub(super) fn value(&self, at: usize) -> &[u8] {
        let end = self.keys.get(at + 1).map_or(self.body.len(), |key| key.start - LENGTHS_BYTES);
        &self.body[self.keys[at].end..end]
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.len()).map(|at| (self.key(at), self.value(at)))
    }

    /// The first row that is not before `key`, or the child that would hold `key`.
    pub(super) fn seek(&self, key: &[u8]) -> usize {
        let found = self.keys.binary_search_by(|it| self.body[it.clone()].cmp(key));
        found.unwrap_or_else(|at| if self.level() == 0 { at } else { at.saturating_sub(1) })
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let at = self.seek(key);
        (at < self.len() && self.key(at) == key).then(|| self.value(at))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.body.len()
            + self.keys.capacity() * size_of::<Range<usize>>()
            + self.children.capacity() * size_of::<Link>()
    }
}

/// A page that is being filled.
#[derive(Default)]
pub(super) struct Draft {
    pub first_key: Vec<u8>,
    pub count: u32,
    pub children: Vec<Link>,
    entries: Vec<u8>,
}

impl Draft {
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        if self.count == 0 {
            self.first_key = key.to_vec();
        }
        self.count += 1;
        self.entries.extend_from_slice(&(key.len() as u16).to_le_bytes());
        self.entries.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.entries.extend_from_slice(key);
        self.entries.extend_from_slice(value);
    }

    /// Whether the page ends with the entry that was just pushed.
    ///
    /// The hash of the key decides, with a chance in proportion to the entry's length. So pages have about 3 KiB
    /// for all kinds of rows, and behind an edit the old boundaries soon return. Keys that are chosen to avoid
    /// boundaries make an insertion among them slow, but pages and depth stay within their limits.
    pub(super) fn ends_with(&self, level: u8, key: &[u8], value: &[u8]) -> bool {
        if self.entries.len() < CUT_BYTES_MIN || (level > 0 && self.count < CHILDREN_MIN) {
            return false;
        }
        let [low, high, ..] = *blake3::keyed_hash(&[level; 32], key).as_bytes();
        let draw = usize::from(u16::from_le_bytes([low, high])) % CUT_DISTANCE_BYTES;
        draw < LENGTHS_BYTES + key.len() + value.len() || self.entries.len() >= CUT_BYTES_MAX
    }

    /// The bytes of the page, and its link if they are written at `offset`.
    pub(super) fn encode(&self, level: u8, offset: u64) -> (Vec<u8>, Link) {
        let body = [&[level][..], &self.count.to_le_bytes(), &self.entries].concat();
        let hash = blake3::hash(&body).into();
        let bytes = with_places(body, &self.children);
        let link = Link { hash, offset, bytes: bytes.len() as u32 };
        (bytes, link)
    }
}

pub(super) fn with_places(mut body: Vec<u8>, children: &[Link]) -> Vec<u8> {
    for child in children {
        body.extend_from_slice(&child.encode()[size_of::<Hash>()..]);
    }
    body
}

/// Removes the first `N` bytes.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// The longest page of a tree: one that is nearly full, the longest row, and the headers.
pub const PAGE_BYTES_MAX: usize = CUT_BYTES_MAX + KEY_BYTES_MAX + VALUE_BYTES_MAX + 1024;
/// With [`CHILDREN_MIN`], no tree that fits below [`OFFSET_MAX`] reaches this level.
pub(super) const LEVEL_MAX: u8 = 24;
pub(super) const LENGTHS_BYTES: usize = 6;
const PLACE_BYTES: usize = 12;
const OFFSET_MAX: u64 = 1 << 50;
const CHILDREN_MIN: u32 = 4;
const CUT_BYTES_MIN: usize = 1024;
const CUT_DISTANCE_BYTES: usize = 2048;
const CUT_BYTES_MAX: usize = 16 * 1024;
