//! The client side of a remote command.

use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::{
    REQUEST_BYTES_MAX, Request, RequestError, ServiceTask, SignedRequest, Task, Verb,
};
use hedgerow_core::words::plain::clean;
use serde::Serialize;
use tokio::time::timeout;

use super::{Channel, Closed, Frame};
use crate::board::operator::Operator;

/// The largest answer, bytes. More than the largest status, and more than all log files of a service.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The time in which the target sends its challenge.
const CHALLENGE_WAIT: Duration = Duration::from_secs(30);

/// In whose name a task is given.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Asker {
    /// An operator signs it.
    Operator(Box<Operator>),
    /// The board that has opened the stream asks for data that the placement table assigns to it.
    Member,
}

/// A task about a service or an instance.
///
/// # Errors
/// The name or the details are too long.
pub fn service_task(name: &str, verb: Verb, details: &impl Serialize) -> Result<Task, ReplyError> {
    let details = serde_json::to_string(details).map_err(|it| failed("failed", &it.to_string()))?;
    let name = name.try_into().map_err(|_| failed("name-too-long", "no service has that name"))?;
    let details = details.as_str().try_into().map_err(|_| too_long())?;
    Ok(Task::Service(ServiceTask::new(name, verb, details)))
}

impl Channel {
    /// Sends a request to a gateway, and waits until the gateway accepts it.
    #[cfg(feature = "control")]
    pub(crate) async fn send_gateway_request(&self, request: &str) -> Result<(), ReplyError> {
        let begun = async {
            let Frame::Challenge(_) = self.receive().await? else { return Err(Closed) };
            self.expect_window();
            self.send(Frame::Errand(request.try_into().map_err(|_| Closed)?)).await?;
            self.receive().await
        };
        match timeout(CHALLENGE_WAIT, begun).await {
            Ok(Ok(Frame::Output(_))) => Ok(()),
            Ok(Ok(Frame::Failed { code, message })) => Err(failed(&code, &message)),
            _ => Err(failed("unreachable", "it does not answer, or it is busy")),
        }
    }

    /// Gives `target` a task. Its input and output follow.
    ///
    /// # Errors
    /// The board does not answer, or the task is too long.
    pub async fn begin(&self, target: NodeId, asker: Asker, task: Task) -> Result<(), ReplyError> {
        let silent =
            || failed("unreachable", "the board does not answer, or it runs too many commands");
        let Ok(Ok(Frame::Challenge(challenge))) = timeout(CHALLENGE_WAIT, self.receive()).await
        else {
            return Err(silent());
        };
        let frame = match (asker, task) {
            (Asker::Operator(operator), task) => {
                let Operator { key, credential, .. } = *operator;
                let request = Signed::seal(&Request { target, challenge, task }, &key);
                let request = request.map_err(|_| too_long())?;
                Frame::Request(SignedRequest { operator: key.public(), credential, request }.into())
            }
            (Asker::Member, Task::Service(task)) => Frame::OfMember(task.into()),
            (Asker::Member, _) => {
                return Err(failed("refused", &RequestError::NotForMembers.to_string()));
            }
        };
        self.expect_window();
        self.send(frame).await.map_err(|_| silent())
    }

    /// The next piece of the output. None: the task has succeeded. The caller limits the time.
    ///
    /// # Errors
    /// The task has failed, or the connection has ended.
    pub async fn next_output(&self) -> Result<Option<Vec<u8>>, ReplyError> {
        match self.receive().await {
            Ok(Frame::Output(bytes)) => Ok(Some(bytes.to_vec())),
            Ok(Frame::Exit(_)) => Ok(None),
            Ok(Frame::Failed { code, message }) => Err(failed(&code, &message)),
            _ => Err(failed("closed", &Closed.to_string())),
        }
    }

    /// All output of the task. The caller limits the time.
    ///
    /// # Errors
    /// As for [`Channel::next_output`], or the output is too long.
    pub async fn output(&self) -> Result<Vec<u8>, ReplyError> {
        self.output_up_to(ANSWER_BYTES_MAX).await
    }

    /// As [`Channel::output`], with a lower limit.
    pub(crate) async fn output_up_to(&self, bytes_max: usize) -> Result<Vec<u8>, ReplyError> {
        let mut all = Vec::new();
        while let Some(piece) = self.next_output().await? {
            if all.len() + piece.len() > bytes_max {
                return Err(failed("too-long", "the answer is too long"));
            }
            all.extend(piece);
        }
        Ok(all)
    }

    /// Lets `target` execute a task of an operator, and returns all its output. The caller limits the time.
    ///
    /// # Errors
    /// The board refuses, or the connection ends.
    pub async fn ask(
        &self,
        target: NodeId,
        operator: Operator,
        task: Task,
    ) -> Result<Vec<u8>, ReplyError> {
        self.begin(target, Asker::Operator(operator.into()), task).await?;
        self.output().await
    }
}

fn too_long() -> ReplyError {
    failed("too-long", &format!("a command has about {REQUEST_BYTES_MAX} bytes at most"))
}

fn failed(code: &str, why: &str) -> ReplyError {
    ReplyError { code: clean(code), message: clean(why) }
}
