//! The progress of long work on the data of an instance. Commands show it, and wait for as long as it advances.
//!
//! The kernel counts the bytes that each thread reads and writes. So the code that does the work reports nothing.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::ReplyError;
use hedgerow_sys::tasks::WORK_MAX;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The meters of all nodes in this process, oldest first.
static METERS: Mutex<Vec<Weak<Meter>>> = Mutex::new(Vec::new());

/// What a board does with the data of an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Phase {
    /// It reads data that is set aside, or checks a stored state.
    Read,
    /// It writes a state into an upload or a store.
    Store,
    /// It sets a stored state aside as files.
    SetAside,
    /// It keeps the present files, and unpacks the state for a start.
    Prepare,
    /// It captures the present files.
    Capture,
}

/// The answer to `Verb::GetProgress`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// As [`of`].
    pub work: BTreeMap<Phase, u64>,
    /// Why the board cannot get the state from which the instance starts.
    pub fault: Option<String>,
    /// What else its start waits for, such as an image or a health check. The text is for users.
    pub activity: Option<String>,
}

/// Measures the thread that has made it, until it is dropped.
#[derive(Debug)]
pub struct Meter {
    service: PathBuf,
    phase: Phase,
    /// None: the kernel has no such counters.
    counters: Option<File>,
    at_start: [u64; 2],
}

/// Decides whether work has stalled. A repeated try advances only when it gets further than the earlier ones.
#[derive(Debug)]
pub struct Watchdog {
    furthest: BTreeMap<Phase, u64>,
    advanced_at: Instant,
}

/// The bytes that each open phase has handled, for the instance with the folder `service`.
pub fn of(service: &Path) -> BTreeMap<Phase, u64> {
    let all = METERS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let own = all.iter().filter_map(Weak::upgrade).filter(|it| it.service == service);
    own.map(|it| (it.phase, it.bytes())).collect()
}

/// Waits for `work` for as long as the meters of this instance advance.
pub async fn unless_stalled<T>(
    service: &Path,
    work: impl Future<Output = T>,
) -> Result<T, ReplyError> {
    let (mut work, mut watchdog) = (std::pin::pin!(work), Watchdog::new(Instant::now()));
    loop {
        if let Ok(done) = timeout(CHECK_INTERVAL, &mut work).await {
            return Ok(done);
        }
        if watchdog.is_stalled(&of(service), Instant::now()) {
            let message = "the disk does not answer".to_owned();
            return Err(ReplyError { code: "failed".to_owned(), message });
        }
    }
}

impl Meter {
    #[must_use]
    pub fn start(service: &Path, phase: Phase) -> Arc<Self> {
        let counters = File::open("/proc/thread-self/io").ok();
        let at_start = counters.as_ref().and_then(read_counters).unwrap_or_default();
        let meter = Arc::new(Self { service: service.to_owned(), phase, counters, at_start });
        let mut all = METERS.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&meter));
        meter
    }

    /// A byte that is copied counts once.
    fn bytes(&self) -> u64 {
        let [read, written] = self.counters.as_ref().and_then(read_counters).unwrap_or_default();
        read.saturating_sub(self.at_start[0]).max(written.saturating_sub(self.at_start[1]))
    }
}

impl Watchdog {
    pub fn new(now: Instant) -> Self {
        Self { furthest: BTreeMap::new(), advanced_at: now }
    }

    /// The limit is long, because no counter rises during a sync.
    pub fn is_stalled(&mut self, work: &BTreeMap<Phase, u64>, now: Instant) -> bool {
        for (phase, bytes) in work {
            if self.furthest.get(phase) < Some(bytes) {
                self.furthest.insert(*phase, *bytes);
                self.advanced_at = now;
            }
        }
        now.duration_since(self.advanced_at) > WORK_MAX
    }
}

/// The bytes that a thread has read, and those that it has written.
fn read_counters(file: &File) -> Option<[u64; 2]> {
    let mut buffer = [0; 512];
    let length = file.read_at(&mut buffer, 0).ok()?;
    let text = std::str::from_utf8(&buffer[..length]).ok()?;
    let value = |key: &str| text.lines().find_map(|it| it.strip_prefix(key)?.parse::<u64>().ok());
    Some([value("rchar: ")?, value("wchar: ")?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_thread_sees_the_bytes_of_an_open_phase() {
        let scratch = hedgerow_testkit::temp_dir();
        let service = scratch.path();
        let meter = Meter::start(service, Phase::Store);
        std::fs::write(service.join("file"), vec![1; 100_000]).unwrap();
        let seen = std::thread::scope(|scope| scope.spawn(|| of(service)).join().unwrap());
        let bytes = if meter.counters.is_some() { 100_000 } else { 0 };
        assert_eq!(seen, BTreeMap::from([(Phase::Store, bytes)]));
        assert!(of(&service.join("other")).is_empty());
        drop(meter);
        assert!(of(service).is_empty());
    }

    #[test]
    fn work_may_take_any_time_but_a_repeated_try_is_no_progress() {
        let start = Instant::now();
        let mut watchdog = Watchdog::new(start);
        let mut is_stalled = |round: u32, phase, bytes| {
            watchdog.is_stalled(&BTreeMap::from([(phase, bytes)]), start + WORK_MAX * round)
        };
        assert!((1..10).all(|round| !is_stalled(round, Phase::Store, u64::from(round))));
        assert!(!is_stalled(10, Phase::Store, 1));
        assert!(is_stalled(11, Phase::Store, 2));
        assert!(!is_stalled(12, Phase::Prepare, 0));
    }
}
