//! The ledger: where the service really ran, which boards were master, and what the chosen tables said, with
//! the times.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::state::table::Table;
use hedgerow_netsim::observe::{Belief, Observation, Watcher, What};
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

/// The writes that a start of the service lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lost {
    pub(crate) writes: u64,
    /// Those of them whose fsync was answered.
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
    fill: Option<BoardIndex>,
    voters: usize,
    active_votes: bool,
}

/// The recorded history of one run.
#[derive(Default, Debug)]
pub(crate) struct Ledger {
    boards: BTreeMap<NodeId, BoardIndex>,
    spans: Vec<Span>,
    /// The boards that believe that they are master, and until when.
    believers: BTreeMap<BoardIndex, Nanos>,
    /// For each new master: the time, the board and its term.
    elected: Vec<(Nanos, BoardIndex, u64)>,
    /// Tables that a board wrote, by term and number.
    written: BTreeMap<(u64, u64), Row>,
    /// Chosen tables, newest last.
    chosen: Vec<(Nanos, (u64, u64))>,
    /// The roles when the first fault began.
    met: Option<Roles>,
    /// The last write of the run that ended last, and the last write that was synced.
    left: Option<Point>,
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
            What::Belief(belief) => ledger.believes(at, board, belief),
            What::Gone { .. } => drop(ledger.believers.remove(&board)),
            What::Service(event) => ledger.service(at, board, event),
            What::Effect(Effect::Capture { freeze: true, .. }) => ledger.rests(at, board),
            What::Effect(Effect::Thaw { .. }) => ledger.runs(at, board),
            What::Effect(Effect::Persist { record: Record::Table(table), .. }) => {
                ledger.writes(table);
            }
            What::Effect(Effect::Event(Event::TableChosen { term, number, .. })) => {
                ledger.chosen.push((at, (*term, *number)));
            }
            What::Sent(_, frame) => ledger.messages.push((at, board, frame.len())),
            What::Fault(_, true) if ledger.met.is_none() => ledger.met = ledger.roles(at),
            _ => {}
        }
    }

    fn name(&mut self, board: BoardIndex, node: NodeId) {
        self.0.borrow_mut().boards.insert(node, board);
    }
}

impl Ledger {
    fn believes(&mut self, at: Nanos, board: BoardIndex, belief: Option<Belief>) {
        let Some(Belief { term, until, .. }) = belief else {
            self.believers.remove(&board);
            return;
        };
        self.believers.insert(board, until);
        if self.elected.last().is_none_or(|(.., newest)| term > *newest) {
            self.elected.push((at, board, term));
        }
    }

    fn service(&mut self, at: Nanos, board: BoardIndex, event: &ServiceEvent) {
        self.count_writes(at, event);
        match event {
            ServiceEvent::Begins { .. } | ServiceEvent::Wakes { .. } => self.runs(at, board),
            ServiceEvent::Ends { .. } | ServiceEvent::Sleeps { .. } => self.rests(at, board),
            _ => {}
        }
    }

    fn count_writes(&mut self, at: Nanos, event: &ServiceEvent) {
        match event {
            ServiceEvent::Ends { run, .. } => {
                // The event has only the writes that reached the disk.
                let ran = self.spans.last().map_or(0, |span| at - span.from);
                self.left = Some(Point { run: *run, writes: ran / WRITE_INTERVAL });
            }
            ServiceEvent::Synced { point, .. } => self.synced = Some(*point),
            ServiceEvent::Begins { from, .. } => {
                let beyond = |last: Point| {
                    let kept = from.filter(|from| from.run == last.run);
                    last.writes.saturating_sub(kept.map_or(0, |kept| kept.writes))
                };
                let synced = self.synced.map_or(0, beyond);
                self.lost = self.left.map(|left| Lost { writes: beyond(left), synced });
            }
            _ => {}
        }
    }

    /// What the last start lacks of the run before it, if that run was never frozen or asleep.
    pub(crate) fn lost(&self) -> Option<Lost> {
        self.lost
    }

    /// The bytes of the messages that a board sent from this time on.
    pub(crate) fn sent(&self, board: BoardIndex, since: Nanos) -> u64 {
        let sent = self.messages.iter().filter(|(at, from, _)| *at >= since && *from == board);
        sent.map(|(.., bytes)| *bytes as u64).sum()
    }

    fn runs(&mut self, at: Nanos, board: BoardIndex) {
        self.spans.push(Span { board, from: at, to: None });
    }

    /// The service ends, sleeps, or is frozen for its last state.
    fn rests(&mut self, at: Nanos, board: BoardIndex) {
        let mut open = self.spans.iter_mut().rev().filter(|span| span.to.is_none());
        if let Some(span) = open.find(|span| span.board == board) {
            span.to = Some(at);
        }
    }

    fn writes(&mut self, table: &Table) {
        let board = |node: &NodeId| self.boards.get(node).copied();
        let row = table.rows.first();
        let known = Row {
            active: row.and_then(|row| board(&row.active)),
            ready: row.filter(|row| row.ready).and_then(|row| board(row.standby.as_ref()?)),
            fill: row.and_then(|row| board(row.fill.as_ref()?)),
            // While the voters change, their number is not known.
            voters: if table.incoming.is_none() { table.voters.len() } else { 0 },
            active_votes: row.is_some_and(|row| table.voters.contains(&row.active)),
        };
        self.written.insert((table.version.term.0, table.version.number), known);
    }

    /// The chosen tables with their times.
    fn rows(&self) -> impl DoubleEndedIterator<Item = (Nanos, Row)> {
        self.chosen.iter().filter_map(|(at, version)| Some((*at, *self.written.get(version)?)))
    }

    /// The present roles. `None` unless there is one master, the service runs on one board, all voters are
    /// there, and a standby is ready.
    pub(crate) fn roles(&self, now: Nanos) -> Option<Roles> {
        let mut masters = self.believers.iter().filter(|(_, until)| **until > now);
        let (Some((master, _)), None) = (masters.next(), masters.next()) else { return None };
        let mut runs = self.spans.iter().filter(|span| span.to.is_none());
        let (Some(run), None) = (runs.next(), runs.next()) else { return None };
        let (_, row) = self.rows().next_back()?;
        let grown = row.voters == if self.boards.len() < VOTERS { 1 } else { VOTERS };
        let calm = grown && row.fill.is_none() && row.active == Some(run.board);
        let standby = row.ready.filter(|_| calm)?;
        Some(Roles { active: run.board, standby, master: *master, active_votes: row.active_votes })
    }

    /// The roles when the first fault began.
    pub(crate) fn met(&self) -> Option<Roles> {
        self.met
    }

    /// The first start of the service after this time, on any board except `not_on`.
    pub(crate) fn begins(&self, after: Nanos, not_on: Option<BoardIndex>) -> Option<Nanos> {
        let is_it = |span: &&Span| span.from >= after && Some(span.board) != not_on;
        self.spans.iter().find(is_it).map(|span| span.from)
    }

    /// The time at which another board first became master after this time.
    pub(crate) fn elected(&self, after: Nanos, not: BoardIndex) -> Option<Nanos> {
        let is_it = |(at, board, _): &&(Nanos, BoardIndex, u64)| *at >= after && *board != not;
        self.elected.iter().find(is_it).map(|(at, ..)| *at)
    }

    /// The time at which a chosen table first named another ready standby after this time.
    pub(crate) fn protected(&self, after: Nanos, not_by: BoardIndex) -> Option<Nanos> {
        let is_it = |row: &Row| row.ready.is_some_and(|standby| standby != not_by);
        self.rows().find(|(at, row)| *at >= after && is_it(row)).map(|(at, _)| at)
    }

    /// The first period after this time in which another standby was being filled for this active. It lasts
    /// from the table that says so to the first one that does not, or to the end.
    pub(crate) fn filling(
        &self,
        after: Nanos,
        active: BoardIndex,
        end: Nanos,
    ) -> Option<(Nanos, Nanos)> {
        let fills = |row: &Row| row.fill.is_some() && row.active == Some(active);
        let mut rows = self.rows().skip_while(|(at, row)| *at < after || !fills(row));
        let (from, _) = rows.next()?;
        let to = rows.find(|(_, row)| !fills(row)).map_or(end, |(at, _)| at);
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

/// The number of voters, if this many boards are up.
const VOTERS: usize = 3;
