//! Who starts the board after `init` or `join`.

use std::time::Duration;

use hedgerow::control::schema::Status;
use tokio::time::{sleep, timeout};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;
use crate::base::settings::flags::UpArgs;

/// The longest time from `init` or `join` until the waiting agent runs the board.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Who starts the board after `init` or `join`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Starter {
    /// The user, with `up`.
    User,
    /// The same command, because of `--up`.
    Command,
    /// The agent that waits in the data folder.
    Agent,
}

impl Starter {
    /// Call this before `init` or `join` writes anything.
    ///
    /// # Errors
    /// The user typed a flag that would have no effect.
    pub(crate) fn of(context: &Context, up: bool, flags: &UpArgs) -> Outcome<Self> {
        if folder::is_awaited(&context.home) {
            flags.none_typed(
                "an agent waits for this board and starts it. Leave the flag out, and",
            )?;
            return Ok(Self::Agent);
        }
        flags.only_with(up)?;
        Ok(if up { Self::Command } else { Self::User })
    }
}

/// Waits until the agent runs the board, so that the next command finds it.
///
/// # Errors
/// The agent did not start the board in time.
pub(crate) async fn wait_for_start(context: &Context) -> Outcome {
    let client = context.client();
    let listens = |status: &Status| status.nodes.iter().any(|n| n.me && !n.addresses.is_empty());
    let started = async {
        while !client.get::<Status>("/v1/status").await.is_ok_and(|status| listens(&status)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(START_TIMEOUT, started).await.map_err(|_| {
        let message = "the agent that waited for this board has not started it yet; its log says why: \
                       `journalctl -u hedgerow`";
        Failure::new(Exit::NoDaemon, "not-started", message)
    })?;
    context.note("The board is running.");
    Ok(())
}
