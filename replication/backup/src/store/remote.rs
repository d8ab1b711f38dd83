//! Runs the requests to another computer: with a timeout, and again after a fault of the link.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// A router needs minutes for a restart. A computer that has never answered is probably misspelled or off.
const RETRY_FOR: Duration = Duration::from_secs(300);
const RETRY_FIRST_FOR: Duration = Duration::from_secs(5);
/// A shorter fault is not worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A request may take this long, plus the time for its bytes at the lowest speed. Keep-alives find a dead link sooner.
const TIMEOUT: Duration = Duration::from_secs(120);
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// Requests that run at once share the link, so each one gets the time for all of them.
static BYTES_IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);
static RUNTIME: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build());

#[derive(Debug, Default)]
pub(crate) struct Retries {
    has_answered: AtomicBool,
    /// Why a request was given up. The clean-up that follows must not wait as long again.
    failure: OnceLock<String>,
    warn: Mutex<Option<Warn>>,
}

struct Warn(Box<dyn FnOnce(&str) + Send>);

impl fmt::Debug for Warn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Warn")
    }
}

impl Retries {
    pub(crate) fn on_outage(&self, warn: impl FnOnce(&str) + Send + 'static) {
        *self.warn.lock().unwrap_or_else(PoisonError::into_inner) = Some(Warn(Box::new(warn)));
    }

    fn warn_once(&self, error: &io::Error) {
        let warn = self.warn.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Warn(warn)) = warn {
            warn(&format!("{error}. Trying again for up to {} minutes.", RETRY_FOR.as_secs() / 60));
        }
    }

    /// Repeats a request of about so many `bytes` after each [`transient`] error.
    pub(super) fn run<T: Send>(
        &self,
        bytes: usize,
        request: impl AsyncFn() -> io::Result<T> + Sync,
    ) -> io::Result<T> {
        let (mut pause, mut failed_at, began) = (PAUSE_MIN, None, Instant::now());
        loop {
            if let Some(why) = self.failure.get() {
                return Err(transient(why));
            }
            let error = match attempt(bytes, &request) {
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => error,
                answer => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return answer;
                }
            };
            let limit =
                if self.has_answered.load(Ordering::Relaxed) { RETRY_FOR } else { RETRY_FIRST_FOR };
            if failed_at.get_or_insert_with(Instant::now).elapsed() >= limit {
                let advice = "Check the address and the link, and repeat the command";
                self.failure.get_or_init(|| format!("{error} (tried for {limit:?}). {advice}"));
            } else {
                if limit == RETRY_FOR && began.elapsed() >= WARN_AFTER {
                    self.warn_once(&error);
                }
                thread::sleep(pause);
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }
}

/// It uses a thread of its own, because the caller may be inside another runtime.
fn attempt<T: Send>(
    bytes: usize,
    request: &(impl AsyncFn() -> io::Result<T> + Sync),
) -> io::Result<T> {
    let runtime = RUNTIME.as_ref().map_err(io::Error::other)?;
    let run = || {
        runtime.block_on(async {
            let mut answer = pin!(request());
            if let Ok(answer) = timeout(TIMEOUT, &mut answer).await {
                return Ok(answer);
            }
            let shared_bytes = BYTES_IN_FLIGHT.load(Ordering::Relaxed) as u64;
            timeout(Duration::from_secs(shared_bytes / BYTES_PER_SECOND_MIN), answer).await
        })
    };

    BYTES_IN_FLIGHT.fetch_add(bytes, Ordering::Relaxed);
    let answer = thread::scope(|scope| {
        let answer = thread::Builder::new().spawn_scoped(scope, run)?.join();
        let answer = answer.map_err(|_| io::Error::other("the answer is malformed"))?;
        answer.map_err(|_| transient("it does not answer"))?
    });
    BYTES_IN_FLIGHT.fetch_sub(bytes, Ordering::Relaxed);
    answer
}

/// An error after which the request is repeated.
pub(super) fn transient(why: &str) -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, why)
}

/// The words of another computer as one line, without control characters.
pub(super) fn one_line(text: &str) -> String {
    let words = text.split(|it: char| it.is_control() || it == ' ').filter(|it| !it.is_empty());
    Vec::from_iter(words).join(" ").trim_end_matches('.').chars().take(600).collect()
}
