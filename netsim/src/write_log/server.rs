//! A model of the file server of one run. It logs the writes of its service as real records, in memory.

use std::collections::BTreeMap;

use hedgerow_core::interface::lineage;
use hedgerow_core::policy::ledger::{LogEnd, Progress};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Change, Position};

use super::{content, for_log, for_node};
use crate::service::Point;
use crate::store::ckpt;

/// The file server of one run. It survives the agent.
#[derive(Debug, Default)]
pub(crate) struct Server {
    segments: BTreeMap<CkptId, Segment>,
    /// The segment that gets the next write. None: the log is broken.
    open: Option<CkptId>,
    /// The writes that the server has seen.
    writes: u64,
    /// The fsyncs without an answer: the writes that each one covers.
    waiting: Vec<u64>,
    /// The number of answered fsyncs.
    answered: u64,
}

#[derive(Debug, Default)]
struct Segment {
    /// The records before the first omitted write.
    bytes: Vec<u8>,
    /// The number of writes before the segment.
    first: u64,
    /// The offset after each write in `bytes`.
    ends: Vec<u64>,
    /// The length with all records.
    len_bytes: u64,
    /// Whether further writes are omitted.
    is_bypassed: bool,
    /// The segment that `bytes` continues in.
    next: Option<CkptId>,
}

/// Contiguous records for a target.
#[derive(Debug)]
pub(crate) struct Records {
    pub(super) at: Position,
    pub(super) bytes: Vec<u8>,
    /// The position after them.
    pub(crate) end: lineage::Position,
    /// The number of writes before that position.
    pub(crate) writes: u64,
}

impl Server {
    /// Logs the writes up to this point, and reports where the log ends.
    pub(crate) fn flush(&mut self, point: Point) -> Progress {
        let new = std::mem::replace(&mut self.writes, point.writes)..point.writes;
        let end = self.open_segment().map_or(LogEnd::Broken, |(state, segment)| {
            for writes in new {
                content::with_change(Point { writes, ..point }, |it| segment.push(state, it));
            }
            let end = for_node(Position { state, offset: segment.len_bytes });
            if segment.is_bypassed { LogEnd::Bypassed(end) } else { LogEnd::Sendable(end) }
        });
        let ticket = self.answered + self.waiting.len() as u64;
        Progress { end, ticket, answered: self.answered, ..Progress::default() }
    }

    /// Begins the segment of a state that is captured at this point. That repairs a broken log.
    pub(crate) fn cut(&mut self, id: CheckpointId, point: Point) {
        let id = ckpt(id);
        self.flush(point);
        if self.segments.last_key_value().is_some_and(|(last, _)| id <= *last) {
            return self.abandon();
        }
        if let Some((state, segment)) = self.open_segment().filter(|(_, it)| it.is_complete()) {
            segment.bytes.extend(Position { state, offset: segment.len_bytes }.record_of_cut(id));
            segment.next = Some(id);
        }
        if self.segments.len() > SEGMENTS_MAX {
            self.segments.pop_first();
        }
        self.segments.insert(id, Segment { first: point.writes, ..Segment::default() });
        self.open = Some(id);
    }

    /// Breaks the log, as a full disk does.
    pub(crate) fn abandon(&mut self) {
        self.open = None;
    }

    /// Omits the further writes of the open segment, as for bulk data.
    pub(crate) fn bypass(&mut self) {
        if let Some((_, segment)) = self.open_segment() {
            segment.is_bypassed = true;
        }
    }

    /// The service calls fsync after this many writes.
    pub(crate) fn on_fsync(&mut self, writes: u64) {
        self.waiting.push(writes);
    }

    /// The number of fsyncs without an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The sequence number of the newest fsync, if that has no answer.
    pub(crate) fn newest_ticket(&self) -> Option<u64> {
        self.waiting.last().map(|_| self.answered + self.waiting.len() as u64)
    }

    /// Answers all fsyncs up to this one. Returns the writes that it covers.
    pub(crate) fn answer(&mut self, ticket: u64) -> Option<u64> {
        let count = ticket - std::mem::replace(&mut self.answered, ticket);
        self.waiting.drain(..count as usize).next_back()
    }

    /// The records between two positions, as far as they have no gap. None: the log does not continue at `from`.
    pub(crate) fn read(&self, from: lineage::Position, to: lineage::Position) -> Option<Records> {
        let (at, to) = (for_log(from), for_log(to));
        let (mut end, mut bytes) = (at, Vec::new());
        loop {
            let segment = self.segments.get(&end.state)?;
            let limit = if end.state == to.state { to.offset } else { u64::MAX };
            let limit = limit.min(segment.bytes.len() as u64);
            bytes.extend(segment.bytes.get(end.offset as usize..limit as usize)?);
            if let Some(next) = segment.next.filter(|next| *next <= to.state) {
                end = Position::of(next);
                continue;
            }
            let writes = segment.first + segment.ends.partition_point(|it| *it <= limit) as u64;
            let end = for_node(Position { offset: limit, ..end });
            return (!bytes.is_empty()).then_some(Records { at, bytes, end, writes });
        }
    }

    fn open_segment(&mut self) -> Option<(CkptId, &mut Segment)> {
        self.open.and_then(|id| Some((id, self.segments.get_mut(&id)?)))
    }
}

impl Segment {
    fn push(&mut self, state: CkptId, change: Change<'_>) {
        let record = Position { state, offset: self.len_bytes }.record_of_change(change);
        let is_omitted = self.is_bypassed && matches!(change, Change::Write { .. });
        if self.is_complete() && !is_omitted {
            self.bytes.extend(&record);
            self.ends.push(self.bytes.len() as u64);
        }
        self.len_bytes += record.len() as u64;
    }

    /// Whether no write is omitted.
    fn is_complete(&self) -> bool {
        self.bytes.len() as u64 == self.len_bytes
    }
}

/// The number of earlier states from which the log can be sent.
const SEGMENTS_MAX: usize = 16;
