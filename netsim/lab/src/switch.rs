//! The internet of the lab: one thread that carries IPv4 packets between sites, with delay, loss and rate.
//!
//! It runs in user space, because many kernels lack `netem`. A packet waits for the uplink of its sender, travels
//! for the delay, and waits for the downlink of its receiver. A full queue drops the newest packet.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The connection of a site to the switch. The default is perfect.
#[derive(Clone, Copy, Default, Debug)]
pub struct Link {
    /// The time that a packet of this site travels to any other site.
    pub delay: Duration,
    /// The share of the packets of this site that are lost, from 0 to 1.
    pub loss: f64,
    /// Bits a second, in each direction.
    pub rate: Option<u64>,
}

impl Link {
    /// 25 ms a hop, so a round trip takes 50 ms.
    pub const WAN: Self = Self { delay: Duration::from_millis(25), loss: 0.0, rate: None };
}

/// The thread ends soon after this value is dropped.
pub(crate) struct Switch(Arc<Mutex<State>>);

struct State {
    ports: Vec<Port>,
    /// By due time, then by arrival.
    packets: BTreeMap<(Instant, u64), Packet>,
    arrivals: u64,
    random: ChaCha8Rng,
}

struct Port {
    device: Arc<OwnedFd>,
    link: Link,
    is_isolated: bool,
    up: Queue,
    down: Queue,
}

struct Packet {
    to: usize,
    has_passed_downlink: bool,
    bytes: Vec<u8>,
}

/// The time at which a link has sent everything that waits.
#[derive(Default)]
struct Queue(Option<Instant>);

/// The outer address of the router at a port.
pub(crate) fn router_address(port: u8) -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, port + 1)
}

/// The first three bytes of the addresses of public hosts at a port.
pub(crate) fn public_network(port: u8) -> [u8; 3] {
    [198, 18, port + 1]
}

fn destination(packet: &[u8]) -> Option<usize> {
    match (packet.first()? >> 4, packet.get(16..20)?) {
        (4, [203, 0, 113, site] | [198, 18, site, _]) => usize::from(*site).checked_sub(1),
        _ => None,
    }
}

impl Switch {
    pub(crate) fn start() -> Result<Self> {
        let random = ChaCha8Rng::seed_from_u64(0);
        let state = State { ports: Vec::new(), packets: BTreeMap::new(), arrivals: 0, random };
        let state = Arc::new(Mutex::new(state));
        let weak = Arc::downgrade(&state);
        std::thread::Builder::new().name("switch".into()).spawn(move || run(&weak))?;
        Ok(Self(state))
    }

    /// Returns the number of the new port.
    pub(crate) fn plug(&self, device: OwnedFd, link: Link) -> Result<u8> {
        let ports = &mut lock(&self.0).ports;
        ensure!(ports.len() < PORTS_MAX, "a lab has at most {PORTS_MAX} sites");
        let (up, down) = Default::default();
        ports.push(Port { device: Arc::new(device), link, is_isolated: false, up, down });
        Ok(u8::try_from(ports.len() - 1)?)
    }

    pub(crate) fn set_link(&self, port: u8, link: Link) {
        lock(&self.0).ports[usize::from(port)].link = link;
    }

    pub(crate) fn partition(&self, apart: &[u8]) {
        for (port, number) in lock(&self.0).ports.iter_mut().zip(0..) {
            port.is_isolated = apart.contains(&number);
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn run(state: &Weak<Mutex<State>>) {
    // A real network does not slow down when the boards are busy. Without the priority, delays are less exact.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), -10);
    let mut buffer = [0; 2048];
    while let Some(state) = state.upgrade() {
        let wait = Timespec::try_from(lock(&state).deliver(Instant::now())).unwrap_or_default();
        let devices: Vec<_> = lock(&state).ports.iter().map(|port| port.device.clone()).collect();
        let mut polled: Vec<_> = devices.iter().map(|it| PollFd::new(it, PollFlags::IN)).collect();
        let _ = poll(&mut polled, Some(&wait));
        for (from, device) in polled.iter().enumerate().filter(|(_, it)| !it.revents().is_empty()) {
            for _ in 0..BURST_MAX {
                let Ok(length) = rustix::io::read(device, &mut buffer) else { break };
                lock(&state).accept(Instant::now(), from, &buffer[..length]);
            }
        }
    }
}

impl State {
    fn accept(&mut self, now: Instant, from: usize, bytes: &[u8]) {
        let is_isolated = self.ports[from].is_isolated;
        // A packet to the sender's own site is dropped: these NATs do no hairpinning.
        let is_reached = |to: &usize| {
            *to != from && self.ports.get(*to).is_some_and(|it| it.is_isolated == is_isolated)
        };
        let Some(to) = destination(bytes).filter(is_reached) else { return };
        let Port { link, up, .. } = &mut self.ports[from];
        let Some(sent) = up.pass(now, link.rate, bytes.len()) else { return };
        let is_lost = f64::from(self.random.next_u32()) / 2_f64.powi(32) < link.loss;
        if !is_lost && self.packets.len() < PACKETS_MAX {
            self.arrivals += 1;
            let packet = Packet { to, has_passed_downlink: false, bytes: bytes.to_vec() };
            self.packets.insert((sent + link.delay, self.arrivals), packet);
        }
    }

    /// Moves the packets that are due, and returns the time until the next call.
    fn deliver(&mut self, now: Instant) -> Duration {
        while let Some(first) = self.packets.first_entry() {
            let (due, arrival) = *first.key();
            if due > now {
                return (due - now).min(SLEEP_MAX);
            }
            let packet = first.remove();
            let port = &mut self.ports[packet.to];
            if packet.has_passed_downlink || port.link.rate.is_none() {
                // A failure is one more lost packet.
                let _ = rustix::io::write(&port.device, &packet.bytes);
            } else if let Some(due) = port.down.pass(due, port.link.rate, packet.bytes.len()) {
                self.packets.insert((due, arrival), Packet { has_passed_downlink: true, ..packet });
            }
        }
        SLEEP_MAX
    }
}

impl Queue {
    /// The time at which the packet has passed. None if the queue is full.
    fn pass(&mut self, now: Instant, rate: Option<u64>, bytes: usize) -> Option<Instant> {
        let Some(rate) = rate else { return Some(now) };
        let start = self.0.map_or(now, |free| free.max(now));
        if start - now > QUEUE_MAX {
            return None;
        }
        self.0 =
            Some(start + Duration::from_nanos((bytes as u64 * 8_000_000_000).checked_div(rate)?));
        self.0
    }
}

const PORTS_MAX: usize = 250;
/// The buffer of a link with a rate. It is large, so a sender without pacing delays all others.
const QUEUE_MAX: Duration = Duration::from_millis(250);
/// About 100 MB.
const PACKETS_MAX: usize = 65_536;
/// The packets of one port before the next port has its turn.
const BURST_MAX: usize = 64;
/// The thread notices a new port, and the end of the lab, within this time.
const SLEEP_MAX: Duration = Duration::from_millis(20);
