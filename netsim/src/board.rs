//! One board: its process if one runs, its disk, its clock, and what the driver knows about its peers.

use std::collections::{BTreeMap, VecDeque};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::{CellId, Keypair, MeshId, NodeId, OpId, Term};
use hedgerow_core::base::machine::Time;
use hedgerow_core::base::promises::Preset;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::config::{Config, MembershipTiming};
use hedgerow_core::interface::effects::Effects;
use hedgerow_core::interface::io::{Command, Input, StatusView};
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::trust::record::Board as Facts;
use hedgerow_core::trust::ticket::{
    Address, Bootstrap, Credential, Revocation, Revoked, Role, Ticket, TicketRequest,
};
use hedgerow_core::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use zeroize::Zeroizing;

use crate::disk::Disk;
use crate::hardware::Hardware;
use crate::host::Host;
use crate::plan::Plan;
use crate::queue::{BoardIndex, ConnIndex};
use crate::seed::{self, Purpose, Stream};
use crate::time::{self, Clock, Nanos, PPM_MAX, SECOND};

/// The name of `heavy_slots` in earlier releases.
#[doc(hidden)]
pub use self::heavy_slots as room;

/// One simulated board.
#[derive(Debug)]
pub struct Board {
    /// Its number.
    pub index: BoardIndex,
    /// Its identity. A new disk brings a new one.
    pub keypair: Keypair,
    /// The public key.
    pub id: NodeId,
    /// Number of new identities so far.
    generation: u64,
    /// How often it has lost its power.
    pub(crate) power_cuts: u32,
    /// Its card records that it is a clone.
    pub(crate) is_clone: bool,
    /// Its memory and class.
    pub hardware: Hardware,
    /// Its clocks.
    pub clock: Clock,
    /// Its disk.
    pub disk: Disk,
    /// What the host has besides the agent's process.
    pub host: Host,
    /// The running process.
    pub node: Option<Box<Node>>,
    /// Number of the current process, counted from the first start.
    pub process: u32,
    /// The board should be running, so `heal` restarts it.
    pub wanted: bool,
    /// The board founds the mesh. Its ticket names no contacts and never expires.
    pub is_founder: bool,
    /// The board knows other members or founded the mesh, so a ticket can name it.
    pub is_member: bool,
    /// The mesh let the board leave, and it was not started since.
    pub has_left: bool,
    /// The board lost stored states of services, but kept its journal.
    pub has_lost: bool,
    /// At its next start the board gets a ticket that names these boards.
    pub led_to: Vec<BoardIndex>,
    /// The board was asked to leave by force.
    pub is_forced_out: bool,
    /// Counts the pauses. Only the end of the latest pause resumes the process.
    pub pauses: u32,
    /// The interval at which the process gets the processor, if a fault limits it.
    pub stutters: Option<Nanos>,
    /// The next time slice of `stutters` is in the event queue.
    pub grinding: bool,
    /// The whole board sleeps. This holds what waits until it wakes up.
    pub asleep: Option<Sleep>,
    /// Number of its changes of address.
    pub roams: u32,
    /// The board runs an older release, which speaks only the oldest wire version.
    pub is_older: bool,
    /// The journal was corrupted on purpose.
    pub rotten: bool,
    /// Input that the process has not handled.
    pub inbox: VecDeque<Wake>,
    /// The connected peers, as the driver keeps them.
    pub peers: BTreeMap<NodeId, Peer>,
    /// The peers that the process is dialling, with the number of the dial.
    pub dialling: BTreeMap<NodeId, u32>,
    /// The earliest timer event in the queue, by the board's clock and by the simulator's clock.
    pub armed: Option<(Time, Nanos)>,
    /// After the last call: the term in which the node believes that it is master, and the end of its lease
    /// by its own clock.
    pub belief: Option<(Term, Time)>,
    /// The last answer to `Status`.
    pub status: Option<StatusView<Reason>>,
    /// Number of commands so far.
    pub commands: u64,
    /// Since when the process runs.
    pub running_since: Nanos,
    /// The total simulated time during which the board's processes ran.
    pub ran: Nanos,
    /// The current second, with the number of calls and effects in it.
    pub load: (u64, u64, u64),
    /// A buffer that is kept between calls.
    pub effects: Effects,
}

/// One peer with at least one connection.
#[derive(Debug, Default)]
pub struct Peer {
    /// The node has let the peer in.
    pub admitted: bool,
    /// The node has closed the connection to the peer, so nothing more passes.
    pub leaving: bool,
    /// The connections. Messages are sent over the first one, which is the newest since admission.
    pub conns: Vec<(ConnIndex, u8)>,
}

/// What waits while a whole board sleeps.
#[derive(Debug, Default)]
pub struct Sleep {
    /// Numbers of tasks, in the order in which they became due.
    pub tasks: Vec<u32>,
    /// Services that ran when the board fell asleep.
    pub stopped: Vec<Instance>,
}

/// An input for a process.
#[derive(Debug)]
pub enum Wake {
    /// A frame on a connection.
    Frame(ConnIndex, u8, Vec<u8>),
    /// A new connection.
    Attach(ConnIndex, u8),
    /// A connection is gone.
    Detach(ConnIndex, u8, &'static str),
    /// A dial failed.
    DialFailed(NodeId, &'static str),
    /// A record is safe on the disk, or never will be.
    Persisted(OpId, Result<(), &'static str>),
    /// The time of day.
    Wall,
    /// The addresses of the board.
    Addresses,
    /// A command of an operator or an application.
    Command(OpId, Command),
    /// Another input, for example from the runtime or about a copy.
    Input(Box<Input>),
}

impl Board {
    /// A board that was never on.
    pub fn new(plan: &Plan, index: BoardIndex) -> Self {
        let Plan { seed, ppm_max, states, .. } = *plan;
        let keypair = keypair(seed, index, 0);
        let who = u64::from(index);
        Self {
            index,
            id: keypair.public(),
            keypair,
            generation: 0,
            power_cuts: 0,
            is_clone: false,
            hardware: plan.hardware_of(index),
            clock: clock(seed, index, 0, 0, ppm_max),
            disk: Disk::new(
                Stream::new(seed, Purpose::Fsync, who, 0),
                Stream::new(seed, Purpose::Torn, who, 0),
            ),
            host: Host::new(states, seed, who),
            node: None,
            process: 0,
            wanted: false,
            is_founder: index == 0,
            is_member: index == 0,
            has_left: false,
            has_lost: false,
            led_to: Vec::new(),
            is_forced_out: false,
            pauses: 0,
            stutters: None,
            grinding: false,
            asleep: None,
            roams: 0,
            is_older: plan.older.contains(&index),
            rotten: false,
            inbox: VecDeque::new(),
            peers: BTreeMap::new(),
            dialling: BTreeMap::new(),
            armed: None,
            belief: None,
            status: None,
            commands: 0,
            running_since: 0,
            ran: 0,
            load: (0, 0, 0),
            effects: Effects::default(),
        }
    }

    /// The disk with the identity is gone, so the board gets a new identity.
    pub fn new_identity(&mut self, seed: u64) {
        self.generation += 1;
        self.is_clone = false;
        self.keypair = keypair(seed, self.index, self.generation);
        self.id = self.keypair.public();
    }

    /// The lease clock starts again after a power cut.
    pub fn reset_clock(&mut self, seed: u64, now: Nanos) {
        let ppm = self.clock.ppm();
        self.clock = clock(seed, self.index, u64::from(self.process), now, PPM_MAX);
        self.clock.set_ppm(now, ppm);
    }

    /// The configuration of the board's next process.
    pub fn config(
        &self,
        timing: MembershipTiming,
        preset: Preset,
        ticket: Option<Ticket>,
    ) -> Config {
        Config {
            keypair: self.keypair.clone(),
            name: Text::capped(&format!("n{}", self.index)),
            cell: CellId::default(),
            board: Facts {
                wire: (
                    WIRE_VERSION_MIN,
                    if self.is_older { WIRE_VERSION_MIN } else { WIRE_VERSION },
                ),
                ..facts(self.index, &self.hardware)
            },
            labels: List::capped(
                self.hardware.labels.iter().map(|(key, it)| (Text::capped(key), Text::capped(it))),
            ),
            ticket,
            membership: timing,
            preset,
        }
    }
}

/// The address of a board after this number of changes.
pub fn address(board: BoardIndex, roams: u32) -> Address {
    let text = if roams == 0 { format!("sim/{board}") } else { format!("sim/{board}.{roams}") };
    Text::capped(&text)
}

/// The board that an address belongs to, and the number of changes.
pub fn board_at(address: &Address) -> Option<(BoardIndex, u32)> {
    let place = address.strip_prefix("sim/")?;
    let (board, roams) = place.split_once('.').unwrap_or((place, "0"));
    Some((board.parse().ok()?, roams.parse().ok()?))
}

/// A ticket for `index`, made at true time `now` and dated `issued`. It is signed by the root key of the mesh,
/// or by another root key for a stranger.
pub fn ticket(
    seed: u64,
    index: BoardIndex,
    (now, issued): (Nanos, u64),
    stranger: bool,
    bootstrap: &[(Address, NodeId)],
) -> Ticket {
    let root = root(seed, stranger);
    let contacts = bootstrap.iter().map(|(address, node)| Bootstrap {
        node: *node,
        addresses: List::capped([address.clone()]),
    });
    let request = TicketRequest {
        mesh_name: Text::capped("sim"),
        role: Role::Member,
        issued,
        expires: if bootstrap.is_empty() { 0 } else { issued + TICKET_SECONDS },
        bootstrap: List::capped(contacts),
    };
    let secret = seed::bytes(seed, Purpose::Ticket, u64::from(index), now);
    Ticket::issue(&root, request, Zeroizing::new(secret)).expect("a ticket of four contacts fits")
}

/// An operator of the mesh.
#[derive(Debug)]
pub struct Operator {
    /// The mesh.
    pub mesh: MeshId,
    /// The key that signs orders.
    pub key: Keypair,
    /// The proof that this key may give orders.
    pub credential: Credential,
}

/// The operator of the mesh, or a later operator. Each is made once for a run, because its three signatures are
/// expensive.
pub fn operator(seed: u64, successor: u64) -> Operator {
    let key = Keypair::from_seed(&seed::bytes(seed, Purpose::Keys, ROOT, 2 + successor));
    let root = root(seed, false);
    let request = TicketRequest {
        mesh_name: Text::capped("sim"),
        role: Role::Operator,
        issued: time::wall(0),
        expires: 0,
        bootstrap: List::new(),
    };
    let secret = seed::bytes(seed, Purpose::Ticket, ROOT, 0);
    let ticket = Ticket::issue(&root, request, Zeroizing::new(secret)).expect("it fits");
    let credential = ticket.bind_operator(&key.public());
    Operator { mesh: MeshId::of_root(&root.public()), key, credential }
}

/// The root key's signed revocation of an identity or an operator's key.
pub fn revocation(seed: u64, node: NodeId, now: Nanos) -> Signed<Revocation> {
    let root = root(seed, false);
    let mesh = MeshId::of_root(&root.public());
    let revocation = Revocation { mesh, target: Revoked::Node(node), at: time::wall(now) };
    Signed::seal(&revocation, &root).expect("it fits")
}

fn root(seed: u64, stranger: bool) -> Keypair {
    Keypair::from_seed(&seed::bytes(seed, Purpose::Keys, ROOT, u64::from(stranger)))
}

fn keypair(seed: u64, index: BoardIndex, generation: u64) -> Keypair {
    Keypair::from_seed(&seed::bytes(seed, Purpose::Keys, u64::from(index), generation))
}

fn clock(seed: u64, index: BoardIndex, boot: u64, now: Nanos, ppm_max: i32) -> Clock {
    let mut rng = Stream::new(seed, Purpose::Clock, u64::from(index), boot);
    let width = u64::from(ppm_max.unsigned_abs());
    let ppm = rng.between(0, 2 * width) as i32 - ppm_max;
    let local = rng.between(SECOND, 40 * 86_400 * SECOND);
    let wall_error = rng.between(0, 2 * WALL_ERROR_SECONDS_MAX) as i64;
    Clock::new(now, local, ppm, wall_error - WALL_ERROR_SECONDS_MAX as i64)
}

/// How many heavy services a board runs at once, unless a plan gives it other hardware.
pub fn heavy_slots(index: BoardIndex) -> usize {
    usize::from(Hardware::usual(index).class.index())
}

fn facts(index: BoardIndex, hardware: &Hardware) -> Facts {
    Facts {
        host: Text::capped(&format!("board-{index}")),
        arch: Text::capped("aarch64"),
        page_bytes: 4096,
        // A constant, so that the version of the crate does not change the traces.
        version: Text::capped("0.3.0"),
        memory_bytes: hardware.memory_mib << 20,
        cores: hardware.cores,
        class: hardware.class,
        durable: true,
        runtimes: if hardware.is_witness() { Facts::witness_runtimes() } else { List::new() },
        ..Facts::default()
    }
}

/// The number that the root key is drawn with, in place of a board's number.
const ROOT: u64 = u64::MAX;
/// A ticket can be used for a day.
const TICKET_SECONDS: u64 = 86_400;
/// The largest error of a wall clock.
const WALL_ERROR_SECONDS_MAX: u64 = 5;
