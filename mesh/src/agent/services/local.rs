//! The instances on this board as `ps` and `restart` need them, whether the placement table has placed them or they run
//! everywhere.

use std::collections::BTreeMap;
use std::io;

use futures::future::join_all;
use hedgerow_core::interface::io::{Command, InstanceView};
use hedgerow_core::interface::views::FollowerView;
use hedgerow_core::service::containers::{Container, Containers};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::record::Name;
use hedgerow_network::publish::supervisor_socket::{
    self, ContainerState, ContainerView, Operation,
};
use hedgerow_shim::view::CONTAINERS;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, timeout};

use crate::agent::{AskError, Client};
use crate::runtime::Workers;

/// A supervisor is paused while its state is captured. The other instances must not wait for that.
const LIST_WAIT: Duration = Duration::from_millis(500);

/// The details of an instance that only its own board knows.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Detail {
    /// The time since its last start, if it runs.
    pub uptime_ms: Option<u64>,
    /// How often the current agent has restarted the instance in this epoch.
    pub restarts: u64,
    /// Its containers. A process has none.
    pub containers: Vec<ContainerView>,
    /// The board with its third copy, and how far that is behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follower: Option<FollowerView>,
}

/// An instance whose active is this board.
pub(in crate::agent) struct LocalInstance {
    pub(in crate::agent) view: InstanceView,
    pub(in crate::agent) containers: Vec<Container>,
    /// Whether the instance announces its ports only after its first health check.
    pub(in crate::agent) is_checked: bool,
    pub(in crate::agent) instance: Instance,
    follower: Option<FollowerView>,
    workers: Workers,
    client: Client,
}

impl Client {
    /// The details of all instances on this board.
    pub(in crate::agent) async fn details_here(
        &self,
    ) -> Result<BTreeMap<String, Detail>, AskError> {
        let all = self.local_instances(|_| true).await?;
        let details = join_all(all.iter().map(LocalInstance::detail)).await;
        Ok(all.into_iter().map(|it| it.view.instance).zip(details).collect())
    }

    /// The instances on this board that match the filter.
    pub(in crate::agent) async fn local_instances(
        &self,
        is_wanted: impl Fn(&InstanceView) -> bool,
    ) -> Result<Vec<LocalInstance>, AskError> {
        let (mut all, mut followers) = (Vec::new(), self.followers().await?);
        for view in self.instances().await?.into_iter().filter(is_wanted) {
            let everywhere = &self.services.updates.everywhere;
            let (instance, workers, ordered) = if view.is_everywhere() {
                let Some(instance) = everywhere.instance(&view.instance) else { continue };
                let ordered = everywhere.spec(&view.instance).map(|it| parts_of(&it));
                (instance, &everywhere.workers, ordered)
            } else if view.starts.is_some() {
                let instance =
                    Instance { service: Name::capped(view.service()), ordinal: view.ordinal };
                let of = instance.clone();
                let ordered = self.query(move |_, node| Some(parts_of(node.ordered(&of)?.0)));
                (instance, &self.services.workers, ordered.await?)
            } else {
                continue;
            };
            let is_checked = ordered.as_ref().is_some_and(|(_, is_checked)| *is_checked);
            let containers = ordered.and_then(|(json, _)| Containers::parse(&json).ok());
            let containers = containers.unwrap_or_default().containers;
            all.push(LocalInstance {
                follower: followers.remove(&view.instance),
                view,
                containers,
                is_checked,
                instance,
                workers: workers.clone(),
                client: self.clone(),
            });
        }
        Ok(all)
    }
}

/// The containers as JSON, and [`LocalInstance::is_checked`].
fn parts_of(spec: &ServiceSpec) -> (String, bool) {
    (spec.later.containers.to_string(), spec.later.health.is_given() && !spec.ports.is_empty())
}

impl LocalInstance {
    /// A number that differs for each run.
    pub(in crate::agent) fn run_id(&self) -> Option<u32> {
        self.workers.run_id(&self.instance)
    }

    /// Delays the next start of the instance until the result is dropped.
    #[cfg(feature = "containers")]
    pub(in crate::agent) fn lock_next_start(&self) -> crate::runtime::start_locks::StartLock {
        self.workers.lock_next_start(&self.instance)
    }

    /// How often this run was paused for lack of a lease.
    pub(in crate::agent) fn pauses(&self) -> u32 {
        self.workers.pauses(&self.instance)
    }

    /// Asks the instance to end. It is then started again, whatever becomes of the caller.
    pub(in crate::agent) async fn restart(&self) -> Result<(), AskError> {
        if self.view.is_everywhere() {
            self.client.services.updates.everywhere.restart(&self.instance);
            return Ok(());
        }
        self.client.answer(Command::Restart(self.instance.clone())).await.map(drop)
    }

    /// Sends a request to the container supervisor of the instance. None: the instance has no supervisor.
    pub(in crate::agent) async fn ask<T: DeserializeOwned>(
        &self,
        request: Operation,
    ) -> io::Result<Option<T>> {
        let name = self.instance.to_string();
        let folder = self.client.service_folder(&name).join(CONTAINERS);
        supervisor_socket::ask(&folder, &name, request).await
    }

    /// Names the containers that are not ready yet, for users. None: there is no such container.
    pub(in crate::agent) async fn awaited_containers(&self) -> Option<String> {
        let describe = |it: ContainerView| {
            let name = &it.name;
            match it.state {
                ContainerState::Running if it.healthy == Some(false) => {
                    Some(format!("{name} has not passed its health check yet"))
                }
                ContainerState::Restarting => Some(format!("{name} has ended, and starts again")),
                ContainerState::Waiting => {
                    let ordered = self.containers.iter().find(|ordered| ordered.name == *name)?;
                    let first = Vec::from_iter(ordered.after.iter().map(|it| &*it.container));
                    Some(match &first[..] {
                        [] => format!("{name} is starting"),
                        first => format!("{name} waits for {}", first.join(" and ")),
                    })
                }
                _ => None,
            }
        };
        let all = Vec::from_iter(self.detail().await.containers.into_iter().filter_map(describe));
        (!all.is_empty()).then(|| all.join("; "))
    }

    pub(in crate::agent) async fn detail(&self) -> Detail {
        let runs = self.run_id().is_some();
        let reported = match runs && !self.containers.is_empty() {
            true => {
                timeout(LIST_WAIT, self.ask(Operation::List)).await.ok().and_then(|it| it.ok()?)
            }
            false => None,
        };
        let ordered = |container: &Container| {
            let mut it = ContainerView::default();
            (it.name, it.image) = (container.name.clone(), container.image.name.clone());
            it.state = if runs { ContainerState::Unknown } else { ContainerState::Stopped };
            it
        };
        Detail {
            uptime_ms: self
                .workers
                .uptime(&self.instance)
                .and_then(|it| it.as_millis().try_into().ok()),
            restarts: self.view.starts.unwrap_or_default().saturating_sub(1),
            follower: self.follower.clone(),
            containers: reported.unwrap_or_else(|| self.containers.iter().map(ordered).collect()),
        }
    }
}
