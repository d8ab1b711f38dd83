//! The instances of one port, and the requests that wait for them.
//!
//! Each instance has `concurrency` slots. A slot that becomes free goes to the oldest request that can use it. So a
//! slot stays free only if no waiting request can use it, and a new request that takes a free slot does not jump the
//! queue.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::io::{PublishedView, Target};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::instance::{Instance, PoolCapacity};
use crate::publish::traffic::{Counters, Traffic};
use crate::publish::upstream::{Route, Upstream};
use crate::publish::{Choice as _, Picker, Place, tcp};

/// The default limit of concurrent requests from one board to one instance.
const CONCURRENCY: usize = 256;
/// This many requests may wait in a queue for each slot that they can use, within the two limits below.
const QUEUE_PER_SLOT: usize = 8;
const QUEUE_MIN: usize = 32;
/// Also the length of the queue while no instance serves.
const QUEUE_MAX: usize = 1024;
/// While this many requests wait in all queues of a port, no queue grows beyond [`QUEUE_MIN`].
const WAITING_MAX: usize = 2048;
/// The time between two checks of the pools.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A port without clients is dropped after this time, so that an idle board does no work for it.
const UNUSED_MAX: Duration = Duration::from_secs(60);

pub(super) struct Port {
    pub(super) upstream: Upstream,
    pub(super) picker: Picker,
    pub(super) pools: PoolCapacity,
    /// For the requests that got no instance.
    pub(super) counters: RefCell<Arc<Counters>>,
    /// False if the port is gone or does not speak HTTP.
    pub(super) is_open: Cell<bool>,
    /// The instances that take requests.
    instances: RefCell<Vec<Rc<Instance>>>,
    /// The ordinals of all instances, also of those that another board is taking over.
    ordinals: RefCell<Vec<u16>>,
    /// One queue for each shard that requests wait for, and one for requests without a shard. So a dead shard fills
    /// only its own queue.
    queues: RefCell<BTreeMap<Option<u16>, Queue>>,
    sequence: Cell<u64>,
}

type Queue = BTreeMap<QueueKey, (Selector, oneshot::Sender<Slot>)>;

/// The arrival time of a request, and a unique sequence number.
type QueueKey = (Instant, u64);

/// The instances that a request can use.
#[derive(Clone)]
pub(super) struct Selector {
    pub(super) shard: Option<u16>,
    /// The instances to which the request is connecting already.
    pub(super) except: Vec<Place>,
}

/// The right to send one request to an instance.
pub(super) struct Slot {
    pub(super) port: Rc<Port>,
    pub(super) instance: Rc<Instance>,
}

/// A place in the queue. It is given up when this is dropped.
struct Waiting<'a> {
    port: &'a Port,
    shard: Option<u16>,
    key: QueueKey,
    since: Instant,
    queued: &'a Cell<Duration>,
}

impl Selector {
    pub(super) fn of(shard: Option<u16>) -> Self {
        Self { shard, except: Vec::new() }
    }

    fn allows(&self, instance: &Rc<Instance>) -> bool {
        let place = instance.place();
        self.shard.map_or(!instance.has_zero_weight.get(), |it| it == place.0)
            && !self.except.contains(&place)
    }
}

impl Port {
    pub(super) fn open(upstream: Upstream, traffic: Traffic, pools: PoolCapacity) -> Rc<Self> {
        let port = Rc::new(Self {
            upstream: upstream.clone(),
            picker: upstream.picker(),
            pools,
            counters: RefCell::default(),
            is_open: Cell::new(true),
            instances: RefCell::default(),
            ordinals: RefCell::default(),
            queues: RefCell::default(),
            sequence: Cell::new(0),
        });
        let mut upstream = upstream;
        port.update(&mut upstream, &traffic);
        spawn_local(port.clone().watch_routes(upstream, traffic));
        port
    }

    async fn watch_routes(self: Rc<Self>, mut upstream: Upstream, traffic: Traffic) {
        let (mut sweep, mut used, mut sequence) = (interval(SWEEP_INTERVAL), Instant::now(), 0);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                changed = upstream.places.changed() => match changed {
                    Ok(()) => self.update(&mut upstream, &traffic),
                    Err(_board_ends) => return,
                },
                now = sweep.tick() => {
                    self.instances.borrow().iter().for_each(|it| it.close_old_links(now));
                    if Rc::strong_count(&self) > 1 || sequence != self.sequence.get() {
                        (used, sequence) = (now, self.sequence.get());
                    } else if now > used + UNUSED_MAX {
                        return;
                    }
                }
            }
        }
    }

    /// Updates the locations of the instances.
    fn update(self: &Rc<Self>, upstream: &mut Upstream, traffic: &Traffic) {
        let (routes, mut old) = (upstream.routes(), self.instances.take());
        let places = upstream.places.borrow().clone();
        let own: Vec<&PublishedView> =
            places.iter().filter(|it| upstream.to.includes(it)).collect();
        let has_weights = routes.iter().any(|it| !it.is_drained());
        let instances = routes.into_iter().map(|route| {
            let known = old.iter().position(|it| is_same(&it.route.borrow(), &route));
            let new = || Rc::new(Instance::new(route.clone()));
            let instance = known.map_or_else(new, |at| old.swap_remove(at));
            let http =
                own.iter().find(|it| route.port.is(it)).and_then(|it| it.scope.http.as_ref());
            let concurrency = http.map(|it| usize::from(it.concurrency)).filter(|it| *it > 0);
            instance.concurrency.set(concurrency.unwrap_or(CONCURRENCY));
            instance.counters.replace(traffic.counters(upstream, Some(&route)));
            instance.has_zero_weight.set(has_weights && route.is_drained());
            instance.route.replace(route);
            instance
        });
        self.instances.replace(instances.collect());
        old.iter().for_each(|it| it.withdraw(upstream));
        self.ordinals.replace(own.iter().map(|it| it.ordinal).collect());
        self.counters.replace(traffic.counters(upstream, None));
        self.is_open.set(super::is_http(upstream));
        self.serve_queue();
    }

    /// Whether the port has this shard, or, for None, any instance. The instance need not be serving now.
    pub(super) fn has(&self, shard: Option<u16>) -> bool {
        self.ordinals.borrow().iter().any(|it| shard.is_none_or(|shard| shard == *it))
    }

    /// Whether a request waits because of other requests, and not because no instance serves.
    pub(super) fn is_overloaded(&self, selector: &Selector) -> bool {
        let is_full = |it: &Rc<Instance>| it.requests.get() >= it.concurrency.get();
        self.instances.borrow().iter().any(|it| selector.allows(it) && is_full(it))
    }

    /// The sequence number for a new request.
    pub(super) fn next_sequence(&self) -> u64 {
        self.sequence.replace(self.sequence.get() + 1)
    }

    /// A free slot at the instance whose turn it is.
    pub(super) fn free_slot(self: &Rc<Self>, selector: &Selector) -> Option<Slot> {
        let instances = self.instances.borrow();
        let is_eligible = |it: &Rc<Instance>| it.is_free() && selector.allows(it);
        let mut chosen = instances.iter().position(is_eligible)?;
        if selector.shard.is_none() && instances.len() > 1 {
            // The picker must also see the full instances, or it would forget how slow they are.
            chosen = self.picker.choose(&instances, is_eligible)?;
        }
        Some(Slot::new(self, instances[chosen].clone()))
    }

    /// Waits for a slot, and adds the time to `queued`. None: the queue is full.
    pub(super) async fn slot(
        self: &Rc<Self>,
        selector: &Selector,
        key: QueueKey,
        queued: &Cell<Duration>,
    ) -> Option<Slot> {
        if let Some(slot) = self.free_slot(selector) {
            return Some(slot);
        }
        if !self.has_capacity(selector) {
            return None;
        }
        let ((sender, slot), shard) = (oneshot::channel(), selector.shard);
        self.queues.borrow_mut().entry(shard).or_default().insert(key, (selector.clone(), sender));
        let _waiting = Waiting { port: self, shard, key, since: Instant::now(), queued };
        slot.await.ok()
    }

    fn has_capacity(&self, selector: &Selector) -> bool {
        let queues = self.queues.borrow();
        let length = queues.get(&selector.shard).map_or(0, Queue::len);
        let waiting = || queues.values().map(Queue::len).sum::<usize>();
        length < QUEUE_MIN || length < self.queue_max(selector) && waiting() < WAITING_MAX
    }

    fn queue_max(&self, selector: &Selector) -> usize {
        if !self.is_overloaded(selector) {
            return QUEUE_MAX;
        }
        let (instances, all) = (self.instances.borrow(), Selector::of(selector.shard));
        let slots = instances.iter().filter(|it| all.allows(it)).map(|it| it.concurrency.get());
        (slots.sum::<usize>() * QUEUE_PER_SLOT).min(QUEUE_MAX)
    }

    /// Gives all free slots to waiting requests.
    fn serve_queue(self: &Rc<Self>) {
        while let Some((shard, key, slot)) = self.next_in_queue() {
            // This cannot fail: a request leaves the queue before it drops its receiver.
            let _ = self.leave_queue(shard, key).map(|sender| sender.send(slot));
        }
    }

    /// The oldest request of all queues that can use a free slot.
    fn next_in_queue(self: &Rc<Self>) -> Option<(Option<u16>, QueueKey, Slot)> {
        let (queues, instances) = (self.queues.borrow(), self.instances.borrow());
        let has_free_slot =
            |selector: &Selector| instances.iter().any(|it| it.is_free() && selector.allows(it));
        let (key, (selector, _)) = queues
            .iter()
            .filter(|(shard, _)| has_free_slot(&Selector::of(**shard)))
            .filter_map(|(_, queue)| {
                queue.iter().find(|(_, (selector, _))| has_free_slot(selector))
            })
            .min_by_key(|(key, _)| **key)?;
        Some((selector.shard, *key, self.free_slot(selector)?))
    }

    fn leave_queue(&self, shard: Option<u16>, key: QueueKey) -> Option<oneshot::Sender<Slot>> {
        let mut queues = self.queues.borrow_mut();
        let queue = queues.get_mut(&shard)?;
        let (_, sender) = queue.remove(&key)?;
        if queue.is_empty() {
            queues.remove(&shard);
        }
        Some(sender)
    }

    /// Records a failed attempt to connect to an instance. Waiting requests retry the instance after a pause.
    pub(super) fn backoff(self: &Rc<Self>, instance: &Rc<Instance>) {
        self.picker.skip(instance);
        instance.counters.borrow().failures.add(1);
        if instance.is_backing_off.replace(true) {
            return;
        }
        let pause =
            instance.backoff.replace((instance.backoff.get() * 2).min(tcp::RETRY_DELAY_MAX));
        let (port, instance) = (self.clone(), instance.clone());
        spawn_local(async move {
            sleep(pause).await;
            instance.is_backing_off.set(false);
            port.serve_queue();
        });
    }
}

fn is_same(one: &Route, other: &Route) -> bool {
    let Target { node, epoch, address, dial, .. } = &one.target;
    let now = &other.target;
    one.port == other.port
        && (node, epoch, address, dial) == (&now.node, &now.epoch, &now.address, &now.dial)
}

impl Slot {
    fn new(port: &Rc<Port>, instance: Rc<Instance>) -> Self {
        instance.requests.set(instance.requests.get() + 1);
        Self { port: port.clone(), instance }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.instance.requests.set(self.instance.requests.get() - 1);
        self.port.serve_queue();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.port.leave_queue(self.shard, self.key);
        self.queued.set(self.queued.get() + self.since.elapsed());
    }
}
