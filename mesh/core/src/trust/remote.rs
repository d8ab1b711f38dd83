//! Remote commands: tasks that an operator has signed for one board.
//!
//! The signature covers the target and a random challenge of the target. So a command is valid on one board, once,
//! whatever the clocks show, and also after a restart (rule `commands-count-once`). A command needs no master.

use serde::{Deserialize, Serialize};

use super::record::Name;
use super::ticket::Credential;
use crate::base::bounded::{List, Text};
use crate::base::id::{Domain, NodeId, PublicKey};
use crate::base::signed::{Signable, Signed};
use crate::service::spec::service_name;

/// The largest encoded request, bytes.
pub const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The most words of a command line.
pub const WORDS_MAX: usize = 256;
/// The most items that one task removes.
pub const PRUNED_MAX: usize = 100;

/// A random number that the target has drawn for one request.
pub type Challenge = [u8; 32];

/// What the target shall do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Task {
    /// Send its status as JSON.
    Status,
    /// Send the output of this service.
    Logs(#[serde(deserialize_with = "service_name")] Name),
    /// Run this program with these arguments.
    Exec(List<Text<REQUEST_BYTES_MAX>, WORDS_MAX>),
    /// List or remove data. The answer is JSON.
    Data(DataTask),
    /// Do something with one service.
    Service(ServiceTask),
    /// Serve the control API on this stream, for a client.
    Control,
}

/// A task about a service, or about one of its instances. The core judges it by its name and its verb.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceTask {
    /// The service, or an instance such as `web.2`.
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// What the target shall do.
    pub verb: Verb,
    /// The arguments of the verb as JSON, so that they can gain fields.
    pub details: Text<REQUEST_BYTES_MAX>,
}

/// What a board does with a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Verb {
    /// Send the containers of the service, and their health.
    Describe,
    /// Send the output of the service.
    Logs,
    /// Restart the service, or one of its containers.
    Restart,
    /// Run a program inside the service.
    Exec,
    /// Copy files out of the service.
    GetFiles,
    /// Copy files into the service.
    PutFiles,
    /// Send the stored revisions of the service, with the secrets.
    GetRevisions,
    /// Store a revision of the service.
    PutRevision,
    /// Send one of its states.
    GetState,
    /// Receive an uploaded state, with which the service begins.
    PutState,
    /// Send a part of one of its images, or the archive of one of its imports.
    GetPart,
    /// Take such a part.
    PutPart,
    /// Send the uploaded state to the board on which the service begins.
    GetUpload,
    /// Send what the board has measured.
    GetTelemetry,
    /// Make the present data durable, and wait until the standby has it.
    Confirm,
    /// List the data that was set aside when the service was removed.
    FindRemoved,
    /// Copy such data into an upload, with which the service begins.
    UploadRemoved,
    /// Send the paths at which an image expects volumes.
    DescribeImage,
    /// List the states from before its updates.
    ListUndo,
    /// Check that such a state can be read.
    CheckUndo,
    /// Send how far the work on its data is.
    GetProgress,
    /// Verify and repair its copies.
    Scrub,
    /// Send the listing of a volume, and compare edits with its files.
    CompareFiles,
    /// Say which of its local paths are on shared storage.
    DescribePaths,
    /// Find a second in its history, or make a state of that second.
    UseHistory,
    /// Send what takes the space of its disk, for all services.
    GetUsage,
    /// Empty one of its volumes, or discard the files that its containers have outside of volumes.
    Reset,
    /// List the parts of its images that it has used.
    GetHotBlocks,
}

impl ServiceTask {
    /// A task with the arguments in `details`.
    pub fn new(service: Name, verb: Verb, details: Text<REQUEST_BYTES_MAX>) -> Self {
        Self { service, verb, details }
    }
}

/// A task about the data on one board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataTask {
    /// Report where a service has its data.
    Look {
        /// The service.
        #[serde(deserialize_with = "service_name")]
        service: Name,
        /// The volumes, and the texts in volumes, whose content matters.
        paths: List<Text<4096>, 4096>,
    },
    /// List what no service needs.
    List,
    /// Remove the items of that list that have these ids.
    Prune(List<Text<128>, PRUNED_MAX>),
}

/// What the operator signs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The only board that accepts the request.
    pub target: NodeId,
    /// The challenge of that board.
    pub challenge: Challenge,
    /// The task.
    pub task: Task,
}

impl Signable for Request {
    const DOMAIN: Domain = Domain::Remote;
}

/// A request, and the proof that its signer is an operator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedRequest {
    /// The key that has signed.
    pub operator: PublicKey,
    /// The chain from the root key to that key.
    pub credential: Credential,
    /// The request.
    pub request: Signed<Request, REQUEST_BYTES_MAX>,
}

/// The tasks that a board accepts from operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// None.
    Off,
    /// Status, logs and lists of data.
    Read,
    /// Also programs, and the removal of data that is set aside.
    All,
}

impl Access {
    /// Whether the board accepts this task.
    pub fn allows(self, task: &Task) -> bool {
        match task {
            Task::Status | Task::Logs(_) => self != Self::Off,
            Task::Data(DataTask::Look { .. } | DataTask::List) => self != Self::Off,
            Task::Exec(_) | Task::Data(DataTask::Prune(_)) => self == Self::All,
            Task::Service(task) => match task.verb {
                Verb::Exec | Verb::GetFiles | Verb::PutFiles => self == Self::All,
                Verb::Logs | Verb::GetState | Verb::GetPart | Verb::GetUsage => self != Self::Off,
                // These belong to orders, which the setting does not limit.
                Verb::FindRemoved | Verb::UploadRemoved | Verb::DescribeImage => true,
                Verb::ListUndo | Verb::CheckUndo | Verb::GetProgress | Verb::Scrub => true,
                Verb::Describe | Verb::Restart | Verb::PutState | Verb::CompareFiles => true,
                Verb::GetRevisions | Verb::PutRevision | Verb::Confirm => true,
                Verb::PutPart | Verb::GetUpload | Verb::GetTelemetry => true,
                Verb::DescribePaths | Verb::UseHistory | Verb::Reset | Verb::GetHotBlocks => true,
            },
            Task::Control => self != Self::Off,
        }
    }
}

/// Why a board refuses a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The credential or the signature is wrong.
    #[error("the command is not signed by an operator of this mesh")]
    Forged,
    /// The task is of a later version, or it names no valid service.
    #[error("the board does not understand the command: check the name, or update the board")]
    Unknown,
    /// The target or the challenge is wrong.
    #[error("the command was signed for another board or another occasion")]
    Replayed,
    /// The root key has revoked the operator's key, ticket or delegate.
    #[error("the operator was revoked: join with a new ticket of the role operator")]
    Revoked,
    /// The operator's ticket or delegate has expired.
    #[error("the operator's ticket has expired by the board's clock: join with a new one")]
    Expired,
    /// A board has asked without an operator's signature, and the placement table gives it no right to that.
    #[error("this needs the key of an operator")]
    NotForMembers,
}
