//! The published ports on 127.0.0.1. Each board answers on an address of its own, which dies with the board. So the demo
//! passes each connection to the first board that accepts it. In a LAN, a floating address does that.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_sys::tasks::SpawnTask as _;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};

const DEFAULT_PORT: u16 = 8080;
/// The maximum number of concurrent connections to one port. Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 128;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The ports of the two services.
pub(super) struct Proxy {
    pub(super) kv: Port,
    pub(super) web: Port,
}

pub(super) struct Port {
    /// The boards publish the same number.
    pub(super) number: u16,
    listener: TcpListener,
}

impl Proxy {
    /// Takes the port `requested` for kv, and the next one for web. A port that the user has not chosen is replaced if it is in use.
    ///
    /// # Errors
    /// The given port cannot be used.
    pub(super) fn bind(context: &Context, requested: Option<u16>) -> Outcome<Self> {
        let or_free = |preferred: u16, service: &str| {
            Port::bind(preferred).or_else(|_| {
                let port = Port::bind(0)?;
                context.note(&format!(
                    "Port {preferred} is in use, so {service} gets {}.",
                    port.number
                ));
                Ok(port)
            })
        };
        let kv = requested.map_or_else(|| or_free(DEFAULT_PORT, "kv"), Port::bind)?;
        let next = if requested == Some(0) {
            0
        } else {
            requested.unwrap_or(DEFAULT_PORT).wrapping_add(1)
        };
        Ok(Self { kv, web: or_free(next, "web")? })
    }

    /// Passes connections to these boards, until the result is dropped.
    ///
    /// # Errors
    /// The system refuses to watch a socket.
    pub(super) fn forward(self, boards: Arc<[Ipv4Addr]>) -> Outcome<JoinSet<()>> {
        let mut tasks = JoinSet::new();
        for Port { number, listener } in [self.kv, self.web] {
            let listener = tokio::net::TcpListener::from_std(listener);
            let listener = listener.map_err(|error| cannot_listen(number, &error))?;
            tasks.spawn_boxed(accept(listener, boards.clone(), number));
        }
        Ok(tasks)
    }
}

impl Port {
    fn bind(preferred: u16) -> Outcome<Self> {
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, preferred)).and_then(|listener| {
            listener.set_nonblocking(true)?;
            Ok(Self { number: listener.local_addr()?.port(), listener })
        });
        bound.map_err(|error| cannot_listen(preferred, &error))
    }
}

async fn accept(listener: tokio::net::TcpListener, boards: Arc<[Ipv4Addr]>, port: u16) {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= CONNECTIONS_MAX {
            open.join_next().await;
        }
        match listener.accept().await {
            Ok((client, _)) => drop(open.spawn_boxed(pass(client, boards.clone(), port))),
            Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn pass(mut client: TcpStream, boards: Arc<[Ipv4Addr]>, port: u16) {
    for host in boards.iter() {
        let Ok(mut board) = TcpStream::connect((*host, port)).await else { continue };
        let _ = (client.set_nodelay(true), board.set_nodelay(true));
        // An error means that one side has disconnected.
        let _ = copy_bidirectional(&mut client, &mut board).await;
        return;
    }
}

fn cannot_listen(port: u16, error: &io::Error) -> Failure {
    let message = format!(
        "the demo cannot listen on 127.0.0.1:{port}: {error}; choose another port with --port, or 0 for a free one"
    );
    Failure::new(Exit::Listen, "cannot-listen", message)
}
