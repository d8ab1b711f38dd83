//! The operator's side of a remote command whose output is one answer.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::{Request, SignedRequest, Task};
use hedgerow_core::words::plain::clean;

use super::{Channel, Closed, Frame};
use crate::board::operator::Operator;

/// The largest answer, bytes.
const ANSWER_BYTES_MAX: usize = 16 << 20;

impl Channel {
    /// Lets `target` carry out a task, and returns all its output. The caller limits the time.
    ///
    /// # Errors
    /// The board refuses, or the connection ends.
    pub async fn ask(
        &self,
        target: NodeId,
        Operator { key, credential, .. }: Operator,
        task: Task,
    ) -> Result<Vec<u8>, ReplyError> {
        let failed = |code: &str, why: &str| ReplyError { code: clean(code), message: clean(why) };
        let closed = || failed("closed", &Closed.to_string());
        let Ok(Frame::Challenge(challenge)) = self.receive().await else { return Err(closed()) };
        let request = Signed::seal(&Request { target, challenge, task }, &key)
            .map_err(|error| failed("too-long", &error.to_string()))?;
        let signed = SignedRequest { operator: key.public(), credential, request };
        self.send(Frame::Request(Box::new(signed))).await.map_err(|_| closed())?;
        let mut all = Vec::new();
        while all.len() <= ANSWER_BYTES_MAX {
            match self.receive().await {
                Ok(Frame::Output(bytes)) => all.extend_from_slice(&bytes),
                Ok(Frame::Exit(_)) => return Ok(all),
                Ok(Frame::Failed { code, message }) => return Err(failed(&code, &message)),
                _ => return Err(closed()),
            }
        }
        Err(failed("too-long", "the answer is too long"))
    }
}
