//! Services that run on every board. They have no state, so they need no row in the placement table, no master and no
//! standby.
//!
//! This is the handle; [`reconciler`] starts and stops them. Their instances have ordinals of their own.

mod reconciler;
mod resources;

use std::collections::BTreeMap;
use std::path::PathBuf;

use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::interface::io::{InstanceView, PublishedView, Target};
use hedgerow_core::interface::views::{Dial, NO_EPOCH, Scope, ServiceState};
use hedgerow_core::service::networks::{Binding, Offer, Protocol};
use hedgerow_core::service::order::{Condition, Instance};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::record::Name;
use hedgerow_network::swarm::Swarm;
use hedgerow_sys::tasks::spawn;
use tokio::sync::{mpsc, watch};

pub(crate) use self::resources::Resources;
use super::backend::Backends;
use super::shims::Ports;
use super::workers::Order;
use super::{REPORTS_MAX, Workers};

/// The ordinals of the instances of a service that runs everywhere. There are two, because an old and a new version may run side
/// by side. No row of the table has these numbers. They are stored in the names of folders, so they never change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ordinal {
    First = 1000,
    Second = 1001,
}

impl Ordinal {
    pub(crate) const ALL: [Self; 2] = [Self::First, Self::Second];

    /// None: the instance belongs to the table.
    pub(crate) fn of(instance: &Instance) -> Option<Self> {
        Self::ALL.into_iter().find(|ordinal| ordinal.number() == instance.ordinal)
    }

    pub(crate) fn number(self) -> u16 {
        self as u16
    }

    pub(super) fn instance(self, service: &Name) -> Instance {
        Instance { service: service.clone(), ordinal: self.number() }
    }
}

/// A version of a service that shall run here.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    pub(crate) spec: ServiceSpec,
    /// Identifies this version.
    pub(crate) digest: Digest16,
    /// The folder with its files. None: it gets an empty one.
    pub(crate) folder: Option<PathBuf>,
    /// The version that a rollback would start. Its images must stay.
    pub(crate) spare: Option<ServiceSpec>,
}

/// Why a version will not pass its trial.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TrialError {
    #[error("it was stopped, replaced or drained during its trial")]
    Unwanted,
    /// The version has ended. The text says how.
    #[error("{0}")]
    Ended(String),
}

/// The state of one service.
#[derive(Clone, PartialEq, Debug)]
struct ObservedState {
    /// The version that gets the clients, and its ports.
    serving: Option<(Digest16, Ports)>,
    /// The ordinal of that version.
    ordinal: Option<u16>,
    /// The wanted version, if it has ended, and how.
    ended: Option<(Digest16, String)>,
    wanted: Digest16,
    /// The health of the containers of the wanted version.
    containers: Condition,
    /// Why the service does not run, if the board lacks a resource that its command refers to.
    lack: Option<&'static str>,
}

#[derive(Clone, Default)]
struct DesiredState {
    services: BTreeMap<Name, Wanted>,
    /// None until the wanted services are known. Until then, those of an earlier agent keep running.
    swarm: Option<Swarm>,
    /// None until the resources are measured. They are measured only if a service refers to them.
    resources: Option<Resources>,
}

impl DesiredState {
    fn needs_resources(&self) -> bool {
        self.services.values().any(|it| resources::names_any(&it.spec))
    }
}

/// The handle. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Everywhere {
    pub(crate) workers: Workers,
    node: NodeId,
    desired: watch::Sender<DesiredState>,
    observed: watch::Receiver<BTreeMap<Name, ObservedState>>,
    reconciler: tokio::task::AbortHandle,
}

impl std::fmt::Debug for Everywhere {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.observed.borrow().fmt(f)
    }
}

impl Everywhere {
    pub(super) fn start(backends: Backends, services: PathBuf) -> Self {
        let (reports, reported) = mpsc::channel(REPORTS_MAX);
        let (workers, node) = (Workers::new(reports), backends.shims.node);
        let (desired, (sender, observed)) =
            (watch::Sender::default(), watch::channel(BTreeMap::new()));
        let reconciler = reconciler::Reconciler::new(backends, workers.clone(), services);
        let reconciler =
            spawn(reconciler.run(desired.subscribe(), reported, sender)).abort_handle();
        Self { workers, node, desired, observed, reconciler }
    }

    /// These services shall run, and no others.
    pub(crate) fn want(&self, services: BTreeMap<Name, Wanted>, swarm: Swarm) {
        self.desired.send_modify(|desired| {
            (desired.services, desired.swarm) = (services, Some(swarm));
            desired.resources = desired.resources.take().filter(|_| desired.needs_resources());
        });
    }

    /// Waits until a wanted service names a resource value of the board.
    pub(crate) async fn needs_resources(&self) {
        // This handle has the sender, so the channel is open.
        let _ = self.desired.subscribe().wait_for(DesiredState::needs_resources).await;
    }

    /// Call it repeatedly while [`Self::needs_resources`] returns.
    pub(crate) fn set_resources(&self, resources: Resources) {
        self.desired.send_modify(|desired| {
            desired.resources = desired.needs_resources().then_some(resources)
        });
    }

    /// Whether this service gets the free memory of the board.
    pub(crate) fn gets_free_memory(&self, service: &Name) -> bool {
        self.desired
            .borrow()
            .services
            .get(service)
            .is_some_and(|it| resources::names_memory(&it.spec))
    }

    /// Whether a version serves.
    ///
    /// # Errors
    /// The version has ended, or is no longer wanted.
    pub(crate) fn works(&self, version: &Wanted) -> Result<bool, TrialError> {
        if self
            .desired
            .borrow()
            .services
            .get(&version.spec.name)
            .is_none_or(|it| it.digest != version.digest)
        {
            return Err(TrialError::Unwanted);
        }
        match self.observed.borrow().get(&version.spec.name) {
            Some(ObservedState { ended: Some((digest, why)), .. }) if *digest == version.digest => {
                Err(TrialError::Ended(why.clone()))
            }
            // A busy board must not halt a rollout.
            Some(ObservedState { lack: Some(_), wanted, .. }) => Ok(*wanted == version.digest),
            Some(ObservedState { serving: Some((digest, _)), .. }) => Ok(*digest == version.digest),
            _ => Ok(false),
        }
    }

    /// Waits for a change. False: there will be none.
    pub(crate) async fn changed(&mut self) -> bool {
        self.observed.changed().await.is_ok()
    }

    /// The published ports. Each leads to the instance on this board.
    pub(crate) fn published(&self) -> Vec<PublishedView> {
        let mut all = Vec::new();
        for (Wanted { spec, .. }, observed) in self.all() {
            let bindings = Vec::from_iter(Binding::each(&Offer::of(&spec).bindings).map(|it| it.0));
            let open = spec.later.publish.iter().filter(|_| bindings.is_empty());
            let open = open.map(|it| (&it.name, it.port, None, None));
            let bound = bindings.iter().map(|it| (&it.name, it.port, Some(it.protocol), it.host));
            for (name, port, protocol, host) in open.chain(bound) {
                let (mut scope, mut dial) = (Scope::default(), Dial::to(&spec, name));
                (scope.protocol, scope.host, dial.ordinal) = (protocol, host, observed.ordinal);
                let is_tcp = protocol != Some(Protocol::Udp);
                scope.http = spec.later.routing.http_of(name).filter(|_| is_tcp);
                // No other board needs to connect to this instance.
                scope.boards = vec![self.node];
                let target = observed.serving.as_ref().map(|(_, ports)| {
                    let own = ports.iter().find(|it| it.0 == *name);
                    Target {
                        node: self.node,
                        epoch: NO_EPOCH,
                        address: own
                            .map(|(_, port)| format!("127.0.0.1:{port}"))
                            .unwrap_or_default(),
                        is_here: true,
                        hosts: Vec::new(),
                        is_unsteady: false,
                        dial,
                    }
                });
                let (service, name) = (spec.name.to_string(), name.to_string());
                all.push(PublishedView {
                    service,
                    ordinal: 0,
                    name,
                    port,
                    target,
                    addresses: Vec::new(),
                    scope,
                });
            }
        }
        all
    }

    /// The specs of the instances on this board.
    pub(crate) fn local_specs(&self) -> Vec<ServiceSpec> {
        self.all().into_iter().map(|(wanted, _)| wanted.spec).collect()
    }

    /// The instances on this board, for `ps`.
    pub(crate) fn instances(&self) -> impl Iterator<Item = InstanceView> {
        self.all().into_iter().map(|(Wanted { spec, digest, .. }, observed)| {
            let ObservedState { serving, ended, containers, lack, .. } = observed;
            let current =
                serving.as_ref().is_some_and(|it| it.0 == digest) && !containers.is_starting;
            let failing = Some(containers.failing.to_string()).filter(|it| !it.is_empty());
            let failing =
                failing.or(ended.filter(|_| !current && lack.is_none()).map(|(_, why)| why));
            let ports = serving.iter().flat_map(|(_, ports)| ports.iter());
            InstanceView {
                instance: spec.name.to_string(),
                state: match (&serving, lack) {
                    (Some(_), _) => ServiceState::Running.name(),
                    (None, Some(_)) => ServiceState::Stopped.name(),
                    (None, None) => ServiceState::Starting.name(),
                },
                active: "everywhere".to_owned(),

                epoch: NO_EPOCH,
                endpoints: ports.map(|(name, port)| format!("{name}=127.0.0.1:{port}")).collect(),
                spec: Some(spec.digest()),
                current,
                failing: failing.is_some(),
                why: failing.or(lack.map(str::to_owned)).unwrap_or_default(),
                about: spec.later.about.to_string(),
                bound: Offer::of(&spec).bound(),
                published: spec
                    .later
                    .publish
                    .iter()
                    .map(|it| format!("{}={}", it.name, it.port))
                    .collect(),
                ..InstanceView::default()
            }
        })
    }

    /// The specification of a service that shall run here.
    pub(crate) fn spec(&self, name: &str) -> Option<ServiceSpec> {
        let desired = self.desired.borrow();
        desired.services.values().map(|it| &it.spec).find(|spec| *spec.name == *name).cloned()
    }

    /// The instance that gets the clients of a service, or else one that starts.
    pub(crate) fn instance(&self, name: &str) -> Option<Instance> {
        let service = Name::capped(name);
        let serves = self.observed.borrow().get(&service)?.ordinal;
        let all = Ordinal::ALL.map(|ordinal| ordinal.instance(&service));
        all.into_iter().max_by_key(|it| (Some(it.ordinal) == serves, self.workers.has(it)))
    }

    /// Asks an instance to end. The reconciler starts its service again.
    pub(crate) fn restart(&self, instance: &Instance) {
        self.workers.send(instance, Order::Stop);
    }

    /// The containers whose images are needed.
    pub(crate) fn containers(&self) -> Vec<String> {
        let desired = self.desired.borrow();
        let specs = desired.services.values().flat_map(|it| it.spare.iter().chain([&it.spec]));
        specs.map(|spec| spec.later.containers.to_string()).filter(|it| !it.is_empty()).collect()
    }

    /// The agent stops. The services keep running, for the next agent.
    pub(crate) fn detach(&self) {
        self.reconciler.abort();
        self.desired.send_modify(|desired| desired.swarm = None);
    }

    /// The board has left its mesh.
    pub(crate) fn stop(&self) {
        self.detach();
        for service in self.desired.borrow().services.keys() {
            for ordinal in Ordinal::ALL {
                self.workers.send(&ordinal.instance(service), Order::Stop);
            }
        }
    }

    fn all(&self) -> Vec<(Wanted, ObservedState)> {
        let observed = self.observed.borrow().clone();
        observed
            .into_iter()
            .filter_map(|(name, observed)| {
                Some((self.desired.borrow().services.get(&name)?.clone(), observed))
            })
            .collect()
    }
}
