//! Stops an instance gracefully before its data is replaced, so that the files that are set aside are complete.
//!
//! The new epoch of a restore kills the instance, and a program such as Redis saves its data only when it is asked to stop.
//! So this task restarts the instance, and delays that start until the epoch changes. Whenever the task ends, the service starts.

use std::time::Duration;

use hedgerow_core::service::containers::stop_grace;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::ServiceTask;
use tokio::time::{sleep, timeout};

use super::restart::{POLL_INTERVAL, find};
use super::service::Ended;
use super::session::Failure;
use super::tasks::failed;
use crate::agent::Client;
use crate::agent::services::LocalInstance;
use crate::remote::pipe::Pipe;

/// The time beyond the grace periods of its containers in which the instance must have ended.
const STOP_MARGIN: Duration = Duration::from_secs(30);
/// The time in which the board learns of the new epoch, after the master has accepted the order.
const EPOCH_DELAY_MAX: Duration = Duration::from_secs(3);

pub(super) async fn serve(
    task: &ServiceTask,
    state: Option<CheckpointId>,
    client: &Client,
    pipe: Pipe<'_>,
) -> Ended {
    let name = &*task.service;
    let local = find(client, name).await?;
    if !must_stop(&local, state, client).await? {
        pipe.send_json(&()).await?;
        return Ok(0);
    }
    let (_lock, run_id) = (local.lock_next_start(), local.run_id());
    local.restart().await.map_err(failed)?;

    let ended = wait_while(client, name, |it| run_id.is_some() && it.run_id() == run_id);
    let ended = timeout(stop_grace(local.containers.iter()) + STOP_MARGIN, ended);
    pipe.without_work_limit().keep_alive(ended).await?.map_err(|_| failed("it does not end"))?;
    pipe.send_json(&()).await?;

    // The command closes the channel when the master has answered, or when it is interrupted.
    let answered = async {
        let _ = pipe.receive(0).await;
        sleep(EPOCH_DELAY_MAX).await;
    };
    tokio::select! {
        () = wait_while(client, name, |it| it.view.epoch == local.view.epoch) => {}
        () = answered => {}
    }
    Ok(0)
}

async fn must_stop(
    local: &LocalInstance,
    state: Option<CheckpointId>,
    client: &Client,
) -> Result<bool, Failure> {
    // An isolated instance may keep running without a lease, but could not start again.
    if local.view.lease_ms == Some(0) {
        return Err(failed("it has no lease"));
    }

    let instance = local.instance.clone();
    let asked = client.query(move |_, node| {
        let containers = node.ordered(&instance).and_then(|(spec, _)| spec.containers());
        // The snapshots of such a service have its memory, and a stop would discard it even if no order follows.
        let keeps_memory = containers.is_some_and(|it| it.memory);
        !keeps_memory && state.is_none_or(|it| node.holds_state(&instance, it))
    });
    asked.await.map_err(failed)
}

/// Also returns when the instance is stopped or has left this board.
async fn wait_while(client: &Client, name: &str, condition: impl Fn(&LocalInstance) -> bool) {
    while find(client, name).await.is_ok_and(|it| condition(&it)) {
        sleep(POLL_INTERVAL).await;
    }
}
