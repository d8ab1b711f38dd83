//! The measurements of topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::{interval, sleep};

use crate::rounds::{Figures, cpu_us};

const DURATION: Duration = Duration::from_millis(500);
/// After this time without any arrival, the missing messages count as lost.
const SILENCE: Duration = Duration::from_secs(3);
/// The time for subscriptions to spread. It includes a heartbeat of gossipsub, which builds its mesh.
const SETTLE: Duration = Duration::from_millis(1200);
const SLOW_MESSAGES: usize = 40;
const SLOW_INTERVAL: Duration = Duration::from_millis(50);
const BURST_MESSAGES: usize = 200;
const DEATHS: usize = 10;
/// The messages around the deaths, one in each [`SLOW_INTERVAL`]. The nodes die after a quarter of them.
const DEATH_MESSAGES: usize = 200;
/// As [`SILENCE`], for messages that come only after a death was noticed.
const REPAIR_SILENCE: Duration = Duration::from_secs(15);

/// Connected nodes with one topic. The first one publishes.
pub trait Nodes: Sized {
    /// How many messages the publisher may be ahead of the slowest subscriber.
    const AHEAD_MAX: usize;

    async fn start(nodes: usize) -> Result<Self>;
    /// All other nodes subscribe.
    async fn subscribe(&mut self) -> Result<Counts>;
    async fn publish(&self, message: String) -> Result<()>;
    /// Ends the last nodes without a shutdown.
    fn kill_last(&mut self, count: usize);
}

/// How many messages each subscriber has heard.
pub struct Counts(pub Vec<Arc<AtomicUsize>>);

impl Counts {
    fn each(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|it| it.load(Relaxed))
    }

    fn least(&self) -> usize {
        self.each().min().unwrap_or(0)
    }

    fn lost(&self, sent: usize) -> f64 {
        self.each().map(|heard| sent as f64 - heard as f64).sum()
    }

    /// Waits until all have heard that many messages, or for silence. Returns the time of the last arrival.
    async fn reach(&self, count: usize) -> Instant {
        self.reach_unless_silent(count, SILENCE).await
    }

    async fn reach_unless_silent(&self, count: usize, silence: Duration) -> Instant {
        let (mut last, mut known) = (Instant::now(), 0);
        while self.least() < count && last.elapsed() < silence {
            sleep(Duration::from_millis(1)).await;
            let total = self.each().sum();
            if total > known {
                (last, known) = (Instant::now(), total);
            }
        }
        last
    }
}

pub async fn rate<N: Nodes>(nodes: usize) -> Result<Figures> {
    let (mut nodes, mut figures) = (N::start(nodes).await?, Vec::new());
    let counts = nodes.subscribe().await?;
    for (bytes, pause) in [(100, SETTLE), (1000, SETTLE / 4)] {
        sleep(pause).await;
        figures.extend(flood(&nodes, &counts, bytes).await?);
    }
    Ok(figures)
}

pub async fn traffic<N: Nodes>(nodes: usize) -> Result<Figures> {
    let mut nodes = N::start(nodes).await?;
    sleep(SETTLE).await;
    let unheard = kilobytes_each(Some(&nodes)).await?;
    let idle = kilobytes_each::<N>(None).await?;
    let counts = nodes.subscribe().await?;
    sleep(SETTLE).await;
    let heard = kilobytes_each(Some(&nodes)).await?;
    counts.reach(SLOW_MESSAGES).await;
    Ok(vec![
        ("kB for 1 kB to all".into(), heard - idle),
        ("kB for 1 kB to nobody".into(), unheard - idle),
        ("idle kB, subtracted".into(), idle),
        ("lost".into(), counts.lost(SLOW_MESSAGES)),
    ])
}

pub async fn burst<N: Nodes>(nodes: usize) -> Result<Figures> {
    let mut nodes = N::start(nodes).await?;
    let (counts, start) = (nodes.subscribe().await?, Instant::now());
    for _ in 0..BURST_MESSAGES {
        nodes.publish("x".repeat(16_000)).await?;
    }
    let time = counts.reach(BURST_MESSAGES).await - start;
    Ok(vec![
        ("lost".into(), counts.lost(BURST_MESSAGES)),
        ("ms until the last arrival".into(), time.as_secs_f64() * 1e3),
    ])
}

pub async fn deaths<N: Nodes>(nodes: usize) -> Result<Figures> {
    let mut nodes = N::start(nodes).await?;
    let mut counts = nodes.subscribe().await?;
    counts.0.truncate(counts.0.len() - DEATHS);
    sleep(SETTLE * 3).await;

    let mut ticks = interval(SLOW_INTERVAL);
    for number in 0..DEATH_MESSAGES {
        ticks.tick().await;
        if number == DEATH_MESSAGES / 4 {
            nodes.kill_last(DEATHS);
        }
        nodes.publish("x".repeat(100)).await?;
    }
    let end = Instant::now();
    let delay = counts.reach_unless_silent(DEATH_MESSAGES, REPAIR_SILENCE).await - end;

    let mut figures = vec![
        ("lost at survivors".into(), counts.lost(DEATH_MESSAGES)),
        ("ms until the last arrival".into(), delay.as_secs_f64() * 1e3),
    ];
    figures.extend(flood(&nodes, &counts, 100).await?);
    Ok(figures)
}

/// Publishes messages of this size as fast as the nodes take them.
async fn flood<N: Nodes>(nodes: &N, counts: &Counts, bytes: usize) -> Result<Figures> {
    counts.0.iter().for_each(|it| it.store(0, Relaxed));
    let (start, cpu, mut sent) = (Instant::now(), cpu_us(), 0_usize);
    while start.elapsed() < DURATION {
        counts.reach(sent.saturating_sub(N::AHEAD_MAX)).await;
        nodes.publish("x".repeat(bytes)).await?;
        sent += 1;
    }

    let (time, heard) = (counts.reach(sent).await - start, counts.least() as f64);
    Ok(vec![
        (format!("{bytes} B: messages/s"), heard / time.as_secs_f64()),
        (format!("{bytes} B: CPU µs each"), (cpu_us() - cpu) / heard),
        (format!("{bytes} B: lost"), counts.lost(sent)),
    ])
}

/// The traffic of one [`SLOW_INTERVAL`], with one message or with none.
async fn kilobytes_each<N: Nodes>(publisher: Option<&N>) -> Result<f64> {
    let (before, mut ticks) = (loopback_bytes()?, interval(SLOW_INTERVAL));
    ticks.tick().await;
    for _ in 0..SLOW_MESSAGES {
        if let Some(nodes) = publisher {
            nodes.publish("x".repeat(1000)).await?;
        }
        ticks.tick().await;
    }
    Ok((loopback_bytes()? - before) / 1e3 / SLOW_MESSAGES as f64)
}

fn loopback_bytes() -> Result<f64> {
    // Unlike `/sys`, this file follows the network namespace of the process.
    let table = std::fs::read_to_string("/proc/net/dev").context("`traffic` needs Linux")?;
    let bytes =
        table.lines().find_map(|it| it.trim().strip_prefix("lo:")?.split_whitespace().next());
    Ok(bytes.context("there is no loopback interface")?.parse()?)
}
