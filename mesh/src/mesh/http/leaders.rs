//! `/v1/leaders`. A stream is a candidate, and then a leader. When it ends, the lease is left to expire: the
//! program may be paused, or behind a proxy, and still trust the time that it was promised.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures::stream::{self, BoxStream, StreamExt as _};
use hedgerow_core::base::machine::Time;
use hedgerow_core::service::containers::Right;
use hedgerow_sys::clock::now_ns;
use tokio::time::{sleep, timeout};

use super::events::{Event, StreamSlot};
use super::{Answer, Shared, accepted};
use crate::api::schema::messaging::{Accepted, LeaderView, Leading};
use crate::api::{Peer, Problem};
use crate::mesh::Leader;
use crate::mesh::lead::Ending;
use crate::mesh::limit::checked_name;

/// A leader gets this many events in the time of one lease.
const EVENTS_PER_LEASE: u32 = 10;
/// How long a stream stays open after `fenced`. A board that stops gives a fenced leader a moment for its last step, but
/// only while the [`Leader`] exists.
const FENCED_LINGER: Duration = Duration::from_millis(250);

pub(super) async fn show(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
) -> Answer<LeaderView> {
    let Path(name) = name?;
    peer.require(Right::Observe, &name)?;

    let leadership = api.messaging.leader(&name).await?.ok_or_else(|| {
        Problem::new(StatusCode::NOT_FOUND, "not-found", format!("`{name}` has no leader"))
    })?;
    let board = leadership.board.map(|id| id.to_string());
    Ok(axum::Json(LeaderView { board, epoch: leadership.epoch }))
}

pub(super) async fn lead(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
) -> Result<Response, Problem> {
    let (Path(name), requested) = (name?, Time(now_ns()));
    peer.require(Right::Lead, &name)?;
    checked_name(&name)?;
    let slot = StreamSlot::take(&api)?;

    let election = async move {
        let lease = api.messaging.leader_lease;
        match api.messaging.lead(&name, Ending::Expire).await {
            Ok(leader) => term(leader, requested, lease / EVENTS_PER_LEASE),
            Err(error) => stream::iter([Event::error(error)]).boxed(),
        }
    };
    Ok(slot.send(peer, stream::once(election).flatten().boxed()))
}

pub(super) async fn resign(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Answer<Accepted> {
    let Path((name, receipt)) = path?;
    peer.require(Right::Lead, &name)?;

    let candidate = u64::from_str_radix(&receipt, 16).map_err(|_| {
        let message = "no leader has this receipt: take that of the event `leading`";
        Problem::new(StatusCode::NOT_FOUND, "not-found", message)
    })?;
    api.messaging.release(&name, candidate).await?;
    Ok(accepted())
}

/// The events of one leadership: `leading` at once and after each `interval`, and `fenced` at the end.
fn term(leader: Leader, requested: Time, interval: Duration) -> BoxStream<'static, Event> {
    let fenced = Event::new("fenced", &serde_json::json!({ "epoch": leader.epoch() }));
    let leader = Arc::new(leader);
    let linger = stream::unfold(leader.clone(), async |_leader| {
        sleep(FENCED_LINGER).await;
        None
    });

    let leading = stream::unfold((leader, Duration::ZERO), move |(leader, pause)| async move {
        let _is_fenced = timeout(pause, leader.fenced()).await;

        // In this order, a delay between the two readings can only shorten the promise.
        let elapsed = Time(now_ns()).since(requested);
        let left = Some(leader.time_left()).filter(|left| !left.is_zero())?;
        let data = Leading {
            epoch: leader.epoch(),
            receipt: format!("{:x}", leader.candidate),
            time_left_ms: left.as_millis() as u64,
            until_ms: (elapsed + left).as_millis() as u64,
        };
        Some((Event::new("leading", &data), (leader, interval)))
    });
    leading.chain(stream::iter([fenced])).chain(linger).boxed()
}
