//! Nodes for tests. Each has its own data folder and uses ports that the system chooses.

use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use hedgerow::net::{Client, Node, Settings};
use hedgerow::proto::bounded::{List, Text};
use hedgerow::proto::config::MembershipTiming;
use hedgerow::proto::id::{Keypair, NodeId};
use hedgerow::proto::io::{Command, Event, NodeView, Reply, StatusView};
use hedgerow::proto::record::Name;
use hedgerow::proto::ticket::{Bootstrap, Role, Ticket, TicketRequest};
use hedgerow_testkit::TIMEOUT;
use rustix::fs::{FlockOperation, flock};

/// A board. Its folder outlives its node, so the board can be started again.
pub(crate) struct Host {
    pub(crate) home: PathBuf,
    pub(crate) name: String,
    pub(crate) node: Option<Node>,
}

/// The root key of a mesh.
pub(crate) struct Mesh {
    pub(crate) root: Keypair,
}

static COUNT: AtomicU32 = AtomicU32::new(0);

fn unique() -> u32 {
    COUNT.fetch_add(1, Ordering::Relaxed)
}

impl Mesh {
    pub(crate) fn new() -> Self {
        Self { root: Keypair::from_seed(&hedgerow::net::random_seed()) }
    }

    /// A ticket that names these boards as bootstrap peers.
    pub(crate) async fn ticket(&self, expires: u64, first: &[&Host]) -> Ticket {
        let mut bootstrap = Vec::new();
        for host in first {
            let me = host.me().await;
            let addresses = List::capped(me.addresses.iter().map(|a| Text::capped(a)));
            bootstrap.push(Bootstrap { node: me.node, addresses });
        }
        self.ticket_with(expires, bootstrap)
    }

    /// A ticket with these bootstrap peers, which need not be boards of this mesh.
    pub(crate) fn ticket_with(&self, expires: u64, bootstrap: Vec<Bootstrap>) -> Ticket {
        let request = TicketRequest {
            mesh_name: Name::capped("test"),
            role: Role::Member,
            issued: 1_700_000_000,
            expires,
            bootstrap: List::capped(bootstrap),
        };
        Ticket::issue(&self.root, request, hedgerow::net::random_seed()).unwrap()
    }

    /// Starts the first board of the mesh, the founder.
    pub(crate) async fn found(&self) -> Host {
        let mut host = Host::new("founder");
        host.start(Some(self.ticket(0, &[]).await)).await;
        host
    }

    /// Starts the founder and these guests, and waits until all see each other up.
    pub(crate) async fn found_with<const N: usize>(&self, names: [&str; N]) -> (Host, [Host; N]) {
        let founder = self.found().await;
        let mut guests = Vec::new();
        for name in names {
            guests.push(self.join(name, &founder).await);
        }

        let all: Vec<&Host> = std::iter::once(&founder).chain(&guests).collect();
        until_all_up(&all).await;
        (founder, <[Host; N]>::try_from(guests).ok().unwrap())
    }

    /// A running board that joined through `first`.
    pub(crate) async fn join(&self, name: &str, first: &Host) -> Host {
        let mut host = Host::new(name);
        host.start(Some(self.ticket(0, &[first]).await)).await;
        host
    }
}

impl Host {
    pub(crate) fn new(name: &str) -> Self {
        let folder = format!("hedgerow-test-{}-{}", std::process::id(), unique());
        Self { home: hedgerow_testkit::temp_root().join(folder), name: name.to_owned(), node: None }
    }

    pub(crate) fn settings(&self, ticket: Option<Ticket>) -> Settings {
        // Half of the boards speak TCP only, so that both transports are used.
        let tcp = "/ip4/127.0.0.1/tcp/0".to_owned();
        let quic = "/ip4/127.0.0.1/udp/0/quic-v1".to_owned();
        Settings {
            record: None,
            home: self.home.clone(),
            name: Name::capped(&self.name),
            listen: if unique().is_multiple_of(2) { vec![tcp] } else { vec![quic, tcp] },
            announce: Vec::new(),
            mdns: false,
            labels: List::new(),
            ticket,
            membership: MembershipTiming::default(),
            preset: crate::PRESET,
            // This variable is missing for the example that shares this file, which runs no services.
            shim: option_env!("CARGO_BIN_EXE_hedgerow-shim").unwrap_or("/bin/false").into(),
        }
    }

    pub(crate) async fn start(&mut self, ticket: Option<Ticket>) {
        // The threads of a dropped node can hold the folder for longer than a new node waits.
        if let Ok(lock) = std::fs::File::open(self.home.join("lock")) {
            let try_lock = || flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok();
            until("the folder is free", || std::future::ready(try_lock())).await;
            flock(&lock, FlockOperation::Unlock).unwrap();
        }
        let node = Node::start(self.settings(ticket)).await.unwrap();
        self.node = Some(node);
        until("the node has started", || async { self.me_if_started().await.is_some() }).await;
    }

    /// Stops the node cleanly.
    pub(crate) async fn shutdown(&mut self) {
        self.node.take().unwrap().shutdown().await.unwrap();
    }

    pub(crate) async fn until_master_is_elected(&self) {
        until("a master is elected", || async { self.status().await.master.is_some() }).await;
    }

    pub(crate) fn client(&self) -> Client {
        self.node.as_ref().unwrap().client()
    }

    pub(crate) async fn status(&self) -> StatusView {
        match self.client().ask(Command::Status).await.unwrap() {
            Reply::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }

    async fn me_if_started(&self) -> Option<NodeView> {
        let me = self.status().await.nodes.into_iter().find(|node| node.me)?;
        (!me.addresses.is_empty()).then_some(me)
    }

    pub(crate) async fn me(&self) -> NodeView {
        self.me_if_started().await.unwrap()
    }

    pub(crate) fn id(&self) -> NodeId {
        self.node.as_ref().unwrap().id()
    }

    /// The state in which this board sees another one.
    pub(crate) async fn sees(&self, other: &NodeId) -> Option<&'static str> {
        let status = self.status().await;
        status.nodes.iter().find(|node| node.node == *other).map(|node| node.state)
    }

    pub(crate) fn past(&self) -> Vec<Event> {
        self.client().past_events().into_iter().map(|stamped| stamped.event).collect()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.node = None;
        let _ = std::fs::read_link(self.home.join("run/live")).map(std::fs::remove_dir_all);
        let _ = std::fs::remove_dir_all(&self.home);
    }
}

/// Polls until `condition` is true. Panics if that takes too long.
pub(crate) async fn until<F: Future<Output = bool>>(what: &str, condition: impl Fn() -> F) {
    until_within(what, TIMEOUT, condition).await;
}

/// Polls until `condition` is true. Panics after `limit`.
pub(crate) async fn until_within<F: Future<Output = bool>>(
    what: &str,
    limit: Duration,
    condition: impl Fn() -> F,
) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(limit, poll).await.is_ok(), "not within {limit:?}: {what}");
}

/// Waits until every one of these boards sees all of them up.
pub(crate) async fn until_all_up(hosts: &[&Host]) {
    let ids: Vec<NodeId> = hosts.iter().map(|host| host.id()).collect();
    for host in hosts {
        until("all see all up", || async {
            let status = host.status().await;
            ids.iter().all(|id| status.nodes.iter().any(|n| n.node == *id && n.state == "up"))
        })
        .await;
    }
}
