//! Chunks that a takeover has put together from the log and a damaged base.
//!
//! No board knows the hash of their right content. But the former active has the base, and that tells the damaged bytes.
//!
//! ```text
//! list    hash:32 is_complete:u8 chunk*
//! chunk   number:u64 index:u64 id:32 base_length:u16 length:u16 taken:length from_base:length
//! ```

use std::collections::BTreeSet;

use hedgerow_replication::ChunkId;

use crate::state::{CHUNK, Number};
use crate::volume::{Chunk, Slot};

/// The damage that a takeover has accepted.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Taints {
    /// The files with such chunks. They are not encoded.
    pub files: BTreeSet<Number>,
    /// The first of those chunks.
    pub chunks: Vec<Tainted>,
    /// Whether there are more than these.
    pub has_more: bool,
}

/// One chunk that may have damage under a new hash.
#[derive(Debug)]
#[non_exhaustive]
pub struct Tainted {
    /// What the base state has in its place.
    pub base: Chunk,
    /// The content with which the service has started.
    pub(super) taken: Vec<u8>,
    /// Not zero for each of those bytes that the log has not written.
    pub(super) from_base: Vec<u8>,
}

impl Taints {
    /// The most bytes that [`Taints::encode`] gives.
    pub const BYTES_MAX: u64 = CHUNKS_MAX as u64 * (2 * CHUNK + 128);

    /// The form for a file.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = vec![u8::from(!self.has_more)];
        for Tainted { base, taken, from_base } in &self.chunks {
            body.extend(base.slot.key().into_iter().chain(base.id.0));
            body.extend(
                [base.len, taken.len()].into_iter().flat_map(|len| (len as u16).to_be_bytes()),
            );
            body.extend(taken.iter().chain(from_base));
        }
        [blake3::hash(&body).as_bytes(), &body[..]].concat()
    }

    /// `None` if the bytes are damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, body) = bytes.split_first_chunk::<32>()?;
        let (is_complete, mut rest) = body.split_first().filter(|_| blake3::hash(body) == *hash)?;
        let mut taints = Self { has_more: *is_complete == 0, ..Self::default() };
        while !rest.is_empty() {
            let slot = Slot::from_key(rest.split_off(..16)?).ok()?;
            let id = ChunkId(rest.split_off(..32)?.try_into().ok()?);
            let mut length =
                || Some(usize::from(u16::from_be_bytes(rest.split_off(..2)?.try_into().ok()?)));
            let (base, len) = (Chunk { slot, id, len: length()? }, length()?);
            let (taken, from_base) =
                (rest.split_off(..len)?.to_vec(), rest.split_off(..len)?.to_vec());
            taints.chunks.push(Tainted { base, taken, from_base });
        }
        Some(taints)
    }
}

impl Tainted {
    /// The `present` content of the chunk without the damage. `None` if the service has changed a damaged page since the
    /// takeover: any of its bytes may be a newer write.
    pub fn repaired(&self, intact_base: &[u8], present: &[u8]) -> Option<Vec<u8>> {
        let mut right = self.taken.clone();
        for ((byte, intact), from_base) in right.iter_mut().zip(intact_base).zip(&self.from_base) {
            if *from_base != 0 {
                *byte = *intact;
            }
        }

        let mut repaired = present.to_vec();
        let pages = right.chunks(PAGE_BYTES).zip(self.taken.chunks(PAGE_BYTES));
        for (start, (right, taken)) in (0..).step_by(PAGE_BYTES).zip(pages) {
            if right != taken {
                let page = repaired.get_mut(start..start + right.len())?;
                let is_untouched = *page == *taken || *page == *right;
                is_untouched.then(|| page.copy_from_slice(right))?;
            }
        }
        Some(repaired)
    }
}

/// A takeover remembers so many chunks. One request fetches them from the other board.
pub(super) const CHUNKS_MAX: usize = 32;
const PAGE_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_that_is_unchanged_since_the_takeover_is_repaired() {
        let intact = vec![1; 2 * PAGE_BYTES];
        let with = |changes: &[(usize, u8)]| {
            let mut bytes = intact.clone();
            changes.iter().for_each(|(offset, byte)| bytes[*offset] = *byte);
            bytes
        };
        let (logged, damage) = ((0, 0), (9, 3));
        let base = Chunk { slot: Slot::new(7, 2), id: ChunkId::of(&intact), len: intact.len() };
        let chunks =
            vec![Tainted { base, taken: with(&[logged, damage]), from_base: with(&[logged]) }];
        let stored = Taints::decode(&Taints { chunks, ..Taints::default() }.encode()).unwrap();
        assert_eq!((stored.chunks[0].base, stored.has_more), (base, false));

        let repaired = |present: &[(usize, u8)]| stored.chunks[0].repaired(&intact, &with(present));
        let elsewhere = (PAGE_BYTES, 5);
        assert_eq!(repaired(&[logged, damage, elsewhere]), Some(with(&[logged, elsewhere])));
        assert_eq!(repaired(&[logged]), Some(with(&[logged])));
        assert_eq!(repaired(&[logged, damage, (10, 5)]), None);
    }
}
