//! Stops one container of an instance on this board. The supervisor does the work, and the task only watches.

use std::time::Instant;

use hedgerow_containers::stopped;
use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_network::publish::supervisor_socket::{ContainerState, ContainerView, Operation};
use tokio::time::sleep;

use super::restart::{POLL_INTERVAL, RESTART_MAX, Restart, find};
use super::service::details;
use super::session::Failure;
use super::tasks::{failed, send_all};
use crate::agent::Client;
use crate::remote::{Channel, Frame};

pub(super) async fn serve(
    task: &ServiceTask,
    client: &Client,
    to: &Channel,
) -> Result<u8, Failure> {
    let Restart { container, .. } = details(task)?;
    let (name, began) = (container.unwrap_or_default(), Instant::now());
    let local = find(client, &task.service).await?;
    let asked = local.ask::<u32>(Operation::Restart(stopped::request(&name))).await;
    if !matches!(asked, Ok(Some(_))) {
        return Err(failed(
            "its service still starts, or an older release has started it: stop the whole service",
        ));
    }
    while began.elapsed() < RESTART_MAX {
        let all: Option<Vec<ContainerView>> = local.ask(Operation::List).await.unwrap_or_default();
        let state = all.into_iter().flatten().find(|it| it.name == name).map(|it| it.state);
        if matches!(state, Some(ContainerState::Stopped | ContainerState::Exited)) {
            return Ok(0);
        }
        // This fails if the whole service has ended.
        find(client, &task.service).await?;
        send_all(&b"."[..], Frame::Output, to).await?;
        sleep(POLL_INTERVAL).await;
    }
    Err(failed(format!("it still runs after {RESTART_MAX:?}")))
}
