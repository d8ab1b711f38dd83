//! A test mesh with known keys: the boards, tickets and signed values for the fuzz targets.

use std::sync::LazyLock;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::{CellId, Incarnation, Keypair, MeshId, NodeId};
use hedgerow_core::base::promises::Preset;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::config::{Config, MembershipTiming};
use hedgerow_core::service::order::{Action, Order, SignedOrder};
use hedgerow_core::service::spec::{
    Commit, Limits, OnIsolation, Port, Replicate, Restart, ServiceSpec,
};
use hedgerow_core::trust::record::{Board, Class, Name, NodeRecord, Reachability};
use hedgerow_core::trust::ticket::{Address, Bootstrap, Credential, Role, Ticket, TicketRequest};
use hedgerow_core::wire::gossip::Joined;
use hedgerow_core::wire::hello::Hello;
use hedgerow_core::wire::{WIRE_VERSION, WIRE_VERSION_MIN};
use zeroize::Zeroizing;

/// The wall clock time, unix seconds.
pub(crate) const UNIX: u64 = 2_000_000_000;
/// Number of boards with a ticket, in addition to the tested board.
pub(crate) const PEERS: usize = 3;

/// The test fixture: all values that need signatures.
pub(crate) struct Scene {
    pub(crate) root: Keypair,
    pub(crate) me: Keypair,
    pub(crate) operator: Keypair,
    /// The boards with a ticket, followed by one without.
    pub(crate) peers: Vec<Keypair>,
    /// The ticket that founds the mesh.
    pub(crate) founding: Ticket,
    /// A ticket with which a board joins.
    pub(crate) member: Ticket,
    /// The credential of the operator.
    pub(crate) credential: Credential,
    /// The `Hello` of each peer.
    pub(crate) hellos: Vec<Hello>,
    /// A genuine order of each kind.
    pub(crate) orders: Vec<SignedOrder>,
}

/// The shared fixture, which is built once.
pub(crate) static SCENE: LazyLock<Scene> = LazyLock::new(Scene::new);

impl Scene {
    fn new() -> Self {
        let key = |number| Keypair::from_seed(&[number; 32]);
        let (root, me, operator) = (key(1), key(2), key(3));
        let contact = Bootstrap { node: me.public(), addresses: List::capped([address()]) };
        let ticket = |role, bootstrap, seed| {
            let request = TicketRequest {
                mesh_name: Name::capped("fuzz"),
                role,
                issued: UNIX - 1000,
                expires: 0,
                bootstrap,
            };
            Ticket::issue(&root, request, Zeroizing::new([seed; 32])).expect("a small ticket")
        };
        let founding = ticket(Role::Member, List::new(), 100);
        let member = ticket(Role::Member, List::capped([contact]), 101);
        let credential = ticket(Role::Operator, List::new(), 102).bind_operator(&operator.public());
        let mut scene = Self {
            peers: (10..=10 + PEERS as u8).map(key).collect(),
            root,
            me,
            operator,
            founding,
            member,
            credential,
            hellos: Vec::new(),
            orders: Vec::new(),
        };
        scene.hellos = (0..=PEERS).map(|peer| scene.hello(peer)).collect();
        scene.orders = actions(&scene).into_iter().map(|action| scene.order(action)).collect();
        scene
    }

    pub(crate) fn mesh(&self) -> MeshId {
        MeshId::of_root(&self.root.public())
    }

    /// The id of one of the peers.
    pub(crate) fn peer(&self, peer: usize) -> NodeId {
        self.peers[peer].public()
    }

    /// The record of a peer in one of its incarnations.
    pub(crate) fn record(&self, peer: usize, incarnation: u64) -> Signed<NodeRecord> {
        let record = NodeRecord {
            node: self.peer(peer),
            incarnation: Incarnation(incarnation),
            cell: CellId::default(),
            name: Text::capped(&format!("peer-{peer}")),
            board: board(),
            addresses: List::capped([address()]),
            reachability: Reachability::Unknown,
            link_cost: 1,
            labels: List::new(),
            extensions: List::new(),
        };
        Signed::seal(&record, &self.peers[peer]).expect("a small record")
    }

    /// The last peer is not a member: its ticket is self-signed.
    fn hello(&self, peer: usize) -> Hello {
        let self_signed = || {
            let request = TicketRequest {
                mesh_name: Name::capped("fuzz"),
                role: Role::Member,
                issued: UNIX,
                expires: 0,
                bootstrap: List::new(),
            };
            let seed = Zeroizing::new([103; 32]);
            Ticket::issue(&self.peers[PEERS], request, seed).expect("a small ticket")
        };
        let ticket = if peer < PEERS { self.member.clone() } else { self_signed() };
        Hello {
            wire: (WIRE_VERSION_MIN, WIRE_VERSION),
            mesh: self.mesh(),
            cell: CellId::default(),
            record: self.record(peer, 1),
            credential: ticket.bind_node(&self.peer(peer)),
            admission: None,
            answer: false,
        }
    }

    /// The record of a peer as other members forward it.
    pub(crate) fn joined(&self, peer: usize) -> Joined {
        let Hello { record, credential, admission, .. } = self.hellos[peer].clone();
        Joined { record, credential, admission }
    }

    /// An order of the operator.
    pub(crate) fn order(&self, action: Action) -> SignedOrder {
        let mut nonce = [0; 16];
        let name = blake3::hash(format!("{action:?}").as_bytes());
        nonce.copy_from_slice(&name.as_bytes()[..16]);
        let order = Order {
            mesh: self.mesh(),
            cell: CellId::default(),
            operator: self.operator.public(),
            nonce,
            issued: UNIX,
            expires: UNIX + 250,
            action,
        };
        SignedOrder::seal(&order, &self.operator, self.credential.clone()).expect("a small order")
    }

    /// The configuration of the tested board.
    pub(crate) fn config(&self) -> Config {
        Config {
            keypair: self.me.clone(),
            name: Text::capped("me"),
            cell: CellId::default(),
            board: board(),
            labels: List::new(),
            ticket: Some(self.founding.clone()),
            membership: MembershipTiming::default(),
            preset: Preset::LAN,
        }
    }
}

/// The address of every board.
pub(crate) fn address() -> Address {
    Text::capped("/ip4/192.0.2.1/tcp/4711")
}

/// The names of the services in this mesh.
pub(crate) fn service(index: usize) -> Name {
    Text::capped(["shop", "till"][index % 2])
}

/// A service with a state and a port.
pub(crate) fn spec(index: usize) -> ServiceSpec {
    ServiceSpec {
        name: service(index),
        command: List::capped([Text::capped("./serve"), Text::capped("${PORT_HTTP}")]),
        state: Some(Text::capped("state")),
        on_isolation: OnIsolation::Fence,
        ports: List::capped([Port { name: Text::capped("http"), port: 0 }]),
        replicate: Replicate { every_ms: 1000, commit: Commit::Standby, commit_timeout_ms: 500 },
        classes: List::new(),
        labels: List::new(),
        restart: Restart { max: 3, within_ms: 60_000 },
        limits: Limits::default(),
        env: List::new(),
        later: Default::default(),
    }
}

fn board() -> Board {
    Board { class: Class::Hi, durable: true, cores: 4, memory_bytes: 8 << 30, ..Board::default() }
}

fn actions(scene: &Scene) -> Vec<Action> {
    let shop = || service(0);
    vec![
        Action::Run(Box::new(spec(0))),
        Action::Run(Box::new(spec(1))),
        Action::Stop(shop()),
        Action::Remove { service: shop(), force: true },
        Action::Move(shop()),
        Action::Checkpoint(shop()),
        Action::Restore { service: shop(), at: Default::default() },
        Action::Recover { service: shop(), from: scene.peer(0) },
        Action::RecoverMesh {
            dead: List::capped([scene.peer(1)]),
            begins: 1,
            alone: Some(scene.peer(0)),
        },
        Action::Drain { node: scene.peer(2), drained: true },
    ]
}
