//! Records which boards see which others as up, which boards really run, and what was sent. All compared systems use
//! this ledger.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_netsim::queue::BoardIndex;
use hedgerow_netsim::time::Nanos;

/// What is counted in one phase of a trial.
#[derive(Clone, Default, Debug)]
pub(crate) struct Counts {
    /// Payload bytes sent, without headers of any transport.
    pub(crate) bytes: u64,
    /// Messages sent.
    pub(crate) messages: u64,
    /// Bytes for each kind of message, if the system reports the kind.
    pub(crate) kinds: BTreeMap<&'static str, u64>,
    /// Processes of boards that another board declared down while they ran.
    pub(crate) false_positives: u64,
    /// The most peers that a board was connected to at one time, without voters. 0 for systems without
    /// connections.
    pub(crate) most_links: usize,
}

/// The views of all boards, their true states, and the traffic counters.
pub(crate) struct Ledger {
    boards: usize,
    /// For each observer and subject: true if the observer sees the subject up.
    up: Vec<bool>,
    runs: Vec<bool>,
    /// The number of connected peers of each board.
    links: Vec<usize>,
    voters: BTreeSet<BoardIndex>,
    /// Processes that were declared down while they ran, as board and incarnation.
    false_downs: BTreeSet<(BoardIndex, u64)>,
    counts: Counts,
    /// The board that crashed last, how many running boards still see it up, and since when none does.
    crashed: Option<(BoardIndex, usize, Option<Nanos>)>,
}

impl Ledger {
    /// All boards run, and see each other up.
    pub(crate) fn new(boards: BoardIndex) -> Self {
        let boards = usize::from(boards);
        Self {
            boards,
            up: vec![true; boards * boards],
            runs: vec![true; boards],
            links: vec![0; boards],
            voters: BTreeSet::new(),
            false_downs: BTreeSet::new(),
            counts: Counts::default(),
            crashed: None,
        }
    }

    /// Returns the counts since the last call.
    pub(crate) fn take(&mut self) -> Counts {
        let counts = std::mem::take(&mut self.counts);
        for board in 0..self.boards {
            self.update_most_links(board);
        }
        counts
    }

    /// How many boards run.
    pub(crate) fn running(&self) -> usize {
        self.runs.iter().filter(|runs| **runs).count()
    }

    /// The time at which the last running board detected the last crash.
    pub(crate) fn known_to_all(&self) -> Option<Nanos> {
        self.crashed.and_then(|(.., at)| at)
    }

    /// The number of running boards that have not detected the last crash.
    pub(crate) fn unaware(&self) -> usize {
        self.crashed.map_or(0, |(_, unaware, _)| unaware)
    }

    pub(crate) fn sent(&mut self, kind: &'static str, bytes: usize) {
        self.counts.messages += 1;
        self.counts.bytes += bytes as u64;
        *self.counts.kinds.entry(kind).or_default() += bytes as u64;
    }

    /// A board has one connected peer more or less.
    pub(crate) fn linked(&mut self, board: BoardIndex, on: bool) {
        let board = usize::from(board);
        let links = &mut self.links[board];
        *links = if on { *links + 1 } else { links.saturating_sub(1) };
        self.update_most_links(board);
    }

    /// Sets the voters. `most_links` ignores voters, because they have other limits for connections.
    pub(crate) fn voters(&mut self, voters: BTreeSet<BoardIndex>) {
        self.voters = voters;
    }

    fn update_most_links(&mut self, board: usize) {
        if !self.voters.contains(&(board as BoardIndex)) {
            self.counts.most_links = self.counts.most_links.max(self.links[board]);
        }
    }

    pub(crate) fn crash(&mut self, at: Nanos, who: BoardIndex) {
        self.links[usize::from(who)] = 0;
        self.runs[usize::from(who)] = false;
        let unaware = (0..self.boards).filter(|by| self.sees_up(*by, who)).count();
        self.crashed = Some((who, unaware, (unaware == 0).then_some(at)));
    }

    /// `by` sees this incarnation of `who` as down from now on.
    pub(crate) fn down(&mut self, at: Nanos, by: BoardIndex, who: BoardIndex, incarnation: u64) {
        if by == who {
            return;
        }
        if self.runs[usize::from(who)] && self.false_downs.insert((who, incarnation)) {
            self.counts.false_positives += 1;
        }
        self.change(at, by, who, false);
    }

    /// `by` sees `who` as up from now on.
    pub(crate) fn up(&mut self, at: Nanos, by: BoardIndex, who: BoardIndex) {
        self.change(at, by, who, true);
    }

    fn change(&mut self, at: Nanos, by: BoardIndex, who: BoardIndex, up: bool) {
        let runs = self.runs[usize::from(by)];
        let before =
            std::mem::replace(&mut self.up[usize::from(by) * self.boards + usize::from(who)], up);
        let Some((crashed, unaware, known)) = &mut self.crashed else { return };
        if *crashed != who || before == up || !runs {
            return;
        }
        *unaware = if up { *unaware + 1 } else { *unaware - 1 };
        *known = (*unaware == 0).then_some(at);
    }

    fn sees_up(&self, by: usize, who: BoardIndex) -> bool {
        self.runs[by] && self.up[by * self.boards + usize::from(who)]
    }
}
