//! A mounted folder whose volume keeps no data, so that each new archive replaces it.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::service::containers::Seed;

use super::{Edits, Mounted};
use crate::orders::listing::Listing;
use crate::orders::{Error, Result, history};
use crate::remote::states::on_thread;

impl Edits<'_> {
    /// Lets the order bring a folder as a whole, unless the volume has these files already. Returns the listing for the
    /// revision.
    pub(super) async fn replace(&mut self, mut it: Mounted<'_>) -> Result<Listing> {
        let [old, new] = [&self.old, &self.all].map(|all| all.seeds.get(it.volume).cloned());
        let has_same_archive =
            old.as_ref().zip(new).is_some_and(|(old, new)| old.digest == new.digest);
        if let Some(before) = it.before.as_ref().filter(|_| has_same_archive) {
            return Ok(Listing { content: before.content.clone(), ..it.listing });
        }

        // A new clone has new times, which give the archive another digest.
        let (tree, began) = (it.tree.clone(), self.began);
        it.listing.content =
            on_thread(move || tree.content(began)).await.map_err(Error::Refused)?;
        let is_same =
            |before: &&Listing| before.content.is_some() && before.content == it.listing.content;
        if let Some((before, seed)) = it.before.as_ref().filter(is_same).zip(old)
            && self.is_available(&seed).await?
        {
            self.all.seeds.insert(it.volume.to_owned(), seed);
            return Ok(before.clone());
        }

        self.explain_replacement(&it);
        Ok(it.listing)
    }

    /// Whether a further instance could still fetch this archive. Only its packer is asked for it.
    async fn is_available(&self, seed: &Seed) -> Result<bool> {
        let boards = self.session.board.status().await?.nodes;
        let is_up = |packer: &NodeId| {
            boards
                .iter()
                .any(|board| board.node == *packer && board.board_state() == BoardState::Up)
        };
        let Some(packer) = seed.packer.filter(is_up) else { return Ok(false) };
        Ok(history::has_archive(self.session, packer, self.service, &seed.digest).await)
    }

    /// As [`Self::explain_edits`], for a folder that the order brings as a whole.
    fn explain_replacement(&self, it: &Mounted<'_>) {
        let is_whole = |before: &&Listing| before.rest.is_empty() && it.listing.rest.is_empty();
        if let Some(before) = it.before.as_ref().filter(is_whole).filter(|_| self.view.is_some()) {
            let (old, new) = (&before.files, &it.listing.files);
            let names =
                old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
            self.explain_edits(it, &names.cloned().collect());
        }
    }
}
