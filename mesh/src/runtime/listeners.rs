//! Finds out whether a service listens on a port that its file does not name.

use std::fs;
use std::path::PathBuf;

use hedgerow_shim::tree;
use rustix::process::Pid;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Whether a process below this shim listens on the TCP port. It is assumed of a process whose files cannot be listed. Blocks.
pub(super) fn is_below(shim: Pid, port: u16) -> bool {
    let sockets = sockets_on(port);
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

/// The sockets that listen on a port, as `/proc/PID/fd` names them.
fn sockets_on(port: u16) -> Vec<PathBuf> {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/self/net/{name}")));
    let end = format!(":{port:04X}");
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&end) => {
            Some(format!("socket:[{inode}]").into())
        }
        _ => None,
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(socket).collect()
}
