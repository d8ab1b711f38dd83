//! Asks boards about their data, and lets them remove what is left over.

use std::time::Duration;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::interface::io::NodeView;
use hedgerow_core::trust::remote::{DataTask, PRUNED_MAX, Verb};
use tokio::time::timeout;

use crate::orders::{BoardUsage, Error, Leftover, Orders, Result};
use crate::runtime::data::NotPruned;

/// How long a board may take for a list: it adds up the sizes of all files.
const LIST_WAIT: Duration = Duration::from_secs(120);
const USAGE_BYTES_MAX: usize = 4 << 20;
/// How long it may take to remove them.
const PRUNE_WAIT: Duration = Duration::from_secs(3600);

impl Orders {
    /// What [`Orders::prune`] could remove on a board.
    ///
    /// # Errors
    /// The board does not answer, or refuses. Another board than this one needs the operator's key.
    pub async fn leftovers(&self, board: &NodeView) -> Result<Vec<Leftover>> {
        self.session.ask(board, DataTask::List, LIST_WAIT).await
    }

    /// What takes the space of a board's disk.
    ///
    /// # Errors
    /// The board does not answer or has an older release, or this computer has no operator's key.
    #[doc(hidden)]
    pub async fn usage(&self, board: &NodeView) -> Result<BoardUsage> {
        let begun = self.session.task_for(board.node, "board", Verb::GetUsage, &()).await?;
        let channel = begun.map_err(Error::Refused)?;
        let json = timeout(LIST_WAIT, channel.output_up_to(USAGE_BYTES_MAX)).await;
        let json =
            json.map_err(|_| Error::failed("it does not answer"))?.map_err(Error::Refused)?;
        serde_json::from_slice(&json).map_err(Error::failed)
    }

    /// Removes leftovers of a board permanently. Returns the id of each one that stays, and why.
    ///
    /// # Errors
    /// As for [`Orders::leftovers`].
    pub async fn prune(&self, board: &NodeView, ids: &[&str]) -> Result<Vec<(String, String)>> {
        let mut failed = Vec::new();
        for ids in ids.chunks(PRUNED_MAX) {
            let task = DataTask::Prune(List::capped(ids.iter().map(|id| Text::capped(id))));
            failed.extend(self.session.ask::<NotPruned>(board, task, PRUNE_WAIT).await?);
        }
        Ok(failed)
    }
}
