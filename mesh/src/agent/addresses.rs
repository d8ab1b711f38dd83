//! The order in which this board announces its addresses.
//!
//! A record holds at most [`ADDRESSES_MAX`] addresses, and a board may have many more. Docker alone adds one for each of
//! its networks, and these are the same on every board and lead nowhere. So the addresses that other boards can use come
//! first. The first one also becomes the host of a service in `hedgerow resolve`.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

use std::collections::BTreeMap;
use std::net::IpAddr;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::policy::paths::ip_in;
use hedgerow_core::trust::ticket::{ADDRESSES_MAX, Address};

/// How useful an address probably is to other boards; the best one comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[cfg_attr(target_os = "macos", expect(dead_code, reason = "routes are not read there"))]
enum Usefulness {
    /// The interface leads to other networks. If several do, the system prefers the lowest metric.
    DefaultRoute { metric: u32 },
    /// A network card.
    Card,
    /// A tunnel, a VLAN or another interface that may lead to other boards.
    Virtual,
    /// IPv6 replaces this address by a new one, usually within a day.
    Temporary,
    /// The interface connects containers or virtual machines inside this board.
    Inside,
    /// A floating address, which moves to other boards with its service. Or an address in the network of containers.
    None,
}

/// The addresses of this board's interfaces.
#[derive(Default, Debug)]
pub(super) struct Interfaces {
    known: BTreeMap<IpAddr, Usefulness>,
    /// Every address, with the length of its prefix.
    pub(super) networks: Vec<(IpAddr, u8)>,
    /// Whether the board has network cards, and none of them has a link.
    pub(super) lacks_carrier: bool,
}

impl Interfaces {
    /// The addresses worth announcing, the most useful ones first. Loopback only if there is nothing else.
    pub(super) fn reachable(&self, mut all: Vec<String>) -> List<Address, ADDRESSES_MAX> {
        let is_loopback = |text: &String| ip_in(text).is_some_and(|ip| ip.is_loopback());
        if !all.iter().all(is_loopback) {
            all.retain(|address| !is_loopback(address));
        }
        all.retain(|address| self.usefulness(address) != Usefulness::None);
        all.sort_by_cached_key(|address| (self.usefulness(address), address.clone()));
        List::capped(all.iter().map(|address| Text::capped(address)))
    }

    /// The most useful IPv4 address that has a broadcast address, with the length of its prefix.
    #[cfg(feature = "net")]
    pub(super) fn main_network(&self) -> Option<(std::net::Ipv4Addr, u8)> {
        let all = self.networks.iter().filter_map(|(ip, prefix)| match (ip, prefix) {
            (IpAddr::V4(own), 1..=30) if !own.is_loopback() => {
                Some((self.known.get(ip)?, *own, *prefix))
            }
            _ => None,
        });
        all.min().map(|(_, own, prefix)| (own, prefix))
    }

    fn usefulness(&self, address: &str) -> Usefulness {
        let known = ip_in(address).and_then(|ip| self.known.get(&ip));
        known.copied().unwrap_or(Usefulness::Virtual)
    }
}
