//! The last step: the connection to an instance on this board.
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

/// Whether a caller may reach a process at loopback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loopback {
    /// The caller is a program of this board.
    First,
    /// Only if the process listens nowhere else.
    Last,
    /// The port is not published, so a member gets what a computer on the LAN gets.
    Never,
}

/// A call to an instance on this board.
pub(super) struct Arrival {
    pub(super) instance: String,
    pub(super) target: Target,
    pub(super) call: Call,
    pub(super) loopback: Loopback,
}

/// The instances on this board, as its agent reaches them.
pub(super) struct Local {
    pub(super) folders: Folders,
    swarm: watch::Receiver<Swarm>,
    warned: Mutex<BTreeSet<(String, String)>>,
}

impl Local {
    pub(super) fn new(folders: Folders, swarm: watch::Receiver<Swarm>) -> Self {
        Self { folders, swarm, warned: Mutex::default() }
    }

    pub(super) async fn connect(&self, arrival: &Arrival) -> io::Result<TcpStream> {
        if let Some(socket) = self.through_supervisor(arrival, Protocol::Tcp).await? {
            return tcp::connected(socket).await;
        }
        let mut server = self.to_process(arrival).await?;
        if arrival.target.dial.proxy_protocol {
            let client = if let Call::Port(_, client) = arrival.call { client } else { None };
            server.write_all(&proxy_header(client)).await?;
        }
        Ok(server)
    }

    pub(super) async fn datagrams(&self, arrival: &Arrival) -> io::Result<udp::Server> {
        if let Some(socket) = self.through_supervisor(arrival, Protocol::Udp).await? {
            return udp::Server::connected(socket);
        }
        let (port, own) = (port_of(&arrival.target)?, self.own_hosts(&arrival.target));
        let near = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // Nobody can know where a process listens for datagrams. One that is sent to loopback reaches nearly all.
        let (from, to) = match (loopback_of(arrival), own.iter().find(|ip| ip.is_ipv4())) {
            (Loopback::Never, _) => {
                return udp::Server::at(&closed(&own, &arrival.target)?[0], &[]).await;
            }
            (Loopback::Last, Some(own)) => (primary(*own, port)?, near),
            _ => (near.ip(), near),
        };
        Ok(udp::Server::new(UdpSocket::bind((from, 0)).await?, to, vec![from]))
    }

    async fn through_supervisor(
        &self,
        arrival: &Arrival,
        protocol: Protocol,
    ) -> io::Result<Option<OwnedFd>> {
        let ordinal = arrival.target.dial.ordinal.map(|it| format!(".{it}")).unwrap_or_default();
        let instance = format!("{}{ordinal}", arrival.instance);
        let Some(folder) = (self.folders)(&instance) else { return Ok(None) };
        let operation = Operation::Open(arrival.call.clone(), protocol);
        let answer = SupervisorSocket::ask::<()>(&folder, &instance, operation).await?;
        answer
            .map(|it| it.socket.ok_or_else(|| io::Error::other("no file descriptor is free")))
            .transpose()
    }

    async fn to_process(&self, arrival: &Arrival) -> io::Result<TcpStream> {
        let (target, own) = (&arrival.target, self.own_hosts(&arrival.target));
        let port = port_of(target)?;
        let near = at_port(&[Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()], port);
        let near = [near, vec![target.address.clone()]].concat();
        match loopback_of(arrival) {
            Loopback::Never => return tcp::connect(closed(&own, target)?).await,
            Loopback::Last if !own.is_empty() => {}
            Loopback::First | Loopback::Last => return tcp::connect(near).await,
        }
        if let Ok(server) = tcp::connect(at_port(&own, port)).await {
            return Ok(server);
        }
        let server = tcp::connect(near).await?;
        // The process may have begun to listen on all addresses between the two attempts.
        Ok(tcp::connect(at_port(&own, port)).await.unwrap_or_else(|_| {
            self.warn_of_loopback(arrival);
            server
        }))
    }

    /// An IPv4 and an IPv6 address of this board. The announced one may be that of a NAT, or of a network that this board has left.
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

    fn warn_of_loopback(&self, Arrival { instance, call, .. }: &Arrival) {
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

fn loopback_of(arrival: &Arrival) -> Loopback {
    match arrival.loopback {
        Loopback::Last if arrival.target.dial.loopback => Loopback::First,
        other => other,
    }
}

/// The address from which the kernel sends to an address of this board. For the second address of a network, that is the first one.
fn primary(own: IpAddr, port: u16) -> io::Result<IpAddr> {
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

/// The addresses of a port that stays closed if it is on loopback. Boards that are all on one computer have no other address.
fn closed(own: &[IpAddr], target: &Target) -> io::Result<Vec<String>> {
    Ok(if own.is_empty() { vec![target.address.clone()] } else { at_port(own, port_of(target)?) })
}

/// The header of the [PROXY protocol](https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt), version 2.
fn proxy_header(client: Option<Client>) -> Vec<u8> {
    const LOCAL: [u8; 4] = [0x20, 0x00, 0, 0];
    const TCP_4: [u8; 4] = [0x21, 0x11, 0, 12];
    const TCP_6: [u8; 4] = [0x21, 0x21, 0, 36];
    let Some(Client { from, at }) = client else { return [&PROXY_SIGNATURE[..], &LOCAL].concat() };
    let long = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let hosts = match (from.ip().to_canonical(), at.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(at)) => [TCP_4, from.octets(), at.octets()].concat(),
        (from, at) => [&TCP_6[..], &long(from), &long(at)].concat(),
    };
    [&PROXY_SIGNATURE[..], &hosts, &from.port().to_be_bytes(), &at.port().to_be_bytes()].concat()
}
