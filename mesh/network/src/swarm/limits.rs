//! Limits on the work and the memory that other computers can cause. `docs/design/security.md` lists them.
//!
//! Anyone can generate keys, so unadmitted peers are counted by their [`Source`]. Members are counted by their key.

mod backoff;
mod guard;
mod handshakes;
mod rate_limiter;

use std::net::{IpAddr, Ipv6Addr};

pub(super) use backoff::Backoff;
pub(super) use guard::guard;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
pub(super) use rate_limiter::{BAN, RateLimiter, Traffic, Verdict};

use crate::bucket::{Bucket, Rate};

/// An IPv4 address, or an IPv6 network of 64 bits. All relayed connections are one source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Source(Option<IpAddr>);

impl Source {
    pub(super) fn of(address: &Multiaddr) -> Self {
        Self(match address.iter().next() {
            Some(Protocol::Ip4(ip)) => Some(ip.into()),
            Some(Protocol::Ip6(ip)) => Some(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
            _ => None,
        })
    }

    /// The first item of the source that has the most items.
    pub(super) fn first_of_busiest<T>(items: &[(Self, T)]) -> Option<usize> {
        (0..items.len()).rev().max_by_key(|at| items[*at].0.count_in(items))
    }

    fn count_in<T>(self, items: &[(Self, T)]) -> usize {
        items.iter().filter(|(source, _)| *source == self).count()
    }
}
