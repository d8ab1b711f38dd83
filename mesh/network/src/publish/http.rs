//! The load balancer for ports with `protocol = "http"`: the instance is chosen for each request.
//!
//! ```text
//! tcp accepts ──▶ client: reads requests ──▶ port: a slot at an instance, or the queue ──▶ instance: a connection of its pool
//! ```
//!
//! The balancer has its own thread and runtime. So the tasks that renew the leases never queue behind requests, and the
//! ports need no locks. The thread starts with the first client.

mod body;
mod client;
mod counted;
pub(super) mod fuzz;
mod headers;
mod instance;
mod port;
mod request;
mod wire;

use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

use hedgerow_sys::threads::SpawnThread as _;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use self::instance::PoolCapacity;
use self::port::Port;
use super::shares::Permit;
use super::traffic::Traffic;
use super::upstream::Upstream;

/// The longest head of a request or of a response, bytes.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The buffer of each connection and direction grows to this size, bytes.
const BUFFER_BYTES_MAX: usize = 2 * HEAD_BYTES_MAX;
/// The maximum number of clients queued for the thread. Further ones wait in the kernel.
const QUEUED_CLIENTS_MAX: usize = 256;

/// A handle to the thread, which ends when the last clone is dropped.
#[derive(Clone, Default)]
pub(super) struct Balancer(Arc<Mutex<Option<mpsc::Sender<NewClient>>>>);

struct NewClient {
    client: std::net::TcpStream,
    upstream: Upstream,
    traffic: Traffic,
    capacity: Permit,
}

/// Whether all instances of a port use HTTP. During an update that changes the protocol, connections are forwarded as
/// plain TCP.
pub(super) fn is_http(upstream: &Upstream) -> bool {
    let places = upstream.places.borrow();
    let mut own = places.iter().filter(|it| upstream.to.includes(it)).peekable();
    own.peek().is_some() && own.all(|it| it.scope.http.is_some())
}

impl Balancer {
    /// Takes over the connection of a client.
    pub(super) async fn take(
        &self,
        client: TcpStream,
        upstream: &Upstream,
        traffic: &Traffic,
        capacity: Permit,
    ) {
        let (Ok(client), Ok(thread)) = (client.into_std(), self.thread()) else {
            return traffic.counters(upstream, None).add_failed_client();
        };
        let new_client =
            NewClient { client, upstream: upstream.clone(), traffic: traffic.clone(), capacity };
        // If the thread has ended, the next client starts another one.
        let _ = thread.send(new_client).await;
    }

    fn thread(&self) -> io::Result<mpsc::Sender<NewClient>> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = known.as_ref().filter(|it| !it.is_closed()) {
            return Ok(thread.clone());
        }
        let (thread, new_clients) = mpsc::channel(QUEUED_CLIENTS_MAX);
        thread::Builder::new().name("balancer".to_owned()).spawn_boxed(move || {
            match Builder::new_current_thread().enable_all().build_local(LocalOptions::default()) {
                Ok(runtime) => runtime.block_on(serve(new_clients)),
                Err(error) => tracing::warn!(%error, "cannot start the HTTP balancer"),
            }
        })?;
        Ok(known.insert(thread).clone())
    }
}

/// All addresses of a port share one [`Port`], and so its limits.
async fn serve(mut new_clients: mpsc::Receiver<NewClient>) {
    let (mut ports, pools) = (Vec::<Weak<Port>>::new(), PoolCapacity::new());
    while let Some(NewClient { client, upstream, traffic, capacity }) = new_clients.recv().await {
        let known = ports.iter().filter_map(Weak::upgrade).find(|it| it.upstream.to == upstream.to);
        let port = known.unwrap_or_else(|| {
            let port = Port::open(upstream, traffic, pools.clone());
            ports.retain(|it| it.strong_count() > 0);
            ports.push(Rc::downgrade(&port));
            port
        });
        spawn_local(async move {
            // An error means that the client has gone.
            let _ = client::serve(client, port).await;
            drop(capacity);
        });
    }
}

#[cfg(test)]
mod tests;
