//! The result of a commit, as a hosted service sees it.

use super::io::CommitOutcome;

/// Why a commit was not confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// No other board holds the state, and the time for the commit is over.
    #[error(
        "no other board holds this data yet: if this board dies now, it is lost; add a board, or try again once the service has a standby"
    )]
    Unprotected,
    /// The state may have been kept or not: the epoch ended, or the standby did not answer in time.
    #[error(
        "it is unknown whether this data was kept; the next run of the service may or may not start from it"
    )]
    Unknown,
    /// This board may not run the service any more.
    #[error("this board may not run the service any more: return from `run`")]
    Fenced,
}

impl From<CommitOutcome> for Result<u64, CommitError> {
    fn from(outcome: CommitOutcome) -> Self {
        match outcome {
            CommitOutcome::Ok(number) => Ok(number),
            CommitOutcome::Unprotected => Err(CommitError::Unprotected),
            CommitOutcome::Unknown => Err(CommitError::Unknown),
            CommitOutcome::Fenced => Err(CommitError::Fenced),
        }
    }
}
