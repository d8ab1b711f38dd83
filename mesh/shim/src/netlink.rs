//! Sends rtnetlink requests about interfaces, addresses, neighbours and routes to the kernel.

use std::io;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage,
    NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};

/// The flags of a request that creates an object, or replaces it.
pub const PUT: u16 = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE;

/// Sends one request to the kernel and reads its answers.
pub fn ask(message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut packet = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let mut answers = Vec::new();
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while let Some(length) = rest.first_chunk::<4>() {
            let length = (u32::from_ne_bytes(*length) as usize).max(4).next_multiple_of(4);
            // Newer kernels may list what the parser does not know.
            if let Ok(answer) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest) {
                match answer.payload {
                    NetlinkPayload::Error(error) if error.code.is_some() => {
                        return Err(error.to_io());
                    }
                    NetlinkPayload::Done(_) | NetlinkPayload::Error(_) => return Ok(answers),
                    NetlinkPayload::InnerMessage(message) => answers.push(message),
                    _ => {}
                }
            }
            rest = rest.get(length..).unwrap_or_default();
        }
    }
}

/// Brings up the loopback interface of this thread's network namespace.
pub fn loopback_up() -> io::Result<()> {
    link_up(1)
}

/// Brings up the interface with this index.
pub fn link_up(index: u32) -> io::Result<()> {
    use netlink_packet_route::link::{LinkFlags, LinkMessage};
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    ask(RouteNetlinkMessage::SetLink(message), NLM_F_ACK).map(drop)
}
