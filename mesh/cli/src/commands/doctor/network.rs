//! The network as this board sees it: its addresses, its ports, its firewall. Nothing is sent to other computers.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener, UdpSocket};

use hedgerow::net::faults::{as_root, examine_forwarding};
use rustix::process::geteuid;

use super::services::has;
use super::{Board, Finding};

/// The name prefixes of interfaces that lead only to local containers and virtual machines.
const VIRTUAL_INTERFACES: [&str; 6] = ["docker", "br-", "veth", "virbr", "lxc", "hedge-"];

/// Whether other boards can reach this one.
pub(super) fn addresses(board: &Board) -> Vec<Finding> {
    let is_loopback = |address: &String| ["/127.", "/::1/"].iter().any(|own| address.contains(own));
    if !board.listens.is_empty() && board.listens.iter().all(is_loopback) {
        let text = "the board listens only for this computer, so boards elsewhere cannot reach it";
        return vec![Finding::weak(text)];
    }
    let all = match if_addrs::get_if_addrs() {
        Ok(all) => all,
        Err(error) => {
            return vec![Finding::weak(format!("the system does not report them: {error}"))];
        }
    };
    let is_external = |it: &&if_addrs::Interface| {
        !it.is_loopback()
            && !it.is_link_local()
            && !VIRTUAL_INTERFACES.iter().any(|name| it.name.starts_with(name))
    };
    let out: Vec<String> =
        all.iter().filter(is_external).map(|it| format!("{} ({})", it.ip(), it.name)).collect();
    vec![match out.is_empty() {
        false => Finding::ok(format!("other boards can try {}", out.join(", "))),
        true => Finding::missing("this board has none for other boards: it is in no network")
            .with_fix("ip address"),
    }]
}

/// Whether the board can listen where its settings say. A running board holds these ports itself.
pub(super) fn ports(board: &Board) -> Vec<Finding> {
    if board.agent.is_ok() {
        return vec![match board.listens.is_empty() {
            false => Finding::ok(format!("the board listens on {}", board.listens.join(", "))),
            true => Finding::missing("the board listens nowhere: look at its log"),
        }];
    }
    let Ok(settings) = &board.settings else { return Vec::new() };
    let tried: Vec<Finding> =
        settings.listen.iter().filter_map(|address| bind_problem(address)).collect();
    match tried.is_empty() {
        false => tried,
        true => {
            vec![Finding::ok(format!("the board can listen on {}", settings.listen.join(", ")))]
        }
    }
}

/// Tries to bind a listen address, and returns the problem. Addresses that are neither UDP nor TCP are left for `up` to
/// check.
fn bind_problem(address: &str) -> Option<Finding> {
    let mut parts = address.split('/').skip(2);
    let (ip, kind, port) = (parts.next()?, parts.next()?, parts.next()?);
    let at: (IpAddr, u16) = (ip.parse().ok()?, port.parse().ok()?);
    let error = match kind {
        "udp" => UdpSocket::bind(at).map(drop),
        "tcp" => TcpListener::bind(at).map(drop),
        _ => return None,
    }
    .err()?;
    let text = format!("the board cannot listen on {address}: {error}");
    Some(match error.kind() {
        ErrorKind::AddrInUse => {
            let flags = if kind == "udp" { "-lunp" } else { "-ltnp" };
            let text = format!(
                "{text}. End the program that this command names, or change `listen` in hedgerow.toml"
            );
            Finding::missing(text).with_fix(as_root(&format!("ss {flags} 'sport = :{port}'")))
        }
        // A board without IPv6 listens on IPv4 alone.
        _ if at.0.is_ipv6() => Finding::ok(text),
        _ => Finding::missing(text),
    })
}

/// Ubuntu comes with `ufw`. Its rules can be read only by root.
pub(super) fn firewall(board: &Board) -> Vec<Finding> {
    let on = fs::read_to_string("/etc/ufw/ufw.conf")
        .is_ok_and(|text| text.lines().any(|line| line.trim() == "ENABLED=yes"));
    let port = board
        .settings
        .as_ref()
        .ok()
        .and_then(|settings| settings.listen.first()?.split('/').nth(4).map(str::to_owned));
    let Some(port) = port.filter(|_| on) else { return Vec::new() };
    match fs::read_to_string("/etc/ufw/user.rules") {
        Ok(rules) if rules.contains(&format!("--dport {port} ")) => {
            vec![Finding::ok(format!("ufw lets port {port} through"))]
        }
        known => {
            let may = if known.is_ok() { "blocks" } else { "may block" };
            let text = format!("ufw {may} port {port}, on which other boards reach this one");
            vec![Finding::weak(text).with_fix(as_root(&format!("ufw allow {port}")))]
        }
    }
}

/// Whether containers reach other computers. Only root can read the rules, and make networks for a test.
pub(super) fn forwarding(_: &Board) -> Vec<Finding> {
    if !geteuid().is_root() || !has("runc") || !has("nft") {
        return Vec::new();
    }
    vec![examine_forwarding().map_or_else(Finding::fault, Finding::ok)]
}
