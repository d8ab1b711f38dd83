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
        let service = match to {
            Target::Board(board) => {
                return attempt(client, (board, None), deadline, &exchange).await;
            }
            Target::Service(service) => service,
        };
        let (mut running, mut unknown, mut delay) =
            (client.application.running.subscribe(), None, RETRY_MIN);
        loop {
            let mut serving = Vec::from_iter(
                running.borrow_and_update().iter().filter(|it| is_called(it, service)).cloned(),
            );
            let result = match client.tunnels().picker(service, "").take(&mut serving) {
                Some(it) => attempt(client, (it.node, Some(&it)), deadline, &exchange).await,
                None => Err(MeshError::NotDelivered(format!(
                    "`{service}` runs on no board that is up: see Mesh::why"
                ))),
            };
            match &result {
                Err(MeshError::OutcomeUnknown(why)) if is_repeatable => unknown = Some(why.clone()),
                Err(MeshError::NotDelivered(_) | MeshError::Limit(Limit::Inbound)) => {}
                _ => return result,
            }
            if Instant::now() + 2 * delay >= deadline {
                return unknown.map_or(result, |why| Err(MeshError::OutcomeUnknown(why)));
            }
            let has_moved = timeout(delay, running.changed()).await.is_ok();
            delay = if has_moved { RETRY_MIN } else { RETRY_MAX.min(delay + delay / 4) };
        }
    };
    tokio::select! {
        biased;
        () = client.stopped() => Err(MeshError::Gone),
        result = attempts => result,
    }
}

async fn attempt<T, F: Future<Output = Result<T, MeshError>>>(
    client: &Client,
    (board, instance): (NodeId, Option<&ResolvedView>),
    deadline: Instant,
    exchange: &impl Fn(NodeId, Channel) -> F,
) -> Result<T, MeshError> {
    let not_delivered =
        |why: &str| Err(MeshError::NotDelivered(format!("board {} {why}", board.short())));
    if client.application.boards.borrow().get(&board).is_some_and(|it| it.is_outdated) {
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
    let unknown =
        |why: &str| Err(MeshError::OutcomeUnknown(format!("board {} {why}", board.short())));
    tokio::select! {
        biased;
        result = timeout_at(deadline, exchange(board, channel)) => result.unwrap_or_else(|_| unknown("has not answered in time")),
        () = async { ended(client, instance).await; sleep(LAST_ANSWERS).await } => unknown("no longer runs the service"),
    }
}

/// Waits until an instance has another epoch, or its board is down. One that is only stopping still answers.
async fn ended(client: &Client, instance: Option<&ResolvedView>) {
    let Some(known) = instance else { return pending().await };
    let (mut running, mut boards) =
        (client.application.running.subscribe(), client.application.boards.subscribe());
    tokio::select! {
        _ = running.wait_for(|all| all.iter().any(|it| it.service == known.service && it.epoch > known.epoch)) => {}
        _ = boards.wait_for(|all| all.get(&known.node).is_some_and(|it| !it.is_up)) => {}
    }
}

/// Whether a name such as `web` or `web.2` means this instance.
fn is_called(instance: &ResolvedView, name: &str) -> bool {
    let rest = name.strip_prefix(service_of(&instance.service, instance.ordinal));
    rest.is_some_and(|it| it.is_empty() || it == format!(".{}", instance.ordinal))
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
