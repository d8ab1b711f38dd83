//! The network of a container: a cable to the board, and the way from there to all other computers.
//!
//! The board's end of the cable has the address [`GATEWAY`], and a route to the container's address. So containers reach each
//! other, too, and need no bridge. The kernel removes the cable and its route together with the container's network.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::process::{Command, Stdio};

use hedgerow_shim::netlink::{PUT, ask, link_up};
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::error::NetworkError;

/// The addresses of containers, see [`hedgerow_core::service::containers::is_inside`].
const FIRST: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 0);
const ALL: &str = "198.19.0.0/16";
/// The board's end of every cable.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
const INSIDE: &str = "eth0";

/// A network with one cable. It is gone when this and all of its processes are.
#[derive(Debug)]
pub(super) struct Network {
    space: File,
}

impl Network {
    /// Makes a network in which `ip` is the container's address.
    pub(super) fn new(ip: Ipv4Addr) -> Result<Self, NetworkError> {
        let made = || -> io::Result<Self> {
            let space = apart(None, || File::open("/proc/thread-self/ns/net"))?;
            let outside = format!("hedge-{:x}", u32::from(ip) - u32::from(FIRST));
            connect(&outside, &space)?;
            // An address that another service has just taken makes this fail. Then the shim is started again.
            let there = route(ip, index(&outside)?);
            ask(RouteNetlinkMessage::NewRoute(there), NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL)?;
            apart(Some(&space), || {
                // As with docker, each user of the container may listen on low ports, and may ping.
                let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
                let _ = fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647");
                up("lo")?;
                put_address(INSIDE, ip)?;
                up(INSIDE)?;
                let cable = index(INSIDE)?;
                ask(RouteNetlinkMessage::NewRoute(route(GATEWAY, cable)), PUT)?;
                let mut default = route(GATEWAY, cable);
                default.header.destination_prefix_length = 0;
                default.header.scope = RouteScope::Universe;
                default.attributes = vec![
                    RouteAttribute::Gateway(RouteAddress::Inet(GATEWAY)),
                    RouteAttribute::Oif(cable),
                ];
                ask(RouteNetlinkMessage::NewRoute(default), PUT)
            })?;
            Ok(Self { space })
        };
        made().map_err(NetworkError::Create)
    }

    /// The path by which runc finds it.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.space.as_raw_fd())
    }
}

/// Addresses that no container on this board has.
pub(super) fn free_addresses(service: &str, count: usize) -> Result<Vec<Ipv4Addr>, NetworkError> {
    let routes = ask(RouteNetlinkMessage::GetRoute(RouteMessage::default()), NLM_F_DUMP);
    let routes = routes.map_err(NetworkError::Routes)?;
    let destination = |message: &RouteNetlinkMessage| match message {
        RouteNetlinkMessage::NewRoute(route) => route.attributes.iter().find_map(|it| match it {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(*ip),
            _ => None,
        }),
        _ => None,
    };
    let taken: Vec<Ipv4Addr> = routes.iter().filter_map(destination).collect();
    // Services that start at the same moment begin at different places.
    let mut hasher = DefaultHasher::new();
    service.hash(&mut hasher);
    let start = (hasher.finish() % u64::from(u16::MAX)) as u16;
    let all = (0..u16::MAX).map(|step| start.wrapping_add(step)).filter(|host| *host > 1);
    let all = all.map(|host| Ipv4Addr::from(u32::from(FIRST) + u32::from(host)));
    Ok(all.filter(|ip| !taken.contains(ip)).take(count).collect())
}

/// Lets containers reach other computers, under the board's address. The rule is the same for all of them, so it stays.
pub(super) fn open_the_way_out() -> Result<(), NetworkError> {
    fs::write("/proc/sys/net/ipv4/ip_forward", "1").map_err(NetworkError::Forwarding)?;
    // All cables have the same address on the board. The kernel drops its own packets to them if it must translate those.
    let rules = format!(
        "add table ip hedgerow\n\
         add chain ip hedgerow out {{ type nat hook postrouting priority 100 ; }}\n\
         flush chain ip hedgerow out\n\
         add rule ip hedgerow out ip saddr {ALL} ip saddr != {GATEWAY} ip daddr != {ALL} masquerade\n"
    );
    let mut nft = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(NetworkError::NftMissing)?;
    let given = nft.stdin.take().map_or(Ok(()), |mut input| input.write_all(rules.as_bytes()));
    let done = given.and_then(|()| nft.wait_with_output()).map_err(NetworkError::NftPipe)?;
    if !done.status.success() {
        let stderr = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        return Err(NetworkError::NftRefused { stderr });
    }
    let_through();
    Ok(())
}

/// Docker makes the board drop what it forwards, unless a rule allows it.
fn let_through() {
    for side in ["-s", "-d"] {
        let rule = |what: &str| {
            let mut command = Command::new("iptables");
            command.args(["-w", what, "FORWARD", side, ALL, "-j", "ACCEPT"]).stderr(Stdio::null());
            command.status()
        };
        // Without `iptables` there is no such rule.
        if rule("-C").is_ok_and(|known| !known.success()) {
            let _ = rule("-I");
        }
    }
}

/// Runs `work` in another network: in this one, or in a new one.
fn apart<T: Send>(
    space: Option<&File>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let enter = || match space {
        Some(space) => move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network)),
        None => {
            #[expect(unsafe_code, reason = "rustix cannot know that no descriptors are changed")]
            // SAFETY: a network namespace changes no file descriptor.
            unsafe {
                unshare_unsafe(UnshareFlags::NEWNET)
            }
        }
    };
    // The thread ends afterwards, so no other work happens there.
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| enter().map_err(io::Error::from).and_then(|()| work()));
        thread.join().unwrap_or_else(|_| Err(io::Error::other("it panicked")))
    })
}

/// Lays a cable from this network, where its end is called `outside`, to `space`.
fn connect(outside: &str, space: &File) -> io::Result<()> {
    let mut inside = LinkMessage::default();
    inside.attributes =
        vec![LinkAttribute::IfName(INSIDE.to_owned()), LinkAttribute::NetNsFd(space.as_raw_fd())];
    let mut cable = LinkMessage::default();
    cable.attributes = vec![
        LinkAttribute::IfName(outside.to_owned()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(inside))),
        ]),
    ];
    ask(RouteNetlinkMessage::NewLink(cable), NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL)?;
    put_address(outside, GATEWAY)?;
    up(outside)
}

fn put_address(link: &str, ip: Ipv4Addr) -> io::Result<()> {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.index = index(link)?;
    let ip = IpAddr::V4(ip);
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    ask(RouteNetlinkMessage::NewAddress(message), PUT).map(drop)
}

fn up(link: &str) -> io::Result<()> {
    link_up(index(link)?)
}

fn index(link: &str) -> io::Result<u32> {
    let links = ask(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)?;
    let name = LinkAttribute::IfName(link.to_owned());
    let index = links.iter().find_map(|message| match message {
        RouteNetlinkMessage::NewLink(it) if it.attributes.contains(&name) => Some(it.header.index),
        _ => None,
    });
    index.ok_or_else(|| io::Error::other(format!("there is no interface {link}")))
}

/// The route to one address, which is at the other end of the cable.
fn route(ip: Ipv4Addr, cable: u32) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = AddressFamily::Inet;
    message.header.destination_prefix_length = 32;
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.scope = RouteScope::Link;
    message.header.kind = RouteType::Unicast;
    message.attributes =
        vec![RouteAttribute::Destination(RouteAddress::Inet(ip)), RouteAttribute::Oif(cable)];
    message
}
