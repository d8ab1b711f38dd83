//! Services that run inside this program.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::address::FloatingAddress;
use hedgerow_core::service::order::Action;
use hedgerow_core::service::placement::PlacementError;
use hedgerow_core::service::scaling::{Scaling, ScalingError};
use hedgerow_core::service::spec::{
    Commit, Later, Port, Publish, Replicate, ServiceSpec, SpecError,
};
use hedgerow_core::trust::record::Name;
use hedgerow_sys::tasks::spawn_blocking;

use super::declared::{Declared, SettingsRecord, view};
use super::{Fault, Hosted, InstanceView, Mesh, MeshError, OperatorKey, Restored, operate};
use crate::agent::Client;
use crate::board::home::HOSTED;
use crate::runtime::hosts::{REPLICATE, default_spec};

/// How long [`ServiceBuilder::host`] waits for the decision of the mesh. The rest happens in the background.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings to declare a service; made by [`Mesh::service`].
#[derive(Debug)]
#[must_use = "nothing happens before host(…)"]
pub struct ServiceBuilder<'a> {
    mesh: &'a Mesh,
    name: String,
    replicate: Replicate,
    ports: Vec<Port>,
    published: Vec<Publish>,
    addresses: Vec<FloatingAddress>,
    labels: Vec<(Name, Name)>,
    signals_ready: bool,
    shards: Option<u16>,
    scale: Option<(String, RangeInclusive<u16>)>,
}

/// A service that this program can host, and the methods to give orders about it.
#[derive(Clone, Debug)]
pub struct Service {
    client: Client,
    operator: Option<OperatorKey>,
    name: Name,
    spec: Box<ServiceSpec>,
    declared: Declared,
}

impl<'a> ServiceBuilder<'a> {
    pub(super) fn new(mesh: &'a Mesh, name: &str) -> Self {
        Self {
            mesh,
            name: name.to_owned(),
            replicate: REPLICATE,
            ports: Vec::new(),
            published: Vec::new(),
            addresses: Vec::new(),
            labels: Vec::new(),
            signals_ready: false,
            shards: None,
            scale: None,
        }
    }

    /// The time between two checkpoints, at least 10 ms. The default is 1 s. If the board dies, changes of
    /// this time may be lost unless they were committed.
    pub fn every(mut self, interval: Duration) -> Self {
        self.replicate.every_ms = millis(interval);
        self
    }

    /// How long [`commit`](super::Active::commit) waits for the standby. Zero means no limit. The default is
    /// 5 s.
    pub fn commit_within(mut self, longest: Duration) -> Self {
        self.replicate.commit = Commit::Standby;
        self.replicate.commit_timeout_ms = millis(longest);
        self
    }

    /// [`commit`](super::Active::commit) does not wait for the standby. If the board dies, changes since the
    /// last checkpoint may be lost.
    pub fn commit_at_once(mut self) -> Self {
        self.replicate.commit = Commit::Async;
        self
    }

    /// A port of the service, for [`Mesh::resolve`] and [`Active::port`](super::Active::port). 0 means any
    /// free port. A service has at most 64 ports.
    pub fn port(mut self, name: &str, number: u16) -> Self {
        self.ports.push(Port { name: Name::capped(name), port: number });
        self
    }

    /// [`Mesh::resolve`] finds the service only after it has called [`Active::ready`](super::Active::ready). Without this
    /// setting, it finds the service from its start on, and a caller may come before the service listens.
    pub fn resolve_when_ready(mut self) -> Self {
        self.signals_ready = true;
        self
    }

    /// Lets every board answer on this number, over TCP and UDP, for the service's port of that name. Each forwards to the
    /// board that runs the service. So clients need to know only one board. The port itself gets another number: call
    /// `port(name, 0)`.
    pub fn publish(mut self, name: &str, number: u16) -> Self {
        self.published.push(Publish { name: Name::capped(name), port: number });
        self
    }

    /// An address of the LAN that moves with the service: the board that runs the service has it, beside its own one. The
    /// text form is `192.168.1.50/24`; parse it with `"…".parse()?`. This needs the capability CAP_NET_ADMIN on each board
    /// and, to tell other machines quickly, CAP_NET_RAW. A service has at most 4 such addresses.
    pub fn address(mut self, address: FloatingAddress) -> Self {
        self.addresses.push(address);
        self
    }

    /// Runs the service only on boards with that label. Call it again for more labels. You need this if not
    /// every board runs this program.
    pub fn only_where(mut self, key: &str, value: &str) -> Self {
        self.labels.push((Name::capped(key), Name::capped(value)));
        self
    }

    /// Runs this many instances, 1 to 64, on different boards. Each has its own state, which begins as the first state.
    /// Hedgerow splits no data: [`Mesh::client`] spreads connections, and `client("NAME.2")` reaches one shard. If a later
    /// release changes only this number, call [`Service::start`] to put it into effect.
    pub fn shards(mut self, count: u16) -> Self {
        self.shards = Some(count);
        self
    }

    /// Lets this [policy](super::Builder::policy) add [shards](Self::shards) within these limits. A hosted service has no command
    /// that could hand data over, so only an operator takes a shard away. It has no CPU or memory of its own, so `reactive` sees
    /// only the memory and the disk of its boards.
    pub fn scale(mut self, policy: &str, shards: RangeInclusive<u16>) -> Self {
        self.scale = Some((policy.to_owned(), shards));
        self
    }

    /// Hosts the service: from now on the node runs it here when the mesh decides so. If the mesh has no
    /// state of the service yet, the service starts from `first`, of which this call makes a checkpoint.
    ///
    /// If this board has an operator's key, it also declares the service, and again when a new release of your program
    /// has other settings here: the service then starts again with them, and keeps its state. That happens in the
    /// background as long as the other boards are off; see [`Service::declared`]. Call this on every board, soon after
    /// each start.
    ///
    /// # Errors
    /// [`MeshError::Spec`], [`MeshError::Checkpoint`], [`MeshError::NotAdmitted`], or the mesh refuses. Try again after
    /// the code `no-room`.
    pub async fn host<T: Hosted>(self, first: T) -> Result<Service, MeshError> {
        self.host_with(first, |state, _| T::restore(state)).await
    }

    /// Like [`host`](Self::host), but with another function in place of `T::restore`. It also gets the board on which
    /// the service starts. So the service can have what no state holds, for example a [`Topic`](super::Topic), the
    /// addresses of other services, or a connection to a device. It needs no global variables, and each board of
    /// [`Mesh::memory`] has its own.
    ///
    /// # Errors
    /// As for [`host`](Self::host).
    pub async fn host_with<T: Hosted>(
        self,
        first: T,
        restore: impl Fn(&Restored, Mesh) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Result<Service, MeshError> {
        let mesh = self.mesh;
        let name = Name::try_from(&*self.name).map_err(|over| MeshError::Name {
            name: self.name.clone(),
            what: "a service's name",
            max: over.max,
        })?;
        let spec = self.checked_spec(name.clone())?;

        // The record needs to know whether the folder existed before this call.
        let folder = mesh.home.join(HOSTED).join(&*name);
        let is_first = !folder.exists();

        // The registration makes a checkpoint of `first`, which blocks.
        let hosts = mesh.hosts.clone();
        let home = mesh.home.clone();
        let board = mesh.share();
        let restore = move |state: &Restored| restore(state, board.share());
        let register =
            move || hosts.register(&self.name, &home, &first, self.signals_ready, restore);
        let registered = spawn_blocking(register).await.unwrap_or_else(|panic| Err(panic.into()));
        registered.map_err(MeshError::Checkpoint)?;

        let client = mesh.client.clone();
        let operator = mesh.operator.clone();
        let record = SettingsRecord::open(&folder, &spec, is_first);
        let was_declared = record.is_settled();
        let declared = Declared::start(client.clone(), operator.clone(), spec.clone(), record);
        let service = Service { client, operator, name, spec: Box::new(spec), declared };

        // A longer declaration waits for other boards, and continues in the background.
        if !was_declared {
            let decision = service.declared.wait_for_own_part();
            tokio::time::timeout(DECISION_TIMEOUT, decision).await.unwrap_or(Ok(()))?;
        }
        Ok(service)
    }

    /// The specification with all settings of this builder, if it is valid.
    fn checked_spec(&self, name: Name) -> Result<ServiceSpec, SpecError> {
        let mut spec = self.spec(name);
        if let Some(count) = self.shards {
            if count == 0 {
                return Err(PlacementError::Count(0).into());
            }
            spec.later.placement.count = count;
            spec.later.placement.is_sharded = true;
        }
        self.add_scaling(&mut spec)?;

        spec.check()?;
        let mut names = BTreeSet::new();
        if let Some(twice) = self.ports.iter().find(|port| !names.insert(&port.name)) {
            return Err(SpecError::PortTwice(twice.name.to_string()));
        }
        Ok(spec)
    }

    fn add_scaling(&self, spec: &mut ServiceSpec) -> Result<(), ScalingError> {
        let Some((policy, limits)) = &self.scale else { return Ok(()) };

        let scaling = spec.later.scaling.insert(Scaling::default());
        scaling.policy = (**policy).try_into().map_err(|_| ScalingError::Name(policy.clone()))?;
        (scaling.min, scaling.max) = (*limits.start(), *limits.end());

        let placement = &mut spec.later.placement;
        placement.count = placement.count.max(scaling.min);
        placement.is_sharded = true;
        Ok(())
    }

    fn spec(&self, name: Name) -> ServiceSpec {
        ServiceSpec {
            ports: List::capped(self.ports.iter().cloned()),
            replicate: self.replicate,
            labels: List::capped(self.labels.iter().cloned()),
            later: Later {
                publish: List::capped(self.published.iter().cloned()),
                addresses: List::capped(self.addresses.iter().copied()),
                ..Later::default()
            },
            ..default_spec(name)
        }
    }
}

impl Service {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until the mesh has the service, with the settings of this program. With an operator's key there is no time
    /// limit: a mesh decides only when a majority of its voters is up. A board without a key waits five seconds at most,
    /// and returns `Ok` if it knows nothing by then. [`Service::view`] tells whether the mesh has the service.
    ///
    /// It is not an error if the mesh keeps other settings on purpose: those of a later release, or those that it had
    /// before this operator's board first hosted the service. [`Mesh::why`] says so, and [`Service::start`] replaces them.
    ///
    /// # Errors
    /// - [`RefusalCode::OtherSettings`](super::RefusalCode::OtherSettings): the mesh has other settings, and this board has
    ///   no valid operator's key. The board still hosts the service. A later call succeeds when the settings are in effect.
    /// - The mesh refuses the order. Call [`ServiceBuilder::host`] to try again.
    /// - [`MeshError::NotAdmitted`] or [`MeshError::Gone`].
    pub async fn declared(&self) -> Result<(), MeshError> {
        self.declared.wait().await
    }

    /// What this board knows of the service. None if the mesh does not know it.
    ///
    /// # Errors
    /// [`MeshError::Gone`].
    pub async fn view(&self) -> Result<Option<InstanceView>, MeshError> {
        view(&self.client, &self.name).await
    }

    /// Moves the service to its standby, without losing anything.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn hand_over(&self) -> Result<(), MeshError> {
        self.order(Action::Move(self.name.clone())).await
    }

    /// Moves the service to that board, without losing anything. The board gets a copy of the state first.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn hand_over_to(&self, to: NodeId) -> Result<(), MeshError> {
        self.order(Action::MoveTo { service: self.name.clone(), to }).await
    }

    /// Stops the service until [`Service::start`]. Its state is kept.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn stop(&self) -> Result<(), MeshError> {
        self.order(Action::Stop(self.name.clone())).await
    }

    /// Starts the service again after [`Service::stop`], with the settings of this program.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn start(&self) -> Result<(), MeshError> {
        self.order(Action::Run(self.spec.clone())).await
    }

    /// Makes a checkpoint of the service now.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn checkpoint(&self) -> Result<(), MeshError> {
        self.order(Action::Checkpoint(self.name.clone())).await
    }

    /// Starts the service on that board from the newest state there, because the boards that may hold a newer one are
    /// **gone permanently**. What only those boards have is lost.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn recover(&self, from: NodeId) -> Result<(), MeshError> {
        self.order(Action::Recover { service: self.name.clone(), from }).await
    }

    /// Stops the service on its board, and removes it with its state. The mesh forgets it when its board
    /// reports that it has stopped, or when its standby reports that the lease of that board is over.
    ///
    /// # Errors
    /// [`MeshError::NoOperator`], or the order is refused.
    pub async fn remove(&self) -> Result<(), MeshError> {
        self.order(Action::Remove { service: self.name.clone(), force: false }).await
    }

    async fn order(&self, action: Action) -> Result<(), MeshError> {
        operate::order(&self.client, self.operator.as_ref(), action).await
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
