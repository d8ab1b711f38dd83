//! The data that expectations are checked against: the answers of boards, and the real state of the simulation.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::StatusView;
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::state::table::Row;

use crate::queue::BoardIndex;
use crate::service::{Point, Release};
use crate::time::Nanos;

/// The evidence at one moment.
#[derive(Debug, Default)]
pub struct Evidence {
    /// The boards that sleep because the mesh has decided so.
    pub asleep: Vec<BoardIndex>,
    /// How often each board was power-cycled.
    pub cycles: BTreeMap<BoardIndex, u32>,
    /// The answers of running boards to `Status`. `None`: the board did not answer.
    pub views: BTreeMap<BoardIndex, Option<StatusView<Reason>>>,
    /// Boards with an invalid ticket.
    pub strangers: BTreeSet<BoardIndex>,
    /// Number of publications that each board has delivered to its applications.
    pub told: BTreeMap<BoardIndex, u64>,
    /// Revoked identities. Boards that joined later do not know them.
    pub revoked: BTreeSet<NodeId>,
    /// The identity of each board now.
    pub ids: Vec<NodeId>,
    /// Boards that were suspected or declared down while their process existed.
    pub blamed: Vec<Suspicion>,
    /// All boards that consider themselves master.
    pub masters: Vec<Master>,
    /// The real state of every instance of the plan, by its name.
    pub services: BTreeMap<String, ServiceEvidence>,
    /// Why some service would not run again after the failure of one board. `None`: all would.
    pub would_fail: Option<String>,
    /// Which board has run more heavy instances than it has slots, or would after one failure.
    pub too_heavy: Option<String>,
    /// Boards that are drained or leaving according to the newest placement table of any running board, in order.
    pub drained: Vec<NodeId>,
    /// Simulated time, ns.
    pub now: Nanos,
}

/// The real state of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceEvidence {
    /// The name of its service.
    pub service: String,
    /// The version that runs.
    pub release: Option<Release>,
    /// The boards on which a container runs, with its epoch.
    pub runs: Vec<(BoardIndex, u64)>,
    /// Its row in the newest table that any running board has.
    pub row: Option<Row>,
    /// The board on which clients reach it, according to each running board.
    pub found_on: BTreeMap<BoardIndex, Option<NodeId>>,
    /// Boards that keep a state of it.
    pub kept_by: Vec<BoardIndex>,
    /// Its history.
    pub record: ServiceRecord,
}

/// The history of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceRecord {
    /// Epochs under which it ran.
    pub epochs: BTreeSet<u64>,
    /// The longest time without a running container since the first start, ns. The present gap is not
    /// included.
    pub longest_gap: Nanos,
    /// Since when it is down, if it ran before and does not run now.
    pub down_since: Option<Nanos>,
    /// The runs that have begun, if it is a job.
    pub job_runs: u64,
    /// How often the service has grown after it had shrunk, or the other way round.
    pub reversals: u64,
    /// Commits that were acknowledged to its client.
    pub commits: u64,
    /// When the last commit was acknowledged.
    pub last_commit: Option<Nanos>,
    /// The longest time between two acknowledged commits, ns.
    pub longest_pause: Nanos,
    /// How often the instance started from an older state because an operator ordered it.
    pub set_back: u64,
    /// Where and how the instance first ended on a board that had power.
    pub ended_alive: Option<(BoardIndex, &'static str)>,
    /// The fewest instances of the service that were left running when this instance ended.
    pub fewest_left: Option<usize>,
    /// How often the instance was asked to stop after its board had sent new clients elsewhere.
    pub stops_without_clients: u64,
    /// How often the instance was asked to stop while it still got new clients.
    pub stops_with_clients: u64,
    /// The answers to orders of an operator: codes of refusals, and `done`.
    pub answers: BTreeSet<String>,
    /// Starts from an older state that an operator has ordered and that have not happened yet.
    pub forgiven: BTreeSet<(BoardIndex, Option<Point>)>,
}

impl ServiceRecord {
    /// Records that a commit was acknowledged.
    pub fn note_commit(&mut self, now: Nanos) {
        self.commits += 1;
        if let Some(last) = self.last_commit.replace(now) {
            self.longest_pause = self.longest_pause.max(now - last);
        }
    }

    /// Records that the service runs again.
    pub fn is_back(&mut self, now: Nanos) {
        if let Some(since) = self.down_since.take() {
            self.longest_gap = self.longest_gap.max(now - since);
        }
    }
}

/// A board that believes that it is master.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Master {
    /// The board.
    pub board: BoardIndex,
    /// Its identity.
    pub id: NodeId,
    /// The voters of its table.
    pub voters: BTreeSet<NodeId>,
    /// True if the voters are not changing.
    pub settled: bool,
}

/// A report that a board with an existing process was suspected or declared down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Suspicion {
    /// The board that reported it.
    pub by: BoardIndex,
    /// The board that was suspected or declared down.
    pub who: BoardIndex,
    /// True if it was declared down, and not only suspected.
    pub down: bool,
    /// True if the board ran without a pause, and packets passed between the two.
    pub falsely: bool,
}

#[doc(hidden)]
pub use self::Suspicion as Blame;

impl Evidence {
    /// Groups of running members that know no present identity of a board in another group.
    pub fn islands(&self) -> Vec<Vec<BoardIndex>> {
        self.islands_by(|a, b| !matches!(self.state(b, a), Ok("unknown" | "left") | Err(_)))
    }

    /// Groups of running members, connected by which board `knows` which other one.
    pub(crate) fn islands_by(
        &self,
        knows: impl Fn(BoardIndex, BoardIndex) -> bool,
    ) -> Vec<Vec<BoardIndex>> {
        let mut islands: Vec<Vec<BoardIndex>> = Vec::new();
        for board in self.members() {
            let touches = |island: &Vec<BoardIndex>| {
                island.iter().any(|other| knows(board, *other) || knows(*other, board))
            };
            let (touched, mut apart): (Vec<_>, Vec<_>) = islands.into_iter().partition(touches);
            let mut island = touched.concat();
            island.push(board);
            apart.push(island);
            islands = apart;
        }
        islands
    }

    pub(crate) fn none_blamed(&self, is_blamed: impl Fn(&Suspicion) -> bool) -> Result<(), String> {
        match self.blamed.iter().find(|blame| is_blamed(blame)) {
            None => Ok(()),
            Some(Suspicion { by, who, down: true, .. }) => {
                Err(format!("n{by} declared n{who} down"))
            }
            Some(Suspicion { by, who, .. }) => Err(format!("n{by} suspected n{who}")),
        }
    }

    /// The only master.
    ///
    /// # Errors
    /// There is no master, or more than one.
    pub fn master(&self) -> Result<&Master, String> {
        match self.masters.as_slice() {
            [master] => Ok(master),
            [] => Err("there is no master".to_owned()),
            [a, b, ..] => Err(format!("n{} and n{} are both master", a.board, b.board)),
        }
    }

    pub(crate) fn one_master(&self) -> Result<(), String> {
        let master = self.master()?;
        for by in self.members() {
            let named = self.view(by)?.master.as_ref().map(|master| master.node);
            if named != Some(master.id) {
                let named = named.map_or_else(|| "nobody".to_owned(), |id| id.short());
                return Err(format!(
                    "n{by} names {named} as master, but n{} is master",
                    master.board
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn voters(&self, nodes: &[BoardIndex]) -> Result<(), String> {
        let master = self.master()?;
        let wanted: BTreeSet<NodeId> =
            nodes.iter().map(|board| self.ids[usize::from(*board)]).collect();
        if master.settled && master.voters == wanted {
            return Ok(());
        }
        let number = |id| self.ids.iter().position(|known| known == id);
        let actual: Vec<Option<usize>> = master.voters.iter().map(number).collect();
        Err(format!(
            "the voters in the table of n{} are {actual:?}, and unchanging: {}",
            master.board, master.settled
        ))
    }

    pub(crate) fn service(&self, name: &str) -> Result<&ServiceEvidence, String> {
        self.services.get(name).ok_or_else(|| format!("there is no service {name}"))
    }

    pub(crate) fn runs_on(&self, name: &str, node: BoardIndex) -> Result<(), String> {
        let service = self.service(name)?;
        let row = service.row.as_ref().ok_or("no table has a row for it")?;
        match service.runs.as_slice() {
            [(board, epoch)] if *board == node && *epoch == row.epoch.0 => Ok(()),
            runs => Err(format!(
                "it runs on these boards and epochs: {runs:?}; the table has epoch {}",
                row.epoch.0
            )),
        }
    }

    pub(crate) fn found_on(&self, name: &str, node: BoardIndex) -> Result<(), String> {
        let (found, id) = (&self.service(name)?.found_on, self.ids[usize::from(node)]);
        for by in self.members() {
            let there = found.get(&by).copied().flatten();
            if there != Some(id) {
                let there = there.map_or_else(|| "nowhere".to_owned(), |node| node.short());
                return Err(format!("n{by} finds it on this board: {there}"));
            }
        }
        Ok(())
    }

    pub(crate) fn runs_nowhere(&self, name: &str) -> Result<(), String> {
        match self.service(name)?.runs.first() {
            None => Ok(()),
            Some((board, _)) => Err(format!("it runs on n{board}")),
        }
    }

    pub(crate) fn roles(
        &self,
        name: &str,
        active: BoardIndex,
        standby: Option<BoardIndex>,
        ready: bool,
    ) -> Result<(), String> {
        let row = self.service(name)?.row.as_ref().ok_or("no table has a row for it")?;
        let id = |board: BoardIndex| self.ids[usize::from(board)];
        let is_expected =
            row.active == id(active) && row.standby == standby.map(id) && row.ready == ready;
        let number = |node: &NodeId| self.ids.iter().position(|id| id == node);
        let (is_active, is_standby) = (number(&row.active), row.standby.as_ref().map(number));
        let (fill, ready) = (row.fill.as_ref().map(number), row.ready);
        if is_expected {
            return Ok(());
        }
        Err(format!("active {is_active:?}, standby {is_standby:?}, fill {fill:?}, ready {ready}"))
    }

    /// The longest time that a service was down, including the present gap.
    pub(crate) fn longest_gap(&self, name: &str) -> Result<Nanos, String> {
        let record = &self.service(name)?.record;
        let present = record.down_since.map_or(0, |since| self.now - since);
        Ok(record.longest_gap.max(present))
    }

    /// The longest time without an acknowledged commit since the first one, including the present pause.
    pub(crate) fn longest_pause(&self, name: &str) -> Result<Nanos, String> {
        let record = &self.service(name)?.record;
        let last = record.last_commit.ok_or("no commit was acknowledged")?;
        Ok(record.longest_pause.max(self.now - last))
    }

    /// Running boards with a valid ticket.
    pub fn members(&self) -> impl Iterator<Item = BoardIndex> + '_ {
        self.views.keys().copied().filter(|board| !self.strangers.contains(board))
    }

    pub(crate) fn view(&self, board: BoardIndex) -> Result<&StatusView<Reason>, String> {
        match self.views.get(&board) {
            Some(Some(view)) => Ok(view),
            Some(None) => Err(format!("n{board} did not answer `Status`")),
            None => Err(format!("n{board} is not running")),
        }
    }

    fn state(&self, of: BoardIndex, by: BoardIndex) -> Result<&'static str, String> {
        let id = self.ids[usize::from(of)];
        let line = self.view(by)?.nodes.iter().find(|line| line.node == id);
        Ok(line.map_or("unknown", |line| line.state))
    }

    pub(crate) fn all_up(&self) -> Result<(), String> {
        let members: Vec<BoardIndex> = self.members().collect();
        self.up_between(&members, &members)
    }

    fn up_between(&self, observers: &[BoardIndex], of: &[BoardIndex]) -> Result<(), String> {
        for by in observers {
            for of in of {
                let state = self.state(*of, *by)?;
                if state != "up" {
                    return Err(format!("n{by} shows n{of} as {state}, not as up"));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn all_see_as(&self, wanted: &str, of: &[BoardIndex]) -> Result<(), String> {
        for by in self.members().filter(|by| !of.contains(by)) {
            for of in of {
                let state = self.state(*of, by)?;
                if state != wanted {
                    return Err(format!("n{by} shows n{of} as {state}, not as {wanted}"));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn up_among(&self, nodes: &[BoardIndex]) -> Result<(), String> {
        self.up_between(nodes, nodes)?;
        // A clone has the id of its original.
        let id = |board: &BoardIndex| self.ids[usize::from(*board)];
        let is_other = |of: &BoardIndex| nodes.iter().all(|node| id(node) != id(of));
        for by in nodes {
            for of in (0..self.ids.len() as BoardIndex).filter(is_other) {
                if self.state(of, *by)? == "up" {
                    return Err(format!("n{by} shows n{of} as up"));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn unknown(&self, node: BoardIndex) -> Result<(), String> {
        for by in self.members().filter(|by| *by != node) {
            let state = self.state(node, by)?;
            if state != "unknown" {
                return Err(format!("n{by} shows n{node} as {state}, but should not know it"));
            }
        }
        Ok(())
    }

    /// Whether each of these boards has delivered `at_least` publications or more.
    pub(crate) fn have_delivered(&self, nodes: &[BoardIndex], at_least: u64) -> Result<(), String> {
        let delivered = |node: &BoardIndex| self.told.get(node).copied().unwrap_or_default();
        let few = nodes.iter().find(|node| delivered(node) < at_least);
        few.map_or(Ok(()), |node| {
            Err(format!("n{node} has delivered {} publications", delivered(node)))
        })
    }

    pub(crate) fn same_view(&self) -> Result<(), String> {
        let mut first: Option<(BoardIndex, View<'_>)> = None;
        for board in self.members() {
            let lines = self.view(board)?.nodes.iter();
            let view: View<'_> = lines
                .filter(|line| !self.revoked.contains(&line.node))
                .map(|line| (line.node, (line.state, line.incarnation)))
                .collect();
            match &first {
                None => first = Some((board, view)),
                Some((other, expected)) if *expected != view => {
                    return Err(difference((*other, expected), (board, &view)));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// State and incarnation of every member.
type View<'a> = BTreeMap<NodeId, (&'a str, u64)>;

fn difference((a, of_a): (BoardIndex, &View<'_>), (b, of_b): (BoardIndex, &View<'_>)) -> String {
    let nodes: BTreeSet<&NodeId> = of_a.keys().chain(of_b.keys()).collect();
    let about = nodes.into_iter().find(|node| of_a.get(*node) != of_b.get(*node));
    match about {
        Some(node) => format!(
            "n{a} and n{b} disagree about {}: {:?} and {:?}",
            node.short(),
            of_a.get(node),
            of_b.get(node)
        ),
        None => format!("n{a} and n{b} disagree"),
    }
}
