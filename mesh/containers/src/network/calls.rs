//! Intercepts connections from containers to virtual IPs, as sockets that the agent can forward.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use hedgerow_core::service::networks::Protocol;
use hedgerow_network::publish::supervisor_socket::{NeighbourCall, Outgoing};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::sleep;

use super::{Router, reset_at_close, transparent};

/// The maximum number of connections that wait in the kernel.
const BACKLOG: i32 = 1024;
/// The maximum number of datagrams that are read in a row.
const BATCH: usize = 64;
const DATAGRAM_MAX: usize = 64 * 1024;
/// The pause when no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// An outgoing connection or UDP flow (a call), and the socket that is connected to the container.
pub(crate) type Intercepted = (Outgoing, OwnedFd);

/// The sockets in the router that get all calls.
#[derive(Debug)]
pub(crate) struct Interceptor {
    connections: TcpListener,
    datagrams: UdpSocket,
}

impl Interceptor {
    pub(super) fn bind() -> io::Result<Self> {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into();
        let (tcp, udp) = (transparent(Protocol::Tcp)?, transparent(Protocol::Udp)?);
        tcp.bind(&any_port)?;
        tcp.listen(BACKLOG)?;
        udp.bind(&any_port)?;
        setsockopt(&udp, sockopt::Ipv4OrigDstAddr, &true)?;
        Ok(Self {
            connections: TcpListener::from_std(tcp.into())?,
            datagrams: UdpSocket::from_std(udp.into())?,
        })
    }

    /// The address of each socket, with nftables' name of its protocol.
    pub(super) fn addresses(&self) -> io::Result<[(&'static str, SocketAddr); 2]> {
        Ok([("tcp", self.connections.local_addr()?), ("udp", self.datagrams.local_addr()?)])
    }

    /// The next calls of the containers of `instance`. Nothing is lost if the future is dropped.
    pub(crate) async fn next(&self, router: &Router, instance: &str) -> Vec<Intercepted> {
        tokio::select! {
            accepted = self.connections.accept() => {
                let Ok((client, from)) = accepted else {
                    sleep(ACCEPT_RETRY_DELAY).await;
                    return Vec::new();
                };
                // An error means that the connection is over.
                let _ = reset_at_close(&client);
                let call = client.local_addr().ok().and_then(|to| outgoing(router, instance, from, to));
                Vec::from_iter(call.zip(client.into_std().ok().map(OwnedFd::from)))
            }
            _ = self.datagrams.readable() => self.new_flows(router, instance),
        }
    }

    /// Gives each UDP flow its own socket, which receives all later datagrams. The datagrams received so far are
    /// attached to the call.
    fn new_flows(&self, router: &Router, instance: &str) -> Vec<Intercepted> {
        let mut flows: BTreeMap<(SocketAddr, SocketAddr), Intercepted> = BTreeMap::new();
        let mut buffer = vec![0; DATAGRAM_MAX];
        for _ in 0..BATCH {
            let received = self.datagrams.try_io(Interest::READABLE, || self.receive(&mut buffer));
            let Ok((length, from, to)) = received else { break };
            let begin = || {
                let call = outgoing(router, instance, from, to)?;
                let socket = router.socket(Protocol::Udp, to).ok()?;
                socket.connect(&from.into()).ok().map(|()| (call, socket.into()))
            };
            let Some(mut flow) = flows.remove(&(from, to)).or_else(begin) else { continue };
            flow.0.datagrams.get_or_insert_default().push(buffer[..length].to_vec());
            flows.insert((from, to), flow);
        }
        flows.into_values().collect()
    }

    /// The length of the next datagram, its sender and its destination.
    fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr, SocketAddr)> {
        let (mut control, mut into) =
            (nix::cmsg_space!(nix::libc::sockaddr_in), [IoSliceMut::new(buffer)]);
        let socket = self.datagrams.as_raw_fd();
        let message =
            recvmsg::<SockaddrIn>(socket, &mut into, Some(&mut control), MsgFlags::empty())?;
        let to = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4OrigDstAddr(to) => Some(SockaddrIn::from(to)),
            _ => None,
        });
        let (from, to) = message.address.zip(to).ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, SocketAddrV4::from(from).into(), SocketAddrV4::from(to).into()))
    }
}

/// The call from a container to a virtual IP. None: the container is not in the network of the virtual IP.
fn outgoing(router: &Router, instance: &str, from: SocketAddr, to: SocketAddr) -> Option<Outgoing> {
    let (SocketAddr::V4(from), SocketAddr::V4(to)) = (from, to) else { return None };
    let (host, peer) = (router.layout.host_at(*from.ip())?, router.peer_at(*to.ip())?);
    router.layout.address_in(host, &peer.network).filter(|ip| ip == from.ip())?;
    let visit = NeighbourCall {
        from_instance: instance.to_owned(),
        from_member: host.member.name.clone(),
        network: peer.network,
        member: peer.member,
        port: to.port(),
    };
    Some(Outgoing { instance: peer.instance, visit, datagrams: None })
}
