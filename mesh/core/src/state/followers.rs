//! The follower of each instance with three copies: a board that gets its states and its log, and has no vote about it.
//!
//! A row cannot grow, so the table keeps the followers in an optional extension. Its entries have a fixed length and are
//! sorted, so a lookup decodes nothing. See `docs/design/followers.md`.

use super::table::{Row, Table};
use crate::base::extensions::{Extensions, Tag};
use crate::base::id::{NodeId, PublicKey};

const FOLLOWERS: Tag = Tag::optional(3);
/// The most followers in a table. They take half of the space for its extensions.
pub(crate) const FOLLOWERS_MAX: usize = 200;
/// An entry begins with this much of the hash of its instance.
const KEY_BYTES: usize = 8;
const ENTRY_BYTES: usize = KEY_BYTES + size_of::<NodeId>();

impl Table {
    /// The follower of a row. None also while that board has a role in the row itself.
    #[doc(hidden)]
    pub fn follower(&self, row: &Row) -> Option<NodeId> {
        self.named_follower(row).filter(|node| row.boards().all(|board| board != *node))
    }

    /// The boards of a row, and then its follower. They all get its order, its keys, its images and its data.
    #[doc(hidden)]
    pub fn holders(&self, row: &Row) -> impl Iterator<Item = NodeId> + use<> {
        [Some(row.active), row.standby, row.fill, self.follower(row)].into_iter().flatten()
    }

    /// Whether a board follows an instance, and has no vote.
    pub(crate) fn has_as_follower_only(&self, node: &NodeId) -> bool {
        let follows = self.rows.iter().any(|row| self.follower(row) == Some(*node));
        follows && !self.electorate().contains(node)
    }

    /// The board in the entry of a row. The entry stays while that board is filled to become the standby.
    pub(crate) fn named_follower(&self, row: &Row) -> Option<NodeId> {
        let (entries, _) = self.extensions.get(FOLLOWERS)?.as_chunks::<ENTRY_BYTES>();
        let key = key(row);
        let at = entries.binary_search_by(|entry| entry[..KEY_BYTES].cmp(&key)).ok()?;
        entries[at].last_chunk().copied().map(PublicKey)
    }

    /// The extensions of this table with exactly these followers. None: they do not fit.
    pub(crate) fn with_followers(&self, followers: &[(&Row, NodeId)]) -> Option<Extensions> {
        let entry = |(row, node): &(&Row, NodeId)| [&key(row)[..], &node.0].concat();
        let mut entries: Vec<Vec<u8>> = followers.iter().map(entry).collect();
        entries.sort_unstable();

        let mut extensions = self.extensions.clone();
        extensions.set(FOLLOWERS, (!entries.is_empty()).then(|| entries.concat())).ok()?;
        Some(extensions)
    }
}

fn key(row: &Row) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    let mut hasher = blake3::Hasher::new();
    hasher.update(row.service.as_bytes()).update(&row.ordinal.to_le_bytes());
    hasher.finalize_xof().fill(&mut key);
    key
}
