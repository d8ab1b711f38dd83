//! Orders: changes that an operator wants and has signed.
//!
//! The master checks the signature before it changes the placement table, and the board that runs a service checks it
//! again. So an attacker who controls a member cannot start a program on other boards.

use serde::{Deserialize, Serialize};

use super::address::{FLOATING_MAX, FloatingAddress};
use super::drill::Drill;
pub use super::fsync::FsyncStatus;
use super::networks::Offer;
use super::placement::{COUNT_MAX, Need};
use super::routing::Steering;
use super::scaling::{PolicyName, Retired};
use super::spec::{PORTS_MAX, Publish, ServiceSpec, SpecError, service_name};
use crate::base::bounded::{List, Text};
use crate::base::codec::{self, CodecError, Gap};
use crate::base::extensions::{ExtensionError, Extensions, TAGS_MAX, Tag};
use crate::base::id::{CellId, Domain, Epoch, Incarnation, Keypair, MeshId, NodeId, PublicKey};
use crate::base::signed::{Signable, Signed};
use crate::state::power::PowerVerb;
use crate::state::specs::SpecHash;
use crate::state::table::CheckpointId;
use crate::trust::record::Name;
use crate::trust::ticket::{ChainError, Credential};

/// The extension of an order that asks for a trial in place. It has no payload.
const TRIAL_IN_PLACE: Tag = Tag::optional(1);

/// The largest order in bytes, with the specification.
pub const ORDER_BYTES_MAX: usize = 224 * 1024;
/// The longest time between issue and expiry in seconds. Nonces are kept for this time.
pub const ORDER_SECONDS_MAX: u64 = 300;

/// The longest explanation of why an instance does not run, bytes.
pub const SERVING_WHY_BYTES_MAX: usize = 256;

/// The longest explanation of why addresses do not lead to a service, bytes.
pub const ADDRESS_FAULT_BYTES_MAX: usize = 1024;

/// The longest explanation of which containers fail, bytes.
pub const FAILING_BYTES_MAX: usize = 1536;

/// How many boards one order may name as gone permanently.
pub const DEAD_MAX: usize = 16;

/// A change that an operator wants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The mesh that it is for.
    pub mesh: MeshId,
    /// The cell that it is for.
    pub cell: CellId,
    /// The key of the operator, which also signs the order.
    pub operator: PublicKey,
    /// A random number: an order with the same number is not carried out again.
    pub nonce: [u8; 16],
    /// The time of the order by the operator's clock, unix seconds.
    pub issued: u64,
    /// The time at which the order becomes invalid, unix seconds.
    pub expires: u64,
    /// The change.
    pub action: Action,
}

/// The change that an order asks for. In place of a service, an order may name one of its instances, such as `web.2`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Run this service, or change it to this specification.
    Run(Box<ServiceSpec>),
    /// Stop the service. Keep its row and its state.
    Stop(Name),
    /// Stop the service and delete its row.
    Remove {
        /// The service.
        service: Name,
        /// Do not wait for the report that the service has stopped, because its boards are gone permanently.
        force: bool,
    },
    /// Move the service to its standby.
    Move(Name),
    /// Make a checkpoint of the service now.
    Checkpoint(Name),
    /// Start the service again on its board, from an older state that the board keeps.
    Restore {
        /// The service.
        service: Name,
        /// The state.
        at: CheckpointId,
    },
    /// Start the service on a board from the newest state there. The boards that may hold a newer state are
    /// gone permanently (rule `forced-recovery`).
    Recover {
        /// The service.
        service: Name,
        /// The board that has the state and shall run the service.
        from: NodeId,
    },
    /// The board that gets this order decides alone from now on, until other boards become voters. The named
    /// voters are gone permanently (rule `forced-recovery`). This order is never passed on.
    RecoverMesh {
        /// The boards that are gone.
        dead: List<NodeId, DEAD_MAX>,
        /// The number of the generation that begins, so that the order cannot be repeated later. 0: a program
        /// of release 0.1.0 made the order.
        begins: u32,
        /// The board that decides alone.
        alone: Option<NodeId>,
    },
    /// Drain a board, so that it hosts no service and does not vote. Or end the drain.
    Drain {
        /// The board.
        node: NodeId,
        /// True to drain, false to end it.
        drained: bool,
    },
    /// Give a service this number of instances.
    Scale {
        /// The service.
        service: Name,
        /// The number of instances, from 1.
        count: u16,
    },
    /// Move an instance to this board, which becomes its standby first.
    MoveTo {
        /// The service, or one of its instances.
        service: Name,
        /// The board.
        to: NodeId,
    },
    /// Take a board that is gone permanently out of the mesh. If it returns, it is a member again.
    Forget {
        /// The board.
        node: NodeId,
        /// Its last incarnation. The order says nothing about a later one.
        incarnation: Incarnation,
    },
    /// Run this job once more, beside its schedule.
    RunJob(Name),
    /// Start the stopped instances of a service, each with the specification that it had.
    Start(Name),
    /// Set how the clients of a service are spread over its instances.
    Route {
        /// The service.
        service: Name,
        /// The policy or the weights.
        steering: Steering,
    },
    /// Choose the policy of a service whose file has `scale`.
    ScaleBy {
        /// The service.
        service: Name,
        /// The policy. None: that of the file counts again.
        policy: Option<PolicyName>,
    },
    /// Let a board sleep, wake it, or cycle its power.
    Power {
        /// The board.
        node: NodeId,
        /// What to do.
        verb: PowerVerb,
    },
}

/// How a service ends on its board when it moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Pace {
    /// The service gets its stop signal and its grace period, and the last copy follows. A service that has nothing to
    /// save at its stop moves fast all the same.
    #[default]
    Graceful,
    /// The service is frozen, copied and killed.
    Fast,
}

impl Signable for Order {
    const DOMAIN: Domain = Domain::Command;
}

/// An order, its signature, and the proof that its signer is an operator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedOrder {
    /// The order.
    pub order: Signed<Order, ORDER_BYTES_MAX>,
    /// The chain root → ticket with the operator role → operator key.
    pub credential: Credential,
}

/// Why an order is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OrderError {
    /// The signer is no operator of this mesh.
    #[error("the order is not signed by an operator of this mesh: {0}")]
    Chain(#[from] ChainError),
    /// The signature or the encoding is wrong.
    #[error("the order is damaged or forged")]
    Forged,
    /// The order is for another mesh or cell.
    #[error("the order is for another mesh or cell")]
    Elsewhere,
    /// The order has expired, or is valid for too long.
    #[error(
        "the order has expired by the clock of the master: set that clock, or the clock of the board that the order was given on"
    )]
    Expired,
    /// The order comes from the future.
    #[error(
        "the order is dated more than a day ahead of the clock of the master: set that clock, or the clock of the board that the order was given on"
    )]
    Ahead,
    /// The root key revoked the operator's key or its ticket.
    #[error(
        "the operator was revoked: remove operator.key and operator.credential from the data folder. If root.key is there, the next order makes new ones. If not, stop the board and run `hedgerow join` with a new ticket of the role operator"
    )]
    Revoked,
    /// The operator's ticket has expired, or the certificate of the delegate that signed it.
    #[error(
        "the operator's ticket has expired: remove operator.key and operator.credential from the data folder. If root.key is there, the next order makes new ones. If not, stop the board and run `hedgerow join` with a new ticket of the role operator"
    )]
    TicketExpired,
    /// The specification cannot be run.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The order needs a later release.
    #[error(transparent)]
    Extension(#[from] ExtensionError),
}

/// The ordinals of new instances, and the states with which they begin.
type InitialStates = List<(u16, CheckpointId), { COUNT_MAX as usize }>;

/// What precedes the initial states and the extensions of an order. The byte is [`Pace::Fast`], or the first zero of
/// the gap.
type TrailerStart = (u8, Gap);

impl Order {
    /// Checks that the order has not expired at the time `unix`, and does not last for too long.
    ///
    /// # Errors
    /// `Expired`.
    pub fn check_time(&self, unix: u64) -> Result<(), OrderError> {
        let lifetime = self.expires.saturating_sub(self.issued);
        match unix >= self.expires || lifetime > ORDER_SECONDS_MAX {
            true => Err(OrderError::Expired),
            false => Ok(()),
        }
    }
}

impl SignedOrder {
    /// Signs an order.
    ///
    /// # Errors
    /// It is larger than [`ORDER_BYTES_MAX`].
    pub fn seal(order: &Order, key: &Keypair, credential: Credential) -> Result<Self, CodecError> {
        Ok(Self { order: Signed::seal(order, key)?, credential })
    }

    /// Signs an order to move a service at that pace. Boards below wire version 4 ignore the pace, and move fast.
    ///
    /// # Errors
    /// As for [`SignedOrder::seal`].
    pub fn seal_at(
        pace: Pace,
        order: &Order,
        key: &Keypair,
        credential: Credential,
    ) -> Result<Self, CodecError> {
        match pace {
            Pace::Graceful => Self::seal(order, key, credential),
            Pace::Fast => Ok(Self { order: Signed::seal_with(order, &pace, key)?, credential }),
        }
    }

    /// Signs an order to run a service whose new instances begin with [uploaded](CheckpointId::given) states. `states`
    /// has the ordinal and the initial state of each instance. The order is refused while a board of the mesh is below
    /// wire version 4.
    ///
    /// # Errors
    /// As for [`SignedOrder::seal`].
    pub fn seal_with_states(
        states: &[(u16, CheckpointId)],
        order: &Order,
        key: &Keypair,
        credential: Credential,
    ) -> Result<Self, CodecError> {
        let sealed = Self { order: Signed::seal_with(order, &(Gap, states), key)?, credential };
        match sealed.uploaded_states() == states {
            true => Ok(sealed),
            // The master would let the service begin empty.
            false => Err(CodecError::Malformed("the order cannot name these states".to_owned())),
        }
    }

    /// Signs this order again with these extensions. Its pace and its initial states stay.
    ///
    /// # Errors
    /// The order is damaged, or becomes larger than [`ORDER_BYTES_MAX`].
    pub fn with_extensions(
        &self,
        extensions: &Extensions,
        key: &Keypair,
    ) -> Result<Self, CodecError> {
        let (order, credential) = (self.order.peek()?, self.credential.clone());
        let (pace, states) = (self.pace(), self.uploaded_states());
        if extensions.is_empty() {
            return match states.is_empty() {
                true => Self::seal_at(pace, &order, key, credential),
                false => Self::seal_with_states(&states, &order, key, credential),
            };
        }
        let trailer = (pace, Gap, states, extensions);
        Ok(Self { order: Signed::seal_with(&order, &trailer, key)?, credential })
    }

    /// This order to run a service, with a trial on the board of its first instance. Every member must speak
    /// [`WIRE_TRIES_IN_PLACE`](crate::wire::WIRE_TRIES_IN_PLACE).
    ///
    /// # Errors
    /// The order is damaged or too large.
    pub fn with_trial_in_place(&self, key: &Keypair) -> Result<Self, CodecError> {
        let mut extensions = self.extensions()?;
        let too_many = CodecError::TooLarge { len: TAGS_MAX + 1, max: TAGS_MAX };
        extensions.set(TRIAL_IN_PLACE, Some(Vec::new())).or(Err(too_many))?;
        self.with_extensions(&extensions, key)
    }

    pub(crate) fn has_trial_in_place(&self) -> bool {
        self.extensions().is_ok_and(|it| it.get(TRIAL_IN_PLACE).is_some())
    }

    /// The extensions of this order. The signature is not checked.
    ///
    /// # Errors
    /// The list is damaged. It may hold a required extension, so it must not count as empty.
    pub fn extensions(&self) -> Result<Extensions, CodecError> {
        if self.order.peek_later::<TrailerStart>().is_err() {
            return Ok(Extensions::default());
        }
        let (_, _, extensions): (TrailerStart, InitialStates, _) = self.order.peek_later()?;
        Ok(extensions)
    }

    /// The states of [`SignedOrder::seal_with_states`]. The signature is not checked.
    pub(crate) fn uploaded_states(&self) -> Vec<(u16, CheckpointId)> {
        let (_, states): (TrailerStart, InitialStates) =
            self.order.peek_later().unwrap_or_default();
        states.into_iter().filter(|(_, state)| state.is_given()).collect()
    }

    /// The board that this order forgets, and its incarnation. The signature is not checked.
    pub(crate) fn forgets(&self) -> Option<(NodeId, Incarnation)> {
        match self.order.peek().ok()?.action {
            Action::Forget { node, incarnation } => Some((node, incarnation)),
            _ => None,
        }
    }

    /// The pace of a move that this order asks for.
    pub(crate) fn pace(&self) -> Pace {
        self.order.peek_later().unwrap_or_default()
    }

    /// The order, if an operator of this mesh signed it. An order that has expired is accepted too, because
    /// running services stay.
    ///
    /// # Errors
    /// The order is not genuine, or nobody could carry it out.
    pub fn verify(&self, root: &PublicKey, cell: CellId) -> Result<Order, OrderError> {
        let claimed = self.order.peek().map_err(|_| OrderError::Forged)?;
        self.credential.verify_operator(root, &claimed.operator)?;
        let order = self.order.open(&claimed.operator).map_err(|_| OrderError::Forged)?;
        if order.mesh != MeshId::of_root(root) || order.cell != cell {
            return Err(OrderError::Elsewhere);
        }
        self.extensions().map_err(|_| OrderError::Forged)?.check()?;
        if let Action::Run(spec) = &order.action {
            spec.check()?;
        }
        Ok(order)
    }

    /// As [`SignedOrder::verify`], for a new order: an expired one is rejected.
    ///
    /// # Errors
    /// Those of [`SignedOrder::verify`], and the order has expired.
    pub fn verify_fresh(
        &self,
        root: &PublicKey,
        cell: CellId,
        unix: u64,
    ) -> Result<Order, OrderError> {
        let order = self.verify(root, cell)?;
        order.check_time(unix)?;
        Ok(order)
    }

    /// The hash by which a row of the table names its specification.
    pub fn hash(&self) -> [u8; 32] {
        let bytes = codec::encode(self).expect("an order and a credential fit a frame");
        *blake3::hash(&bytes).as_bytes()
    }
}

/// An instance of a service. Rows, leases and checkpoints belong to an instance.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Instance {
    /// The service.
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The number of the instance, from 0.
    pub ordinal: u16,
}

impl Instance {
    /// The instance that a name such as `web.2` means, unless a service has that name.
    pub fn with_ordinal(name: &str) -> Option<Self> {
        let (service, digits) = name.rsplit_once('.')?;
        let ordinal = digits.parse::<u16>().ok().filter(|it| it.to_string() == digits)?;
        Some(Self { service: service.try_into().ok()?, ordinal })
    }

    /// The replica or shard that is shown by this name, such as `web.2`. A service may have the same name, but not at the
    /// same time.
    #[doc(hidden)]
    pub fn further(name: &str) -> Option<Self> {
        Self::with_ordinal(name).filter(|it| (1..super::placement::COUNT_MAX).contains(&it.ordinal))
    }
}

impl core::fmt::Display for Instance {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}", self.service)?;
        if self.ordinal > 0 {
            write!(f, ".{}", self.ordinal)?;
        }
        Ok(())
    }
}

/// A named port of a running service and where it can be reached.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// The port's name in the service file.
    pub name: Name,
    /// `host:port`.
    pub address: Text<80>,
}

/// The report of an active about its service and its endpoints. The board of the active signs it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Serving {
    /// The instance.
    pub instance: Instance,
    /// The epoch that it runs under.
    pub epoch: Epoch,
    /// The incarnation of the board when its agent started.
    pub life: Incarnation,
    /// The lease clock of the board, nanoseconds. It rises with every report of one incarnation.
    pub stamp: u64,
    /// The board of the active, whose key signs the report.
    pub node: NodeId,
    /// Whether the instance runs.
    pub runs: bool,
    /// The hash of the order with the specification that the instance runs, or ran last.
    pub spec: SpecHash,
    /// If the instance does not run: how it ended, or why it could not be started. If it runs: why its state
    /// cannot be copied. For people.
    pub why: Text<SERVING_WHY_BYTES_MAX>,
    /// The endpoint of each port.
    pub endpoints: List<Endpoint, PORTS_MAX>,
    /// Fields of later wire versions. They are not written if all are empty. Only then can a board of wire version 1
    /// read the report.
    #[serde(default, skip_serializing_if = "ServingLater::is_empty")]
    pub later: ServingLater,
}

/// The fields of [`Serving`] that wire version 3 added. They are written all or not at all.
#[derive(Clone, PartialEq, Eq, Default, Debug, Deserialize)]
pub struct ServingLater {
    /// How clients reach the service wherever it runs.
    pub reach: Reach,
    /// The last drill of the standby.
    pub drill: Option<Drill>,
    /// The state of an update by a planned move. None: there is none, or it is done.
    pub update: Option<Update>,
    /// Whether the containers have no volume to write to, so that any board can start them.
    pub without_data: bool,
    /// The health of the containers. Wire version 4 added this field and the next ones.
    pub containers: Condition,
    /// What the instance needs of a board.
    #[serde(default)]
    pub need: Need,
    /// Its ports and its networks.
    #[serde(default)]
    pub offer: Offer,
    /// The fsync status. None: the instance has no write log.
    #[serde(default)]
    pub fsync: Option<FsyncStatus>,
    /// How its `retire` command has ended. Or, for another shard: its standby has what that command has handed over.
    #[serde(default)]
    pub retired: Option<Retired>,
}

impl Serialize for ServingLater {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let has_retired = self.retired.is_some();
        let has_fsync = has_retired || self.fsync.is_some();
        let has_offer = has_fsync || !self.offer.is_empty();
        crate::base::codec::serialize_fields!(
            self, to, "ServingLater";
            reach, drill, update, without_data, containers, need;
            offer if has_offer, fsync if has_fsync, retired if has_retired
        )
    }
}

/// The health of the containers of a running service.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Condition {
    /// Whether the containers are still starting.
    pub is_starting: bool,
    /// The containers that keep failing, each with its last exit, for people. Empty: none does.
    pub failing: Text<FAILING_BYTES_MAX>,
}

impl Condition {
    /// A text that is too long is cut.
    pub fn new(is_starting: bool, failing: &str) -> Self {
        Self { is_starting, failing: Text::capped(failing) }
    }

    /// Whether all containers have started, and none keeps failing.
    pub fn is_fine(&self) -> bool {
        *self == Self::default()
    }
}

/// An update by a planned move that has not succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Update {
    /// The new version has not passed its health check yet.
    OnTrial,
    /// The old version runs again. The text says how the new one ended, for people.
    Reverted(Text<SERVING_WHY_BYTES_MAX>),
}

impl ServingLater {
    pub(crate) fn exposure(&self) -> (Reach, Offer) {
        (self.reach.clone(), self.offer.clone())
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How clients reach a service without knowing which board runs it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Reach {
    /// The ports that every board answers on.
    pub published: List<Publish, PORTS_MAX>,
    /// The addresses that move with the service.
    pub addresses: List<FloatingAddress, FLOATING_MAX>,
    /// Why an address does not lead to the service, for people. Empty: all addresses work.
    pub fault: Text<ADDRESS_FAULT_BYTES_MAX>,
}

impl Reach {
    /// The ports and addresses that a specification names.
    pub fn of(spec: &ServiceSpec) -> Self {
        Self {
            published: spec.later.publish.clone(),
            addresses: spec.later.addresses.clone(),
            fault: Text::default(),
        }
    }
}

impl Serving {
    /// Orders the reports about one instance: the highest is the newest.
    pub fn age(&self) -> (Epoch, Incarnation, u64) {
        (self.epoch, self.life, self.stamp)
    }

    /// Whether the instance runs, or may run. A report without a reason tells of no end: the board has restarted, or the
    /// instance still finishes its clients.
    pub(crate) fn may_run(&self) -> bool {
        self.runs || self.why.is_empty()
    }
}

impl Signable for Serving {
    const DOMAIN: Domain = Domain::Serving;
    // Each port is there with its endpoint, its bindings and its settings for HTTP.
    const EXTRA_BYTES: usize = 33 * 1024;
}

/// For tests.
#[cfg(test)]
pub(crate) mod samples {
    use super::*;
    use crate::base::id::Keypair;
    use crate::service::spec::{Commit, Limits, OnIsolation, Replicate, Restart};
    use crate::trust::effective_time::BUILD_UNIX;
    use crate::trust::ticket::{Bootstrap, Role, Ticket, TicketRequest};

    /// A ticket of the mesh whose root key has the seed 1.
    pub(crate) fn ticket(role: Role) -> Ticket {
        ticket_until(role, 0)
    }

    /// The same, with an expiry in unix seconds.
    pub(crate) fn ticket_until(role: Role, expires: u64) -> Ticket {
        ticket_with(role, expires, &[])
    }

    /// The same, with these boards as first contacts.
    pub(crate) fn ticket_with(role: Role, expires: u64, contacts: &[NodeId]) -> Ticket {
        let contact = |node: &NodeId| Bootstrap { node: *node, addresses: List::new() };
        let request = TicketRequest {
            mesh_name: Text::capped("m"),
            role,
            issued: 0,
            expires,
            bootstrap: List::capped(contacts.iter().map(contact)),
        };
        let root = Keypair::from_seed(&[1; 32]);
        Ticket::issue(&root, request, zeroize::Zeroizing::new([3; 32])).unwrap()
    }

    /// A valid order of that mesh. Each `n` gives another order.
    pub(crate) fn order(n: u64, action: Action) -> SignedOrder {
        order_of(&ticket(Role::Operator), BUILD_UNIX, n, action)
    }

    /// An order that is given at `issued` with this ticket.
    pub(crate) fn order_of(ticket: &Ticket, issued: u64, n: u64, action: Action) -> SignedOrder {
        let operator = Keypair::from_seed(&[2; 32]);
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&n.to_le_bytes());
        let order = Order {
            mesh: MeshId::of_root(&ticket.root),
            cell: CellId::default(),
            operator: operator.public(),
            nonce,
            issued,
            expires: issued + 60,
            action,
        };
        SignedOrder::seal(&order, &operator, ticket.bind_operator(&operator.public())).unwrap()
    }

    /// An order to run `kv`.
    pub(crate) fn run(n: u64) -> SignedOrder {
        order(n, Action::Run(Box::new(spec())))
    }

    /// The specification of `kv`, without a state.
    pub(crate) fn spec() -> ServiceSpec {
        ServiceSpec {
            name: Text::capped("kv"),
            command: List::capped([Text::capped("./kv")]),
            state: None,
            on_isolation: OnIsolation::default(),
            ports: List::new(),
            replicate: Replicate { every_ms: 1000, commit: Commit::Async, commit_timeout_ms: 0 },
            classes: List::new(),
            labels: List::new(),
            restart: Restart { max: 3, within_ms: 60_000 },
            limits: Limits::default(),
            env: List::new(),
            later: Default::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boards_of_wire_version_1_can_read_where_a_service_runs_that_publishes_nothing() {
        let key = Keypair::from_seed(&[3; 32]);
        let instance = Instance { service: Text::capped("kv"), ordinal: 0 };
        let serving = Serving {
            instance: instance.clone(),
            epoch: Epoch(1),
            life: Incarnation(2),
            stamp: 3,
            node: key.public(),
            runs: true,
            spec: [4; 32],
            why: Text::default(),
            endpoints: List::new(),
            later: ServingLater::default(),
        };
        let fields = (instance, 1_u64, 2_u64, 3_u64, key.public(), true, [4_u8; 32], "", [(); 0]);
        let fields = codec::encode(&fields).unwrap();
        // An empty list is one more byte, its length, and the empty `later` adds no byte.
        assert_eq!(codec::encode(&serving).unwrap(), [&fields[..], &[0]].concat());
    }

    #[test]
    fn the_name_of_an_instance_cannot_lead_out_of_the_data_folder() {
        let read = |service: &str| {
            let sent = codec::encode(&(Text::<63>::capped(service), 0_u16)).unwrap();
            codec::decode::<Instance>(&sent)
        };
        assert_eq!(read("kv-2.old_1").unwrap().to_string(), "kv-2.old_1");
        for service in ["", ".", "..", "../kv", "/etc", "a/b", "-kv", "KV", "a\0", "a\n"] {
            assert!(read(service).is_err(), "{service:?}");
        }
    }

    #[test]
    fn the_name_in_a_specification_cannot_lead_out_of_the_data_folder() {
        let read = |name: &str| {
            let spec = ServiceSpec { name: Text::capped(name), ..samples::spec() };
            codec::decode::<ServiceSpec>(&codec::encode(&spec).unwrap())
        };
        assert!(read("kv").is_ok() && read("../kv").is_err());
    }
}
