//! The networks of a service. Each service has a private router, in a network namespace of its own.
//!
//! ```text
//! container: eth0 ──┐                  ┌─ virtual IPs: addresses for the members of other services ──▶ supervisor socket ──▶ agent
//! container: eth0 ──┴─ bridge net0 ─┬─ router ── one veth pair ──▶ board: 198.19.0.1 ──▶ other computers
//!            eth1 ──── bridge net1 ─┘
//! ```
//!
//! A network is a bridge, as with docker. Only this router knows the addresses, so boards need not agree on them. The kernel
//! removes everything together with the namespaces.

mod calls;
mod layout;
mod links;
mod namespace;
pub(crate) mod probe;
mod rules;
mod virtual_ips;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

use hedgerow_core::service::containers::is_inside;
use hedgerow_core::service::networks::{Protocol, hash};
use hedgerow_network::publish::supervisor_socket::{Call, NeighbourCall};
use ipnet::Ipv4Net;
use socket2::{Domain, Socket, Type};

pub(super) use self::calls::Interceptor;
pub(super) use self::layout::{Host, Layout, Net};
pub(super) use self::namespace::Namespace;
pub(super) use self::rules::NAME_SERVER;
pub(super) use self::virtual_ips::Peer;
use self::virtual_ips::VirtualIps;
use super::error::NetworkError;
use super::plan::Plan;

/// The board's end of each router's veth pair.
pub(super) const BOARD: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
/// The interface indexes. They are the same on each board, because the saved memory of a container may refer to them.
const FIRST_BRIDGE: u32 = 1000;
const FIRST_VETH: u32 = 2000;
const FIRST_INSIDE: u32 = 100;
/// The maximum number of entries in `contacted`. A port scan must not exhaust the memory.
const CONTACTED_MAX: usize = 1024;
/// The states in `/proc/net/tcp` of a connection that may wait for an answer: `ESTABLISHED`, `FIN_WAIT1`, `FIN_WAIT2`, `CLOSE_WAIT`.
const OPEN: [&str; 4] = ["01", "04", "05", "08"];

/// The router and the networks of the containers. The kernel removes them when this value is dropped and all their
/// processes have exited.
#[derive(Debug)]
pub(super) struct Router {
    pub(super) layout: Layout,
    /// The router's end of its veth pair. The board reaches the ports of the first container there, for health checks.
    pub(super) address: Ipv4Addr,
    namespace: Namespace,
    /// The namespace of each host of the layout.
    namespaces: Vec<Namespace>,
    virtual_ips: Mutex<VirtualIps>,
    /// The container ports to which other services have connected.
    contacted: Mutex<BTreeSet<(Ipv4Addr, u16)>>,
}

/// The sockets inside a container on which its name server answers.
pub(super) type NameSockets = (std::net::UdpSocket, std::net::TcpListener);

impl Router {
    /// Creates all networks. Also returns the sockets that intercept connections to other services, and the sockets of
    /// each host's name server.
    pub(super) fn build(
        plan: &Plan,
    ) -> Result<(Self, Interceptor, Vec<NameSockets>), NetworkError> {
        let routes = links::Routes::read().map_err(NetworkError::Routes)?;
        let layout = Layout::of(plan, &routes)?;
        let create = || -> io::Result<_> {
            let router = Self::add_veths(&plan.service, layout, &routes)?;
            let interceptor = router.namespace.enter(Interceptor::bind)?;
            let bind = || {
                let any_port = (NAME_SERVER, 0);
                Ok((std::net::UdpSocket::bind(any_port)?, std::net::TcpListener::bind(any_port)?))
            };
            let names = router.namespaces.iter().map(|namespace| namespace.enter(bind));
            let names = names.collect::<io::Result<Vec<_>>>()?;
            Ok((router, interceptor, names))
        };
        let (router, interceptor, names) = create().map_err(NetworkError::Create)?;
        rules::load(&router, plan, &interceptor, &names)?;
        Ok((router, interceptor, names))
    }

    fn add_veths(service: &str, layout: Layout, routes: &links::Routes) -> io::Result<Self> {
        let namespace = Namespace::new()?;
        namespace.enter(|| {
            sysctl(&["ipv4/ip_forward"], "1");
            // A new namespace inherits these settings from the board. With `src_valid_mark`, which wg-quick sets, each
            // reply to a client would look forged.
            for setting in ["arp_ignore", "arp_filter", "rp_filter", "src_valid_mark"] {
                sysctl(
                    &[&format!("ipv4/conf/all/{setting}"), &format!("ipv4/conf/default/{setting}")],
                    "0",
                );
            }
            sysctl(&["bridge/bridge-nf-call-iptables"], "0");
            sysctl(&["ipv6/conf/default/disable_ipv6"], "1");
            links::up(links::LOOPBACK)?;
            links::deliver_marked(rules::MARK)?;
            for (net, index) in layout.nets.iter().zip(FIRST_BRIDGE..) {
                links::bridge(&net.bridge, index, routes.mtu)?;
                links::address(index, net.gateway, net.subnet.prefix_len())?;
            }
            Ok(())
        })?;
        let address = uplink(service, &namespace, routes)?;
        let mut veths = FIRST_VETH..;
        let mut namespaces = Vec::new();
        for host in &layout.hosts {
            namespaces.push(attach(&namespace, (&layout, host), &mut veths, routes.mtu)?);
        }
        namespace.enter(|| (FIRST_BRIDGE..).take(layout.nets.len()).try_for_each(links::up))?;
        Ok(Self {
            layout,
            address,
            namespace,
            namespaces,
            virtual_ips: Mutex::default(),
            contacted: Mutex::default(),
        })
    }

    /// The network namespace of a container, which other containers may share. None: the container uses the board's
    /// network.
    pub(super) fn namespace_of(&self, container: &str) -> Option<&Namespace> {
        self.layout.index_of(container).map(|number| &self.namespaces[number])
    }

    /// The address under which the containers in a network know a member of another instance.
    pub(super) fn virtual_ip(&self, peer: &Peer) -> io::Result<Ipv4Addr> {
        let make_local = |ip| self.namespace.enter(|| links::make_local(ip));
        self.virtual_ips().address(&self.layout, peer, make_local)
    }

    /// The peer that has this virtual IP.
    pub(super) fn peer_at(&self, ip: Ipv4Addr) -> Option<Peer> {
        self.virtual_ips().peer_at(ip)
    }

    fn virtual_ips(&self) -> MutexGuard<'_, VirtualIps> {
        self.virtual_ips.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Connects to a container. The source address is the address that the container should see for the caller.
    pub(super) fn open(&self, call: &Call, protocol: Protocol) -> io::Result<OwnedFd> {
        let (from, to) = match call {
            Call::Port(name, client) => {
                let (host, port) =
                    self.layout.port(name, protocol).ok_or(io::ErrorKind::ConnectionRefused)?;
                let (net, ip) =
                    self.layout.primary_network(host).ok_or(io::ErrorKind::NetworkUnreachable)?;
                // A container without a route to other computers could not answer the client.
                let from = client
                    .filter(|_| !net.is_internal)
                    .and_then(|it| self.source_address(it.from.ip()));
                (from.unwrap_or(net.gateway), (ip, port))
            }
            Call::Visit(NeighbourCall { from_instance, from_member, network, member, port }) => {
                let host = self.layout.hosts.iter().find(|it| it.member.name == *member);
                let ip = host.and_then(|host| self.layout.address_in(host, network));
                let ip = ip.ok_or(io::ErrorKind::PermissionDenied)?;
                let mut contacted = self.contacted.lock().unwrap_or_else(PoisonError::into_inner);
                if contacted.len() < CONTACTED_MAX {
                    contacted.insert((ip, *port));
                }
                (self.virtual_ip(&Peer::new(network, from_instance, from_member))?, (ip, *port))
            }
        };
        let socket = self.socket(protocol, (from, 0).into())?;
        if matches!(call, Call::Visit(_)) {
            reset_at_close(&socket)?;
        }
        match socket.connect(&SocketAddr::from(to).into()) {
            Err(error)
                if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) =>
            {
                Err(error)
            }
            _ => Ok(socket.into()),
        }
    }

    /// The address of a client as a container sees it. None: use the gateway's address. Another board may forge the
    /// client's address, so the result is never an address that a container trusts more than the LAN.
    fn source_address(&self, client: IpAddr) -> Option<Ipv4Addr> {
        match client.to_canonical() {
            ip if ip.is_loopback()
                || ip.is_unspecified()
                || ip.is_multicast()
                || is_inside(&ip) =>
            {
                None
            }
            IpAddr::V4(ip) => {
                let is_own = self.layout.nets.iter().any(|net| net.subnet.contains(&ip));
                Some(ip).filter(|ip| !is_own && !ip.is_broadcast())
            }
            // Containers have no IPv6. In 240.0.0.0/4, the client stays untrusted, and has a distinct address.
            ip => {
                let [a, b, c, d] = hash(&[&ip.to_string()]);
                Some(Ipv4Addr::new(240 | (a & 7), b, c, d))
            }
        }
    }

    /// A socket in the router with any address.
    fn socket(&self, protocol: Protocol, address: SocketAddr) -> io::Result<Socket> {
        let socket = self.namespace.enter(|| transparent(protocol))?;
        // If several containers send datagrams to one virtual IP, their sockets in the router share one port.
        socket.set_reuse_address(address.port() > 0)?;
        socket.bind(&address.into())?;
        Ok(socket)
    }

    /// The containers that have a TCP connection or a UDP flow with a client or with another service.
    pub(super) fn connected<'a>(
        &self,
        containers: impl Iterator<Item = &'a String>,
    ) -> io::Result<BTreeSet<String>> {
        let read = |protocol| fs::read_to_string(format!("/proc/thread-self/net/{protocol}"));
        let table = self.namespace.enter(|| Ok(read("tcp")? + &read("udp")?))?;
        let is_connected = |name: &&String| {
            let host = self.layout.index_of(name).map(|number| &self.layout.hosts[number]);
            host.into_iter().flat_map(|host| &host.addresses).any(|(_, ip)| {
                let prefix = format!("{:08X}:", u32::from_ne_bytes(ip.octets()));
                open_ends(&table).any(|(remote, _)| remote.starts_with(&prefix))
            })
        };
        Ok(containers.filter(is_connected).cloned().collect())
    }

    /// Whether a client or another service is connected to a container.
    pub(super) fn has_clients(&self) -> io::Result<bool> {
        let table = self.namespace.enter(|| fs::read_to_string("/proc/thread-self/net/tcp"))?;
        let mut ends = self.contacted.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for host in &self.layout.hosts {
            let primary = self.layout.primary_network(host);
            ends.extend(host.ports.iter().filter_map(|port| Some((primary?.1, port.number))));
        }
        let text = |(ip, port): (Ipv4Addr, u16)| {
            format!("{:08X}:{port:04X}", u32::from_ne_bytes(ip.octets()))
        };
        let ends: Vec<String> = ends.into_iter().map(text).collect();
        let mut open = open_ends(&table).filter(|(_, state)| OPEN.contains(state));
        Ok(open.any(|(remote, _)| ends.iter().any(|end| end == remote)))
    }
}

/// The remote address and the state of each socket that a process has open, from a table such as `/proc/net/tcp`.
fn open_ends(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A socket with inode 0 belongs to no process.
        [_, _, remote, state, _, _, _, _, _, inode, ..] if inode != "0" => Some((remote, state)),
        _ => None,
    })
}

/// A non-blocking socket that can bind to a non-local address.
fn transparent(protocol: Protocol) -> io::Result<Socket> {
    let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None)?;
    socket.set_ip_transparent_v4(true)?;
    Ok(socket)
}

/// Makes a close send a TCP reset. The agent clears this option when a connection has ended cleanly. So if the agent
/// dies, no container mistakes a truncated response for a complete one.
fn reset_at_close(socket: impl AsFd) -> io::Result<()> {
    Ok(rustix::net::sockopt::set_socket_linger(socket, Some(std::time::Duration::ZERO))?)
}

/// Sets sysctls in the network namespace of this thread. Errors are ignored, because a kernel may lack a setting.
fn sysctl(settings: &[&str], value: &str) {
    for setting in settings {
        let _ = fs::write(format!("/proc/sys/net/{setting}"), value);
    }
}

/// Creates the veth pair from the board to the router. Returns the address of the router.
fn uplink(service: &str, router: &Namespace, routes: &links::Routes) -> io::Result<Ipv4Addr> {
    // The hash lets services that start at the same moment try different addresses first.
    let [a, b, ..] = hash(&[service]);
    let all = (0..u16::MAX).map(|step| u16::from_le_bytes([a, b]).wrapping_add(step));
    for host in all.filter(|host| *host > 1) {
        let ip = Ipv4Addr::from(u32::from(BOARD) - 1 + u32::from(host));
        if routes.ranges.contains(&Ipv4Net::from(ip)) {
            continue;
        }
        let name = format!("hedge-r{host:x}");
        match links::add_veth((&name, 0), None, (rules::UPLINK, 0), router, routes.mtu) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            made => made?,
        }
        let outside = links::index(&name)?;
        sysctl(&[&format!("ipv6/conf/{name}/disable_ipv6")], "1");
        links::address(outside, BOARD, 32)?;
        links::up(outside)?;
        links::route_to(ip, outside)?;
        router.enter(|| {
            let inside = links::index(rules::UPLINK)?;
            links::address(inside, ip, 32)?;
            links::up(inside)?;
            links::route_to(BOARD, inside)?;
            links::default_route(BOARD, inside)
        })?;
        return Ok(ip);
    }
    Err(io::Error::other("198.19.0.0/16 has no free address"))
}

/// Makes the namespace of a container, with a veth pair to each of its networks.
fn attach(
    router: &Namespace,
    (layout, host): (&Layout, &Host),
    veths: &mut std::ops::RangeFrom<u32>,
    mtu: u32,
) -> io::Result<Namespace> {
    let namespace = Namespace::new()?;
    namespace.enter(|| {
        // As with docker, each user of the container may listen on low ports, and may ping.
        sysctl(&["ipv4/ip_unprivileged_port_start"], "0");
        sysctl(&["ipv4/ping_group_range"], "0 2147483647");
        // Images for VPNs look for the 1 that docker's containers inherit. A board may have another value.
        sysctl(&["ipv4/ip_forward"], "1");
        sysctl(&["ipv6/conf/default/disable_ipv6"], "1");
        links::up(links::LOOPBACK)
    })?;
    let primary = layout.primary_network(host).filter(|(net, _)| !net.is_internal);
    for (((number, ip), eth), veth) in host.addresses.iter().zip(0..).zip(veths) {
        let (net, inside) = (&layout.nets[*number], FIRST_INSIDE + eth);
        let bridge = (FIRST_BRIDGE..).nth(*number);
        router.enter(|| {
            links::add_veth(
                (&format!("cable{veth}"), veth),
                bridge,
                (&format!("eth{eth}"), inside),
                &namespace,
                mtu,
            )?;
            links::up(veth)
        })?;
        namespace.enter(|| {
            links::address(inside, *ip, net.subnet.prefix_len())?;
            links::up(inside)?;
            match primary.is_some_and(|(_, primary)| primary == *ip) {
                true => links::default_route(net.gateway, inside),
                false => Ok(()),
            }
        })?;
    }
    Ok(namespace)
}
