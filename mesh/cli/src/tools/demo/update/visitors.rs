//! Clients that ask the boards in turn. If a board cannot be reached, a client asks the next one, as a browser does with a name
//! that has several addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use hedgerow_sys::tasks::spawn;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout};

/// A request begins this often, whether the earlier ones are answered or not.
const EVERY: Duration = Duration::from_millis(15);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Visitors {
    boards: Arc<[SocketAddr]>,
    counts: watch::Receiver<Counts>,
    began: Instant,
    task: JoinHandle<()>,
}

#[derive(Clone, Default)]
pub(super) struct Counts {
    pub(super) requests: u64,
    /// The first board could not be reached.
    pub(super) repeated: u64,
    /// A board answered with an error, or two boards could not be reached.
    pub(super) failed: u64,
    /// The first board that showed each page.
    first: BTreeMap<String, usize>,
}

impl Visitors {
    pub(super) fn start(boards: Arc<[SocketAddr]>) -> Self {
        let ((tally, counts), all) = (watch::channel(Counts::default()), boards.clone());
        let task = spawn(async move {
            let mut ticks = interval(EVERY);
            for at in (0..all.len()).cycle() {
                ticks.tick().await;
                spawn(visit(all.clone(), at, tally.clone()));
            }
        });
        Self { boards, counts, began: Instant::now(), task }
    }

    pub(super) async fn all_show(&self, page: &str) -> bool {
        let answers = join_all(self.boards.iter().copied().map(get)).await;
        answers.iter().all(|answer| matches!(answer, Ok(Some(shown)) if shown == page))
    }

    pub(super) fn first_with(&self, page: &str) -> Option<usize> {
        self.counts.borrow().first.get(page).copied()
    }

    /// The counts so far, and the requests per second.
    pub(super) fn counts(&self) -> (Counts, u64) {
        let counts = self.counts.borrow().clone();
        let per_second = counts.requests as f64 / self.began.elapsed().as_secs_f64();
        (counts, per_second as u64)
    }
}

impl Drop for Visitors {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn visit(boards: Arc<[SocketAddr]>, mut at: usize, tally: watch::Sender<Counts>) {
    let mut answer = get(boards[at]).await;
    let is_repeated = answer.is_err();
    if is_repeated {
        at = (at + 1) % boards.len();
        answer = get(boards[at]).await;
    }
    tally.send_modify(|counts| {
        counts.requests += 1;
        counts.repeated += u64::from(is_repeated);
        match answer {
            Ok(Some(page)) => _ = counts.first.entry(page).or_insert(at),
            _ => counts.failed += 1,
        }
    });
}

/// None: the status is not 200.
async fn get(board: SocketAddr) -> io::Result<Option<String>> {
    let ask = async {
        let (mut stream, mut answer) = (TcpStream::connect(board).await?, String::new());
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").await?;
        stream.read_to_string(&mut answer).await?;
        let (head, page) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(head.starts_with("HTTP/1.1 200").then(|| page.to_owned()))
    };
    timeout(ANSWER_TIMEOUT, ask).await?
}
