//! The netlink requests for a floating IP address: find the interface to the LAN, check whether another machine has the
//! address, and assign the address to the interface.

use std::net::IpAddr;

use data_encoding::HEXLOWER;
use hedgerow_core::service::address::FloatingAddress;
use hedgerow_sys::addresses::{ip_of, is_floating};
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::io::Errno;

use super::error::AddressError;
use crate::netlink::{PUT, ask};

/// An interface that leads to the LAN of an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Link {
    pub(super) index: u32,
    /// The hardware address. None on links that have no such addresses, such as tunnels.
    pub(super) mac: Option<[u8; 6]>,
}

/// The interface whose subnet contains the address. If there are several, one whose link is up is preferred.
pub(super) fn find(address: &FloatingAddress) -> Result<Link, AddressError> {
    let links = list(RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
    let links: Vec<LinkMessage> = links
        .into_iter()
        .filter_map(|message| match message {
            RouteNetlinkMessage::NewLink(link) => Some(link),
            _ => None,
        })
        .collect();
    let is_connected = |index: u32| {
        let link = links.iter().find(|link| link.header.index == index);
        link.is_some_and(|link| link.header.flags.contains(LinkFlags::LowerUp))
    };
    let mut candidates = Vec::new();
    for message in list(RouteNetlinkMessage::GetAddress(AddressMessage::default()))? {
        let RouteNetlinkMessage::NewAddress(own) = message else { continue };
        let Some(ip) = ip_of(&own).filter(|_| !is_floating(&own)) else { continue };
        if ip == address.ip {
            return Err(AddressError::OnBoard);
        }
        if address.is_near(ip, own.header.prefix_len) {
            candidates.push(own.header.index);
        }
    }
    let index = candidates.iter().find(|index| is_connected(**index)).or(candidates.first());
    let index = *index.ok_or(AddressError::OtherLan(*address))?;
    let link = links.iter().find(|link| link.header.index == index);
    let mac = link.into_iter().flat_map(|link| &link.attributes).find_map(|it| match it {
        LinkAttribute::Address(mac) => mac.as_slice().try_into().ok(),
        _ => None,
    });
    Ok(Link { index, mac })
}

/// Makes the kernel probe the LAN for a machine with this address.
pub(super) fn send_probe(link: &Link, ip: IpAddr) -> Result<(), AddressError> {
    // A cached entry may belong to the former active. An error means that there is no entry.
    let _ = ask(RouteNetlinkMessage::DelNeighbour(neighbour(link, ip)), NLM_F_ACK);
    let mut request = neighbour(link, ip);
    request.header.flags = NeighbourFlags::Use;
    ask(RouteNetlinkMessage::NewNeighbour(request), PUT).map(drop).map_err(AddressError::of_change)
}

/// The machine that has answered, by its hardware address.
pub(super) fn owner(link: &Link, ip: IpAddr) -> Result<Option<String>, AddressError> {
    let mut request = NeighbourMessage::default();
    request.header.family = family(ip);
    request.header.ifindex = link.index;
    let all = list(RouteNetlinkMessage::GetNeighbour(request))?;
    let destination = NeighbourAttribute::Destination(neighbour_address(ip));
    let mut known = all.into_iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewNeighbour(known) => Some(known),
        _ => None,
    });
    let known = known.find(|known| {
        known.header.ifindex == link.index && known.attributes.contains(&destination)
    });
    let has_answered = |known: &NeighbourMessage| {
        !matches!(known.header.state, NeighbourState::Incomplete | NeighbourState::Failed)
    };
    Ok(known.filter(has_answered).and_then(|known| {
        known.attributes.iter().find_map(|attribute| match attribute {
            NeighbourAttribute::LinkLocalAddress(mac) => {
                let mac: Vec<String> = mac.chunks(1).map(|byte| HEXLOWER.encode(byte)).collect();
                Some(mac.join(":"))
            }
            _ => None,
        })
    }))
}

/// Puts the address on the interface for this many seconds from now.
pub(super) fn assign(link: &Link, ip: IpAddr, seconds: u32) -> Result<(), AddressError> {
    let mut message = host_address(link, ip);
    // IPv6 duplicate address detection would take a second. The caller has probed already.
    message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad));
    // A preferred lifetime of 0 keeps the board from using the address for its own connections, because the address can
    // move away.
    let mut lifetime = CacheInfo::default();
    (lifetime.ifa_valid, lifetime.ifa_preferred) = (seconds, 0);
    message.attributes.push(AddressAttribute::CacheInfo(lifetime));
    ask(RouteNetlinkMessage::NewAddress(message), PUT).map(drop).map_err(AddressError::of_change)
}

/// Removes the address from the interface.
pub(super) fn remove(link: &Link, ip: IpAddr) -> Result<(), AddressError> {
    match ask(RouteNetlinkMessage::DelAddress(host_address(link, ip)), NLM_F_ACK) {
        // The address has expired, or the interface is gone.
        Err(error)
            if [Errno::ADDRNOTAVAIL, Errno::NODEV]
                .map(Some)
                .contains(&Errno::from_io_error(&error)) =>
        {
            Ok(())
        }
        other => other.map(drop).map_err(AddressError::of_change),
    }
}

/// The address as a /32 or /128, without its subnet. So it never becomes the board's primary address on that LAN.
fn host_address(link: &Link, ip: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(ip);
    message.header.prefix_len = if ip.is_ipv4() { 32 } else { 128 };
    message.header.index = link.index;
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}

fn neighbour(link: &Link, ip: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(ip);
    message.header.ifindex = link.index;
    message.attributes = vec![NeighbourAttribute::Destination(neighbour_address(ip))];
    message
}

fn neighbour_address(ip: IpAddr) -> NeighbourAddress {
    match ip {
        IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
        IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
    }
}

fn family(ip: IpAddr) -> AddressFamily {
    if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Reads a list from the kernel.
fn list(message: RouteNetlinkMessage) -> Result<Vec<RouteNetlinkMessage>, AddressError> {
    ask(message, NLM_F_DUMP).map_err(AddressError::List)
}
