//! The connections of the server: how many there are, and how slow they may be.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use hedgerow_sys::tasks::SpawnTask as _;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::tls::Tls;

/// The maximum number of concurrent connections. Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 256;
/// At the connection limit, a connection that has sent no valid token within this time is closed.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time for the handshake of TLS, and from there or from the last answer to the end of the next header.
const HEADER_WAIT: Duration = Duration::from_secs(10);
/// The longest request line with header, bytes. Cookies of other programs on the same host count, too.
const HEADER_BYTES_MAX: usize = 32 * 1024;
/// How long a client may read nothing of its response, milliseconds.
const STALL_MS_MAX: u32 = 30_000;
/// How long, and for how many bytes, the rest of a refused request is read. Unread bytes would reset the connection, and the
/// client could lose the answer.
const LINGER_WAIT: Duration = Duration::from_secs(2);
const LINGER_BYTES_MAX: u64 = 64 << 20;
/// The pause after an error of `accept`, and between two checks for a free slot.
const PAUSE: Duration = Duration::from_millis(100);
/// The first byte of a handshake of TLS.
const HANDSHAKE: u8 = 0x16;
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\n\
    connection: close\r\n\r\n{\"code\":\"use-https\",\"message\":\"this port needs https://\"}";

/// Whether a connection has sent a valid token. Each request has this flag as an extension.
#[derive(Clone, Default)]
pub(super) struct AuthFlag(Arc<AtomicBool>);

struct Open {
    since: Instant,
    auth: AuthFlag,
    task: AbortHandle,
}

impl AuthFlag {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Serves until it is dropped.
pub(super) async fn accept(listener: TcpListener, mut tls: Option<Tls>, router: Router) {
    let (mut tasks, mut open) = (JoinSet::new(), VecDeque::new());
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        while !free_slot(&mut open) {
            let _ = timeout(PAUSE, tasks.join_next()).await;
        }
        let (acceptor, auth) = (tls.as_mut().map(Tls::acceptor), AuthFlag::default());
        let task = tasks.spawn_boxed(accept_tls(stream, acceptor, router.clone(), auth.clone()));
        open.push_back(Open { since: Instant::now(), auth, task });
    }
}

/// Whether there is a slot for one more connection. Callers without a token must not keep out those who have one.
fn free_slot(open: &mut VecDeque<Open>) -> bool {
    open.retain(|it| !it.task.is_finished());
    if open.len() < CONNECTIONS_MAX {
        return true;
    }
    let is_anonymous =
        |it: &Open| !it.auth.0.load(Ordering::Relaxed) && it.since.elapsed() >= ANONYMOUS_TIMEOUT;
    let oldest = open.iter().position(is_anonymous).and_then(|index| open.remove(index));
    oldest.inspect(|it| it.task.abort()).is_some()
}

async fn accept_tls(
    mut stream: TcpStream,
    tls: Option<TlsAcceptor>,
    router: Router,
    auth: AuthFlag,
) {
    let _ = stream.set_nodelay(true);
    let _ = set_tcp_user_timeout(&stream, STALL_MS_MAX);
    let Some(tls) = tls else { return serve(stream, router, auth).await };
    let handshake = async {
        let mut first = [0];
        stream.peek(&mut first).await.ok()?;
        if first == [HANDSHAKE] {
            return tls.accept(stream).await.ok();
        }
        stream.write_all(USE_HTTPS).await.ok()?;
        linger(stream).await;
        None
    };
    if let Ok(Some(stream)) = timeout(HEADER_WAIT, handshake).await {
        serve(stream, router, auth).await;
    }
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, router: Router, auth: AuthFlag) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(auth.clone());
        router.call(request)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_WAIT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection to the API ended early");
    }
    linger(stream).await;
}

async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let rest = async {
        stream.shutdown().await?;
        copy(&mut stream.take(LINGER_BYTES_MAX), &mut sink()).await
    };
    let _ = timeout(LINGER_WAIT, rest).await;
}
