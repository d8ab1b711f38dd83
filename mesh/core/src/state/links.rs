//! Links: which peers are connected, which should be, and at which addresses they are.
//!
//! Other parts say to which peers they want a link. This table asks the driver to connect, waits longer after
//! each failure, and closes links that nobody has wanted for a while. A link is *usable* once the peer has
//! passed `hello`. The table also keeps addresses that are in no record, for example from a ticket or from
//! mDNS.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use super::members::Members;
use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::Effect;
use crate::policy::paths::ip_in;
use crate::trust::ticket::{ADDRESSES_MAX, Address};

/// The most peers in the table: connected, wanted, or remembered after a failure.
pub const PEERS_MAX: usize = 512;
/// The most nodes whose addresses are kept besides their records.
pub const BOOK_MAX: usize = 64;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// A dial counts as failed after this time, if the driver does not answer.
const DIAL_MAX: Duration = Duration::from_secs(30);
/// A link that nobody wants stays open for this long, since the other side may want it.
const LINGER: Duration = Duration::from_secs(30);

/// The table of links.
#[derive(Default, Debug)]
pub struct Links {
    peers: BTreeMap<NodeId, Link>,
    book: BTreeMap<NodeId, List<Address, ADDRESSES_MAX>>,
}

/// One peer.
#[derive(Debug)]
pub struct Link {
    phase: Phase,
    /// When this phase began.
    since: Time,
    /// The rings want this link all the time.
    is_permanent: bool,
    /// Another part wants this link until then.
    requested_until: Time,
    /// An open link stays open until then, since the other side may want it. This is no reason to dial.
    linger_until: Time,
    retry_at: Time,
    failures: u32,
    /// The last error, for people.
    pub last_error: Option<String>,
    /// The address of the peer in the present or last connection, for people.
    pub address: Option<Address>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Idle,
    Dialling,
    Connected,
    Admitted,
    /// The driver was asked to close the link. If it is wanted again, it is dialled after it has closed.
    Closing {
        /// Whether the link was usable.
        was_usable: bool,
    },
}

impl Link {
    fn new(now: Time) -> Self {
        Self {
            phase: Phase::Idle,
            since: now,
            is_permanent: false,
            requested_until: Time::default(),
            linger_until: Time::default(),
            retry_at: now,
            failures: 0,
            last_error: None,
            address: None,
        }
    }

    fn wanted(&self, now: Time) -> bool {
        self.is_permanent || now < self.requested_until
    }

    fn open(&self) -> bool {
        matches!(self.phase, Phase::Connected | Phase::Admitted | Phase::Closing { .. })
    }
}

impl Links {
    /// Whether `peer` has passed `hello` and can be sent anything.
    pub fn is_usable(&self, peer: &NodeId) -> bool {
        self.peers.get(peer).is_some_and(|link| link.phase == Phase::Admitted)
    }

    /// Whether the last connection to `peer` has stayed inside this computer.
    pub(crate) fn is_local(&self, peer: &NodeId) -> bool {
        let address = self.peers.get(peer).and_then(|link| link.address.as_ref());
        address.and_then(|address| ip_in(address)).is_some_and(|ip| ip.is_loopback())
    }

    /// Whether this node has asked for a connection to `peer` and does not have it yet.
    pub fn is_dialling(&self, peer: &NodeId) -> bool {
        self.peers.get(peer).is_some_and(|link| link.phase == Phase::Dialling)
    }

    /// Whether the last dial of `peer` has failed.
    pub(crate) fn is_unreachable(&self, peer: &NodeId) -> bool {
        self.peers.get(peer).is_some_and(|link| link.phase != Phase::Admitted && link.failures > 0)
    }

    /// The peers that have passed `hello`.
    pub fn usable(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.iter().filter(|(_, link)| link.phase == Phase::Admitted).map(|(peer, _)| peer)
    }

    /// For how long the oldest usable link has been usable.
    pub(crate) fn oldest_age(&self, now: Time) -> Option<Duration> {
        let usable = self.peers.values().filter(|link| link.phase == Phase::Admitted);
        usable.map(|link| now.since(link.since)).max()
    }

    /// The peers with a connection, whether they have passed `hello` or not.
    pub fn connected(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, link)| link.open()).map(|(peer, _)| *peer).collect()
    }

    /// The link to one peer.
    pub fn get(&self, peer: &NodeId) -> Option<&Link> {
        self.peers.get(peer)
    }

    /// Asks for a link to `peer` until `until`.
    pub fn want_until(&mut self, peer: NodeId, until: Time, now: Time) {
        if let Some(link) = self.entry(peer, now) {
            link.requested_until = link.requested_until.max(until);
        }
    }

    /// Keeps an open link to `peer` open for a while longer. This is no reason to dial.
    pub fn keep_open(&mut self, peer: &NodeId, now: Time) {
        if let Some(link) = self.peers.get_mut(peer).filter(|link| link.phase == Phase::Admitted) {
            link.linger_until = now + LINGER;
        }
    }

    /// Ends the pauses after failed dials. The longer pause after a refusal stays.
    pub fn retry_now(&mut self, now: Time) {
        let has_failed = |link: &Link| link.failures > 0 && link.retry_at < now + RETRY_MAX * 2;
        for link in self.peers.values_mut().filter(|link| has_failed(link)) {
            (link.retry_at, link.failures) = (link.retry_at.min(now), 0);
        }
    }

    /// Ends the pause after a failed dial of one peer. The longer pause after a refusal stays.
    pub(crate) fn retry_peer_now(&mut self, peer: &NodeId, now: Time) {
        if let Some(link) = self.peers.get_mut(peer)
            && link.failures > 0
            && link.retry_at < link.since + RETRY_MAX * 2
        {
            link.retry_at = link.retry_at.min(now);
        }
    }

    /// For tests: until when a part other than the rings wants a link to `peer`.
    #[cfg(test)]
    pub(crate) fn requested_until(&self, peer: &NodeId) -> Time {
        self.peers.get(peer).map_or(Time::default(), |link| link.requested_until)
    }

    /// Asks for links to exactly these peers, all the time. Links that were asked for by
    /// [`Links::want_until`] stay.
    pub fn want_standing(&mut self, wanted: &BTreeSet<NodeId>, now: Time) {
        for (peer, link) in &mut self.peers {
            let is_permanent = wanted.contains(peer);
            if link.is_permanent && !is_permanent {
                link.linger_until = now + LINGER;
            }
            link.is_permanent = is_permanent;
        }
        for peer in wanted {
            if let Some(link) = self.entry(*peer, now) {
                link.is_permanent = true;
            }
        }
    }

    /// Remembers an address of a node, whether it is a member or not.
    pub fn learn(&mut self, node: NodeId, address: &Address) {
        if !self.book.contains_key(&node) && self.book.len() >= BOOK_MAX {
            // A stranger may answer with another key each time. So nodes to which nobody wants a link are
            // evicted.
            let idle = self.book.keys().find(|known| !self.peers.contains_key(*known)).copied();
            let Some(idle) = idle else { return };
            self.book.remove(&idle);
        }
        let addresses = self.book.entry(node).or_default();
        let others = addresses.iter().filter(|known| *known != address).cloned();
        *addresses = List::capped([address.clone()].into_iter().chain(others));
    }

    /// The transport has a connection to `peer`.
    pub fn on_connected(&mut self, peer: NodeId, address: &Address, now: Time) {
        if let Some(link) = self.entry(peer, now)
            && !link.open()
        {
            link.address = Some(address.clone());
            link.phase = Phase::Connected;
            link.since = now;
            link.linger_until = now + LINGER;
        }
    }

    /// `peer` has passed `hello`.
    pub fn on_admitted(&mut self, peer: NodeId, now: Time) {
        if let Some(link) = self.peers.get_mut(&peer) {
            link.phase = Phase::Admitted;
            link.since = now;
            link.failures = 0;
            link.last_error = None;
        }
    }

    /// The transport has lost its connection to `peer`. Returns whether the link was usable.
    pub fn on_disconnected(&mut self, peer: &NodeId, why: String, now: Time) -> bool {
        let Some(link) = self.peers.get_mut(peer) else { return false };
        let was_usable =
            matches!(link.phase, Phase::Admitted | Phase::Closing { was_usable: true });
        link.phase = Phase::Idle;
        link.since = now;
        link.retry_at = link.retry_at.max(now + RETRY_MIN / 4);
        link.last_error = Some(why);
        was_usable
    }

    /// A dial failed, or the other side refused this node. The next attempt comes later each time.
    pub fn on_failure(&mut self, peer: &NodeId, why: String, now: Time, rng: &mut ChaCha8Rng) {
        let Some(link) = self.peers.get_mut(peer) else { return };
        if link.phase == Phase::Dialling {
            link.phase = Phase::Idle;
            link.since = now;
        }
        let backoff = RETRY_MAX.min(RETRY_MIN * 2_u32.saturating_pow(link.failures.min(8)));
        link.failures = link.failures.saturating_add(1);
        link.retry_at = now + backoff + jitter(backoff, rng.next_u32());
        link.last_error = Some(why);
    }

    /// Does not dial `peer` before `until`. The link is still wanted.
    pub fn put_off(&mut self, peer: &NodeId, until: Time) {
        if let Some(link) = self.peers.get_mut(peer) {
            link.retry_at = until;
        }
    }

    /// Does not dial `peer` before `until`. The link is no longer wanted.
    pub fn block_dials(&mut self, peer: &NodeId, until: Time) {
        if let Some(link) = self.peers.get_mut(peer) {
            link.is_permanent = false;
            (link.requested_until, link.linger_until) = (Time::default(), Time::default());
            link.retry_at = until;
        }
    }

    /// The released name of [`Self::block_dials`].
    #[doc(hidden)]
    pub fn shun(&mut self, peer: &NodeId, until: Time) {
        self.block_dials(peer, until);
    }

    /// Dials, closes and forgets links that are due.
    pub fn handle_timeout(&mut self, now: Time, members: &Members, out: &mut Effects) {
        let book = &self.book;
        self.peers.retain(|peer, link| {
            if link.phase == Phase::Dialling && now >= link.since + DIAL_MAX {
                link.phase = Phase::Idle;
                link.retry_at = now + RETRY_MAX;
            }
            if let Phase::Closing { .. } = link.phase {
                // The driver confirms with `Disconnected`, so it is not asked again at once.
                if now >= link.since + LINGER {
                    out.push(Effect::Disconnect { peer: *peer });
                    link.since = now;
                }
                return true;
            }
            if link.wanted(now) {
                if link.phase == Phase::Idle && now >= link.retry_at {
                    let addresses = addresses_of(peer, book, members);
                    link.phase = Phase::Dialling;
                    link.since = now;
                    out.push(Effect::Connect { peer: *peer, addresses });
                }
                return true;
            }
            if link.open() && now < link.linger_until {
                return true;
            }
            if link.open() {
                out.push(Effect::Disconnect { peer: *peer });
                link.phase = Phase::Closing { was_usable: link.phase == Phase::Admitted };
                link.since = now;
                return true;
            }
            link.phase == Phase::Dialling || now < link.retry_at
        });
    }

    /// The time of the next dial, close or removal.
    pub fn poll_timeout(&self) -> Option<Timeout> {
        self.peers
            .values()
            .map(|link| match link.phase {
                Phase::Idle if link.is_permanent => link.retry_at,
                Phase::Idle if link.retry_at < link.requested_until => link.retry_at,
                Phase::Idle => link.retry_at.max(link.requested_until),
                Phase::Dialling => link.since + DIAL_MAX,
                Phase::Closing { .. } => link.since + LINGER,
                Phase::Connected | Phase::Admitted if link.is_permanent => Time::NEVER,
                Phase::Connected | Phase::Admitted => link.requested_until.max(link.linger_until),
            })
            .filter(|at| *at != Time::NEVER)
            .min()
            .map(|at| Timeout { at, reason: "links" })
    }

    fn entry(&mut self, peer: NodeId, now: Time) -> Option<&mut Link> {
        if !self.peers.contains_key(&peer) && self.peers.len() >= PEERS_MAX {
            // Refused strangers are remembered for a while. They must not take the place of other peers.
            let idle = |link: &Link| link.phase == Phase::Idle && !link.is_permanent;
            let forgettable = self.peers.iter().filter(|(_, link)| idle(link));
            let oldest = *forgettable.min_by_key(|(_, link)| link.since)?.0;
            self.peers.remove(&oldest);
        }
        Some(self.peers.entry(peer).or_insert_with(|| Link::new(now)))
    }
}

fn addresses_of(
    peer: &NodeId,
    book: &BTreeMap<NodeId, List<Address, ADDRESSES_MAX>>,
    members: &Members,
) -> List<Address, ADDRESSES_MAX> {
    let record = members.get(peer).map(|member| &member.record.addresses);
    interleave(record.into_iter().flatten(), book.get(peer).into_iter().flatten())
}

/// The addresses of both lists, alternating. If a board has moved, one list is outdated, and must not displace the
/// other list.
fn interleave<'a>(
    mut record: impl Iterator<Item = &'a Address>,
    mut book: impl Iterator<Item = &'a Address>,
) -> List<Address, ADDRESSES_MAX> {
    let mut addresses: Vec<Address> = Vec::new();
    for _ in 0..ADDRESSES_MAX {
        for address in [record.next(), book.next()].into_iter().flatten() {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
    }
    List::capped(addresses)
}

/// A random delay of up to a quarter of `base`, so that boards that failed together do not retry together.
fn jitter(base: Duration, random: u32) -> Duration {
    base / 4 / 256 * (random >> 24)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::base::id::Keypair;

    fn node(nr: u16) -> NodeId {
        let mut seed = [1; 32];
        seed[..2].copy_from_slice(&nr.to_le_bytes());
        Keypair::from_seed(&seed).public()
    }

    #[test]
    fn a_link_that_nobody_wants_is_closed_once_and_stays_closed() {
        let (peer, at) = (node(1), Text::capped("/ip4/192.0.2.1/tcp/4711"));
        let (mut links, members) = (Links::default(), Members::default());
        let mut effects = Effects::default();
        let mut step = |links: &mut Links, now| {
            links.handle_timeout(now, &members, &mut effects);
            effects.drain().collect::<Vec<_>>()
        };
        let start = Time(1);
        links.on_connected(peer, &at, start);
        links.on_admitted(peer, start);
        assert_eq!(step(&mut links, start + LINGER - Duration::from_secs(1)), []);
        let later = start + LINGER;
        assert_eq!(step(&mut links, later), [Effect::Disconnect { peer }]);
        assert!(!links.is_usable(&peer));
        assert!(links.on_disconnected(&peer, "closed".to_owned(), later), "the link was usable");
        for seconds in 0..120 {
            assert_eq!(step(&mut links, later + Duration::from_secs(seconds)), []);
        }
        assert!(links.get(&peer).is_none(), "the peer is forgotten");
        assert_eq!(links.poll_timeout(), None);
    }

    /// Clocks differ, so one side closes first. The other side must not dial again because of that.
    #[test]
    fn a_link_that_the_other_side_closed_is_not_dialled_if_nobody_wants_it() {
        let (peer, at) = (node(1), Text::capped("/ip4/192.0.2.1/tcp/4711"));
        let (mut links, members) = (Links::default(), Members::default());
        let mut effects = Effects::default();
        links.on_connected(peer, &at, Time(1));
        links.on_admitted(peer, Time(1));
        let closed = Time(1) + LINGER - RETRY_MIN;
        links.on_disconnected(&peer, "closed".to_owned(), closed);
        links.handle_timeout(closed + RETRY_MIN / 2, &members, &mut effects);
        assert_eq!(effects.as_slice(), []);
    }

    #[test]
    fn a_link_that_is_wanted_while_it_closes_is_dialled_after_it_has_closed() {
        let (peer, at, start) = (node(1), Text::capped("/ip4/192.0.2.1/tcp/4711"), Time(1));
        let (mut links, members) = (Links::default(), Members::default());
        let mut effects = Effects::default();
        links.on_connected(peer, &at, start);
        let now = start + LINGER;
        links.handle_timeout(now, &members, &mut effects);
        links.want_standing(&BTreeSet::from([peer]), now);
        links.handle_timeout(now, &members, &mut effects);
        assert_eq!(effects.as_slice(), [Effect::Disconnect { peer }]);
        assert!(
            !links.on_disconnected(&peer, "closed".to_owned(), now),
            "the link was never usable"
        );
        links.handle_timeout(now + RETRY_MIN, &members, &mut effects);
        assert!(matches!(effects.as_slice(), [_, Effect::Connect { .. }]));
    }

    #[test]
    fn a_board_that_has_moved_is_also_dialled_where_it_was_seen_last() {
        let at = |host| Text::capped(&format!("/ip4/192.0.2.{host}/tcp/4711"));
        let old: Vec<Address> = (0..ADDRESSES_MAX).map(at).collect();
        let seen = [at(1), at(100)];
        let dialled = interleave(old.iter(), seen.iter());
        assert_eq!(dialled.len(), ADDRESSES_MAX);
        assert!(dialled.contains(&at(0)) && dialled.contains(&at(100)), "{dialled:?}");
    }

    #[test]
    fn unwanted_nodes_are_evicted_from_the_address_book_and_wanted_ones_stay() {
        let (now, at) = (Time(1), Text::capped("/ip4/192.0.2.1/tcp/4711"));
        let mut links = Links::default();
        let wanted: Vec<NodeId> = (0..BOOK_MAX as u16 / 2).map(node).collect();
        for node in &wanted {
            links.learn(*node, &at);
            links.want_until(*node, now + RETRY_MAX, now);
        }
        let newest = node(500);
        (200..=500).for_each(|nr| links.learn(node(nr), &at));
        assert_eq!(links.book.len(), BOOK_MAX);
        assert!(wanted.iter().chain([&newest]).all(|node| links.book.contains_key(node)));
    }

    #[test]
    fn a_peer_that_was_put_off_is_dialled_later_if_it_is_still_wanted() {
        let (members, peer) = (Members::default(), node(1));
        let (mut links, mut effects) = (Links::default(), Effects::default());
        links.want_standing(&BTreeSet::from([peer]), Time(1));
        let later = Time(1) + RETRY_MAX;
        links.put_off(&peer, later);
        links.handle_timeout(later - RETRY_MIN, &members, &mut effects);
        assert_eq!(effects.as_slice(), []);
        links.handle_timeout(later, &members, &mut effects);
        assert!(matches!(effects.as_slice(), [Effect::Connect { .. }]));
    }

    #[test]
    fn refused_strangers_do_not_keep_other_boards_out() {
        let (now, at) = (Time(1), Text::capped("/ip4/192.0.2.1/tcp/4711"));
        let mut links = Links::default();
        let member = node(0);
        links.want_standing(&BTreeSet::from([member]), now);
        for nr in 1..=2 * PEERS_MAX as u16 {
            links.on_connected(node(nr), &at, now);
            links.block_dials(&node(nr), now + Duration::from_secs(60));
            links.on_disconnected(&node(nr), "refused".to_owned(), now);
        }
        assert_eq!(links.peers.len(), PEERS_MAX);
        assert!(links.get(&member).is_some(), "a peer that the rings want is not forgotten");
        let honest = node(u16::MAX);
        links.on_connected(honest, &at, now);
        links.on_admitted(honest, now);
        assert!(links.is_usable(&honest));
    }
}
