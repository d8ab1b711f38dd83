//! A service with floating IP addresses on a LAN, and a client host (`PHONE`) that sends requests to the service.

use hedgerow_testkit::{Board, Lan, board_number, has_programs};
use serde_json::Value;

use super::program::HEDGEROW;

/// A key-value store that serves HTTP at two floating addresses.
pub(crate) const STORE: &str = r#"
name = "store"
command = ["/bin/sh", "-c", "exec PROGRAM kv --data state --port $PORT_HTTP --listen 0.0.0.0 --commit standby"]
state = "state"
port = [{ name = "http", publish = 28404 }]
address = ["192.0.2.50/24", "fd00::50/64"]
replicate = { every = "200ms", commit = "standby" }
"#;

pub(crate) const ADDRESSES: [&str; 2] = ["192.0.2.50", "[fd00::50]"];
pub(crate) const PHONE: usize = 3;
/// Another machine on the LAN.
pub(crate) const OTHER: usize = 4;

/// Three boards, a phone and another machine on one LAN. Skips the test if that is not possible.
pub(crate) fn boards(preset: &str) -> Option<(Lan, Vec<Board>)> {
    let lan = Lan::new(5)?;
    has_programs(&["curl"]).then_some(())?;
    for host in 0..4 {
        lan.ip(host, &format!("addr add fd00::{}/64 dev cable nodad", host + 1));
    }
    let boards = lan.mesh(HEDGEROW, preset, &[]);
    Some((lan, boards))
}

pub(crate) fn run(board: &Board, service: &str) {
    board.run("service.toml", &service.replace("PROGRAM", HEDGEROW));
}

pub(crate) fn ps_row(board: &Board) -> Value {
    board.ps()[0].clone()
}

pub(crate) fn active(board: &Board) -> usize {
    board_number(&ps_row(board)["active"])
}

/// The boards that have this address.
pub(crate) fn owners(lan: &Lan, address: &str) -> Vec<usize> {
    (0..3).filter(|host| has_ip(lan, *host, address)).collect()
}

pub(crate) fn has_ip(lan: &Lan, host: usize, address: &str) -> bool {
    let address = address.trim_matches(['[', ']']);
    lan.shell(host, "ip -o addr").contains(&format!(" {address}/"))
}

/// Sends an HTTP request from the phone to this address. Returns whether the request succeeded.
pub(crate) fn responds(lan: &Lan, address: &str, options: &str) -> bool {
    let url = format!("http://{address}:28404/k/x");
    lan.output(PHONE, &format!("curl --silent --fail {options} {url}")).status.success()
}

pub(crate) const PUT: &str = "-T /etc/hostname --max-time 12";
pub(crate) const GET: &str = "--connect-timeout 0.3 --max-time 12";
