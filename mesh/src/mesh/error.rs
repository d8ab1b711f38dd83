//! The errors of the interface for applications. Each says what happened and what to do next.

use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::service::spec::SpecError;
use hedgerow_core::words::{Explain as _, Terms};

use crate::agent::AskError;
use crate::agent::error::{RunError, StartError};
use crate::board::home::HomeError;
#[cfg(feature = "net")]
use crate::hosted::Fault;

/// Why a call on a [`Mesh`](super::Mesh) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MeshError {
    /// The builder got no data folder.
    #[error("a board needs its own folder that outlives the program: call data_dir(…)")]
    NoDataDir,
    /// The name is empty or too long.
    #[error("`{name}` cannot be {what}: it must have 1 to {max} bytes")]
    Name {
        /// The given name.
        name: String,
        /// What the name is for.
        what: &'static str,
        /// The longest allowed name, bytes.
        max: usize,
    },
    /// The node did not start.
    #[error("{}", not_started(.0))]
    Start(StartError),
    /// A key or another file of a data folder cannot be used.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The content of a file makes no sense.
    #[error("{path} is damaged; restore it from a backup")]
    Damaged {
        /// The file.
        path: std::path::PathBuf,
    },
    /// The folder already belongs to a mesh, so it cannot found one.
    #[error(
        "{0} belongs to a mesh already: start it without found(…), or give another data folder to create a second mesh"
    )]
    BelongsAlready(std::path::PathBuf),
    /// No board has an address that a ticket could name.
    #[error(
        "no board of this mesh has an address yet that others could reach: listen on one first"
    )]
    NoAddress,
    /// The ticket or the order would be too large.
    #[error("the ticket or order is too large: {0}; use shorter names, or fewer ports and labels")]
    TooLarge(String),
    /// The boards of `Mesh::memory` did not all see each other in time.
    #[error("the boards did not all meet within {seconds} s; is this machine overloaded?")]
    NotMet {
        /// How long the call waited.
        seconds: u64,
    },
    /// A member of the mesh has refused this board.
    #[error("{0}")]
    NotAdmitted(String),
    /// The node has stopped.
    #[error("this board has stopped; start it again")]
    Gone,
    /// The node stopped by itself.
    #[error(transparent)]
    Stopped(RunError),
    /// The board has left its mesh.
    #[error("this board has left its mesh: to come back, start it with a ticket")]
    Left,
    /// The call needs an operator's key.
    #[error(
        "only an operator may do that: use a board that has an operator's key, or start this board with a ticket of `Mesh::invite_operator` or with operator_key(…)"
    )]
    NoOperator,
    /// The specification of the service cannot be run.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The first state of the service could not be written.
    #[cfg(feature = "net")]
    #[error("the service cannot be checkpointed: {0}")]
    Checkpoint(Fault),
    /// The mesh refused.
    #[error("{message}")]
    Refused {
        /// A code for programs: `not-found`, `not-serving`, `no-master`, `no-room`, `unknown`, …. See
        /// [`MeshError::refusal_code`].
        code: String,
        /// A sentence for people: what happened, and what to do next.
        message: String,
    },
    /// A stream, call, map, leadership, queue or key of metadata cannot have this name. A name has 1 to 63 letters, digits,
    /// `-`, `_`, `:` and `.`, and does not begin with `.`.
    #[error(
        "{0:?} is no valid name: use 1 to 63 letters, digits, `-`, `_`, `:` and `.`, not beginning with `.`"
    )]
    InvalidName(String),
    /// This board has a listener of that name.
    #[error("this board listens for `{0}` already: drop that listener, or use another name")]
    InUse(String),
    /// The call would exceed a limit.
    #[error("{0}")]
    Limit(super::Limit),
    /// A value cannot be written as JSON, or has another type than its reader expects.
    #[error("{0}; values travel as JSON, and all boards need types with the same JSON form")]
    Json(String),
    /// The request has had no effect, so it is safe to try again.
    #[error("{0}")]
    NotDelivered(String),
    /// The request was sent, but no response came.
    #[error("{0}. The request may or may not take effect")]
    OutcomeUnknown(String),
    /// This board installs no releases.
    #[error("this board installs no releases: call updates() or self_update(…) on its builder")]
    UpdatesOff,
}

/// The codes of [`MeshError::Refused`] on which a program can act.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RefusalCode {
    /// `not-found`: this board knows no service or member of that name.
    NotFound,
    /// `not-serving`: the service cannot be reached at the moment. Try again.
    NotServing,
    /// `no-master`: too few voters are up, or they are electing a master. Try again.
    NoMaster,
    /// `no-room`: no board can run the service.
    NoRoom,
    /// `not-ready`: no standby could take the service over yet. Try again.
    NotReady,
    /// `standby-unable`: the standby could not start the service.
    StandbyUnable,
    /// `other-settings`: the mesh has other settings for the service, and this board cannot change them.
    OtherSettings,
    /// `update-first`: a board has an older release that cannot do this.
    UpdateFirst,
}

impl RefusalCode {
    const ALL: [Self; 8] = [
        Self::NotFound,
        Self::NotServing,
        Self::NoMaster,
        Self::NoRoom,
        Self::NotReady,
        Self::StandbyUnable,
        Self::OtherSettings,
        Self::UpdateFirst,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::NotFound => "not-found",
            Self::NotServing => "not-serving",
            Self::NoMaster => "no-master",
            Self::NoRoom => "no-room",
            Self::NotReady => "not-ready",
            Self::StandbyUnable => "standby-unable",
            Self::OtherSettings => "other-settings",
            Self::UpdateFirst => "update-first",
        }
    }

    pub(super) fn error(self, message: String) -> MeshError {
        MeshError::Refused { code: self.name().to_owned(), message }
    }
}

impl MeshError {
    pub(super) fn json(error: serde_json::Error) -> Self {
        Self::Json(error.to_string())
    }

    /// The error of a request that changes nothing.
    pub(super) fn without_effect(self) -> Self {
        match self {
            Self::OutcomeUnknown(why) => Self::NotDelivered(why),
            other => other,
        }
    }

    /// The code of [`MeshError::Refused`] as a type. None for other errors, and for codes without a variant.
    pub fn refusal_code(&self) -> Option<RefusalCode> {
        let Self::Refused { code, .. } = self else { return None };
        RefusalCode::ALL.into_iter().find(|known| known.name() == code)
    }
}

fn not_started(error: &StartError) -> String {
    match error {
        StartError::Recover(error) => error.in_terms(Terms::METHODS).to_string(),
        other => other.to_string(),
    }
}

impl From<StartError> for MeshError {
    fn from(error: StartError) -> Self {
        Self::Start(error)
    }
}

impl From<AskError> for MeshError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Gone(_) => Self::Gone,
            AskError::Refused(ReplyError { code, message }) => Self::Refused { code, message },
        }
    }
}
