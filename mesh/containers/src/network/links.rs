//! Configures interfaces, addresses and routes in the network namespace of this thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

pub(super) use hedgerow_shim::netlink::link_up as up;
use hedgerow_shim::netlink::{PUT, ask};
use ipnet::Ipv4Net;
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Namespace;

pub(super) const LOOPBACK: u32 = 1;
const NEW: u16 = NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL;
/// The kernel's routing table for local addresses.
const LOCAL_TABLE: u8 = 255;
/// The routing table for marked packets, in which every address is local.
const MARKED_TABLE: u8 = 100;
const MTU_MAX: u32 = 1500;
/// A route with a shorter prefix counts as a default route. A VPN covers all addresses with two such routes.
const PREFIX_MIN: u8 = 8;

/// What the routes of the board mean for its containers.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// The ranges for which the board has a specific route.
    pub(super) ranges: Vec<Ipv4Net>,
    /// The routers of the board.
    pub(super) gateways: Vec<Ipv4Addr>,
    /// The MTU of the default route.
    pub(super) mtu: u32,
}

impl Routes {
    pub(super) fn read() -> io::Result<Self> {
        let mut request = RouteMessage::default();
        request.header.address_family = AddressFamily::Inet;
        let mut all = Self { mtu: MTU_MAX, ..Self::default() };
        for message in ask(RouteNetlinkMessage::GetRoute(request), NLM_F_DUMP)? {
            let RouteNetlinkMessage::NewRoute(route) = message else { continue };
            let prefix = route.header.destination_prefix_length;
            for attribute in route.attributes {
                match attribute {
                    RouteAttribute::Destination(RouteAddress::Inet(ip)) if prefix >= PREFIX_MIN => {
                        all.ranges.extend(Ipv4Net::new(ip, prefix));
                    }
                    RouteAttribute::Gateway(RouteAddress::Inet(ip)) => all.gateways.push(ip),
                    RouteAttribute::Oif(link) if prefix < PREFIX_MIN => {
                        all.mtu = all.mtu.min(mtu_of(link).unwrap_or(MTU_MAX));
                    }
                    _ => {}
                }
            }
        }
        Ok(all)
    }
}

fn find(request: LinkMessage) -> io::Result<LinkMessage> {
    let answers = ask(RouteNetlinkMessage::GetLink(request), NLM_F_ACK)?;
    let link =
        |message| if let RouteNetlinkMessage::NewLink(it) = message { Some(it) } else { None };
    answers.into_iter().find_map(link).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn mtu_of(index: u32) -> Option<u32> {
    let mut request = LinkMessage::default();
    request.header.index = index;
    let mtu = |attribute| if let LinkAttribute::Mtu(mtu) = attribute { Some(mtu) } else { None };
    find(request).ok()?.attributes.into_iter().find_map(mtu)
}

pub(super) fn index(name: &str) -> io::Result<u32> {
    Ok(nix::net::if_::if_nametoindex(name)?)
}

/// An index of 0 lets the kernel choose.
fn link((name, index): (&str, u32), mtu: u32) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.attributes = vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::Mtu(mtu)];
    link
}

pub(super) fn bridge(name: &str, index: u32, mtu: u32) -> io::Result<()> {
    let mut bridge = link((name, index), mtu);
    bridge.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]));
    ask(RouteNetlinkMessage::NewLink(bridge), NEW).map(drop)
}

/// Creates a veth pair from this network to `namespace`. Each end has a name and an index.
pub(super) fn add_veth(
    here: (&str, u32),
    bridge: Option<u32>,
    there: (&str, u32),
    namespace: &Namespace,
    mtu: u32,
) -> io::Result<()> {
    let (mut here, mut there) = (link(here, mtu), link(there, mtu));
    there.attributes.push(LinkAttribute::NetNsFd(namespace.descriptor()));
    here.attributes.extend(bridge.map(LinkAttribute::Controller));
    here.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Veth),
        LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(there))),
    ]));
    ask(RouteNetlinkMessage::NewLink(here), NEW).map(drop)
}

pub(super) fn address(link: u32, ip: Ipv4Addr, prefix: u8) -> io::Result<()> {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = prefix;
    message.header.index = link;
    message.attributes =
        vec![AddressAttribute::Local(IpAddr::V4(ip)), AddressAttribute::Address(IpAddr::V4(ip))];
    let subnet = Ipv4Net::new(ip, prefix).ok().filter(|_| prefix < 32);
    message.attributes.extend(subnet.map(|it| AddressAttribute::Broadcast(it.broadcast())));
    ask(RouteNetlinkMessage::NewAddress(message), PUT).map(drop)
}

fn route(
    to: Option<Ipv4Addr>,
    link: u32,
    (kind, scope, table): (RouteType, RouteScope, u8),
) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = AddressFamily::Inet;
    message.header.destination_prefix_length = if to.is_some() { 32 } else { 0 };
    message.header.protocol = RouteProtocol::Boot;
    (message.header.kind, message.header.scope, message.header.table) = (kind, scope, table);
    message.attributes.extend(to.map(|ip| RouteAttribute::Destination(RouteAddress::Inet(ip))));
    message.attributes.push(RouteAttribute::Oif(link));
    message
}

fn put(route: RouteMessage) -> io::Result<()> {
    ask(RouteNetlinkMessage::NewRoute(route), PUT).map(drop)
}

/// The route to one address, which is at the other end of a veth pair.
pub(super) fn route_to(ip: Ipv4Addr, veth: u32) -> io::Result<()> {
    put(route(Some(ip), veth, (RouteType::Unicast, RouteScope::Link, RouteHeader::RT_TABLE_MAIN)))
}

pub(super) fn default_route(gateway: Ipv4Addr, link: u32) -> io::Result<()> {
    let mut route =
        route(None, link, (RouteType::Unicast, RouteScope::Universe, RouteHeader::RT_TABLE_MAIN));
    route.attributes.push(RouteAttribute::Gateway(RouteAddress::Inet(gateway)));
    put(route)
}

/// Lets this network answer for an address, also to ARP.
pub(super) fn make_local(ip: Ipv4Addr) -> io::Result<()> {
    put(route(Some(ip), LOOPBACK, (RouteType::Local, RouteScope::Host, LOCAL_TABLE)))
}

/// Delivers packets with this mark to local sockets, whatever their destination is.
pub(super) fn deliver_marked(mark: u32) -> io::Result<()> {
    let mut rule = RuleMessage::default();
    rule.header.family = AddressFamily::Inet;
    (rule.header.action, rule.header.table) = (RuleAction::ToTable, MARKED_TABLE);
    rule.attributes = vec![RuleAttribute::FwMark(mark)];
    ask(RouteNetlinkMessage::NewRule(rule), NEW)?;
    put(route(None, LOOPBACK, (RouteType::Local, RouteScope::Host, MARKED_TABLE)))
}
