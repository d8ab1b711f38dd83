//! Commits of the maps in a mesh with a board of release 0.4.0. That release has no write log for them, so each commit is a
//! checkpoint of the whole state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::service::order::Instance;
use hedgerow_core::trust::record::Name;

use super::SERVICE;
use crate::agent::Client;
use crate::hosted::Active;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns when this version is committed. `saved` is the version of the last checkpoint.
pub(super) async fn commit(client: &Client, ctx: &Active, version: u64, saved: &AtomicU64) {
    while !try_commit(client, ctx, version, saved).await {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Where no other board could ever be the standby, the own disk must do. A board that joins later copies this state.
async fn try_commit(client: &Client, ctx: &Active, version: u64, saved: &AtomicU64) -> bool {
    if !is_alone(client).await {
        return ctx.commit().await.is_ok();
    }

    // The node captures nothing for an instance that is starting or ending.
    let capture = Command::Capture(Instance { service: Name::capped(SERVICE), ordinal: 0 });
    client.ask(capture).await.is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
        && saved.load(Ordering::SeqCst) >= version
        && is_alone(client).await
}

async fn is_alone(client: &Client) -> bool {
    let has_others = client.query(|_, node| {
        let mut others = node.members().iter().filter(|(id, _)| **id != node.id());
        others.any(|(id, it)| it.record.board.can_hold_maps() && !node.members().has_left(id))
    });
    matches!(has_others.await, Ok(false))
}
