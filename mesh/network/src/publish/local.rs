//! The last hop of a forwarded client: the connection to an instance on this board.
//!
//! A container is reached through the [supervisor socket](super::supervisor_socket), and sees the address of its client. A
//! process is reached at an address of the board, because many programs trust each client on loopback.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::interface::io::Target;
use hedgerow_core::service::networks::Protocol;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;

use super::supervisor_socket::{Call, Client, Operation, SupervisorSocket};
use super::{tcp, udp};
use crate::swarm::Swarm;

/// The maximum number of ports about which a warning is remembered.
const WARNED_MAX: usize = 1024;
/// The first bytes of a header of the PROXY protocol, version 2.
const PROXY_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// The folder of the supervisor of an instance. None: this program runs no containers.
pub type Folders = Box<dyn Fn(&str) -> Option<PathBuf> + Send + Sync>;

/// Makes a socket to a container, as [`Operation::Open`] does.
pub type Router = Arc<dyn Fn(&Call, Protocol) -> io::Result<OwnedFd> + Send + Sync>;

/// Whether a client may be forwarded to a process over loopback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loopback {
    /// Try loopback first, because the client is a program on this board.
    First,
    /// Use loopback only if the process listens nowhere else.
    Last,
    /// The port is not published, so another board gets no more access than any computer on the LAN.
    Never,
}

/// A request to connect to an instance on this board.
pub(super) struct LocalCall {
    pub(super) instance: String,
    pub(super) target: Target,
    pub(super) call: Call,
    pub(super) loopback: Loopback,
}

/// Connects the agent to the instances on this board.
pub(super) struct Local {
    pub(super) folders: Folders,
    swarm: watch::Receiver<Swarm>,
    warned: Mutex<BTreeSet<(String, String)>>,
}

impl Local {
    pub(super) fn new(folders: Folders, swarm: watch::Receiver<Swarm>) -> Self {
        Self { folders, swarm, warned: Mutex::default() }
    }

    pub(super) async fn connect(&self, request: &LocalCall) -> io::Result<TcpStream> {
        if let Some(socket) = self.through_supervisor(request, Protocol::Tcp).await? {
            return tcp::connected(socket).await;
        }
        let mut server = self.to_process(request).await?;
        if request.target.dial.proxy_protocol {
            let client = if let Call::Port(_, client) = request.call { client } else { None };
            server.write_all(&proxy_header(client)).await?;
        }
        Ok(server)
    }

    pub(super) async fn datagrams(&self, request: &LocalCall) -> io::Result<udp::Server> {
        if let Some(socket) = self.through_supervisor(request, Protocol::Udp).await? {
            return udp::Server::connected(socket);
        }
        let (port, own) = (port_of(&request.target)?, self.own_hosts(&request.target));
        let localhost = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // UDP does not show on which address a process listens. A datagram to loopback reaches nearly every process.
        let (from, to) = match (loopback_of(request), own.iter().find(|ip| ip.is_ipv4())) {
            (Loopback::Never, _) => {
                return udp::Server::at(&external_addresses(&own, &request.target)?[0], &[]).await;
            }
            (Loopback::Last, Some(own)) => (source_address(*own, port)?, localhost),
            _ => (localhost.ip(), localhost),
        };
        Ok(udp::Server::new(UdpSocket::bind((from, 0)).await?, to, vec![from]))
    }

    async fn through_supervisor(
        &self,
        request: &LocalCall,
        protocol: Protocol,
    ) -> io::Result<Option<OwnedFd>> {
        let ordinal = request.target.dial.ordinal.map(|it| format!(".{it}")).unwrap_or_default();
        let instance = format!("{}{ordinal}", request.instance);
        let Some(folder) = (self.folders)(&instance) else { return Ok(None) };
        let operation = Operation::Open(request.call.clone(), protocol);
        let answer = SupervisorSocket::ask::<()>(&folder, &instance, operation).await?;
        answer
            .map(|it| it.socket.ok_or_else(|| io::Error::other("no file descriptor is free")))
            .transpose()
    }

    async fn to_process(&self, request: &LocalCall) -> io::Result<TcpStream> {
        let (target, own) = (&request.target, self.own_hosts(&request.target));
        let port = port_of(target)?;
        let localhost = at_port(&[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], port);
        let localhost = || [localhost, Vec::from_iter(if_own(&target.address))].concat();
        match loopback_of(request) {
            Loopback::Never => return tcp::connect(external_addresses(&own, target)?).await,
            Loopback::Last if !own.is_empty() => {}
            Loopback::First | Loopback::Last => return tcp::connect(localhost()).await,
        }
        if let Ok(server) = tcp::connect(at_port(&own, port)).await {
            return Ok(server);
        }
        let server = tcp::connect(localhost()).await?;
        // The process may have begun to listen on all addresses between the two attempts.
        Ok(tcp::connect(at_port(&own, port)).await.unwrap_or_else(|_| {
            self.warn_of_loopback(request);
            server
        }))
    }

    /// An IPv4 and an IPv6 address of this board. The announced address may belong to a NAT, or to a network that this
    /// board has left.
    fn own_hosts(&self, target: &Target) -> Vec<IpAddr> {
        let listening = self.swarm.borrow().listen_addresses();
        let hosts = listening.iter().filter_map(|it| it.split('/').nth(2)?.parse::<IpAddr>().ok());
        let is_usable = |ip: &IpAddr| {
            !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
        };
        let mut hosts: Vec<IpAddr> = hosts.filter(is_usable).collect();
        let announced = target.address.parse::<SocketAddr>().ok().map(|it| it.ip());
        hosts.sort_by_key(|ip| (ip.is_ipv6(), Some(*ip) != announced));
        hosts.dedup_by_key(|ip| ip.is_ipv6());
        hosts
    }

    fn warn_of_loopback(&self, LocalCall { instance, call, .. }: &LocalCall) {
        let Call::Port(name, _) = call else { return };
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.len() < WARNED_MAX && warned.insert((instance.clone(), name.clone())) {
            tracing::warn!(
                "service {instance} listens for its published port `{name}` on loopback only, so every client appears to it as \
                 a program of this board. If that is intended, write `loopback = true` for the port"
            );
        }
    }
}

fn loopback_of(request: &LocalCall) -> Loopback {
    match request.loopback {
        Loopback::Last if request.target.dial.loopback => Loopback::First,
        other => other,
    }
}

/// The source address that the kernel uses to send to `own`, an address of this board. For a secondary address in a
/// subnet, the source is the primary address.
fn source_address(own: IpAddr, port: u16) -> io::Result<IpAddr> {
    let probe = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    probe.connect((own, port))?;
    Ok(probe.local_addr()?.ip())
}

fn port_of(target: &Target) -> io::Result<u16> {
    let port = target.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
}

fn at_port(hosts: &[IpAddr], port: u16) -> Vec<String> {
    hosts.iter().map(|ip| SocketAddr::new(*ip, port).to_string()).collect()
}

/// The addresses for a port that must not be reached over loopback. If the board has only loopback, as when all boards
/// run on one computer, the announced address is used.
fn external_addresses(own: &[IpAddr], target: &Target) -> io::Result<Vec<String>> {
    match own {
        [] => Ok(vec![if_own(&target.address).ok_or(io::ErrorKind::AddrNotAvailable)?]),
        _ => Ok(at_port(own, port_of(target)?)),
    }
}

/// The announced address, if this computer has it. It may also belong to a NAT or to any other computer.
fn if_own(announced: &str) -> Option<String> {
    let ip = announced.parse::<SocketAddr>().ok()?.ip();
    let is_own = ip.is_loopback() || if_addrs::get_if_addrs().ok()?.iter().any(|it| it.ip() == ip);
    is_own.then(|| announced.to_owned())
}

/// The header of the [PROXY protocol](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt), version 2.
fn proxy_header(client: Option<Client>) -> Vec<u8> {
    const LOCAL: [u8; 4] = [0x20, 0x00, 0, 0];
    const TCP_4: [u8; 4] = [0x21, 0x11, 0, 12];
    const TCP_6: [u8; 4] = [0x21, 0x21, 0, 36];
    let Some(Client { from, at }) = client else { return [&PROXY_SIGNATURE[..], &LOCAL].concat() };
    let ipv6_octets = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let hosts = match (from.ip().to_canonical(), at.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(at)) => [TCP_4, from.octets(), at.octets()].concat(),
        (from, at) => [&TCP_6[..], &ipv6_octets(from), &ipv6_octets(at)].concat(),
    };
    [&PROXY_SIGNATURE[..], &hosts, &from.port().to_be_bytes(), &at.port().to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announced_address_of_another_computer_is_not_used() {
        assert_eq!(if_own("127.0.0.2:80").unwrap(), "127.0.0.2:80");
        assert_eq!((if_own("203.0.113.9:80"), if_own("router.example:80")), (None, None));
    }
}
