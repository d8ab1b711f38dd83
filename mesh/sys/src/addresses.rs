//! The addresses of this board, as the kernel reports them over netlink.

use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};

/// Whether this is a floating address of a service. The shim assigns such an address as a /32 or /128, and marks it as
/// deprecated, so that the board does not use it for its own connections.
pub fn is_floating(address: &AddressMessage) -> bool {
    let host_prefix = if address.header.family == AddressFamily::Inet { 32 } else { 128 };
    let is_deprecated = address.header.flags.contains(AddressHeaderFlags::Deprecated);
    address.header.prefix_len == host_prefix && is_deprecated
}

/// The board's own address. On a point-to-point link, `Address` is the other end.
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
