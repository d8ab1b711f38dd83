//! The log of one instance on one board, and how far it is read.
//!
//! The files of this board are read without its daemon and without a key. An operator gets those of another board with a remote
//! command. A board of release 0.3.0 can only send all that it has.

use std::time::{Duration, Instant};

use hedgerow::control::schema::NodeView;
use hedgerow::net::remote::logs::{Batch, Holds, Query, Reader, utc};
use hedgerow::net::remote::{Channel, log_files, service_task};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::{Task, Verb};
use jiff::Timestamp;
use tokio::time::{self, sleep};

use super::print::Origin;
use crate::base::context::Context;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::operations::remote;

/// The maximum size of a batch as JSON. Escaping can turn one byte into six.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// How often a board of release 0.3.0 is asked for new lines.
const OLD_BOARD_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct LogReader {
    pub(super) instance: String,
    /// None: the files of the data folder.
    pub(super) board: Option<NodeView>,
    /// Lines from before this moment belong to an earlier run.
    pub(super) from: Option<Instant>,
    query: Query,
    source: Option<Source>,
    /// Set for a board of release 0.3.0: its last line, and how often its log had that line.
    old: Option<(String, usize)>,
}

enum Source {
    Files(Reader),
    /// The stream, and the beginning of its next batch.
    Board(Channel, Vec<u8>),
    /// A board of release 0.3.0 has sent what it had.
    Old,
}

impl LogReader {
    pub(super) fn new(origin: &Origin, board: Option<NodeView>, query: &Query) -> Self {
        let (instance, mut query) = (origin.instance.clone(), query.clone());
        // A single container writes no name before its lines.
        query.container = origin.container.clone().filter(|_| origin.containers.len() != 1);
        Self { instance, board, from: None, query, source: None, old: None }
    }

    /// The board, for people.
    pub(super) fn name(&self) -> &str {
        self.board.as_ref().map_or("this board", |board| &board.name)
    }

    /// The path of the newest file. For another board: its name, a colon, and the path in its data folder.
    pub(super) fn file(&self, context: &Context) -> String {
        let newest = log_files(&context.home, &self.instance).pop().unwrap_or_default();
        match self.remote(context) {
            None => newest.display().to_string(),
            Some(board) => {
                let inner = newest.strip_prefix(&context.home).unwrap_or(&newest);
                format!("{}:{}", board.name, inner.display())
            }
        }
    }

    /// Ends the stream. The next call of [`LogReader::next`] continues after the last line that it has returned.
    pub(super) fn close(&mut self) {
        self.source = None;
    }

    /// The next lines. None at the end, unless it `follows`. Call [`LogReader::close`] after an error, or if the future is dropped.
    ///
    /// # Errors
    /// The files cannot be read, or the board refuses, or is silent for longer than `timeout`.
    pub(super) async fn next(
        &mut self,
        context: &Context,
        follows: bool,
        timeout: Duration,
    ) -> Outcome<Option<Vec<String>>> {
        self.query.follows = follows;
        if let Some(from) = self.from {
            self.query.tail = None;
            self.query.ago_ms = from.elapsed().as_millis().try_into().ok();
        }
        let batch = match self.remote(context).cloned() {
            None => self.next_of_files(context).await?,
            Some(board) if self.old.is_some() => return self.next_of_old(context, &board).await,
            Some(board) => match self.next_of_board(context, &board, timeout).await {
                Err(failure) if failure.code == "refused" && self.query.marks.is_none() => {
                    self.close();
                    return self.next_of_old(context, &board).await;
                }
                batch => batch?,
            },
        };
        let Some(Batch { lines, marks, has_gap, .. }) = batch else { return Ok(None) };
        if has_gap {
            self.report_gap(context);
        }
        self.query.marks = Some(marks);
        Ok(Some(lines))
    }

    /// The failure, with the board and what to do.
    pub(super) fn explain(&self, context: &Context, failure: Failure) -> Failure {
        let Some(board) = self.remote(context) else { return failure };
        let (name, board) = (&self.instance, &board.name);
        let why = match &*failure.code {
            "no-operator" => "only an operator's board can fetch it",
            _ => &failure.message,
        };
        let (code, advice) = match is_permanent(&failure) {
            true => ("elsewhere", format!(": use `hedgerow logs {name}` on that board")),
            false => ("unreachable", String::new()),
        };
        Failure::new(
            Exit::NotFound,
            code,
            format!("the log of `{name}` is on {board} ({why}){advice}"),
        )
    }

    /// None if the data folder has the files. For a client, the board behind the API is another computer.
    fn remote(&self, context: &Context) -> Option<&NodeView> {
        self.board.as_ref().filter(|it| !it.me || context.is_client())
    }

    async fn next_of_files(&mut self, context: &Context) -> Outcome<Option<Batch>> {
        let open = || Source::Files(Reader::new(&context.home, &self.instance, self.query.clone()));
        let Source::Files(reader) = self.source.get_or_insert_with(open) else { return Ok(None) };
        reader
            .next()
            .await
            .map_err(|error| exit::fault("read", self.file(context).as_ref(), &error))
    }

    async fn next_of_board(
        &mut self,
        context: &Context,
        board: &NodeView,
        timeout: Duration,
    ) -> Outcome<Option<Batch>> {
        let timed_out = |_| Failure::new(Exit::Failed, "unreachable", "it does not answer");
        if self.source.is_none() {
            let task =
                service_task(&self.instance, Verb::Logs, &self.query).map_err(remote::refusal)?;
            let channel = time::timeout(timeout, remote::begin(context, board, task)).await;
            self.source = Some(Source::Board(channel.map_err(timed_out)??, Vec::new()));
        }
        let Some(Source::Board(channel, json)) = &mut self.source else { return Ok(None) };
        let bad_answer = |why: &str| {
            Failure::new(Exit::Failed, "bad-answer", format!("its answer is not understood: {why}"))
        };
        // A board begins a new frame for each batch.
        while json.last() != Some(&b'\n') {
            let piece = time::timeout(timeout, channel.next_output()).await.map_err(timed_out)?;
            let Some(piece) = piece.map_err(remote::refusal)? else { return Ok(None) };
            json.extend(piece);
            if json.len() > BATCH_BYTES_MAX {
                return Err(bad_answer("it is too long"));
            }
        }
        serde_json::from_slice(&std::mem::take(json))
            .map_err(|error| bad_answer(&error.to_string()))
    }

    async fn next_of_old(
        &mut self,
        context: &Context,
        board: &NodeView,
    ) -> Outcome<Option<Vec<String>>> {
        match self.source {
            Some(Source::Old) if !self.query.follows => return Ok(None),
            Some(Source::Old) => sleep(OLD_BOARD_POLL_INTERVAL).await,
            _ => {}
        }
        let bytes = remote::fetch(context, board, Task::Logs(Name::capped(&self.instance))).await?;
        let text = String::from_utf8_lossy(&bytes);
        // The last line may be incomplete.
        let all: Vec<&str> = text[..text.rfind('\n').unwrap_or(0)].lines().collect();
        let last = all.last().copied().unwrap_or_default();
        let before =
            self.old.replace((last.to_owned(), all.iter().filter(|it| **it == last).count()));
        self.source = Some(Source::Old);
        let mut query = self.query.clone();
        let start = match &before {
            Some((line, count @ 1..)) => {
                let found = (1..).zip(&all).filter(|(_, it)| *it == line).take(*count).last();
                if found.is_none() {
                    self.report_gap(context);
                }
                found.map_or(0, |(behind, _)| behind)
            }
            _ => 0,
        };
        if let (None, Some(ago_ms)) = (&before, query.ago_ms) {
            let now = u64::try_from(Timestamp::now().as_millisecond()).unwrap_or(0);
            query.since = query.since.max(Some(utc(now.saturating_sub(ago_ms))));
        }
        let mut lines: Vec<String> = all[start..]
            .iter()
            .filter(|it| query.admits(it, Holds::All))
            .map(|it| (*it).to_owned())
            .collect();
        let tail = query.tail.filter(|_| before.is_none()).unwrap_or(usize::MAX);
        lines.drain(..lines.len().saturating_sub(tail));
        Ok(Some(lines))
    }

    fn report_gap(&self, context: &Context) {
        let (name, board) = (&self.instance, self.name());
        context.note(&format!(
            "Lines of {name} may be missing: {board} has removed them by log rotation."
        ));
    }
}

/// Whether a retry cannot succeed.
pub(super) fn is_permanent(failure: &Failure) -> bool {
    !matches!(&*failure.code, "unreachable" | "closed" | "unknown" | "busy" | "timeout" | "stopped")
        && failure.exit != Exit::NoDaemon
}

/// Scripts expect the code `elsewhere` for every log that cannot be fetched.
pub(super) fn for_scripts(failure: Failure) -> Failure {
    match failure.code == "unreachable" {
        true => Failure { code: "elsewhere".into(), ..failure },
        false => failure,
    }
}
