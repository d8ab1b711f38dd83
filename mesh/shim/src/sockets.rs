//! The kernel's lists of sockets: where a service listens, and whether it has clients. All functions block.
//!
//! No test connection is made. It could end at a proxy, and some servers block a host that connects and says nothing.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use rustix::process::Pid;

use crate::tree;

/// The state of a TCP socket that accepts connections.
const LISTEN: u8 = 0x0a;
/// The state of a UDP socket that takes datagrams from anybody.
const UNCONNECTED: u8 = 0x07;
/// The states of a connection whose client may wait for an answer: `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`. In the last one, the
/// client has sent everything.
const OPEN: [u8; 3] = [0x01, 0x03, 0x08];

/// The local end of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listener {
    /// The number of the port.
    pub port: u16,
    /// False: UDP.
    pub is_tcp: bool,
    /// Whether only its own network namespace can reach it.
    pub is_loopback: bool,
}

struct Socket {
    local: Listener,
    state: u8,
    /// Its name in `/proc/PID/fd`.
    link: PathBuf,
}

/// Whether a client is connected to one of these TCP ports of this board.
pub fn has_clients(ports: &[u16]) -> bool {
    let is_client = |it: &Socket| it.local.is_tcp && OPEN.contains(&it.state);
    sockets("self").iter().any(|it| is_client(it) && ports.contains(&it.local.port))
}

/// All listeners in the network namespace of this process.
pub fn in_network_of(process: Pid) -> Vec<Listener> {
    listening(process).map(|it| it.local).collect()
}

/// The listeners of this process and its descendants, in the network namespace of this process. None: the open files of a
/// descendant cannot be listed.
pub fn owned_by(root: Pid) -> Option<Vec<Listener>> {
    let mut links = BTreeSet::new();
    let below = tree::below(root).unwrap_or_default();
    for pid in below.iter().filter(|it| !it.is_dead()).map(|it| it.pid).chain([root]) {
        match fs::read_dir(format!("/proc/{pid}/fd")) {
            Ok(files) => links.extend(files.flatten().flat_map(|it| fs::read_link(it.path()))),
            Err(error) if pid == root || error.kind() != std::io::ErrorKind::PermissionDenied => {}
            Err(_) => return None,
        }
    }
    Some(listening(root).filter(|it| links.contains(&it.link)).map(|it| it.local).collect())
}

fn listening(process: Pid) -> impl Iterator<Item = Socket> {
    let listens = |it: &Socket| it.state == if it.local.is_tcp { LISTEN } else { UNCONNECTED };
    sockets(&process.to_string()).into_iter().filter(listens)
}

fn sockets(process: &str) -> Vec<Socket> {
    let mut all = Vec::new();
    for name in ["tcp", "tcp6", "udp", "udp6"] {
        let table = fs::read_to_string(format!("/proc/{process}/net/{name}")).unwrap_or_default();
        all.extend(table.lines().filter_map(|line| parse(line, name.starts_with("tcp"))));
    }
    all
}

fn parse(line: &str, is_tcp: bool) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (address, port) = local.split_once(':')?;
    // The kernel prints an address as words of 32 bits, each in the byte order of the processor.
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = ip.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(Socket {
        local: Listener { port, is_tcp, is_loopback: ip.to_canonical().is_loopback() },
        state: u8::from_str_radix(state, 16).ok()?,
        link: format!("socket:[{inode}]").into(),
    })
}
