//! Drops the packets for a version on trial that listens in the network of its board: at a fixed port, at a floating address,
//! or with the host network.
//!
//! The barrier has gaps. It needs root and nftables, it learns of an undeclared port only when that is open, and loopback
//! stays open for health checks. So the writes of such a trial are set aside if it fails.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Digest16;
use hedgerow_shim::{process, sockets};
use rustix::process::Pid;

use crate::runtime::backend::Job;

/// The kernel opens the ports after this time, so that a dead agent leaves none closed.
const LIFETIME_S: u64 = 15;
const RENEW_AFTER: Duration = Duration::from_secs(4);
/// The most ports that are closed for one service.
const PORTS_MAX: usize = 1024;

/// A protocol, as nftables names it, and a port.
type Port = (&'static str, u16);

pub(super) struct Barrier {
    folder: PathBuf,
    /// False: the service has a network of its own, and clients do not know its ports on the board.
    is_needed: bool,
    fixed: BTreeSet<Port>,
    /// The ports that are closed, and since when.
    closed: Option<(BTreeSet<Port>, Instant)>,
    has_warned: bool,
    /// Whether a client may have come through a gap.
    pub(super) was_reachable: bool,
}

impl Barrier {
    /// Closes the fixed ports of a service that is about to start.
    pub(super) fn close(job: &Job) -> Self {
        let fixed = job.spec.ports.iter().map(|it| it.port);
        let fixed = fixed.filter(|port| *port != 0 && !process::is_taken(*port));
        let fixed: BTreeSet<Port> = fixed.flat_map(|it| [("tcp", it), ("udp", it)]).collect();
        let is_on_board =
            job.spec.containers().is_none_or(|all| all.containers.iter().any(|it| it.host_network));
        let mut barrier = Self {
            folder: job.folder.clone(),
            is_needed: is_on_board || !fixed.is_empty(),
            was_reachable: !fixed.is_empty(),
            fixed,
            closed: None,
            has_warned: false,
        };
        barrier.renew(None);
        barrier
    }

    /// Keeps the ports closed, and adds those that the service below this shim has opened. Call it repeatedly.
    pub(super) fn renew(&mut self, shim: Option<Pid>) {
        let open = shim.filter(|_| self.is_needed).map_or(Some(Vec::new()), sockets::owned_by);
        self.was_reachable |= open.as_ref().is_none_or(|open| !open.is_empty());
        let open = open.into_iter().flatten().filter(|it| !it.is_loopback).take(PORTS_MAX);
        let mut ports = self.fixed.clone();
        ports.extend(open.map(|it| (if it.is_tcp { "tcp" } else { "udp" }, it.port)));
        let is_current = self.closed.as_ref().is_some_and(|(closed, since)| {
            ports.is_subset(closed) && since.elapsed() < RENEW_AFTER
        });
        if !is_current && !ports.is_empty() {
            self.replace(&self.rules(&ports));
            self.closed = Some((ports, Instant::now()));
        }
    }

    pub(super) fn open(&mut self) {
        if self.closed.take().is_some() {
            self.replace("");
        }
    }

    /// A client of TCP repeats a packet that is dropped, so it waits as it does at a published port. Multicast passes,
    /// because the board and other programs share those ports, such as that of mDNS.
    fn rules(&self, ports: &BTreeSet<Port>) -> String {
        let element =
            |(protocol, port): &Port| format!("{protocol} . {port} timeout {LIFETIME_S}s");
        let elements = ports.iter().map(element).collect::<Vec<_>>().join(", ");
        let own =
            own_address(&self.folder).map(|ip| format!("ip saddr {ip} accept")).unwrap_or_default();
        format!(
            "{} {{
                set closed {{ type inet_proto . inet_service; flags timeout; elements = {{ {elements} }}; }}
                chain input {{
                    type filter hook input priority 0
                    iif lo accept
                    {own}
                    meta pkttype != multicast ct direction original meta l4proto . th dport @closed drop
                }}
            }}",
            self.table()
        )
    }

    /// Several boards can share one computer, so the name comes from the folder.
    fn table(&self) -> String {
        let folder = self.folder.as_os_str().as_encoded_bytes();
        format!("table inet hedgerow_trial_{}", Digest16::of(folder))
    }

    fn replace(&mut self, rules: &str) {
        // Only a table that exists can be deleted.
        let script = format!("add {0}\ndelete {0}\n{rules}", self.table());
        if let Err(why) = apply(&script)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            let folder = self.folder.display();
            tracing::warn!("clients can reach the version on trial in {folder}: {why}");
        }
    }
}

/// The address from which the service's other containers reach the board.
#[cfg(feature = "containers")]
fn own_address(service: &Path) -> Option<Ipv4Addr> {
    hedgerow_containers::reports::Reports::of(service).address()
}

#[cfg(not(feature = "containers"))]
fn own_address(_: &Path) -> Option<Ipv4Addr> {
    None
}

#[cfg(feature = "containers")]
fn apply(script: &str) -> Result<(), String> {
    crate::runtime::firewall::apply(script)
}

#[cfg(not(feature = "containers"))]
fn apply(_: &str) -> Result<(), String> {
    Err("this program is built without firewall rules".to_owned())
}
