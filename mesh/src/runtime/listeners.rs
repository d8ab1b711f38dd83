//! The TCP sockets of this board: whether a service listens on a port, and whether it has clients.

use std::fs;
use std::path::PathBuf;

use hedgerow_shim::tree;
use rustix::process::Pid;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";
/// The states of a connection whose client may wait for an answer: `ESTABLISHED`, `SYN_RECV` and `CLOSE_WAIT`. In the last one, the
/// client has sent everything.
const OPEN: [&str; 3] = ["01", "03", "08"];

/// Whether a client is connected to one of these TCP ports. Blocks.
pub(super) fn has_clients(ports: &[u16]) -> bool {
    !sockets_on(ports, &OPEN).is_empty()
}

/// Whether a process below this shim listens on the TCP port. A process whose files cannot be listed counts as
/// listening. Blocks.
pub(super) fn is_below(shim: Pid, port: u16) -> bool {
    let sockets = sockets_on(&[port], &[LISTEN]);
    tree::below(shim).unwrap_or_default().iter().any(|process| {
        let Ok(files) = fs::read_dir(format!("/proc/{}/fd", process.pid.as_raw_nonzero())) else {
            return !process.is_dead();
        };
        files
            .flatten()
            .filter_map(|it| fs::read_link(it.path()).ok())
            .any(|it| sockets.contains(&it))
    })
}

/// The sockets with one of these local ports and states, as `/proc/PID/fd` names them.
fn sockets_on(ports: &[u16], states: &[&str]) -> Vec<PathBuf> {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/self/net/{name}")));
    let ends: Vec<String> = ports.iter().map(|port| format!(":{port:04X}")).collect();
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, state, _, _, _, _, _, inode, ..]
            if states.contains(&state) && ends.iter().any(|end| local.ends_with(end)) =>
        {
            Some(format!("socket:[{inode}]").into())
        }
        _ => None,
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket).collect()
}
