//! UPnP: asks the router to forward a port to this board.
//!
//! The board asks only after a member has seen it behind a NAT and could not connect. So a mesh on one computer or in one
//! network sends nothing. The port counts as open only after the next check: there may be a second NAT.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hedgerow_core::policy::paths::ip_in;
use igd_next::{AddPortError, Gateway, PortMappingProtocol, SearchOptions};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::talk::Port;
use super::{Done, Turn};

/// The router closes the port after so many seconds, so a board that is gone leaves nothing behind.
const LEASE_SECONDS: u32 = 1800;
/// The time between two requests. A router that has restarted has forgotten the port.
const RENEWAL: Duration = Duration::from_secs(600);
/// How long a router may take to answer the search.
const SEARCH_MAX: Duration = Duration::from_secs(4);
/// The outside ports that are tried, from the board's own number upwards. Other boards may have the first ones.
const PORTS_TRIED: u16 = 16;

/// The requests of this board in its present network.
#[derive(Default)]
pub(super) struct Upnp {
    /// The outside port, or why there is none.
    pub(super) result: Option<Result<u16, String>>,
    due: Option<Instant>,
}

impl Upnp {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>, is_needed: bool) {
        let is_wanted = is_needed || matches!(self.result, Some(Ok(_)));
        if !turn.plan.settings.upnp || !is_wanted || self.due > Some(turn.now) {
            return;
        }
        let all = || turn.plan.addresses.iter().filter_map(|it| ip_in(it).zip(Port::of(it)));
        let is_lan = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_private());
        let Some(ip) = all().map(|(ip, _)| ip).find(is_lan) else { return };
        let first = |quic| all().find(|it| it.0 == ip && it.1.is_quic() == quic).map(|it| it.1);
        let ports: Vec<Port> = [true, false].into_iter().filter_map(first).collect();
        self.due = Some(turn.now + RENEWAL);
        let (tell, told) = oneshot::channel();
        // A thread of its own: the runtime would wait for a silent router before it ends.
        let thread = std::thread::Builder::new().name("upnp".into());
        let _told_below = thread.spawn(move || tell.send(forward(ip, &ports)));
        turn.jobs.spawn(async move {
            Done::Mapped(told.await.unwrap_or_else(|_| Err("the request was not made".into())))
        });
    }
}

/// Returns the outside port that leads to all of `ports`. Blocks.
fn forward(ip: IpAddr, ports: &[Port]) -> Result<u16, String> {
    let (bind_addr, timeout) = (SocketAddr::new(ip, 0), Some(SEARCH_MAX));
    let search = SearchOptions { bind_addr, timeout, ..SearchOptions::default() };
    let router = igd_next::search_gateway(search).map_err(|error| {
        tracing::debug!(%error, "no router answers UPnP");
        "no router answers"
    })?;
    let first = ports.first().map_or(0, |port| port.number());
    for outside in first..first.saturating_add(PORTS_TRIED) {
        match ports.iter().try_for_each(|port| add(&router, outside, ip, *port)) {
            Ok(()) => return Ok(outside),
            Err(AddPortError::PortInUse) => {}
            Err(error) => {
                let said: String = error.to_string().escape_debug().take(200).collect();
                return Err(format!("the router refuses: {said}"));
            }
        }
    }
    Err("the router has no free port".into())
}

fn add(router: &Gateway, outside: u16, ip: IpAddr, port: Port) -> Result<(), AddPortError> {
    let protocol = match port {
        Port::Quic(_) => PortMappingProtocol::UDP,
        Port::Tcp(_) => PortMappingProtocol::TCP,
    };
    let inside = SocketAddr::new(ip, port.number());
    router.add_port(protocol, outside, inside, LEASE_SECONDS, "Hedgerow")
}
