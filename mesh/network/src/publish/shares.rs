//! Divides the capacity of a board among its clients, so that no service, port or source can use all of it.
//!
//! A TCP connection must not be cut, so [`Connections`] keeps some capacity free: an owner gets a permit only while it
//! holds less than a multiple of the free permits (the *dynamic thresholds* of Choudhury and Hahne, 1998). A UDP client
//! never signals its end, so [`Sessions`] evicts a session of the busiest owner.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot};

use super::udp::LastUse;

/// The multiples for a service, for one of its ports, and for one source at that port. Alone, they can hold 89 %,
/// 86 % and 80 % of the permits.
const MULTIPLES: [usize; 3] = [8, 6, 4];

/// For whom a client counts: the keys of a service, of its port, and of the source at that port.
#[derive(Clone, Copy)]
pub(super) struct Owner([u64; 3]);

impl Owner {
    /// A source is an IPv4 address, or an IPv6 network of 64 bits.
    pub(super) fn new(service: &str, port: impl Hash, client: Option<IpAddr>) -> Self {
        static KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let source = client.map(|ip| match ip.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip @ IpAddr::V4(_) => ip,
        });
        let service = KEYS.hash_one(service);
        let port = KEYS.hash_one((service, port));
        Self([service, port, KEYS.hash_one((port, source))])
    }
}

/// The permits for TCP connections.
pub(super) struct Connections {
    counts: Mutex<Counts>,
    released: Notify,
}

struct Counts {
    free: usize,
    held: HashMap<u64, usize>,
}

impl Counts {
    fn of(&self, owner: Owner) -> [usize; 3] {
        owner.0.map(|key| self.held.get(&key).copied().unwrap_or(0))
    }
}

/// One connection. Dropping the permit returns it.
pub(super) struct Permit(Arc<Connections>, Owner);

impl Connections {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        let counts = Mutex::new(Counts { free: capacity, held: HashMap::new() });
        Arc::new(Self { counts, released: Notify::new() })
    }

    /// None: the owner has its full share.
    pub(super) fn try_acquire(self: &Arc<Self>, owner: Owner) -> Option<Permit> {
        let mut counts = lock(&self.counts);
        let mut levels = counts.of(owner).into_iter().zip(MULTIPLES);
        levels.all(|(held, multiple)| held < multiple * counts.free).then(|| {
            counts.free -= 1;
            for key in owner.0 {
                *counts.held.entry(key).or_default() += 1;
            }
            Permit(self.clone(), owner)
        })
    }

    /// Waits until the owner has less than its share.
    pub(super) async fn acquire(self: &Arc<Self>, owner: Owner) -> Permit {
        loop {
            let released = self.released.notified();
            match self.try_acquire(owner) {
                Some(permit) => return permit,
                None => released.await,
            }
        }
    }

    /// For the first client in the queue of a port. None: its source has most connections of the port, and must not
    /// let the other sources wait.
    pub(super) async fn acquire_in_queue(self: &Arc<Self>, owner: Owner) -> Option<Permit> {
        if let Some(permit) = self.try_acquire(owner) {
            return Some(permit);
        }
        let [_, port, source] = lock(&self.counts).of(owner);
        if 2 * source > port { None } else { Some(self.acquire(owner).await) }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Self(connections, owner) = self;
        let mut counts = lock(&connections.counts);
        counts.free += 1;
        for (key, held) in owner.0.into_iter().zip(counts.of(*owner)) {
            match held {
                0 | 1 => counts.held.remove(&key),
                _ => counts.held.insert(key, held - 1),
            };
        }
        drop(counts);
        connections.released.notify_waiters();
    }
}

/// The sessions of UDP clients.
pub(super) struct Sessions {
    capacity: usize,
    all: Mutex<Vec<Session>>,
}

struct Session {
    owner: Owner,
    last_use: LastUse,
    /// Dropping the sender ends the session.
    alive: oneshot::Sender<()>,
}

impl Sessions {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, all: Mutex::default() }
    }

    /// Counts a session until the result is dropped. The result resolves when the session is evicted.
    pub(super) fn register(&self, owner: Owner, last_use: &LastUse) -> oneshot::Receiver<()> {
        let mut all = lock(&self.all);
        all.retain(|it| !it.alive.is_closed());
        if all.len() >= self.capacity
            && let Some(at) = next_to_evict(&all)
        {
            all.swap_remove(at);
        }
        let (alive, evicted) = oneshot::channel();
        all.push(Session { owner, last_use: last_use.clone(), alive });
        evicted
    }
}

/// The session that was idle longest at the busiest port of the busiest service. Sources of datagrams can be forged,
/// so they do not count.
fn next_to_evict(all: &[Session]) -> Option<usize> {
    let mut candidates: Vec<usize> = (0..all.len()).collect();
    #[expect(clippy::needless_range_loop, reason = "it indexes the owner of each session")]
    for level in 0..2 {
        let key = |at: &usize| all[*at].owner.0[level];
        candidates.sort_unstable_by_key(key);
        let owners = candidates.chunk_by(|a, b| key(a) == key(b));
        candidates = owners.max_by_key(|it| it.len())?.to_vec();
    }
    candidates.into_iter().min_by_key(|at| all[*at].last_use.get())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_source_a_port_and_a_service_each_leave_permits_for_the_others() {
        let pool = Connections::new(100);
        let owner =
            |service, port: u8, host| Owner::new(service, port, Some([10, 0, 0, host].into()));
        let fill = |owner: &dyn Fn(u8) -> Owner| {
            Vec::from_iter((0..200).filter_map(|number| pool.try_acquire(owner(number))))
        };
        let held = [
            fill(&|_| owner("web", 80, 1)),
            fill(&|host| owner("web", 80, host)),
            fill(&|port| owner("web", port, 1)),
            fill(&|_| owner("mail", 25, 1)),
        ];
        assert_eq!(held.each_ref().map(Vec::len), [80, 6, 3, 9]);

        assert!(matches!(pool.acquire_in_queue(owner("web", 80, 1)).now_or_never(), Some(None)));
        let mut waiting = Box::pin(pool.acquire_in_queue(owner("web", 80, 2)));
        assert!((&mut waiting).now_or_never().is_none());
        drop(held);
        assert!(matches!(waiting.now_or_never(), Some(Some(_))));
        assert!(lock(&pool.counts).held.is_empty());
    }

    #[test]
    fn a_busy_port_evicts_only_its_own_sessions() {
        let sessions = Sessions::new(8);
        let open = |service| sessions.register(Owner::new(service, 0, None), &LastUse::default());
        let early = open("vpn");
        let mut queries = Vec::from_iter((0..50).map(|_| open("dns")));
        let late = open("vpn");
        queries.retain_mut(|it| it.now_or_never().is_none());
        assert_eq!((queries.len(), early.now_or_never(), late.now_or_never()), (6, None, None));
    }
}
