//! Brings a stream or a call to a board, or to a service wherever it runs.

use std::future::pending;
use std::io;
use std::time::Duration;

use hedgerow_core::interface::io::ResolvedView;
use hedgerow_network::publish::named::{Channel, Status};
use hedgerow_network::publish::service_of;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Limit, MeshError, NodeId};
use crate::agent::Client;

/// The default time that a caller waits while another board takes over.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// A longer timeout would overflow the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(1 << 30);
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// The news of a move may overtake the last answers of the former board.
const LAST_ANSWERS: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Board(NodeId),
    Service(&'a str),
}

/// Runs `exchange` with the target. A service gets further attempts, but after an unknown outcome only if the exchange
/// `is_repeatable`.
pub(super) async fn send<T, F: Future<Output = Result<T, MeshError>>>(
    client: &Client,
    to: Target<'_>,
    within: Duration,
    is_repeatable: bool,
    exchange: impl Fn(NodeId, Channel) -> F,
) -> Result<T, MeshError> {
    let deadline = Instant::now() + within.min(TIMEOUT_MAX);
    let attempts = async {
        match to {
            Target::Board(board) => attempt(client, board, None, deadline, &exchange).await,
            Target::Service(name) => retry(client, name, deadline, is_repeatable, &exchange).await,
        }
    };

    tokio::select! {
        biased;
        () = client.stopped() => Err(MeshError::Gone),
        result = attempts => result,
    }
}

/// Tries the instances of a service, until one answers or the time is over.
async fn retry<T, F: Future<Output = Result<T, MeshError>>>(
    client: &Client,
    service: &str,
    deadline: Instant,
    is_repeatable: bool,
    exchange: &impl Fn(NodeId, Channel) -> F,
) -> Result<T, MeshError> {
    let mut running = client.application.running.subscribe();
    let mut unknown = None;
    let mut delay = RETRY_MIN;

    loop {
        let is_meant = |instance: &&ResolvedView| is_called(instance, service);
        let mut serving = running.borrow_and_update().iter().filter(is_meant).cloned().collect();
        let result = match client.tunnels().picker(service, "").take(&mut serving) {
            Some(picked) => attempt(client, picked.node, Some(&picked), deadline, exchange).await,
            None => Err(MeshError::NotDelivered(format!(
                "`{service}` runs on no board that is up: see Mesh::why"
            ))),
        };
        match &result {
            Err(MeshError::OutcomeUnknown(why)) if is_repeatable => unknown = Some(why.clone()),
            Err(MeshError::NotDelivered(_) | MeshError::Limit(Limit::Inbound)) => {}
            _ => return result,
        }

        // If any attempt may have arrived, the caller must not be told that nothing has.
        if Instant::now() + 2 * delay >= deadline {
            return unknown.map_or(result, |why| Err(MeshError::OutcomeUnknown(why)));
        }

        let has_moved = timeout(delay, running.changed()).await.is_ok();
        delay = if has_moved { RETRY_MIN } else { RETRY_MAX.min(delay + delay / 4) };
    }
}

/// Runs `exchange` with one board. With an `instance`, it gives up when that instance has ended.
async fn attempt<T, F: Future<Output = Result<T, MeshError>>>(
    client: &Client,
    board: NodeId,
    instance: Option<&ResolvedView>,
    deadline: Instant,
    exchange: &impl Fn(NodeId, Channel) -> F,
) -> Result<T, MeshError> {
    let about_board = |why: &str| format!("board {} {why}", board.short());
    let not_delivered = |why| Err(MeshError::NotDelivered(about_board(why)));
    let unknown = |why| Err(MeshError::OutcomeUnknown(about_board(why)));

    if client.application.boards.borrow().get(&board).is_some_and(|known| known.is_outdated) {
        return not_delivered("has a release without streams and calls: update it");
    }
    let channel = tokio::select! {
        biased;
        channel = timeout_at(deadline, client.tunnels().channel(board)) => channel.ok().and_then(Result::ok),
        () = ended(client, instance) => None,
    };
    let Some(channel) = channel else {
        return not_delivered("cannot be reached: check that it is up");
    };

    // From here on, the request may have arrived.
    tokio::select! {
        biased;
        result = timeout_at(deadline, exchange(board, channel)) => result.unwrap_or_else(|_| unknown("has not answered in time")),
        () = async { ended(client, instance).await; sleep(LAST_ANSWERS).await } => unknown("no longer runs the service"),
    }
}

/// Waits until an instance has another epoch, or its board is down. One that is only stopping still answers.
async fn ended(client: &Client, instance: Option<&ResolvedView>) {
    let Some(known) = instance else { return pending().await };
    let mut running = client.application.running.subscribe();
    let mut boards = client.application.boards.subscribe();

    let is_successor = |new: &ResolvedView| new.service == known.service && new.epoch > known.epoch;
    tokio::select! {
        _ = running.wait_for(|instances| instances.iter().any(is_successor)) => {}
        _ = boards.wait_for(|all| all.get(&known.node).is_some_and(|board| !board.is_up)) => {}
    }
}

/// Waits until a service does not run on this board any more, or the board is down.
pub(super) async fn moved_from(client: &Client, service: &str, board: NodeId) {
    let is_there = |it: &&ResolvedView| it.node == board && is_called(it, service);
    let instance = client.application.running.borrow().iter().find(is_there).cloned();
    if instance.is_some() {
        ended(client, instance.as_ref()).await;
    }
}

/// Whether a name such as `web` or `web.2` means this instance.
fn is_called(instance: &ResolvedView, name: &str) -> bool {
    let rest = name.strip_prefix(service_of(&instance.service, instance.ordinal));
    rest.is_some_and(|rest| rest.is_empty() || rest == format!(".{}", instance.ordinal))
}

pub(super) fn broken(_: io::Error) -> MeshError {
    MeshError::OutcomeUnknown("the link has broken".to_owned())
}

pub(super) fn refusal(status: Status, name: &str, body: &[u8]) -> MeshError {
    match status {
        Status::NoListener => MeshError::NotDelivered(format!(
            "nothing on that board listens for `{name}`: call Mesh::serve or Mesh::accept there"
        )),
        Status::Busy => MeshError::Limit(Limit::Inbound),
        Status::Unreadable => MeshError::Json(format!(
            "`{name}` cannot read the request: {}",
            String::from_utf8_lossy(body).escape_debug()
        )),
        _ => MeshError::OutcomeUnknown(format!("`{name}` has dropped the request")),
    }
}
