//! Restarts an instance on this board, or one of its containers, and reports when it runs again.
//!
//! The node or the supervisor does the work. The task only watches, so its end never leaves a service stopped.

use std::time::{Duration, Instant};

use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_network::publish::supervisor_socket::{ContainerState, ContainerView, Operation};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::service::details;
use super::session::Failure;
use super::tasks::{failed, send_all};
use crate::agent::services::LocalInstance;
use crate::agent::{AskError, Client};
use crate::remote::{Channel, Frame};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A service counts as running after this time, so that an immediate exit is noticed.
const UPTIME_MIN: Duration = Duration::from_millis(500);
/// How long the service may keep failing. It may need a container that is not up yet.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// More than the longest grace period, the time for clients, and a slow start.
pub(super) const RESTART_MAX: Duration = Duration::from_secs(900);
/// The requester gets a byte this often, so that it notices a dead board.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The details of the task.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Restart {
    /// None: the whole instance.
    pub container: Option<String>,
    /// Whether the container stays stopped until its next restart. A board of release 0.3.1 ignores this.
    pub stops: bool,
}

/// Identifies the run before the restart.
enum PreviousRun {
    Instance { run_id: Option<u32>, needs_endpoints: bool },
    Container { name: String, restarts: u32, run_id: Option<u32> },
}

/// The progress of a restart.
enum Progress {
    Waits,
    Runs,
    Fails(String),
}

pub(super) async fn serve(
    task: &ServiceTask,
    client: &Client,
    to: &Channel,
) -> Result<u8, Failure> {
    let Restart { container, .. } = details(task)?;
    let before = begin(&find(client, &task.service).await?, container).await?;
    let (began, mut last_heartbeat) = (Instant::now(), Instant::now());
    let (mut runs_since, mut fails_since) = (None, None);
    while began.elapsed() < RESTART_MAX {
        sleep(POLL_INTERVAL).await;
        let progress = before.compare(&find(client, &task.service).await?).await;
        let since = |at: &mut Option<Instant>| at.get_or_insert_with(Instant::now).elapsed();
        match progress {
            Progress::Runs if since(&mut runs_since) >= UPTIME_MIN => return Ok(0),
            Progress::Runs => {}
            Progress::Fails(why) if since(&mut fails_since) > FAILING_MAX => {
                return Err(Failure::new(
                    "not-running",
                    format!("it fails after its restart: {why}"),
                ));
            }
            Progress::Waits | Progress::Fails(_) => runs_since = None,
        }
        if last_heartbeat.elapsed() > HEARTBEAT_INTERVAL {
            last_heartbeat = Instant::now();
            send_all(&b"."[..], Frame::Output, to).await?;
        }
    }
    Err(Failure::new("not-running", format!("it does not run {RESTART_MAX:?} after its restart")))
}

pub(super) async fn find(client: &Client, name: &str) -> Result<LocalInstance, Failure> {
    let found = client.local_instances(|it| it.instance == name).await.map_err(failed)?.pop();
    match found {
        Some(it)
            if matches!(
                it.view.service_state(),
                ServiceState::Running | ServiceState::Starting | ServiceState::Paused
            ) =>
        {
            Ok(it)
        }
        Some(it) => Err(Failure::new("stopped", format!("{name} is {}", it.view.state))),
        None => Err(Failure::new("not-running", format!("{name} does not run on this board"))),
    }
}

async fn begin(local: &LocalInstance, container: Option<String>) -> Result<PreviousRun, Failure> {
    let (instance, run_id) = (&local.view.instance, local.run_id());
    let names: Vec<&str> = local.containers.iter().map(|it| &*it.name).collect();
    match container {
        Some(name) if !names.contains(&&*name) => {
            let has = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            Err(Failure::new(
                "not-found",
                format!("{instance} has no container `{name}`; it has {has}"),
            ))
        }
        Some(name) if names.len() > 1 => match local.ask(Operation::Restart(name.clone())).await {
            Ok(Some(restarts)) => Ok(PreviousRun::Container { name, restarts, run_id }),
            Ok(None) => Err(failed(format!(
                "{instance} still starts, or an older release has started it: restart the whole service"
            ))),
            Err(why) => Err(failed(format!("cannot restart {instance}/{name}: {why}"))),
        },
        _ => {
            local.restart().await.map_err(|error: AskError| Failure::new("busy", error))?;
            let needs_endpoints = local.is_checked || !local.view.endpoints.is_empty();
            Ok(PreviousRun::Instance { run_id, needs_endpoints })
        }
    }
}

impl PreviousRun {
    async fn compare(&self, now: &LocalInstance) -> Progress {
        let view = &now.view;
        match self {
            Self::Instance { run_id, .. } if run_id.is_some() && now.run_id() == *run_id => {
                Progress::Waits
            }
            Self::Instance { .. } if view.failing => Progress::Fails(view.why.clone()),
            // The instance has endpoints when it has passed its health check.
            Self::Instance { needs_endpoints: true, .. } if view.endpoints.is_empty() => {
                Progress::Waits
            }
            Self::Instance { .. }
                if view.service_state() == ServiceState::Running && view.current =>
            {
                Progress::Runs
            }
            Self::Instance { .. } => Progress::Waits,
            Self::Container { name, restarts, run_id } => {
                let all: Option<Vec<ContainerView>> =
                    now.ask(Operation::List).await.unwrap_or_default();
                let is_new =
                    |it: &ContainerView| it.restarts > *restarts || now.run_id() != *run_id;
                match all.into_iter().flatten().find(|it| it.name == *name && is_new(it)) {
                    Some(it)
                        if it.state == ContainerState::Running && it.healthy != Some(false) =>
                    {
                        Progress::Runs
                    }
                    Some(it) if it.exit_code == Some(0) => Progress::Runs,
                    Some(it) if it.failing => Progress::Fails(view.why.clone()),
                    _ => Progress::Waits,
                }
            }
        }
    }
}
