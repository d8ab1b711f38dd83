//! Announces the new hardware address of an IP address to all machines on the LAN. They would otherwise cache the
//! former one for up to a minute.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};

use rustix::net::addr::{SocketAddrArg, SocketAddrLen, SocketAddrOpaque};
use rustix::net::sockopt::set_ipv6_multicast_hops;
use rustix::net::{
    AddressFamily, Protocol, RawProtocol, SendFlags, SocketFlags, SocketType, bind, ipproto,
    sendto, socket_with,
};

use super::lan::Link;

const ARP: u16 = 0x0806;
const IPV4: u16 = 0x0800;
const ETHERNET: u16 = 1;
const BROADCAST: [u8; 6] = [0xff; 6];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The receiver replaces the hardware address that it knows.
const OVERRIDE: u8 = 0x20;
/// The option that holds the hardware address, and its length in units of eight bytes.
const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];
/// Receivers ignore what has passed a router.
const HOPS: u32 = 255;

/// Sends one announcement.
pub(super) fn send(link: &Link, ip: IpAddr) -> io::Result<()> {
    let Some(mac) = link.mac else { return Ok(()) };
    match ip {
        IpAddr::V4(ip) => send_arp(link.index, mac, ip),
        IpAddr::V6(ip) => send_advertisement(link.index, mac, ip),
    }
}

/// An announcement as in RFC 5227, 2.3: a request for the own address.
fn send_arp(index: u32, mac: [u8; 6], ip: Ipv4Addr) -> io::Result<()> {
    let protocol = RawProtocol::new(u32::from(ARP.to_be())).map(Protocol::from_raw);
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, protocol)?;
    sendto(&socket, &arp(mac, ip), SendFlags::empty(), &LinkAddress::broadcast(index))?;
    Ok(())
}

fn arp(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    let request: u16 = 1;
    let lengths = [6, 4];
    let (ethernet, ipv4, request) =
        (ETHERNET.to_be_bytes(), IPV4.to_be_bytes(), request.to_be_bytes());
    let ip = ip.octets();
    [&ethernet[..], &ipv4, &lengths, &request, &mac, &ip, &[0; 6], &ip].concat()
}

/// An unsolicited neighbour advertisement as in RFC 4861, 7.2.6.
fn send_advertisement(index: u32, mac: [u8; 6], ip: Ipv6Addr) -> io::Result<()> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::INET6, SocketType::RAW, flags, Some(ipproto::ICMPV6))?;
    set_ipv6_multicast_hops(&socket, HOPS)?;
    bind(&socket, &SocketAddrV6::new(ip, 0, 0, index))?;
    // The kernel adds the checksum.
    let message = [
        &[NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
        &ip.octets(),
        &TARGET_LINK_ADDRESS,
        &mac,
    ];
    sendto(
        &socket,
        &message.concat(),
        SendFlags::empty(),
        &SocketAddrV6::new(ALL_NODES, 0, 0, index),
    )?;
    Ok(())
}

/// `sockaddr_ll` of the kernel.
#[repr(C)]
struct LinkAddress {
    family: u16,
    protocol: u16,
    index: i32,
    hardware: u16,
    kind: u8,
    length: u8,
    address: [u8; 8],
}

impl LinkAddress {
    fn broadcast(index: u32) -> Self {
        let mut address = [0; 8];
        address[..6].copy_from_slice(&BROADCAST);
        Self {
            family: AddressFamily::PACKET.as_raw(),
            protocol: ARP.to_be(),
            index: index.cast_signed(),
            hardware: 0,
            kind: 0,
            length: 6,
            address,
        }
    }
}

#[expect(unsafe_code, reason = "rustix has no type for this address")]
// SAFETY: the pointer is to a whole `sockaddr_ll`, with its length, and valid during the call.
unsafe impl SocketAddrArg for LinkAddress {
    unsafe fn with_sockaddr<R>(
        &self,
        f: impl FnOnce(*const SocketAddrOpaque, SocketAddrLen) -> R,
    ) -> R {
        f((&raw const *self).cast(), size_of::<Self>() as SocketAddrLen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcement_names_the_address_as_sender_and_target() {
        let packet = arp([1, 2, 3, 4, 5, 6], Ipv4Addr::new(192, 0, 2, 50));
        assert_eq!(packet[..8], [0, 1, 8, 0, 6, 4, 0, 1]);
        assert_eq!(packet[8..18], [1, 2, 3, 4, 5, 6, 192, 0, 2, 50]);
        assert_eq!(packet[18..], [0, 0, 0, 0, 0, 0, 192, 0, 2, 50]);
        assert_eq!(size_of::<LinkAddress>(), 20);
    }
}
