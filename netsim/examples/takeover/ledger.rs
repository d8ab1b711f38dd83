//! Records where the service really ran, which boards were master, and the content of the committed placement tables,
//! with the times.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::state::table::Table;
use hedgerow_netsim::observe::{Belief, Observation, SimEvent, Watcher};
use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::service::{Point, ServiceEvent, WRITE_INTERVAL};
use hedgerow_netsim::time::Nanos;

/// The roles for the only service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Roles {
    pub(crate) active: BoardIndex,
    pub(crate) standby: BoardIndex,
    pub(crate) master: BoardIndex,
    /// Whether the active is a voter.
    pub(crate) active_votes: bool,
}

/// The writes that are missing when the service starts again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lost {
    pub(crate) writes: u64,
    /// The lost writes whose fsync was acknowledged.
    pub(crate) synced: u64,
}

/// A time in which the service ran on a board.
#[derive(Clone, Copy, Debug)]
struct Span {
    board: BoardIndex,
    from: Nanos,
    /// `None`: it still runs.
    to: Option<Nanos>,
}

/// The part of a table about the service and the voters.
#[derive(Clone, Copy, Debug)]
struct Row {
    active: Option<BoardIndex>,
    /// The standby, if it is ready.
    ready: Option<BoardIndex>,
    new_standby: Option<BoardIndex>,
    voters: usize,
    active_votes: bool,
}

/// The recorded history of one run.
#[derive(Default, Debug)]
pub(crate) struct Ledger {
    boards: BTreeMap<NodeId, BoardIndex>,
    spans: Vec<Span>,
    /// The boards that believe that they are master, and until when.
    claimed_masters: BTreeMap<BoardIndex, Nanos>,
    /// For each new master: the time, the board and its term.
    elected: Vec<(Nanos, BoardIndex, u64)>,
    /// Tables that a board wrote, by term and number.
    written: BTreeMap<(u64, u64), Row>,
    /// The versions of the committed tables, newest last.
    committed: Vec<(Nanos, (u64, u64))>,
    /// The roles when the first fault began.
    roles_at_fault: Option<Roles>,
    /// The last write of the run that ended last, and the last write that was synced.
    last_write: Option<Point>,
    synced: Option<Point>,
    lost: Option<Lost>,
    /// The time, the sender and the length of each message.
    messages: Vec<(Nanos, BoardIndex, usize)>,
}

/// Writes the observations of a run into a ledger.
pub(crate) struct Recorder(pub(crate) Rc<RefCell<Ledger>>);

impl Watcher for Recorder {
    fn see(&mut self, seen: &Observation<'_>) {
        let Observation { at, board, what } = *seen;
        let mut ledger = self.0.borrow_mut();
        match what {
            SimEvent::Belief(belief) => ledger.record_master(at, board, belief),
            SimEvent::Gone { .. } => drop(ledger.claimed_masters.remove(&board)),
            SimEvent::Service(event) => ledger.service(at, board, event),
            SimEvent::Effect(Effect::Capture { freeze: true, .. }) => ledger.end_span(at, board),
            SimEvent::Effect(Effect::Thaw { .. }) => ledger.start_span(at, board),
            SimEvent::Effect(Effect::Persist { record: Record::Table(table), .. }) => {
                ledger.record_table(table);
            }
            SimEvent::Effect(Effect::Event(Event::TableChosen { term, number, .. })) => {
                ledger.committed.push((at, (*term, *number)));
            }
            SimEvent::Sent(_, frame) => ledger.messages.push((at, board, frame.len())),
            SimEvent::Fault(_, true) if ledger.roles_at_fault.is_none() => {
                ledger.roles_at_fault = ledger.roles(at)
            }
            _ => {}
        }
    }

    fn name(&mut self, board: BoardIndex, node: NodeId) {
        self.0.borrow_mut().boards.insert(node, board);
    }
}

impl Ledger {
    fn record_master(&mut self, at: Nanos, board: BoardIndex, belief: Option<Belief>) {
        let Some(Belief { term, until, .. }) = belief else {
            self.claimed_masters.remove(&board);
            return;
        };
        self.claimed_masters.insert(board, until);
        if self.elected.last().is_none_or(|(.., newest)| term > *newest) {
            self.elected.push((at, board, term));
        }
    }

    fn service(&mut self, at: Nanos, board: BoardIndex, event: &ServiceEvent) {
        self.count_writes(at, event);
        match event {
            ServiceEvent::Begins { .. } | ServiceEvent::Wakes { .. } => self.start_span(at, board),
            ServiceEvent::Ends { .. } | ServiceEvent::Sleeps { .. } => self.end_span(at, board),
            _ => {}
        }
    }

    fn count_writes(&mut self, at: Nanos, event: &ServiceEvent) {
        match event {
            ServiceEvent::Ends { run, .. } => {
                // The event has only the writes that reached the disk.
                let ran = self.spans.last().map_or(0, |span| at - span.from);
                self.last_write = Some(Point { run: *run, writes: ran / WRITE_INTERVAL });
            }
            ServiceEvent::Synced { point, .. } => self.synced = Some(*point),
            ServiceEvent::Begins { from, .. } => {
                let beyond = |last: Point| {
                    let kept = from.filter(|from| from.run == last.run);
                    last.writes.saturating_sub(kept.map_or(0, |kept| kept.writes))
                };
                let synced = self.synced.map_or(0, beyond);
                self.lost =
                    self.last_write.map(|last_write| Lost { writes: beyond(last_write), synced });
            }
            _ => {}
        }
    }

    /// The writes of the previous run that the last start is missing. Valid only if that run was never frozen or
    /// asleep.
    pub(crate) fn lost(&self) -> Option<Lost> {
        self.lost
    }

    /// The bytes of the messages that a board sent from this time on.
    pub(crate) fn sent(&self, board: BoardIndex, since: Nanos) -> u64 {
        let sent = self.messages.iter().filter(|(at, from, _)| *at >= since && *from == board);
        sent.map(|(.., bytes)| *bytes as u64).sum()
    }

    fn start_span(&mut self, at: Nanos, board: BoardIndex) {
        self.spans.push(Span { board, from: at, to: None });
    }

    /// The service ends, sleeps, or is frozen for its last state.
    fn end_span(&mut self, at: Nanos, board: BoardIndex) {
        let mut open = self.spans.iter_mut().rev().filter(|span| span.to.is_none());
        if let Some(span) = open.find(|span| span.board == board) {
            span.to = Some(at);
        }
    }

    fn record_table(&mut self, table: &Table) {
        let board = |node: &NodeId| self.boards.get(node).copied();
        let row = table.rows.first();
        let known = Row {
            active: row.and_then(|row| board(&row.active)),
            ready: row.filter(|row| row.ready).and_then(|row| board(row.standby.as_ref()?)),
            new_standby: row.and_then(|row| board(row.fill.as_ref()?)),
            // While the voters change, their number is not known.
            voters: if table.incoming.is_none() { table.voters.len() } else { 0 },
            active_votes: row.is_some_and(|row| table.voters.contains(&row.active)),
        };
        self.written.insert((table.version.term.0, table.version.number), known);
    }

    /// The committed tables with their times.
    fn rows(&self) -> impl DoubleEndedIterator<Item = (Nanos, Row)> {
        self.committed.iter().filter_map(|(at, version)| Some((*at, *self.written.get(version)?)))
    }

    /// The present roles. `None` unless there is one master, the service runs on one board, all voters are
    /// there, and a standby is ready.
    pub(crate) fn roles(&self, now: Nanos) -> Option<Roles> {
        let mut masters = self.claimed_masters.iter().filter(|(_, until)| **until > now);
        let (Some((master, _)), None) = (masters.next(), masters.next()) else { return None };
        let mut runs = self.spans.iter().filter(|span| span.to.is_none());
        let (Some(run), None) = (runs.next(), runs.next()) else { return None };
        let (_, row) = self.rows().next_back()?;
        let has_all_voters = row.voters == if self.boards.len() < VOTERS { 1 } else { VOTERS };
        let is_stable =
            has_all_voters && row.new_standby.is_none() && row.active == Some(run.board);
        let standby = row.ready.filter(|_| is_stable)?;
        Some(Roles { active: run.board, standby, master: *master, active_votes: row.active_votes })
    }

    /// The roles when the first fault began.
    pub(crate) fn roles_at_fault(&self) -> Option<Roles> {
        self.roles_at_fault
    }

    /// The first start of the service after this time, on any board except `not_on`.
    pub(crate) fn begins(&self, after: Nanos, not_on: Option<BoardIndex>) -> Option<Nanos> {
        let is_match = |span: &&Span| span.from >= after && Some(span.board) != not_on;
        self.spans.iter().find(is_match).map(|span| span.from)
    }

    /// The time at which another board first became master after this time.
    pub(crate) fn elected(&self, after: Nanos, not: BoardIndex) -> Option<Nanos> {
        let is_match = |(at, board, _): &&(Nanos, BoardIndex, u64)| *at >= after && *board != not;
        self.elected.iter().find(is_match).map(|(at, ..)| *at)
    }

    /// The first time after `after` at which a committed table named a ready standby other than `not_by`.
    pub(crate) fn protected(&self, after: Nanos, not_by: BoardIndex) -> Option<Nanos> {
        let is_match = |row: &Row| row.ready.is_some_and(|standby| standby != not_by);
        self.rows().find(|(at, row)| *at >= after && is_match(row)).map(|(at, _)| at)
    }

    /// The first period after `after` in which a new standby got its first copy from this active. The period lasts from
    /// the first table with such a target to the first table without one, or to `end`.
    pub(crate) fn first_copy(
        &self,
        after: Nanos,
        active: BoardIndex,
        end: Nanos,
    ) -> Option<(Nanos, Nanos)> {
        let is_copying = |row: &Row| row.new_standby.is_some() && row.active == Some(active);
        let mut rows = self.rows().skip_while(|(at, row)| *at < after || !is_copying(row));
        let (from, _) = rows.next()?;
        let to = rows.find(|(_, row)| !is_copying(row)).map_or(end, |(at, _)| at);
        Some((from, to))
    }

    /// The longest time in this period during which the service ran on no board.
    pub(crate) fn longest_pause(&self, from: Nanos, to: Nanos) -> Nanos {
        let (mut longest, mut served) = (0, from);
        for span in self.spans.iter().filter(|span| span.from <= to) {
            longest = longest.max(span.from.saturating_sub(served));
            served = served.max(span.to.unwrap_or(to));
        }
        longest.max(to.saturating_sub(served))
    }
}

/// The number of voters, if enough boards are up.
const VOTERS: usize = 3;
