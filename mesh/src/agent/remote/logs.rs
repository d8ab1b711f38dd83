//! The output of a service on this board.
//!
//! A reader gets [`Batch`]es. Each batch has the file positions that were reached, called marks. A reader that resumes
//! from those marks gets each further line once, whatever has happened to the connection, the agent or the clock.

mod cursor;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hedgerow_core::service::order::Instance;
use hedgerow_core::trust::remote::ServiceTask;
pub use hedgerow_shim::logs::utc;
use hedgerow_shim::logs::{
    FILE_BYTES_MAX, FILES_MAX, LABEL_END, containers_in, older, path_of, unix_ms,
};
use hedgerow_sys::tasks::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use self::cursor::{Cursor, Mark};
use super::service::details;
use super::session::Failure;
use super::tasks::{failed, send_all};
use crate::board::home::RUN;
use crate::remote::{Channel, Frame};
use crate::runtime::everywhere::Ordinal;

/// The heartbeat interval: a board that follows a log sends a batch at least this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

#[doc(hidden)]
pub use self::HEARTBEAT_INTERVAL as SIGN_OF_LIFE;

const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// A batch ends after this many bytes of the files.
const BATCH_BYTES: u64 = 128 * 1024;
/// The search for the last lines of a log first reads only this much. Most readers want no more.
const TAIL_BYTES: u64 = 512 * 1024;

/// Maximum number of streams that follow a log. A board serves 24 streams of a peer, and other commands need some of
/// them.
const FOLLOWERS_MAX: usize = 16;

static FOLLOWERS: Semaphore = Semaphore::const_new(FOLLOWERS_MAX);

/// The lines that a reader wants.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Query {
    /// Only the lines of this container.
    pub container: Option<String>,
    /// The start of the time range (inclusive), as [`utc`] writes it.
    pub since: Option<String>,
    /// The end of the time range (exclusive).
    pub until: Option<String>,
    /// Begin with this many of the last lines of each log.
    pub tail: Option<usize>,
    /// Begin this many milliseconds ago by the clock of the board, which may differ from the reader's clock.
    pub ago_ms: Option<u64>,
    /// Continue after these marks, in place of `tail` and `ago_ms`.
    pub marks: Option<Marks>,
    /// Wait for further lines. A board with too many followers ends the stream anyway, and the reader asks again.
    pub follows: bool,
    /// Join the pieces of a long line.
    pub joins: bool,
}

/// The read position in each log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Marks(BTreeMap<String, Mark>);

/// Some lines, oldest first. On a stream it is one line of JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Batch {
    /// The lines as the files have them.
    pub lines: Vec<String>,
    /// The file positions after these lines.
    pub marks: Marks,
    /// Whether a file was rotated away before the reader came back to it.
    pub has_gap: bool,
}

/// The parts of a line of a log.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Line<'a> {
    /// The time as [`utc`] writes it, so that texts compare as times. Empty: the line is damaged.
    pub time: &'a str,
    /// `out` or `err`, with a `+` for a further piece of a long line.
    pub stream: &'a str,
    /// The rest, with the label of its container.
    pub text: &'a str,
}

impl<'a> Line<'a> {
    /// Splits a line.
    pub fn of(line: &'a str) -> Self {
        let mut parts = line.splitn(3, ' ');
        match (parts.next(), parts.next(), parts.next()) {
            (Some(time), Some(stream @ ("out" | "err" | "out+" | "err+")), Some(text)) => {
                Self { time, stream, text }
            }
            _ => Self { text: line, ..Self::default() },
        }
    }

    /// Splits the text into a possible container name and the rest.
    pub fn label(&self) -> Option<(&'a str, &'a str)> {
        self.text
            .split_once(LABEL_END)
            .filter(|(name, _)| !name.contains(' ') && !self.stream.ends_with('+'))
    }
}

/// Whose lines a log holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holds {
    /// The lines of one of several containers.
    One,
    /// The lines of the supervisor, and lines that an earlier release wrote.
    Rest,
    /// All lines of the instance: those of a single container, which have no label, or those of an earlier release.
    All,
}

impl Query {
    /// Whether a line matches the time range and the container of the query.
    pub fn admits(&self, line: &str, holds: Holds) -> bool {
        let line = Line::of(line);
        let is_of = |name: &String| match (holds, line.label()) {
            (Holds::One, _) => true,
            (_, Some((label, _))) => label == name,
            (_, None) => holds == Holds::All && !line.text.starts_with("hedgerow: "),
        };
        self.container.as_ref().is_none_or(is_of)
            && self.since.as_deref().is_none_or(|since| line.time >= since)
            && self.until.as_deref().is_none_or(|until| line.time < until)
    }
}

/// Reads the logs of one instance in a data folder. It needs no agent.
#[derive(Clone, Debug)]
pub struct Reader {
    /// The folders with its logs.
    folders: Vec<PathBuf>,
    query: Query,
    read_bytes: u64,
    is_at_end: bool,
}

impl Reader {
    /// `service` may also be an instance such as `web.2`.
    pub fn new(home: &Path, service: &str, query: Query) -> Self {
        Self { folders: folders(home, service), query, read_bytes: 0, is_at_end: false }
    }

    /// The next lines. None after the last ones, unless the query follows. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// A file cannot be read.
    pub async fn next(&mut self) -> io::Result<Option<Batch>> {
        if self.is_at_end && !self.query.follows {
            return Ok(None);
        }
        if self.is_at_end {
            sleep(POLL_INTERVAL).await;
        }
        let mut this = self.clone();
        let read = spawn_blocking(move || this.read().map(|batch| (batch, this)));
        let batch;
        (batch, *self) = read.await??;
        Ok(Some(batch))
    }

    fn read(&mut self) -> io::Result<Batch> {
        let marks = self.query.marks.clone().map_or_else(|| self.first_marks(), Ok)?;
        let mut batch = Batch { marks, ..Batch::default() };
        let mut open = Vec::new();
        for log in self.folders.iter().flat_map(|folder| self.logs(folder)) {
            let mark = batch.marks.0.get(&log.key).copied();
            let (mut cursor, has_gap) = Cursor::open(&log.path, mark, self.query.joins)?;
            // Each log with a line gets a mark. So a log without a mark was empty, and its first file may be gone.
            let was_empty = mark.is_none() && self.query.marks.is_some();
            let has_gap = has_gap || was_empty && older(&log.path, FILES_MAX - 1).exists();
            batch.marks.0.extend(cursor.start().map(|start| (log.key.clone(), start)));
            let next = cursor.next()?;
            batch.has_gap |= has_gap && next.is_some();
            open.push((log, cursor, next));
        }
        let (logs, mut bytes) = (open.len() as u64, 0);
        while bytes < BATCH_BYTES {
            open.retain(|(_, _, next)| next.is_some());
            let times = open.iter().flat_map(|(_, _, next)| next).map(|it| Line::of(&it.0).time);
            let Some((first, _)) = times.enumerate().min_by_key(|(_, time)| *time) else { break };
            let (log, cursor, next) = &mut open[first];
            let Some((line, mark)) = std::mem::replace(next, cursor.next()?) else { break };
            bytes += line.len() as u64 + 1;
            batch.marks.0.insert(log.key.clone(), mark);
            batch.lines.extend(Some(line).filter(|line| self.query.admits(line, log.holds)));
        }
        self.read_bytes += bytes;
        // A service may write faster than the reader reads. The reader already has all lines that existed at its start.
        let has_all = self.read_bytes > 2 * logs * u64::from(FILES_MAX) * FILE_BYTES_MAX;
        self.is_at_end = bytes < BATCH_BYTES || has_all && !self.query.follows;
        self.query.marks = Some(batch.marks.clone());
        Ok(batch)
    }

    /// The positions at which a reader without marks begins.
    fn first_marks(&self) -> io::Result<Marks> {
        let Query { tail, ago_ms, .. } = self.query;
        let from = ago_ms.map(|ms| utc(unix_ms().saturating_sub(ms))).unwrap_or_default();
        let (newest, mut marks) = (newest(&self.folders), Marks::default());
        for folder in &self.folders {
            let mut wanted = if *folder == newest { tail.unwrap_or(usize::MAX) } else { 0 };
            if wanted == usize::MAX && ago_ms.is_none() {
                continue;
            }
            for log in self.logs(folder) {
                let (start, count) = self.tail(&log, wanted, &from)?;
                marks.0.extend(start.map(|mark| (log.key, mark)));
                // The lines of an earlier release are in the common log, which comes last.
                if self.query.container.is_some() {
                    wanted -= count;
                }
            }
        }
        Ok(marks)
    }

    /// The position before the last `wanted` lines that are not older than `from`, and the number of those lines.
    fn tail(&self, log: &Log, wanted: usize, from: &str) -> io::Result<(Option<Mark>, usize)> {
        let mut bytes = TAIL_BYTES;
        loop {
            let (mut cursor, _) = Cursor::open(&log.path, None, self.query.joins)?;
            let mut before = cursor.skip_to_last(bytes)?;
            let (mut has_all, mut starts) = (before.is_none(), VecDeque::new());
            while let Some((line, mark)) = cursor.next()? {
                if self.query.admits(&line, log.holds) && Line::of(&line).time >= from {
                    starts.push_back(before);
                }
                // An older line does not end the search, because the clock may have gone back.
                has_all |= starts.len() > wanted;
                starts.drain(..starts.len().saturating_sub(wanted));
                before = Some(mark);
            }
            if has_all {
                return Ok((starts.front().copied().unwrap_or(before), starts.len()));
            }
            bytes = bytes.saturating_mul(8);
        }
    }

    /// The logs in a folder that may have wanted lines.
    fn logs(&self, folder: &Path) -> Vec<Log> {
        let mut own = containers_in(folder);
        let common = if own.is_empty() { Holds::All } else { Holds::Rest };
        own.retain(|name| self.query.container.as_ref().is_none_or(|wanted| wanted == name));
        let index = self.folders.iter().position(|it| it == folder).unwrap_or_default();
        let log = |name: Option<&str>| Log {
            key: format!("{index}/{}", name.unwrap_or_default()),
            path: path_of(folder, name),
            holds: name.map_or(common, |_| Holds::One),
        };
        let names = own.iter().map(|name| Some(&**name));
        names.chain(folder.exists().then_some(None)).map(log).collect()
    }
}

struct Log {
    /// Its name in [`Marks`].
    key: String,
    path: PathBuf,
    holds: Holds,
}

/// The files in a data folder that may hold output of a service or of an instance such as `web.2`, oldest first. If the service
/// has several containers, each of them has further files beside these.
pub fn log_files(home: &Path, service: &str) -> Vec<PathBuf> {
    let newest = path_of(&newest(&folders(home, service)), None);
    (0..FILES_MAX).rev().map(|age| older(&newest, age)).collect()
}

/// The folders that may have logs of a service. A service that runs everywhere alternates between two instances.
fn folders(home: &Path, service: &str) -> Vec<PathBuf> {
    let ordinals = Ordinal::ALL.map(Ordinal::number).into_iter().chain([0]);
    let further = Instance::further(service).map(|_| service.to_owned());
    let names = further.into_iter().chain(ordinals.map(|ordinal| format!("{service}.{ordinal}")));
    names.map(|name| home.join(RUN).join(name)).collect()
}

/// The folder whose logs were written most recently.
fn newest(folders: &[PathBuf]) -> PathBuf {
    let written = |folder: &&PathBuf| {
        let own = containers_in(folder);
        let paths = own.iter().map(|it| Some(&**it)).chain([None]).map(|it| path_of(folder, it));
        paths.filter_map(|path| path.metadata().and_then(|it| it.modified()).ok()).max()
    };
    folders.iter().max_by_key(written).cloned().unwrap_or_default()
}

/// Sends batches.
pub(super) async fn serve(task: &ServiceTask, home: &Path, to: &Channel) -> Result<u8, Failure> {
    let mut query: Query = details(task)?;
    let permit = query.follows.then(|| FOLLOWERS.try_acquire().ok()).flatten();
    query.follows = permit.is_some();
    let mut reader = Reader::new(home, &task.service, query);
    let mut sent: Option<Instant> = None;
    while let Some(batch) = reader.next().await.map_err(unreadable)? {
        let has_content = !batch.lines.is_empty() || batch.has_gap || !reader.query.follows;
        if has_content || sent.is_none_or(|at| at.elapsed() > HEARTBEAT_INTERVAL) {
            let mut json = serde_json::to_vec(&batch).map_err(failed)?;
            json.push(b'\n');
            send_all(&json[..], Frame::Output, to).await?;
            sent = Some(Instant::now());
        }
    }
    Ok(0)
}

/// Sends all lines as plain text, which release 0.3.0 asks for.
pub(super) async fn send(home: &Path, service: &str, channel: &Channel) -> Result<(), Failure> {
    let mut reader = Reader::new(home, service, Query::default());
    while let Some(batch) = reader.next().await.map_err(unreadable)? {
        let text: String = batch.lines.iter().flat_map(|line| [line, "\n"]).collect();
        send_all(text.as_bytes(), Frame::Output, channel).await?;
    }
    Ok(())
}

fn unreadable(error: io::Error) -> Failure {
    failed(format!("cannot read the log: {error}"))
}
