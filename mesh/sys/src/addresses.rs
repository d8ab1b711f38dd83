//! The addresses of this board, as the kernel reports them over netlink.

use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};

/// Whether this is a floating address of a service, as the shim sets it: alone, without its LAN, and not for connections of the board.
pub fn is_floating(address: &AddressMessage) -> bool {
    let whole = if address.header.family == AddressFamily::Inet { 32 } else { 128 };
    let unused = address.header.flags.contains(AddressHeaderFlags::Deprecated);
    address.header.prefix_len == whole && unused
}

/// The board's own address. On a link between two points, `Address` is the other end.
pub fn ip_of(address: &AddressMessage) -> Option<IpAddr> {
    let find = |own: bool| {
        address.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Local(ip) if own => Some(*ip),
            AddressAttribute::Address(ip) if !own => Some(*ip),
            _ => None,
        })
    };
    find(true).or_else(|| find(false))
}
