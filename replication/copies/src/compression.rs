//! The compression level ("effort") for deltas: one controller for each receiver, and its description for `status`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::order::Instance;
use hedgerow_replication::delta::{Effort, Governor};
use rustix::thread::sched_getaffinity;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::messages::Progress;

/// The environment variable that sets one compression level for all deltas.
const FIXED: &str = "HEDGEROW_EFFORT";

/// How the answering board compresses the deltas of one service for one other board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DeltaView {
    /// The instance of the service.
    pub instance: String,
    /// The name of the board that gets the deltas.
    pub to: String,
    /// The compression level of the last frame: `fastest`, `fast`, `normal` or `smallest`.
    pub effort: String,
    /// The speed of the link, once it is measured.
    pub link_bits_per_second: Option<u64>,
    /// The share of one core that is available for compression, once it is measured.
    pub spare_cpu_percent: Option<u8>,
    /// The reason for the compression level, for people.
    pub why: String,
}

/// An instance, and the board that gets its states.
pub(crate) type Feed = (Instance, NodeId);

/// The compression levels for all receivers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Compression {
    fixed: Option<Effort>,
    feeds: Arc<Mutex<BTreeMap<Feed, Choice>>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Choice {
    governor: Governor,
    /// The last compression level, and the measurements that led to it.
    last: Option<(Effort, Governor)>,
    /// The last report of the receiver, during a long transfer.
    progress: Option<Progress>,
}

impl Compression {
    pub(crate) fn new() -> Self {
        let (name, fixed) = (std::env::var(FIXED).unwrap_or_default(), fixed_effort());
        if fixed.is_none() && !name.is_empty() {
            tracing::warn!(name, "{FIXED} is ignored: use fastest, fast, normal or smallest");
        }
        Self { fixed, feeds: Arc::default() }
    }

    /// From now on, exactly these boards get this instance's states.
    pub(crate) fn set_feeds(&self, instance: &Instance, to: &[NodeId]) {
        let mut feeds = self.feeds();
        feeds.retain(|(of, peer), _| of != instance || to.contains(peer));
        for peer in to {
            feeds.entry((instance.clone(), *peer)).or_default();
        }
    }

    /// Chooses a compression level, and measures how `make` makes a frame. `make` also returns the level that it has used.
    pub(crate) fn measured<E>(
        &self,
        feed: &Feed,
        is_first: bool,
        make: impl FnOnce(Effort) -> Result<(Vec<u8>, Effort), E>,
    ) -> Result<Vec<u8>, E> {
        let (level, stopwatch) = (self.choose(feed, is_first), Stopwatch::start());
        let (frame, level) = make(level)?;

        let Cost { cpu, wall } = stopwatch.stop();
        self.on_frame(feed, level, frame.len(), cpu, wall);
        Ok(frame)
    }

    /// The compression level for the next frame.
    pub(crate) fn choose(&self, feed: &Feed, is_first: bool) -> Effort {
        let mut feeds = self.feeds();
        let Some(Choice { governor, last, .. }) = feeds.get_mut(feed) else {
            return Effort::default();
        };
        // The link is idle while the first frame is made, and a commit may wait for this frame.
        let highest = if is_first { Effort::Normal } else { Effort::Smallest };
        last.insert((self.fixed.unwrap_or(governor.effort().min(highest)), *governor)).0
    }

    pub(crate) fn on_frame(
        &self,
        feed: &Feed,
        effort: Effort,
        bytes: usize,
        cpu: Duration,
        wall: Duration,
    ) {
        if let Some(choice) = self.feeds().get_mut(feed) {
            choice.governor.on_frame(effort, bytes, cpu, wall);
        }
    }

    pub(crate) fn on_delivered(&self, feed: &Feed, bytes: u64, busy: Duration) {
        if let Some(choice) = self.feeds().get_mut(feed) {
            choice.governor.on_delivered(bytes, busy);
        }
    }

    pub(crate) fn set_progress(&self, feed: &Feed, progress: Option<Progress>) {
        if let Some(choice) = self.feeds().get_mut(feed) {
            choice.progress = progress;
        }
    }

    /// Describes the longest transfer of this instance that is in progress.
    pub fn progress(&self, instance: &str) -> Option<String> {
        let feeds = self.feeds();
        let own = feeds.iter().filter(|((of, _), _)| of.to_string() == instance);
        let longest = own.filter_map(|(_, it)| it.progress).max_by_key(|it| it.seconds_left)?;
        Some(format!("its data is being copied to another board: {longest}"))
    }

    /// A view of each receiver that has got a delta.
    pub fn views(&self, name_of: impl Fn(&NodeId) -> String) -> Vec<DeltaView> {
        let view = |((instance, peer), choice): (&Feed, &Choice)| {
            let (effort, governor) = choice.last?;
            let (link, cpu) = (governor.link_bits_per_second(), governor.spare_cpu_percent());
            let why = match link.zip(cpu) {
                _ if self.fixed.is_some() => format!("{FIXED} sets it"),
                None => "the deltas are too small to measure the link".to_owned(),
                Some((link, cpu)) => format!(
                    "the link carries at least {:.1} Mbit/s, and {cpu} % of a core is free for packing",
                    link as f64 / 1e6
                ),
            };
            Some(DeltaView {
                instance: instance.to_string(),
                to: name_of(peer),
                effort: effort.to_string(),
                link_bits_per_second: link,
                spare_cpu_percent: cpu,
                why,
            })
        };
        self.feeds().iter().filter_map(view).collect()
    }

    fn feeds(&self) -> MutexGuard<'_, BTreeMap<Feed, Choice>> {
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The compression level that the operator has set.
pub(crate) fn fixed_effort() -> Option<Effort> {
    let name = std::env::var(FIXED).ok()?;
    Effort::ALL.into_iter().find(|effort| effort.name() == name)
}

/// Measures work on one thread.
pub(crate) struct Stopwatch {
    cpu: Duration,
    began: Instant,
}

/// What a [`Stopwatch`] has measured.
pub(crate) struct Cost {
    pub(crate) cpu: Duration,
    pub(crate) wall: Duration,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self { cpu: thread_cpu(), began: Instant::now() }
    }

    pub(crate) fn stop(self) -> Cost {
        let cpu = thread_cpu().saturating_sub(self.cpu);
        // The agent may have priority. Time that it takes from other programs is not spare.
        let wall = self.began.elapsed().max(cpu.mul_f64(threads_per_core().unwrap_or(1.0)));
        Cost { cpu, wall }
    }
}

/// The number of runnable threads of all programs, divided by the number of cores.
fn threads_per_core() -> Option<f64> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    let running: u32 = load.split([' ', '/']).nth(3)?.parse().ok()?;
    Some(f64::from(running) / f64::from(sched_getaffinity(None).ok()?.count().max(1)))
}

fn thread_cpu() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Measures the link by the frames that the receiver has not consumed yet.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    frames: VecDeque<SentFrame>,
    last_delivery: Option<Instant>,
}

#[derive(Debug)]
struct SentFrame {
    /// Its place among all bytes of the stream.
    span: Range<u64>,
    began: Instant,
}

impl InFlight {
    /// Call it just before these bytes of the stream are sent.
    pub(crate) fn on_sending(&mut self, span: Range<u64>) {
        self.frames.push_back(SentFrame { span, began: Instant::now() });
    }

    /// The receiver has consumed `total` bytes. Calls `on_delivered` with the length of each frame that is complete now,
    /// and with the time that the link was busy for it.
    pub(crate) fn on_consumed(&mut self, total: u64, mut on_delivered: impl FnMut(u64, Duration)) {
        let count = self.frames.partition_point(|frame| frame.span.end <= total);
        for SentFrame { span, began } in self.frames.drain(..count) {
            // Frames overlap in flight. The time before the previous delivery is not counted twice.
            let busy = self.last_delivery.map_or(began, |last| last.max(began)).elapsed();
            self.last_delivery = Some(Instant::now());
            on_delivered(span.end - span.start, busy);
        }
    }
}
