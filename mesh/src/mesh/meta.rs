//! The metadata of boards, and the changes of members.

use futures::stream::{self, BoxStream, StreamExt as _};

use super::limit::{META_BYTES_MAX, checked_name};
use super::{Limit, Member, Members, Mesh, MeshError};

impl Mesh {
    /// Sets a value that all members read with [`Member::meta`], a moment later. It lasts until this program ends, so set
    /// it again after each start. More than one change a second is merged; use a [topic](Mesh::topic) for readings.
    ///
    /// # Errors
    /// [`MeshError::InvalidName`] for the key, or [`Limit::MetaBytes`].
    pub fn set_meta(&self, key: &str, value: &str) -> Result<(), MeshError> {
        let mut bytes = checked_name(key)?.len() + value.len();
        self.client.application.change_meta(self.id, |meta| {
            let others = meta.iter().filter(|it| it.0 != key && !it.0.starts_with('.'));
            bytes += others.map(|(key, value)| key.len() + value.len()).sum::<usize>();
            meta.extend((bytes <= META_BYTES_MAX).then(|| (key.to_owned(), value.to_owned())));
        });
        Limit::MetaBytes.check(bytes <= META_BYTES_MAX)
    }

    /// Removes a value of [`Mesh::set_meta`].
    pub fn remove_meta(&self, key: &str) {
        if let Ok(key) = checked_name(key) {
            self.client.application.change_meta(self.id, |meta| drop(meta.remove(key)));
        }
    }

    /// Returns each member now, and again after each change, for example of its standing or metadata. A slow reader gets
    /// only the newest change of each member. The stream ends when this board stops.
    pub fn member_changes(&self) -> BoxStream<'static, Member> {
        let mut members = self.members.clone();
        members.mark_changed();
        let batches = stream::unfold((members, None::<Members>), async |(mut members, before)| {
            members.changed().await.ok()?;
            let now = members.borrow_and_update().clone();
            let is_new =
                |it: &&Member| before.as_ref().and_then(|all| all.with_id(it.id)) != Some(it);
            let changed = Vec::from_iter(now.iter().filter(is_new).cloned());
            Some((stream::iter(changed), (members, Some(now))))
        });
        batches.flatten().boxed()
    }
}
