//! How an instance ended.

use serde::Serialize;

/// How an instance ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, thiserror::Error)]
#[serde(tag = "exit", rename_all = "kebab-case")]
pub enum Exit {
    /// It ended by itself.
    #[error("it ended with exit code {code}{}", advice(*code))]
    Code {
        /// Its exit code.
        code: i32,
    },
    /// A signal ended it that this node did not send.
    #[error("it was killed by signal {signal}")]
    Signal {
        /// The number of the signal.
        signal: i32,
    },
    /// Its lease ran out.
    #[error("its lease ran out, so it was killed")]
    Fenced,
    /// This node stopped it.
    #[error("it was stopped")]
    Stopped,
    /// It ended by itself with an error.
    #[error("it ended with an error: {why}")]
    Error {
        /// The error that it gave.
        why: String,
    },
    /// It could not be started.
    #[error("it could not be started: {why}")]
    Failed {
        /// Why.
        why: String,
    },
    /// It did not pass its health check, so this node killed it.
    #[error("it did not pass its health check: {why}")]
    Unhealthy {
        /// The error of the last check.
        why: String,
    },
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
