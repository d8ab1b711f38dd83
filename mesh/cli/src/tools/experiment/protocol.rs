//! The messages between an experiment and its clients: one JSON value on each line of the clients' input and output.

use std::io::{self, BufRead as _, Read as _};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::rate::{Rate, Share, Spacing};
use super::tally::Tally;

/// Each side sends a line at least this often.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// Each side closes the connection after this time without a line.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of an order. A rate with the longest trace fits.
pub(super) const ORDER_BYTES_MAX: usize = 2 << 20;
/// The size limit of a report. A `Tally` with all histogram buckets fits.
pub(super) const REPORT_BYTES_MAX: usize = 64 << 10;

/// A message to the clients. At the end of their input, they cancel their open requests, report, and exit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// The first order.
    Prepare(Job),
    /// The answer to [`Report::Ready`]: the time since the experiment began. So the clocks of the boards need not agree.
    Clock(Duration),
    Rate(Rate),
    Alive,
    /// Send no more, wait for the open requests, report, and end.
    Finish,
}

/// A message from the clients.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Ready,
    /// Further requests that were due in this second of the experiment.
    Second(u32, Tally),
    /// Why a request has failed, once for each kind of failure.
    Trouble(String),
    Alive,
}

/// The work of one board.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) name: String,
    /// The addresses on which the port may answer. The clients take only one that their board has.
    pub(super) hosts: Vec<IpAddr>,
    pub(super) port: u16,
    pub(super) share: Share,
    pub(super) requests: Requests,
}

/// The settings of the clients' requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Requests {
    /// Begins with `/`.
    pub(super) path: String,
    /// Counts from the time at which a request is due.
    pub(super) timeout: Duration,
    /// The maximum number of connections of one board.
    pub(super) connections: u16,
    pub(super) spacing: Spacing,
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("all keys are numbers or names");
    line.push(b'\n');
    line
}

/// The lines of standard input, up to its end or an error. A thread reads them, because tokio waits for a pending read of its
/// `stdin` before it ends.
pub(super) fn input_lines(bytes_max: usize) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        loop {
            let mut line = Vec::new();
            let read = io::stdin().lock().take(bytes_max as u64 + 1).read_until(b'\n', &mut line);
            let error = match read {
                Ok(0) => return,
                Ok(count) if count > bytes_max => {
                    io::Error::other(format!("a line is longer than {bytes_max} bytes"))
                }
                Ok(_) if sender.blocking_send(Ok(line)).is_ok() => continue,
                Ok(_) => return,
                Err(error) => error,
            };
            return drop(sender.blocking_send(Err(error)));
        }
    });
    lines
}
