//! Addresses with a DNS name, such as `/dns/home.example.org/tcp/4711`.
//!
//! A name is looked up before each dial, so a board with a dynamic address is found again, and all other code sees only IP addresses.
//! The system does the lookup. libp2p's resolver reads its servers once, and a board may start before it has a network.

use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};

use futures::future::join_all;
use hedgerow_sys::threads::SpawnThread as _;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::sync::oneshot;

use super::DIAL_ADDRESSES_MAX;

/// The maximum number of IP addresses of one name and one family that are dialled.
const IPS_MAX: usize = 2;

pub(super) fn has_name(address: &Multiaddr) -> bool {
    name_in(address).is_some()
}

/// Replaces the DNS names in these addresses by IP addresses. Fails with the reason if no address is found.
pub(super) async fn resolve(addresses: &[Multiaddr]) -> Result<Vec<Multiaddr>, String> {
    let mut names: Vec<String> = addresses.iter().filter_map(name_in).collect();
    names.sort();
    names.dedup();
    let (mut found, mut failure) = (Vec::new(), "its name has no such address".to_owned());
    for (name, ips) in names.iter().zip(join_all(names.iter().cloned().map(lookup_ips)).await) {
        let own = addresses.iter().filter(|it| name_in(it).as_ref() == Some(name));
        match ips {
            Ok(ips) => found.extend(own.flat_map(|address| with_ips(address, &ips))),
            Err(error) => failure = format!("{name}: {error}"),
        }
    }
    found.truncate(DIAL_ADDRESSES_MAX);
    if found.is_empty() { Err(failure) } else { Ok(found) }
}

fn name_in(address: &Multiaddr) -> Option<String> {
    match address.iter().next()? {
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => Some(name.into()),
        _ => None,
    }
}

/// A copy of `address` for each IP address whose family matches its `/dns`, `/dns4` or `/dns6`.
fn with_ips(address: &Multiaddr, ips: &[IpAddr]) -> Vec<Multiaddr> {
    let first = address.iter().next();
    let v4 = ips.iter().filter(|ip| ip.is_ipv4() && !matches!(first, Some(Protocol::Dns6(_))));
    let v6 = ips.iter().filter(|ip| ip.is_ipv6() && !matches!(first, Some(Protocol::Dns4(_))));
    let all = v4.take(IPS_MAX).chain(v6.take(IPS_MAX));
    all.filter_map(|ip| address.replace(0, |_| Some((*ip).into()))).collect()
}

/// A lookup cannot be cancelled. It runs on its own thread, because a runtime shutdown would wait for a blocking thread
/// of tokio.
async fn lookup_ips(name: String) -> io::Result<Vec<IpAddr>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("lookup".to_owned()).spawn_boxed(move || {
        let ips = (&*name, 0).to_socket_addrs().map(|all| all.map(|it| it.ip()).collect());
        let _sent_or_closed = sender.send(ips);
    })?;
    receiver.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gives_a_few_addresses_of_its_family() {
        let ips =
            ["192.0.2.1", "2001:db8::1", "192.0.2.2", "192.0.2.3"].map(|it| it.parse().unwrap());
        let found = |address: &str| -> Vec<String> {
            with_ips(&address.parse().unwrap(), &ips).iter().map(ToString::to_string).collect()
        };
        assert_eq!(found("/dns6/hub/udp/1/quic-v1"), ["/ip6/2001:db8::1/udp/1/quic-v1"]);
        assert_eq!(found("/dns4/hub/tcp/1"), ["/ip4/192.0.2.1/tcp/1", "/ip4/192.0.2.2/tcp/1"]);
        assert_eq!(found("/dns/hub/tcp/1").len(), 3);
    }
}
