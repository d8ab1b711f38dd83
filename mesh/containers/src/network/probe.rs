//! Tests whether containers can reach other computers. The test needs no other computer.
//!
//! ```text
//! a namespace in the place of a router ──▶ board ──▶ a namespace in the place of the LAN
//! ```

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use super::{Namespace, links, sysctl, uplink};

/// In the range for network tests (RFC 2544), next to the addresses of the routers' veth pairs.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 18, 128, 0);
const OUTSIDE_PAIRS: u32 = 1 << 14;
const ETHERNET_MTU: u32 = 1500;
/// Allows for one retransmission, which TCP sends after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Why no connection was made.
#[derive(Debug, thiserror::Error)]
pub enum EgressError {
    /// The test itself is not possible.
    #[error("cannot make the networks for a test: {0}")]
    Setup(#[from] io::Error),
    /// The board has dropped or refused the connection.
    #[error("a test connection through this board has failed ({0})")]
    Closed(#[source] io::Error),
}

/// Makes a veth pair between two new namespaces, which end at once.
pub(crate) fn probe_veth() -> io::Result<()> {
    let (one, other) = (Namespace::new()?, Namespace::new()?);
    one.enter(|| links::add_veth(("one", 0), None, ("other", 0), &other, ETHERNET_MTU))
}

/// Makes one TCP connection through the board. The veth pairs of the test are removed afterwards.
///
/// # Errors
/// The board does not forward or does not masquerade the connection.
pub fn probe_egress() -> Result<(), EgressError> {
    let (id, routes) = (std::process::id(), links::Routes::read()?);
    let (inside, outside) = (Namespace::new()?, Namespace::new()?);
    uplink(&id.to_string(), &inside, &routes)?;

    let first = OUTSIDE.to_bits() + id % OUTSIDE_PAIRS * 2;
    let (near, far, name) = (first.into(), (first + 1).into(), format!("hedgerow{id:x}"));
    links::add_veth((&name, 0), None, (&name, 0), &outside, routes.mtu)?;
    sysctl(&[&format!("ipv6/conf/{name}/disable_ipv6")], "1");
    let connect = |own, other| {
        let veth = links::index(&name)?;
        links::address(veth, own, 32)?;
        links::up(veth)?;
        links::route_to(other, veth)
    };
    connect(near, far)?;
    // The outside namespace has a route only to the board, so the listener can answer only if the board masquerades.
    let listener = outside.enter(|| {
        connect(far, near)?;
        TcpListener::bind((far, 0))
    })?;
    let target = listener.local_addr()?;
    let connected = inside.enter(|| {
        // If a routing rule of the board sends the packet elsewhere, the low TTL stops the packet at the next router.
        sysctl(&["ipv4/ip_default_ttl"], "2");
        Ok(TcpStream::connect_timeout(&target, CONNECT_TIMEOUT))
    })?;
    connected.map(drop).map_err(EgressError::Closed)
}
