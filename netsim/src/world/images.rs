//! Images of a whole card, and the driver's part in noticing a board that boots from an old one.
//!
//! An image excuses a rule only if no peer that knows better can answer.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::journal;
use hedgerow_core::interface::lineage::{LineageReport, Position};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::vfs::MemVfs;

use super::World;
use crate::board::Wake;
use crate::faults::Fault;
use crate::host::Folder;
use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::service::{Found, ServiceEvent};
use crate::store::ImagedState;
use crate::time::SECOND;

/// A start from an old image breaks these rules if the other board of the service does not answer.
const BROKEN_WITHOUT_PEER: &[&str] = &["acknowledged-commits-are-kept", "answered-fsyncs-are-kept"];

/// All that a board has on its card.
#[derive(Clone, Debug)]
pub(super) struct Card {
    id: NodeId,
    journal: Vec<u8>,
    folders: BTreeMap<Instance, Folder>,
    states: Vec<ImagedState>,
    inboxes: BTreeMap<Instance, MemVfs>,
    notes: Vec<u8>,
}

/// The images of all boards.
#[derive(Debug, Default)]
pub(super) struct Cards {
    taken: BTreeMap<BoardIndex, Card>,
    /// The image that each board got last.
    written: BTreeMap<BoardIndex, Card>,
    /// For each board that has forgotten a term or a table: the other voters that it knew.
    witnesses: BTreeMap<BoardIndex, Vec<NodeId>>,
    /// Each board that has abdicated since its last start, and its partner.
    abdicated: BTreeMap<BoardIndex, NodeId>,
}

impl World {
    /// Copies the card of a board, which may run. `None` if it has no usable journal.
    pub(super) fn read_card(&self, board: BoardIndex) -> Option<Card> {
        let state = &self.boards[usize::from(board)];
        let (host, journal) = (&state.host, state.disk.image());
        journal::scan(&journal).ok()?.durable.belonging.filter(|_| !state.rotten)?;
        let mut folders = host.folders.clone();
        for (instance, folder) in &mut folders {
            if let Some(run) = host.shims.get(instance).and_then(|shim| shim.run.as_ref()) {
                (folder.state, folder.lost_power) = (Some(run.point(self.now)), true);
            }
        }
        let states = host.store.image();
        let (inboxes, notes) = (host.replicas.image(), host.notes.clone());
        Some(Card { id: state.id, journal, folders, states, inboxes, notes })
    }

    /// Overwrites the card of a board that has no power.
    pub(super) fn write_card(&mut self, board: BoardIndex, card: &Card) {
        self.lose_state(board);
        let state = self.board(board);
        state.disk.put_back(card.journal.clone());
        state.host.folders.clone_from(&card.folders);
        state.host.replicas.put_back(&card.inboxes);
        state.host.notes.clone_from(&card.notes);
        self.see(board, SimEvent::SetBack);
        for state in &card.states {
            if self.board(board).host.store.put_back(state).is_ok() {
                let ImagedState { instance, id, point, .. } = state.clone();
                let kept = ServiceEvent::Kept { instance, id, point: Some(point) };
                self.see(board, SimEvent::Service(&kept));
            }
        }
        self.board(board).host.store.close();
    }

    /// Fault `take-image`.
    pub(super) fn save_card(&mut self, board: BoardIndex) -> bool {
        let Some(card) = self.read_card(board) else { return false };
        self.cards.taken.insert(board, card);
        true
    }

    /// Fault `boot-image` begins: cuts the power, and writes the newest image of this identity.
    pub(super) fn restore_card(&mut self, board: BoardIndex) -> bool {
        self.cut_power(board);
        let state = &self.boards[usize::from(board)];
        let fits = |card: &&Card| card.id == state.id && state.wanted && !state.rotten;
        let Some(card) = self.cards.taken.get(&board).filter(fits).cloned() else { return false };
        let votes =
            |file: &[u8]| journal::scan(file).ok().map(|it| (it.durable.voter, it.durable.table));
        let last =
            votes(&state.disk.image()).filter(|it| Some(it) != votes(&card.journal).as_ref());
        if let Some((_, Some(table))) = last {
            // An image from before the first member joined has nobody to ask.
            let is_alone = journal::scan(&card.journal).is_ok_and(|it| {
                it.durable.members.is_empty()
                    && it.durable.table.is_some_and(|old| old.is_majority(|node| *node == card.id))
            });
            let others = table.electorate().into_iter().filter(|it| *it != card.id && !is_alone);
            self.cards.witnesses.insert(board, others.collect());
        }
        self.write_card(board, &card);
        self.cards.written.insert(board, card);
        true
    }

    /// Tells a starting agent what its card says about the logs.
    pub(super) fn report_card(&mut self, board: BoardIndex) {
        self.excuse_forgotten_votes(board);
        let host = &mut self.board(board).host;
        let notes = (!host.notes.is_empty()).then(|| LineageReport::Notes(host.notes.clone()));
        let written =
            host.segments.iter().map(|(of, end)| LineageReport::WrittenExactly(of.clone(), *end));
        let received = host.replicas.iter().filter_map(|(of, replica)| {
            Some(LineageReport::Received(of.clone(), replica.end(host.store.ids(of).next_back()?)?))
        });
        for report in Vec::from_iter(notes.into_iter().chain(written).chain(received)) {
            self.report_lineage(board, report);
        }
    }

    /// Queues a report. The agent handles it before its next input.
    pub(super) fn report_lineage(&mut self, board: BoardIndex, report: LineageReport) {
        self.board(board).inbox.push_back(Wake::Input(Box::new(Input::Lineage(report))));
    }

    /// The log of a service ends here. Its segment outlasts the agent, but no power cut.
    pub(super) fn record_written(&mut self, board: BoardIndex, instance: &Instance, end: Position) {
        if self.board(board).host.segments.insert(instance.clone(), end) != Some(end) {
            self.report_lineage(board, LineageReport::Written(instance.clone(), end));
        }
    }

    /// After a call of the node: stores its notes, and sets aside what it names.
    pub(super) fn follow_lineage(&mut self, board: BoardIndex) {
        let state = self.board(board);
        let Some(node) = &state.node else { return };
        if !node.lineage_notes().is_empty() {
            node.lineage_notes().clone_into(&mut state.host.notes);
        }
        let next = node.to_preserve().next().filter(|_| state.inbox.is_empty());
        if let Some(report) = next.map(|(of, what)| LineageReport::Preserved(of.clone(), what)) {
            self.report_lineage(board, report);
        }
    }

    /// A service starts. If its data here is that of an image, only its other board can know better.
    pub(super) fn excuse_unprovable_start(&mut self, board: BoardIndex, instance: &Instance) {
        let Some(card) = self.cards.written.get(&board) else { return };
        let state = &self.boards[usize::from(board)];
        let imaged = card.states.iter().filter(|it| it.instance == *instance).map(|it| it.id);
        let table = state.node.as_ref().and_then(|node| node.directory().newest());
        let row = table.and_then(|newest| newest.table.row(instance));
        let last = state.host.store.ids(instance).next_back();
        let folder = card.folders.get(instance).and_then(|it| it.state);
        // Without a ready standby the active forks, and may capture the old folder before the start.
        let is_old_folder = |id: CheckpointId| {
            row.is_some_and(|row| !row.ready)
                && matches!(state.host.store.read(instance, id), Found::State(it) if Some(it) == folder)
        };
        if last > imaged.max() && !last.is_some_and(is_old_folder) {
            return;
        }
        // A standby that is not ready may lack what the active has forgotten.
        let is_resumed = |epoch| state.host.began.get(instance) == Some(&epoch);
        let peer =
            row.filter(|row| row.ready || !is_resumed(row.epoch.0)).and_then(|row| row.standby);
        if !peer.is_some_and(|peer| state.peers.contains_key(&peer) && self.can_testify(&peer)) {
            self.watch.excuse(BROKEN_WITHOUT_PEER);
        }
    }

    /// The only voter has abdicated without a record of that (rule `sick-voter-abdicates`). So its next start may be like one
    /// from an old image.
    pub(super) fn note_abdication(&mut self, board: BoardIndex) {
        let node = self.boards[usize::from(board)].node.as_ref();
        if let Some(partner) = node.and_then(|node| node.authority().abdicated_for()) {
            self.cards.abdicated.insert(board, partner);
        }
    }

    /// A voter that has forgotten its votes acts like a second board with its key, unless the other voters tell it.
    fn excuse_forgotten_votes(&mut self, board: BoardIndex) {
        if self.cards.abdicated.remove(&board).is_some_and(|partner| !self.can_testify(&partner)) {
            // It acts like a voter that an operator has wrongly declared gone.
            self.watch.excuse(Fault::RecoverMesh { node: board, dead: Vec::new() }.may_break());
        }

        let Some(others) = self.cards.witnesses.remove(&board) else { return };
        if others.is_empty() || !others.iter().all(|voter| self.can_testify(voter)) {
            self.watch.excuse(Fault::BROKEN_BY_FORGOTTEN_VOTES);
            // This check finds the predecessor of a table by its version, which two tables may share now.
            self.watch.excuse(&["voters-change-by-joint-tables"]);
        }
    }

    /// Whether an old image has made this board the only voter again, and a member refuses its tables
    /// (`unsigned-table` in `status`).
    pub(super) fn decides_alone(&self, board: BoardIndex) -> bool {
        let Some(card) = self.cards.written.get(&board) else { return false };
        let table = journal::scan(&card.journal).ok().and_then(|it| it.durable.table);
        let mut nodes = self.boards.iter().filter_map(|it| it.node.as_ref());
        table.is_some_and(|old| old.is_majority(|node| *node == card.id))
            && nodes.any(|node| node.directory().doubted().is_some_and(|it| it.by == card.id))
    }

    /// Whether a board has had time to answer, and has lost no data itself.
    fn can_testify(&self, node: &NodeId) -> bool {
        let board = self.boards.iter().find(|it| it.id == *node && it.node.is_some());
        self.active.is_empty()
            && board.is_some_and(|it| {
                !it.has_lost && !it.is_older && it.running_since + SECOND <= self.now
            })
    }
}
