//! The exit codes, and the error type of all commands.
//!
//! Scripts use the exit code, programs use `code`, and people read the sentence. The function that detects a
//! fault creates the [`Failure`], and its callers pass it on unchanged.

use std::borrow::Cow;
use std::fmt::{Display, Write as _};
use std::io;
use std::path::Path;
use std::process::ExitCode;

use hedgerow::error::{RunError, StartError};
use hedgerow::net::{HomeError, JournalError};
use hedgerow::orders;
use hedgerow_core::node::RecoverError;
use hedgerow_core::trust::ticket::TicketError;

use crate::base::text;

/// The exit codes of `hedgerow`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Success.
    Ok = 0,
    /// Every failure without its own number.
    Failed = 1,
    /// The command line is wrong. clap uses the same number.
    Usage = 2,
    /// No agent answers on the socket of the data folder.
    NoDaemon = 3,
    /// The named object does not exist, or several match.
    NotFound = 4,
    /// The ticket was mis-pasted or refused.
    Ticket = 5,
    /// The configuration is broken.
    Config = 6,
    /// The data folder or its disk cannot be used.
    Folder = 7,
    /// No listening address can be used.
    Listen = 8,
    /// The node stopped by itself.
    Halted = 9,
    /// `doctor` found that something needed is missing.
    Unfit = 10,
    /// A backup or a restore lacks some services.
    Incomplete = 11,
    /// `status --check` found a problem.
    Unhealthy = 12,
}

/// Code and meaning, in order, as `--help` shows them.
const TABLE: [(Exit, &str); 13] = [
    (Exit::Ok, "done"),
    (Exit::Failed, "failed; the message says why"),
    (Exit::Usage, "the command line is wrong"),
    (Exit::NoDaemon, "no board runs with this data folder, or none answers this client"),
    (Exit::NotFound, "not found, or more than one matches"),
    (Exit::Ticket, "the ticket is damaged or for another mesh"),
    (Exit::Config, "a service file, a script or hedgerow.toml is wrong"),
    (Exit::Folder, "the data folder or its disk cannot be used, or a key is missing in it"),
    (Exit::Listen, "cannot listen on an address"),
    (Exit::Halted, "the board stopped by itself: its disk failed, or it was revoked"),
    (Exit::Unfit, "`doctor` found that this board lacks something needed"),
    (Exit::Incomplete, "a backup or a restore is done, but lacks some services"),
    (Exit::Unhealthy, "`status --check` found that something is wrong"),
];

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The exit code.
    pub(crate) exit: Exit,
    /// A code for programs, kebab-case.
    pub(crate) code: Cow<'static, str>,
    /// A sentence for people: what happened, and what to do next.
    pub(crate) message: String,
}

/// The result of most functions of this program.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

/// The exit codes as text, for `--help`.
pub(crate) fn table() -> String {
    TABLE.iter().fold("Exit codes:\n".to_owned(), |mut text, (exit, meaning)| {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "  {:<2} {meaning}", *exit as u8);
        text
    })
}

impl Exit {
    /// The exit code for a problem that the daemon reports.
    pub(crate) fn of_refusal(code: &str) -> Self {
        match code {
            "not-found" | "no-such-state" | "no-revision" | "ambiguous" => Self::NotFound,
            "halted" => Self::Halted,
            _ => Self::Failed,
        }
    }
}

impl Failure {
    /// A failure with all its fields.
    pub(crate) fn new(
        exit: Exit,
        code: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) -> Self {
        Self { exit, code: code.into(), message: message.into() }
    }

    /// A failure without its own exit code.
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, "failed", message)
    }

    /// The reader of the output has gone away, as `head` does. That is not an error.
    pub(crate) fn reader_gone() -> Self {
        Self::new(Exit::Ok, "reader-gone", "")
    }

    /// Prints the failure to standard error and returns the exit code.
    pub(crate) fn report(&self, json: bool) -> ExitCode {
        if self.exit != Exit::Ok {
            let message = match json {
                true => serde_json::json!({
                    "code": self.code, "message": self.message, "exit": self.exit as u8,
                })
                .to_string(),
                false => text::wrap(&format!("hedgerow: {}", self.message), 2),
            };
            text::print_stderr(&message);
        }
        ExitCode::from(self.exit as u8)
    }
}

/// The message of an error ends with advice. This appends the flag that the advice needs.
fn with_flag(error: &impl Display, flag: Option<&str>) -> String {
    flag.map_or_else(|| error.to_string(), |flag| format!("{error} with {flag}"))
}

/// Returns `--home` if another data folder would avoid this I/O error.
fn home_flag(error: &io::Error) -> Option<&'static str> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem).then_some("--home")
}

impl From<HomeError> for Failure {
    fn from(error: HomeError) -> Self {
        orders::Error::Home(error).into()
    }
}

impl From<orders::Error> for Failure {
    fn from(error: orders::Error) -> Self {
        use orders::Error;
        let mut flag = None;
        let exit = match &error {
            Error::File { what, path, source } => return fault(what, path, source),
            Error::Home(home) => {
                flag = match home {
                    HomeError::Locked(_) => Some("--home"),
                    HomeError::Io { source, .. } => home_flag(source),
                    _ => None,
                };
                Exit::Folder
            }
            Error::NoOperator { .. } | Error::DamagedCredential(_) => Exit::Folder,
            Error::Usage(_) => Exit::Usage,
            Error::Encoding(_)
            | Error::ServiceFile { .. }
            | Error::ComposeFile(_)
            | Error::Undecided(_)
            | Error::Containers(_)
            | Error::Secrets(_)
            | Error::NameTaken { .. } => Exit::Config,
            Error::Refused(reply) => Exit::of_refusal(&reply.code),
            Error::Unreachable(_) => Exit::NoDaemon,
            _ => Exit::Failed,
        };
        Self::new(exit, error.code().to_owned(), with_flag(&error, flag))
    }
}

impl From<hedgerow::client::Error> for Failure {
    fn from(error: hedgerow::client::Error) -> Self {
        use hedgerow::client::Error;
        let (exit, code) = match error {
            Error::Folder(error) => return error.into(),
            Error::Refused { .. } => (Exit::Failed, "refused"),
            Error::UnknownBoard(_) => (Exit::NotFound, "not-found"),
            _ => (Exit::NoDaemon, "no-gateway"),
        };
        Self::new(exit, code, error.to_string())
    }
}

impl From<TicketError> for Failure {
    fn from(error: TicketError) -> Self {
        let code = match &error {
            TicketError::NotATicket => "not-a-ticket",
            TicketError::Damaged => "ticket-damaged",
            TicketError::Newer => "ticket-newer",
            _ => "ticket-not-genuine",
        };
        Self::new(Exit::Ticket, code, error.to_string())
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let flag = match &error {
            StartError::Journal(JournalError::Io { source, .. }) => home_flag(source),
            StartError::Listen(error) if error.wants_other_address() => Some("--listen"),
            StartError::Listen(error) if error.wants_no_mdns() => Some("--no-mdns"),
            _ => None,
        };
        let message = with_flag(&error, flag);
        match error {
            StartError::Home(error) => error.into(),
            StartError::Recording { .. } => Self::new(Exit::Folder, "recording", message),
            StartError::Journal(_) => Self::new(Exit::Folder, "journal", message),
            StartError::Listen(_) => Self::new(Exit::Listen, "cannot-listen", message),
            StartError::Recover(RecoverError::OtherMesh) => {
                Self::new(Exit::Ticket, "other-mesh", message)
            }
            StartError::Recover(RecoverError::NoMesh) => {
                Self::new(Exit::Failed, "no-mesh", message)
            }
            StartError::Recover(RecoverError::HasLeft) => {
                Self::new(Exit::Failed, "has-left", message)
            }
            _ => Self::failed(message),
        }
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        let (exit, code) = match &error {
            RunError::Halted(_) => (Exit::Halted, "halted"),
            _ => (Exit::Failed, "failed"),
        };
        Self::new(exit, code, error.to_string())
    }
}

/// The error for a file in the data folder that cannot be used.
pub(crate) fn fault(what: &str, path: &Path, error: &io::Error) -> Failure {
    let advice = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; run this as the user whose board it is, or choose another folder with --home"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "; free some space",
        _ => "",
    };
    let message = format!("cannot {what} {}: {error}{advice}", path.display());
    Failure::new(Exit::Folder, "data-folder", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_lists_every_code_once_in_order_and_fits_the_screen() {
        for (row, (exit, _)) in TABLE.iter().enumerate() {
            assert_eq!(usize::from(*exit as u8), row);
        }
        assert!(table().lines().all(|line| line.chars().count() <= text::WIDTH));
    }
}
