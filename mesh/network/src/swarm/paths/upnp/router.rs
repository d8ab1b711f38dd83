//! The requests to the router.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use igd_next::{AddPortError, Gateway, PortMappingProtocol, SearchOptions};

use crate::swarm::paths::UpnpError;
use crate::swarm::paths::query::Port;

/// The router closes the port after this many seconds, so a board that is gone leaves nothing behind.
const LEASE_SECONDS: u32 = 1800;
/// How long a router may take to answer the search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);
/// How many external ports are tried, starting at the board's own port number. Other boards may have the first ones.
const PORTS_TRIED: u16 = 16;

/// The ports that the router would keep open forever. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Permanent(Arc<Mutex<Vec<(Gateway, PortMappingProtocol, u16)>>>);

impl Permanent {
    pub(super) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Asks the router to close these ports. Blocks.
    pub(super) fn close(&self) {
        let all = std::mem::take(&mut *self.all());
        for (router, protocol, outside) in all {
            if let Err(error) = router.remove_port(protocol, outside) {
                tracing::warn!(%error, port = outside, "the router keeps a forwarded port: remove it there");
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, Vec<(Gateway, PortMappingProtocol, u16)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the outside port that leads to all of `ports`. Blocks.
pub(super) fn forward(ip: IpAddr, ports: &[Port], permanent: &Permanent) -> Result<u16, UpnpError> {
    let mut search = SearchOptions::default();
    (search.bind_addr, search.timeout) = (SocketAddr::new(ip, 0), Some(SEARCH_TIMEOUT));
    let router = igd_next::search_gateway(search).map_err(|error| {
        tracing::debug!(%error, "no router answers UPnP");
        UpnpError::NoRouter
    })?;
    let first = ports.first().map_or(0, |port| port.number());
    for outside in first..first.saturating_add(PORTS_TRIED) {
        match ports.iter().try_for_each(|port| add(&router, outside, ip, *port, permanent)) {
            Ok(()) => return Ok(outside),
            Err(AddPortError::PortInUse) => {}
            Err(error) => {
                let message: String = error.to_string().escape_debug().take(200).collect();
                return Err(UpnpError::Refused(message));
            }
        }
    }
    Err(UpnpError::NoFreePort)
}

fn add(
    router: &Gateway,
    outside: u16,
    ip: IpAddr,
    port: Port,
    permanent: &Permanent,
) -> Result<(), AddPortError> {
    let protocol = match port {
        Port::Quic(_) => PortMappingProtocol::UDP,
        Port::Tcp(_) => PortMappingProtocol::TCP,
    };
    let inside = SocketAddr::new(ip, port.number());
    let add = |seconds| router.add_port(protocol, outside, inside, seconds, "Hedgerow");
    let (added, is_permanent) = match add(LEASE_SECONDS) {
        // Error 725, for example from MikroTik.
        Err(AddPortError::OnlyPermanentLeasesSupported) => (add(0), true),
        added => (added, false),
    };
    // After a restart of the router, the port can belong to another board.
    if matches!(added, Ok(()) | Err(AddPortError::PortInUse)) {
        permanent.all().retain(|(_, kind, port)| (*kind, *port) != (protocol, outside));
    }
    if added.is_ok() && is_permanent {
        permanent.all().push((router.clone(), protocol, outside));
    }
    added
}
