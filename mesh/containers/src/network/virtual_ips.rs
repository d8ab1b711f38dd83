//! Virtual IPs: the addresses under which the containers know the members of other instances.
//!
//! A virtual IP is stable while the supervisor runs, wherever its member runs. So a program may cache the address. The
//! address is derived from a hash, so a container whose memory is restored on another board finds the same address,
//! unless two hashes collide.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use hedgerow_core::service::networks::hash;

use super::Layout;

/// The maximum number of virtual IPs of one router.
const VIRTUAL_IPS_MAX: usize = 4096;

/// A member of another instance, in one network.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Peer {
    pub(crate) network: String,
    pub(crate) instance: String,
    pub(crate) member: String,
}

impl Peer {
    pub(crate) fn new(network: &str, instance: &str, member: &str) -> Self {
        Self {
            network: network.to_owned(),
            instance: instance.to_owned(),
            member: member.to_owned(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct VirtualIps {
    addresses: BTreeMap<Peer, Ipv4Addr>,
    peers: BTreeMap<Ipv4Addr, Peer>,
}

impl VirtualIps {
    /// The virtual IP of a peer. A new address is passed to `announce` first.
    pub(super) fn address(
        &mut self,
        layout: &Layout,
        peer: &Peer,
        announce: impl FnOnce(Ipv4Addr) -> io::Result<()>,
    ) -> io::Result<Ipv4Addr> {
        if let Some(ip) = self.addresses.get(peer) {
            return Ok(*ip);
        }
        let net = layout.nets.iter().find(|net| net.name == peer.network);
        let subnet = net.ok_or(io::ErrorKind::NetworkUnreachable)?.subnet;
        let (first, count) = (
            u32::from(subnet.network()) + 1,
            u32::from(subnet.hostmask()).saturating_sub(1).max(1),
        );
        let start = u32::from_le_bytes(hash(&[&peer.instance, &peer.member])) % count;
        let mut all = (start..count).chain(0..start).map(|host| Ipv4Addr::from(first + host));
        let free = all.find(|ip| !layout.is_taken(*ip) && !self.peers.contains_key(ip));
        let full = || io::Error::other(format!("network {} has no free address", peer.network));
        let ip = free.filter(|_| self.peers.len() < VIRTUAL_IPS_MAX).ok_or_else(full)?;
        announce(ip)?;
        self.addresses.insert(peer.clone(), ip);
        self.peers.insert(ip, peer.clone());
        Ok(ip)
    }

    pub(super) fn peer_at(&self, ip: Ipv4Addr) -> Option<Peer> {
        self.peers.get(&ip).cloned()
    }
}
