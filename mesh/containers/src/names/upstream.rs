//! Forwards a DNS query to the name servers of the container, or to the name servers of the board.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt as _};
use hedgerow_core::service::networks::Protocol;
use resolv_conf::{Config, ScopedIp};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use super::RESOLV_CONF;
use crate::network::{NAME_SERVER, Namespace};

const PORT: u16 = 53;
/// The board's `resolv.conf` is reloaded after this time, because DHCP may write the file after a container has
/// started.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for one server. Clients retry after 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// The next server is asked, too, if no answer has come after this time.
const NEXT_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of servers that are asked, as in the C library.
const SERVERS_MAX: usize = 3;
const ANSWER_BYTES_MAX: usize = 8192;
/// The response codes that say nothing about the name: `SERVFAIL` and `REFUSED`.
const TRY_NEXT: [u8; 2] = [2, 5];

/// The servers for one container.
pub(super) struct Upstream {
    own: Vec<SocketAddr>,
    board_servers: Mutex<Option<(Instant, Vec<SocketAddr>)>>,
}

impl Upstream {
    /// Skips the address of the built-in name server, because a query to that address would loop.
    pub(super) fn new(own: &[IpAddr]) -> Self {
        Self {
            own: own
                .iter()
                .filter(|ip| **ip != NAME_SERVER)
                .map(|ip| SocketAddr::new(*ip, PORT))
                .collect(),
            board_servers: Mutex::default(),
        }
    }

    /// The answer of the first server that has one. `namespace` is the network of the container.
    pub(super) async fn ask(
        &self,
        question: &[u8],
        protocol: Protocol,
        namespace: &Namespace,
        has_egress: bool,
    ) -> Option<Vec<u8>> {
        // Queries are sent from the container's namespace, so that they use its VPN, if any. But that namespace has
        // neither IPv6 nor the board's loopback.
        let is_for_board =
            |it: &SocketAddr| it.is_ipv6() || (self.own.is_empty() && it.ip().is_loopback());
        let all = if self.own.is_empty() { self.board_servers() } else { self.own.clone() };
        let mut all =
            all.into_iter().filter(|it| has_egress || !is_for_board(it)).take(SERVERS_MAX);
        let (mut asked, mut last) = (FuturesUnordered::new(), None);
        loop {
            if let Some(server) = all.next() {
                let from = (!is_for_board(&server)).then_some(namespace);
                asked.push(timeout(QUERY_TIMEOUT, ask(server, question, protocol, from)));
            }
            tokio::select! {
                ended = asked.next() => match ended {
                    None => return last,
                    Some(Ok(Ok(answer))) if answer.get(3).is_some_and(|it| !TRY_NEXT.contains(&(it & 15))) => return Some(answer),
                    Some(Ok(Ok(answer))) => last = Some(answer),
                    Some(_) => {}
                },
                () = sleep(NEXT_AFTER) => {}
            }
        }
    }

    fn board_servers(&self) -> Vec<SocketAddr> {
        let mut cached = self.board_servers.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(read, _)| read.elapsed() >= RELOAD_INTERVAL);
        let read = || (Instant::now(), servers(&fs::read(RESOLV_CONF).unwrap_or_default()));
        cached.get_or_insert_with(read).1.clone()
    }
}

/// The servers in a `resolv.conf`. Without one, programs ask loopback.
fn servers(file: &[u8]) -> Vec<SocketAddr> {
    let address = |server: ScopedIp| match server {
        ScopedIp::V4(ip) => SocketAddr::from((ip, PORT)),
        ScopedIp::V6(ip, link) => {
            let index = |link: String| {
                link.parse().ok().or_else(|| nix::net::if_::if_nametoindex(&*link).ok())
            };
            SocketAddrV6::new(ip, PORT, 0, link.and_then(index).unwrap_or(0)).into()
        }
    };
    let all: Vec<_> =
        Config::parse_with_errors(file).0.nameservers.into_iter().map(address).collect();
    if all.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { all }
}

/// Asks one server, from the network of a container or from that of the board.
async fn ask(
    server: SocketAddr,
    question: &[u8],
    protocol: Protocol,
    from: Option<&Namespace>,
) -> io::Result<Vec<u8>> {
    let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
    let new = || Socket::new(Domain::for_address(server), kind.nonblocking(), None);
    let socket = from.map_or_else(new, |namespace| namespace.enter(new))?;
    if protocol == Protocol::Tcp {
        let mut stream = TcpSocket::from_std_stream(socket.into()).connect(server).await?;
        write(&mut stream, question).await?;
        return read(&mut stream).await;
    }
    socket.connect(&server.into())?;
    let socket = UdpSocket::from_std(socket.into())?;
    socket.send(question).await?;
    let mut answer = vec![0; ANSWER_BYTES_MAX];
    loop {
        // A server that does not run is reported as an error of the socket.
        if socket.ready(Interest::READABLE | Interest::ERROR).await?.is_error() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        match socket.try_recv(&mut answer) {
            Ok(length) if answer[..length].get(..2) == question.get(..2) => {
                return Ok(answer[..length].to_vec());
            }
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
    }
}

/// Reads a length-prefixed message from a TCP connection.
pub(super) async fn read(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; from.read_u16().await?.into()];
    from.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write(to: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    to.write_all(&[&length.to_be_bytes(), message].concat()).await
}
