//! A hook: one line for the shell from `hedgerow.toml`. No message quotes it, because it may hold a password.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;

use crate::base::child::Running;

/// A shell command line.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Line(String);

/// Why a hook failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("cannot be run: {0}")]
    NotRun(#[from] io::Error),
    #[error("has ended with {0}")]
    Failed(ExitStatus),
    #[error("has not ended within {0:?}, and was killed")]
    Hangs(Duration),
}

impl Line {
    /// Runs the hook for `board`. Its errors go to the log of this board.
    pub(crate) async fn run(
        &self,
        board: Option<&str>,
        limit: Option<Duration>,
    ) -> Result<(), HookError> {
        let mut command = Running::command("/bin/sh");
        command.arg("-c").arg(&self.0).stdin(Stdio::null());
        command.envs(board.map(|name| ("HEDGEROW_POWER_BOARD", name)));
        let ended = async { Running::start(command).await?.0.wait().await };
        let status = match limit {
            Some(limit) => timeout(limit, ended).await.map_err(|_| HookError::Hangs(limit))?,
            None => ended.await,
        }?;
        if status.success() { Ok(()) } else { Err(HookError::Failed(status)) }
    }
}

impl HookError {
    /// The error message for the hook that has this key in the settings.
    pub(crate) fn of(&self, key: &str) -> String {
        format!("the hook `{key}` {self}")
    }
}

impl TryFrom<String> for Line {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        // The shell would report success for an empty line.
        match text.trim().is_empty() || text.contains('\0') {
            true => Err("a hook is a command for the shell, such as \"systemctl suspend\""),
            // The shell would treat a carriage return as part of the last word.
            false => Ok(Self(text.replace("\r\n", "\n"))),
        }
    }
}

impl std::fmt::Debug for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Line")
    }
}
