//! Traffic metrics of the published ports. They are counted on the board at which a client arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_core::interface::io::PublishedView;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::upstream::{Places, Route, Upstream, service_of};

/// The upper bounds of the buckets of latency, microseconds. They are the same on all boards, so histograms can be added.
pub const LATENCY_BOUNDS_US: [u64; 24] = [
    250, 500, 1_000, 2_000, 3_500, 5_000, 7_500, 10_000, 15_000, 25_000, 35_000, 50_000, 60_000,
    75_000, 100_000, 150_000, 250_000, 350_000, 500_000, 750_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// The counters of one port of one instance, since the agent started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct PortTraffic {
    /// The service.
    pub service: String,
    /// The instance, such as `web.1`. Empty for clients that were assigned to no instance.
    pub instance: String,
    /// The name of the port.
    pub port: String,
    /// Whether the port has `protocol = "http"`. Only then are requests counted.
    pub is_http: bool,
    /// TCP connections and UDP sessions.
    pub connections: u64,
    /// Connections that did not reach an instance. For HTTP: failed attempts to connect to this one.
    pub failures: u64,
    /// HTTP requests by the class of their status, from 1xx to 5xx.
    pub requests: [u64; 5],
    /// Requests that got 503 because of overload. They also count as 5xx.
    pub rejected: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
    /// A histogram of the time until the response header: a count for each bound, not cumulative, and one for all
    /// slower requests. Empty unless the port uses HTTP.
    pub latency: Vec<u64>,
    /// The sum of those times, microseconds.
    pub latency_sum_us: u64,
    /// The part of that sum in which requests waited in the queue.
    pub queue_sum_us: u64,
}

/// The counters of all published ports. The default counts nothing. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Traffic {
    places: Option<watch::Receiver<Places>>,
    /// Adding an entry removes the entries of ports that are gone, so the map stays bounded.
    entries: Arc<Mutex<Entries>>,
}

type Entries = BTreeMap<Key, Arc<Counters>>;

/// The service, the instance (empty: none) and the name of the port.
type Key = (String, String, String);

impl Traffic {
    pub(super) fn of_ports(places: watch::Receiver<Places>) -> Self {
        Self { places: Some(places), entries: Arc::default() }
    }

    /// The counters for the clients of an instance. Without a route: the counters for clients that reached no instance.
    pub(super) fn counters(&self, upstream: &Upstream, route: Option<&Route>) -> Arc<Counters> {
        let (mut entries, places) = self.lock();
        let place =
            places.iter().find(|it| route.map_or(upstream.to.includes(it), |to| to.port.is(it)));
        let Some(place) = place else { return Arc::default() };
        let key = key(place, route.is_some());
        if !entries.contains_key(&key) {
            prune(&mut entries, &places);
        }
        entries.entry(key).or_default().clone()
    }

    /// An entry for each port, and one for each instance that has had clients or could have had requests.
    pub(super) fn read(&self) -> Vec<PortTraffic> {
        let (mut entries, places) = self.lock();
        prune(&mut entries, &places);
        let mut http = BTreeSet::new();
        for place in places.iter() {
            entries.entry(key(place, false)).or_default();
            if place.scope.http.is_some() {
                http.extend([key(place, false), key(place, true)]);
            }
        }
        entries.iter().map(|(key, counters)| counters.read(key, http.contains(key))).collect()
    }

    /// The list of ports is read under the lock, because pruning with an older list would remove the entry of a new
    /// port.
    fn lock(&self) -> (MutexGuard<'_, Entries>, Places) {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        (entries, self.places.as_ref().map(|it| it.borrow().clone()).unwrap_or_default())
    }
}

fn key(place: &PublishedView, has_instance: bool) -> Key {
    let instance = if has_instance { place.service.clone() } else { String::new() };
    (service_of(&place.service, place.ordinal).to_owned(), instance, place.name.clone())
}

fn prune(entries: &mut Entries, places: &Places) {
    let present: BTreeSet<Key> =
        places.iter().flat_map(|it| [key(it, false), key(it, true)]).collect();
    entries.retain(|key, _| present.contains(key));
}

/// A number that only grows.
#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Relaxed);
    }

    #[cfg(feature = "services")]
    fn add_time(&self, time: std::time::Duration) {
        self.0.fetch_add(u64::try_from(time.as_micros()).unwrap_or_default(), Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The live form of a [`PortTraffic`].
#[derive(Default)]
pub(super) struct Counters {
    pub(super) connections: Counter,
    pub(super) failures: Counter,
    pub(super) rejected: Counter,
    pub(super) bytes_in: Counter,
    pub(super) bytes_out: Counter,
    requests: [Counter; 5],
    latency: [Counter; LATENCY_BOUNDS_US.len() + 1],
    latency_sum_us: Counter,
    queue_sum_us: Counter,
}

impl Counters {
    /// Counts a client that got no instance.
    pub(super) fn add_failed_client(&self) {
        self.connections.add(1);
        self.failures.add(1);
    }

    /// Counts a response. A status above 599 counts as 5xx.
    #[cfg(feature = "services")]
    pub(super) fn add_request(
        &self,
        status: u16,
        latency: std::time::Duration,
        queued: std::time::Duration,
    ) {
        self.requests[usize::from(status / 100).clamp(1, 5) - 1].add(1);
        let micros = latency.as_micros();
        self.latency[LATENCY_BOUNDS_US.partition_point(|it| u128::from(*it) < micros)].add(1);
        self.latency_sum_us.add_time(latency);
        if !queued.is_zero() {
            self.queue_sum_us.add_time(queued);
        }
    }

    fn read(&self, key: &Key, is_http: bool) -> PortTraffic {
        let (service, instance, port) = key.clone();
        PortTraffic {
            service,
            instance,
            port,
            is_http,
            connections: self.connections.get(),
            failures: self.failures.get(),
            requests: self.requests.each_ref().map(Counter::get),
            rejected: self.rejected.get(),
            bytes_in: self.bytes_in.get(),
            bytes_out: self.bytes_out.get(),
            latency: self.latency.iter().filter(|_| is_http).map(Counter::get).collect(),
            latency_sum_us: self.latency_sum_us.get(),
            queue_sum_us: self.queue_sum_us.get(),
        }
    }
}
