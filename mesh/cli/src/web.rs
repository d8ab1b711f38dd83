//! The API on TCP and the dashboard. Like every command, it is a client of the control API, so it works on boards and on clients.
//!
//! ```text
//! connections (limits, tls) ─▶ guard (hosts, access) ─▶ views, orders, messaging, metrics, assets, openapi
//!                                                    └▶ stream ◀── feed (one poller for all streams)
//! ```
//!
//! `up --api` runs the server on a thread of the agent, and `dashboard` in a process of its own.

pub(crate) mod access;
mod assets;
mod connections;
pub(crate) mod dashboard;
mod feed;
mod guard;
mod hosts;
mod messaging;
mod metrics;
mod openapi;
mod orders;
mod problem;
mod stream;
mod tls;
pub(crate) mod tokens;
mod views;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use aide::axum::ApiRouter;
use axum::http::StatusCode;
use axum::{Extension, Router, middleware};
use hedgerow_sys::threads::SpawnThread as _;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::sync::oneshot;

use self::access::Access;
use self::guard::Guard;
use self::hosts::Hosts;
use self::problem::Problem;
use self::tls::Tls;
use self::tokens::Role;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::Served;
use crate::base::runtime;
use crate::base::settings::api::Settings;

/// On a busy core, the threads that renew leases come first.
const NICENESS: i32 = 5;
/// The maximum number of connections that wait to be accepted, as in the standard library.
const BACKLOG: i32 = 128;
/// How long the agent waits for the thread of the server to end.
const STOP_WAIT: Duration = Duration::from_secs(1);

/// A server that has bound its port, and does not answer yet.
pub(crate) struct Server {
    pub(crate) served: Served,
    listener: TcpListener,
    tls: Option<Tls>,
    hosts: Hosts,
}

/// A server on a thread of its own. Dropping it stops the server.
pub(crate) struct Background {
    stop: Option<oneshot::Sender<()>>,
    ended: mpsc::Receiver<()>,
}

impl Server {
    /// Binds the port, and makes the certificate if one is needed. `setting` names the option for the address, for
    /// error messages.
    ///
    /// # Errors
    /// The address or the certificate cannot be used.
    pub(crate) fn bind(
        context: &Context,
        address: SocketAddr,
        settings: &Settings,
        setting: &str,
    ) -> Outcome<Self> {
        let refused = |error| cannot_listen(address, &error, setting);
        let listener = match TcpListener::bind(address) {
            Err(error)
                if settings.awaits_address && error.kind() == io::ErrorKind::AddrNotAvailable =>
            {
                tracing::warn!(
                    "this computer lacks {}: the API answers once it has that address",
                    address.ip()
                );
                bind_ahead(address)
            }
            bound => bound,
        };
        let listener = listener.map_err(refused)?;
        listener.set_nonblocking(true).map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let hosts = Hosts::new(settings);
        let tls = Tls::of(&context.home, address.ip(), settings, &hosts)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let reached = SocketAddr::new(hosts::reachable(address.ip()), address.port());
        let served = Served {
            url: format!("{scheme}://{reached}"),
            certificate: tls.as_ref().map(|tls| tls.certificate.clone()),
            fingerprint: tls.as_ref().map(|tls| tls.fingerprint.clone()),
        };
        Ok(Self { served, listener, tls, hosts })
    }

    /// Serves on one thread with a runtime of its own, so no request takes a thread from the node.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn spawn(self, context: Context) -> Outcome<Background> {
        let refused = |error| runtime::runtime_failure(&error);
        let Served { url, certificate, fingerprint } = &self.served;
        let certificate = certificate.as_ref().map(|path| path.display().to_string());
        tracing::info!(url, certificate, fingerprint, "the API listens");
        let ((stop, stopped), (end, ended)) = (oneshot::channel(), mpsc::channel());
        let work = move || -> Outcome {
            // On Linux, each thread has a priority of its own.
            let _ = rustix::process::nice(NICENESS);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let access = Arc::new(Access::new(&context.home, Role::Operate));
            runtime.map_err(refused)?.block_on(async {
                tokio::select! {
                    served = self.serve(context, access) => served,
                    _ = stopped => Ok(()),
                }
            })
        };
        let thread = std::thread::Builder::new().name("api".to_owned()).spawn_boxed(move || {
            if let Err(failure) = work() {
                tracing::error!("the API does not answer: {}", failure.message);
            }
            drop(end);
        });
        thread.map_err(refused)?;
        Ok(Background { stop: Some(stop), ended })
    }

    async fn serve(self, context: Context, access: Arc<Access>) -> Outcome {
        let listener = tokio::net::TcpListener::from_std(self.listener);
        let listener = listener.map_err(|error| runtime::runtime_failure(&error))?;
        connections::accept(listener, self.tls, router(context, self.hosts, access)).await;
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The same process may need the port again.
        self.stop.take();
        let _ = self.ended.recv_timeout(STOP_WAIT);
    }
}

fn router(context: Context, hosts: Hosts, access: Arc<Access>) -> Router {
    let described = ApiRouter::new()
        .merge(access::routes())
        .merge(views::routes())
        .merge(stream::routes())
        .merge(messaging::routes())
        .merge(metrics::routes())
        .merge(orders::routes());
    let guard = Arc::new(Guard::new(hosts, access.clone()));
    openapi::finish(described)
        .merge(assets::routes())
        .fallback(async || {
            let message = "there is no such path; /openapi.json lists them";
            Problem::new(StatusCode::NOT_FOUND, "no-such-path", message)
        })
        .method_not_allowed_fallback(async || {
            let message = "this path exists, but not with this method";
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "no-such-method", message)
        })
        .layer(Extension(access))
        .layer(Extension(Arc::new(feed::Feed::new(context.client()))))
        .layer(Extension(Arc::new(views::Health::default())))
        .layer(middleware::from_fn_with_state(guard, guard::check))
        .with_state(context)
}

/// Listens on an address that this computer does not have yet.
fn bind_ahead(address: SocketAddr) -> io::Result<TcpListener> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Linux takes this option for IPv6, too.
    sockopt::set_ip_freebind(&socket, true)?;
    net::bind(&socket, &address)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

fn cannot_listen(address: SocketAddr, error: &io::Error, setting: &str) -> Failure {
    let why = match error.kind() {
        io::ErrorKind::AddrInUse => "another program has this port".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this computer does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => "a port below 1024 needs root".to_owned(),
        _ => error.to_string(),
    };
    let message =
        format!("the API cannot listen on {address}: {why}; choose another one with {setting}");
    Failure::new(Exit::Listen, "cannot-listen", message)
}
