//! How an instance ended.

use serde::Serialize;

/// What an active reports about a paused instance. The text is part of the wire format. Older boards show it as a fault
/// of the copies, so they do not call the instance protected either.
pub(crate) const PAUSED: &str = "its lease ran out, so it is paused";

/// How an instance ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, thiserror::Error)]
#[serde(tag = "exit", rename_all = "kebab-case")]
pub enum Exit {
    /// The instance ended by itself.
    #[error("it ended with exit code {code}{}", advice(*code))]
    Code {
        /// Its exit code.
        code: i32,
    },
    /// The instance was killed by a signal that this node did not send.
    #[error("it was killed by signal {signal}")]
    Signal {
        /// The number of the signal.
        signal: i32,
    },
    /// Its lease ran out.
    // Other boards read the first words: see `ExitKind::decode`.
    #[error("its lease ran out, so it was killed")]
    Fenced,
    /// This node stopped the instance.
    #[error("it was stopped")]
    Stopped,
    /// The instance ended by itself with an error.
    #[error("it ended with an error: {why}")]
    Error {
        /// The error that it gave.
        why: String,
    },
    /// The instance could not be started.
    // Other boards read the first words: see `ExitKind::decode`.
    #[error("it could not be started: {why}")]
    Failed {
        /// Why.
        why: String,
    },
    /// The instance did not pass its health check, so this node killed it.
    // Other boards read the first words: see `ExitKind::decode`.
    #[error("it did not pass its health check: {why}")]
    Unhealthy {
        /// The error of the last check.
        why: String,
    },
}

/// The kinds of [`Exit`] that another board must tell apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
#[non_exhaustive]
pub enum ExitKind {
    /// [`Exit::Failed`].
    NotStarted,
    /// [`Exit::Unhealthy`].
    Unhealthy,
    /// [`Exit::Fenced`].
    Fenced,
    /// Another exit, or a text that is no exit.
    Other,
}

impl Exit {
    /// The words in [`Self::Failed`] with which a board refuses a new version whose update could not be undone.
    #[doc(hidden)]
    pub const NOT_UNDOABLE: &str = "its old data cannot be kept";

    /// Whether the start was refused for that reason. The folder is intact then, and belongs to the old version.
    pub(crate) fn is_refused_update(&self) -> bool {
        matches!(self, Self::Failed { why } if why.contains(Self::NOT_UNDOABLE))
    }
}

impl ExitKind {
    /// Decodes the text of an exit. The report of an active has only that text, so this is the one place that reads
    /// it. The words are those that released boards send.
    pub fn decode(text: &str) -> Self {
        if text.starts_with("it could not be started") {
            Self::NotStarted
        } else if text.starts_with("it did not pass its health check") {
            Self::Unhealthy
        } else if text.starts_with("its lease ran out") {
            Self::Fenced
        } else {
            Self::Other
        }
    }
}

/// What an exit code often means. A program that goes into the background ends with 0: its first process has
/// nothing more to do.
fn advice(code: i32) -> &'static str {
    match code {
        0 => ", but a service must stay in the foreground (redis, for instance: `daemonize no`)",
        127 => " (often: a program or a library that it needs is missing)",
        _ => "",
    }
}

/// The form in which recordings hold an [`Exit`]. The form for JSON has its tag among its fields, and the
/// codec of recordings cannot read that.
pub(crate) mod plain {
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    #[serde(remote = "super::Exit")]
    pub(crate) enum Exit {
        Code { code: i32 },
        Signal { signal: i32 },
        Fenced,
        Stopped,
        Error { why: String },
        Failed { why: String },
        Unhealthy { why: String },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_an_exit_survives_its_text() {
        let why = || "it could not be started".to_owned();
        for (exit, kind) in [
            (Exit::Failed { why: why() }, ExitKind::NotStarted),
            (Exit::Unhealthy { why: why() }, ExitKind::Unhealthy),
            (Exit::Fenced, ExitKind::Fenced),
            (Exit::Error { why: why() }, ExitKind::Other),
        ] {
            assert_eq!(ExitKind::decode(&exit.to_string()), kind);
        }
    }
}
