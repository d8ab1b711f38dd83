//! Asks a board for a [scrub](hedgerow_copies::storage::scrub).

use hedgerow_copies::damage::{Message, Scrubbed};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::Verb;

use crate::orders::{Orders, Result};
use crate::remote::pipe::Pipe;

impl Orders {
    /// Lets a board verify and repair its copies of an instance. `on_progress` gets the bytes so far, and the expected total.
    /// The inner error says why this board did not finish.
    ///
    /// # Errors
    /// No board can be asked: for example, this folder has no operator's key.
    pub async fn scrub(
        &self,
        board: NodeId,
        instance: &str,
        on_progress: impl Fn(u64, u64),
    ) -> Result<Result<Scrubbed, ReplyError>> {
        let channel = match self.session.task_for(board, instance, Verb::Scrub, &()).await? {
            Ok(channel) => channel,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            match Pipe::of_asker(&channel).expect_json::<Message>().await {
                Ok(Message::Progress { bytes, of }) => on_progress(bytes, of),
                Ok(Message::Done(found)) => return Ok(Ok(found)),
                Err(error) => return Ok(Err(error)),
            }
        }
    }
}
