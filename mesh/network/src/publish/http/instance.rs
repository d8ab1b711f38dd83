//! An instance behind a port, and its pool of connections.
//!
//! The instance learns the client's address from the connection: from the source address, or from the PROXY protocol.
//! So a connection is reused only for clients with the same address.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::views::NO_EPOCH;
use hedgerow_core::service::routing::Weighing;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::HeaderValue;
use hyper_util::rt::TokioIo;
use tokio::task::{AbortHandle, JoinSet, spawn_local};
use tokio::time::Instant;

use super::body::Body;
use super::counted::Counted;
use super::wire::Wire;
use super::{BUFFER_BYTES_MAX, HEAD_BYTES_MAX};
use crate::publish::supervisor_socket::Client;
use crate::publish::traffic::Counters;
use crate::publish::upstream::{Route, Upstream};
use crate::publish::{Choice, Place, Task, clients_max, tcp};

/// An idle connection is closed after this time. Many servers close idle connections after 5 s, which could race with a
/// new request.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// The maximum number of unused direct connections of all pools.
const DIRECT_MAX: usize = 1024;
/// The same limit for connections through tunnels. Each one uses one of the 384 permits that the smallest board has for
/// the clients of all other boards.
const TUNNELLED_MAX: usize = 64;

/// How many more unused connections all pools may keep. Cheap to clone.
#[derive(Clone)]
pub(super) struct PoolCapacity {
    direct: Rc<Cell<usize>>,
    tunnelled: Rc<Cell<usize>>,
}

impl PoolCapacity {
    pub(super) fn new() -> Self {
        let [direct, tunnelled] =
            [DIRECT_MAX.min(clients_max()), TUNNELLED_MAX].map(|it| Rc::new(Cell::new(it)));
        Self { direct, tunnelled }
    }
}

/// The permit for one unused connection. Dropping it returns the permit.
struct Permit(Rc<Cell<usize>>);

impl Permit {
    fn take(capacity: &Rc<Cell<usize>>) -> Option<Self> {
        capacity.set(capacity.get().checked_sub(1)?);
        Some(Self(capacity.clone()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.set(self.0.get() + 1);
    }
}

/// An instance on one board, in one epoch.
pub(super) struct Instance {
    pub(super) route: RefCell<Route>,
    /// The ordinal of the instance, as a header value.
    pub(super) shard: HeaderValue,
    pub(super) counters: RefCell<Arc<Counters>>,
    pub(super) concurrency: Cell<usize>,
    /// The number of requests in progress.
    pub(super) requests: Cell<usize>,
    /// Whether the instance gets no requests for a moment, because a connection has failed.
    pub(super) is_backing_off: Cell<bool>,
    /// Whether the instance has weight 0 while another one has more. It then gets only requests that name its shard,
    /// even if the other instances are full.
    pub(super) has_zero_weight: Cell<bool>,
    /// The duration of its next backoff.
    pub(super) backoff: Cell<Duration>,
    /// The idle connections, each with the time at which its last request ended. The newest is last.
    idle: RefCell<VecDeque<(Link, Instant, Permit)>>,
    /// A task for each connection.
    links: RefCell<JoinSet<()>>,
    /// Set when the instance stops taking requests: the task that closes its connections if the instance is lost.
    withdrawal: RefCell<Option<Task>>,
}

/// A connection to an instance. It is closed when this is dropped.
pub(super) struct Link {
    pub(super) sender: SendRequest<Body>,
    /// Whether a response has arrived on this connection.
    pub(super) is_used: bool,
    hosts: (IpAddr, IpAddr),
    task: AbortHandle,
    /// The counter of the [`PoolCapacity`] that applies to this connection.
    capacity: Rc<Cell<usize>>,
}

impl Instance {
    pub(super) fn new(route: Route) -> Self {
        Self {
            shard: route.place().0.into(),
            route: route.into(),
            counters: RefCell::default(),
            concurrency: Cell::new(0),
            requests: Cell::new(0),
            is_backing_off: Cell::new(false),
            has_zero_weight: Cell::new(false),
            backoff: Cell::new(tcp::RETRY_DELAY_MIN),
            idle: RefCell::default(),
            links: RefCell::default(),
            withdrawal: RefCell::default(),
        }
    }

    /// Whether the instance accepts another request now.
    pub(super) fn is_free(&self) -> bool {
        self.requests.get() < self.concurrency.get() && !self.is_backing_off.get()
    }

    /// The connection that was used last for the address of this client.
    pub(super) fn pooled(&self, client: &Client) -> Option<Link> {
        let (mut idle, hosts) = (self.idle.borrow_mut(), (client.from.ip(), client.at.ip()));
        loop {
            let newest = idle.iter().rposition(|(link, ..)| link.hosts == hosts)?;
            let (link, ..) = idle.remove(newest)?;
            if link.sender.is_ready() {
                return Some(link);
            }
        }
    }

    /// Opens a connection for a request that has a slot.
    pub(super) async fn connect(
        &self,
        upstream: &Upstream,
        client: Client,
        capacity: &PoolCapacity,
    ) -> io::Result<Link> {
        // Close surplus idle connections. A server with a thread for each connection would make the new connection wait
        // for them.
        let spare = self.concurrency.get().saturating_sub(self.requests.get());
        let surplus = self.idle.borrow().len().saturating_sub(spare);
        self.idle.borrow_mut().drain(..surplus);
        let route = self.route.borrow().clone();
        let wire = Wire::from(tcp::open(upstream, route, Some(client)).await?);
        let capacity =
            if matches!(wire, Wire::Direct(_)) { &capacity.direct } else { &capacity.tunnelled };
        let wire = TokioIo::new(Counted(wire, self.counters.borrow().clone()));
        let (sender, connection) = Builder::new()
            .title_case_headers(true)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .handshake(wire)
            .await
            .map_err(io::Error::other)?;
        let mut links = self.links.borrow_mut();
        while links.try_join_next().is_some() {}
        // An error is reported through the request or its response.
        let task = links.spawn_local(async move { drop(connection.with_upgrades().await) });
        self.backoff.set(tcp::RETRY_DELAY_MIN);
        let hosts = (client.from.ip(), client.at.ip());
        Ok(Link { sender, is_used: false, hosts, task, capacity: capacity.clone() })
    }

    /// Keeps a connection that is ready for the next request, if there is capacity.
    pub(super) fn return_to_pool(&self, mut link: Link, now: Instant) {
        if let Some(permit) =
            Permit::take(&link.capacity).filter(|_| self.withdrawal.borrow().is_none())
        {
            link.is_used = true;
            self.idle.borrow_mut().push_back((link, now, permit));
        }
    }

    pub(super) fn close_old_links(&self, now: Instant) {
        self.idle
            .borrow_mut()
            .retain(|(link, at, _)| now < *at + IDLE_MAX && link.sender.is_ready());
    }

    pub(super) fn close_idle_links(&self) {
        self.idle.borrow_mut().clear();
    }

    /// Sends no new requests to the instance, and lets it finish the current ones. Idle connections are closed, because
    /// the instance stops only after its last connection has closed.
    pub(super) fn withdraw(self: &Rc<Self>, upstream: &Upstream) {
        self.concurrency.set(0);
        self.close_idle_links();
        let (this, lost) = (Rc::downgrade(self), self.lost(upstream));
        self.withdrawal.replace(Some(Task(spawn_local(async move {
            lost.await;
            this.upgrade().inspect(|it| it.links.borrow_mut().abort_all());
        }))));
    }

    /// Waits until no response can be expected from the instance. A board that lost power does not close its
    /// connections.
    pub(super) fn lost(&self, upstream: &Upstream) -> impl Future<Output = ()> + use<> {
        let (upstream, route) = (upstream.clone(), self.route.borrow().clone());
        async move {
            match route.target.epoch {
                // A service that runs on every board has no epoch. During an update, its old version finishes its
                // responses.
                NO_EPOCH => std::future::pending().await,
                _ => upstream.lost(&route).await,
            }
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // Lets idle connections close gracefully.
        self.links.get_mut().detach_all();
    }
}

impl Choice for Rc<Instance> {
    fn place(&self) -> Place {
        self.route.borrow().place()
    }

    fn is_unsteady(&self) -> bool {
        self.route.borrow().is_unsteady()
    }

    fn weighing(&self) -> Weighing {
        self.route.borrow().weighing()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // In the middle of a request, hyper would wait until the instance has read all that is buffered.
        if !self.sender.is_ready() {
            self.task.abort();
        }
    }
}
