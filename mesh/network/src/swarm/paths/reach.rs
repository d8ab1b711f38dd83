//! Reachability: at which addresses members in other networks see this board, and whether they can connect to these
//! addresses.
//!
//! The check uses TCP. This board dials TCP from other ports than the one on which it listens, so no NAT has a mapping
//! that lets the check in by chance.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::policy::paths::{PathEvent, ip_in, is_private};
use hedgerow_core::trust::record::Reachability;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::time::Instant;

use super::query::{self, Port};
use super::upnp::Upnp;
use super::{JobResult, Nat, NetworkState, Plan, TickContext, UpnpError};

/// The maximum number of outside addresses that are checked.
const HOSTS_MAX: usize = 4;
/// The maximum number of addresses that a peer gets for a hole punch. libp2p dials eight at once.
const CANDIDATES_MAX: usize = 8;
/// The time between two checks. After a failure it is shorter at first.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// An open port counts as closed after this many failures in a row. The firewall of the checking member may cause one.
const FAILURES_MAX: u32 = 4;

/// A member in another network, and where it sees this board.
pub(super) type ObservedAddress = (NodeId, (IpAddr, Port));

/// The checks of this board.
#[derive(Default)]
pub(super) struct Reach {
    hosts: BTreeMap<IpAddr, Host>,
    upnp: Upnp,
    /// The best address of this board at the last tick.
    primary_address: Option<String>,
}

/// One address at which members see this board.
#[derive(Default)]
struct Host {
    open: Vec<Port>,
    failures: u32,
    checks: usize,
    is_checking: bool,
    /// The time of the next check. None: now.
    due: Option<Instant>,
    /// The highest number of members that were available for a check at one time.
    checkers: usize,
}

impl Reach {
    pub(super) fn tick(
        &mut self,
        cx: &mut TickContext<'_>,
        observed_addresses: &[ObservedAddress],
    ) {
        if self.primary_address.as_ref() != cx.plan.addresses.first() {
            self.primary_address = cx.plan.addresses.first().cloned();
            drop(self.close_ports());
            self.hosts.values_mut().for_each(|host| host.due = None);
            cx.notify(PathEvent::Changed);
        }
        let mut checkers: BTreeMap<IpAddr, Vec<NodeId>> = BTreeMap::new();
        for (peer, (ip, _)) in observed_addresses {
            checkers.entry(*ip).or_default().push(*peer);
        }
        // A board remains a relay while all members that use it are disconnected.
        self.hosts.retain(|ip, _| checkers.is_empty() || checkers.contains_key(ip));
        let mut ports = self.ports(cx.plan);
        if !ports.iter().all(|port| port.is_quic()) {
            ports.retain(|port| !port.is_quic());
        }
        for (ip, checkers) in checkers {
            if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(&ip) {
                continue;
            }
            let host = self.hosts.entry(ip).or_default();
            let has_new_checker = host.open.is_empty() && checkers.len().min(3) > host.checkers;
            if host.is_checking || (host.due > Some(cx.now) && !has_new_checker) {
                continue;
            }
            let checker = checkers[host.checks % checkers.len()];
            (host.is_checking, host.checks) = (true, host.checks + 1);
            host.checkers = host.checkers.max(checkers.len());
            let (hub, ports) = (cx.hub.clone(), ports.clone());
            let check =
                async move { JobResult::Checked(ip, query::check(&hub, checker, ports).await) };
            cx.jobs.spawn_boxed(check);
        }
        let is_behind_nat = |(ip, host): (&IpAddr, &Host)| {
            ip.is_ipv4() && !cx.plan.is_own(*ip) && host.failures > 0
        };
        let is_needed = self.hosts.iter().any(is_behind_nat);
        self.upnp.tick(cx, is_needed);
    }

    /// Begins to close the ports that the router would keep open forever. The future only waits for that.
    pub(super) fn close_ports(&mut self) -> impl Future<Output = ()> + use<> {
        std::mem::take(&mut self.upnp).close()
    }

    pub(super) fn on_checked(&mut self, ip: IpAddr, open: Option<Vec<Port>>) {
        let Some(host) = self.hosts.get_mut(&ip) else { return };
        let mut pause = Duration::from_secs(2 << host.failures.min(8)).min(CHECK_INTERVAL);
        match open {
            Some(open) if open.is_empty() => host.failures = host.failures.saturating_add(1),
            Some(open) => (host.open, host.failures, pause) = (open, 0, CHECK_INTERVAL),
            None => {}
        }
        if host.failures >= FAILURES_MAX {
            host.open.clear();
        }
        (host.is_checking, host.due) = (false, Some(Instant::now() + pause));
    }

    pub(super) fn on_mapped(&mut self, port: Result<u16, UpnpError>) {
        if port.is_ok() {
            self.hosts.values_mut().for_each(|host| host.due = None);
        }
        self.upnp.result = Some(port);
    }

    /// The addresses for a hole punch. Only QUIC can punch.
    pub(super) fn candidates(
        &self,
        plan: &Plan,
        observed_addresses: &[ObservedAddress],
    ) -> Vec<String> {
        // The observed port comes first: a NAT may have changed it. A forwarded port has its own number.
        let observed =
            observed_addresses.iter().map(|(_, at)| *at).filter(|(_, port)| port.is_quic());
        let own = plan.addresses.iter().filter_map(|it| ip_in(it)).filter(|ip| !is_private(*ip));
        let ports = self.ports(plan);
        let hosts = self.hosts.keys().copied().chain(own);
        let guessed = hosts.flat_map(|ip| ports.iter().map(move |port| (ip, *port)));
        let mut known = BTreeSet::new();
        let all = observed.take(CANDIDATES_MAX / 2).chain(guessed);
        let all = all.filter(|at| at.1.is_quic() && known.insert(*at));
        all.take(CANDIDATES_MAX).map(|(ip, port)| port.at(ip)).collect()
    }

    pub(super) fn seen(&self, plan: &Plan, observed_addresses: &[ObservedAddress]) -> NetworkState {
        let (ports, mut outside) = (self.ports(plan), Vec::new());
        for (ip, host) in &self.hosts {
            // Operators and UPnP forward a port for both transports.
            let is_open = |port: &&Port| host.open.iter().any(|it| it.number() == port.number());
            outside.extend(ports.iter().filter(is_open).map(|port| port.at(*ip)));
        }
        // All members in other networks may fail before a check has ended. Behind a NAT, the board is then cut off.
        let is_cut_off = |ip: &IpAddr| observed_addresses.is_empty() && !plan.is_own(*ip);
        let is_closed = self.hosts.iter().any(|(ip, host)| host.failures > 0 || is_cut_off(ip));
        let reachability = match (outside.is_empty(), is_closed) {
            _ if plan.settings.is_hub => Reachability::Public,
            (false, _) => Reachability::Public,
            (true, true) => Reachability::Private,
            (true, false) => Reachability::Unknown,
        };
        let observed: BTreeSet<_> = observed_addresses.iter().map(|(_, at)| *at).collect();
        let observed = observed.iter().take(HOSTS_MAX).map(|(ip, port)| port.at(*ip)).collect();
        let (nat, upnp) = (nat_of(plan, observed_addresses), self.upnp.result.clone());
        NetworkState { reachability, outside, observed, nat, upnp, ..NetworkState::default() }
    }

    /// The ports that may be open from outside.
    fn ports(&self, plan: &Plan) -> Vec<Port> {
        let mapped = self.upnp.result.iter().flatten();
        let mapped = mapped.flat_map(|number| [Port::Quic(*number), Port::Tcp(*number)]);
        let own = plan.addresses.iter().filter_map(|address| Port::of(address));
        mapped.chain(own).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn nat_of(plan: &Plan, observed_addresses: &[ObservedAddress]) -> Nat {
    let quic = || observed_addresses.iter().map(|(_, at)| at).filter(|(_, port)| port.is_quic());
    let mapped: Vec<_> = quic().filter(|(ip, _)| !plan.is_own(*ip)).collect();
    match mapped[..] {
        _ if observed_addresses.is_empty() => Nat::Unknown,
        [] if quic().next().is_none() => Nat::NoUdp,
        [] => Nat::None,
        [_] => Nat::Unknown,
        [first, ..] if mapped.iter().all(|at| *at == first) => Nat::OnePort,
        _ => Nat::Symmetric,
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    #[test]
    fn an_unchecked_board_behind_a_nat_is_private_when_no_member_is_left_to_check_it() {
        let (own, nat) = (IpAddr::from([198, 18, 1, 2]), IpAddr::from([203, 0, 113, 2]));
        let plan = Plan { networks: vec![(own, 24)], ..Plan::default() };
        let reachability = |ip, observed: &[ObservedAddress]| {
            let reach = Reach { hosts: [(ip, Host::default())].into(), ..Reach::default() };
            reach.seen(&plan, observed).reachability
        };
        let by_member = (PublicKey([1; 32]), (nat, Port::Quic(4711)));
        assert_eq!(reachability(nat, &[by_member]), Reachability::Unknown);
        assert_eq!(reachability(nat, &[]), Reachability::Private);
        assert_eq!(reachability(own, &[]), Reachability::Unknown);
    }
}
