//! The states from before updates, takeovers and restores in the answer of `states`.

use std::cmp::Reverse;
use std::ops::Deref;

use futures::future::join_all;
use hedgerow_copies::kept::undo_list::UndoState;
use hedgerow_copies::state::ckpt;
use hedgerow_copies::storage::seconds::Period;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Reply, StatesView};
use hedgerow_core::node::Node;
use hedgerow_core::trust::record::Name;
use serde::{Deserialize, Serialize};

use super::super::states::{row_of, with_names};
use crate::agent::{AskError, Client};
use crate::remote::undo::Question;

/// So many boards without a role in the service are asked for states from before takeovers.
const OTHERS_MAX: usize = 30;

/// The stored states of a service, with the fields that `StatesView` lacks. In JSON, both are one flat object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[cfg_attr(feature = "schema", schemars(rename = "StatesView"))]
pub struct ExtendedStatesView {
    /// The released fields.
    #[serde(flatten)]
    pub base: StatesView,
    /// The states that were kept before updates, newest first.
    #[serde(default)]
    pub before_updates: Vec<UndoStateView>,
    /// The last data of former actives, with the writes that had not reached their standbys. Newest first.
    #[serde(default)]
    pub before_takeovers: Vec<UndoStateView>,
    /// The data that restores have replaced, where its copy did not fit. Newest first.
    #[serde(default)]
    pub before_restores: Vec<UndoStateView>,
    /// The space that states take besides the present files: the larger value of active and standby. None: unknown.
    #[serde(default)]
    pub stored_bytes: Option<u64>,
    /// The latest times at which the service went back to older data, oldest first.
    #[serde(default)]
    pub rewinds: Vec<RewindView>,
    /// The times of which each second can be restored, newest first.
    #[serde(default)]
    pub history: Vec<PeriodView>,
}

/// A time for which a board has the whole write log. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PeriodView {
    /// Its first second.
    pub from: u64,
    /// Its last second. None: it lasts until now.
    pub to: Option<u64>,
    /// The name of the board.
    pub board: String,
    /// How much the service has changed in each part of this time, oldest first.
    pub changes: Vec<ChangeView>,
}

/// A part of the write log, mostly of one hour. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ChangeView {
    /// Its first second.
    pub from: u64,
    /// The time of its last change.
    pub to: u64,
    /// Its disk space.
    pub bytes: u64,
}

/// A restore, a rollback with data, a failed trial or a forced recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RewindView {
    /// When it was decided, in unix seconds by the clock of the master.
    pub at: u64,
    /// The state to which the service went back.
    pub state: String,
    /// The epoch that began with that state.
    pub epoch: u64,
}

/// The data of a version at the moment when another version or board replaced it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UndoStateView {
    /// Its name: `0.NUMBER`.
    pub state: String,
    /// When it was made, in unix seconds by the clock of the board that made it.
    pub at: u64,
    /// The revision that has written the data. None: unknown.
    pub revision: Option<u32>,
    /// The names of the boards that have it.
    pub boards: Vec<String>,
}

impl ExtendedStatesView {
    /// The states from before updates, takeovers and restores.
    #[doc(hidden)]
    pub fn undo_states(&self) -> impl Iterator<Item = &UndoStateView> {
        self.before_updates.iter().chain(&self.before_takeovers).chain(&self.before_restores)
    }
}

impl Deref for ExtendedStatesView {
    type Target = StatesView;

    fn deref(&self) -> &StatesView {
        &self.base
    }
}

impl Client {
    /// The states of an instance on all boards.
    pub(crate) async fn extended_states(&self, name: Name) -> Result<ExtendedStatesView, AskError> {
        let of = name.clone();
        let boards = self.query(move |_, node| {
            let row = row_of(node, &node.directory().instance_named(&of));
            let own = row.into_iter().flat_map(|row| [Some(row.active), row.standby]).flatten();
            let own: Vec<NodeId> = own.collect();
            let others = node.members().up().map(|(id, _)| *id).filter(|id| !own.contains(id));
            let others = with_names(node, others.take(OTHERS_MAX));
            (with_names(node, own.into_iter()), others)
        });
        let (boards, others) = boards.await?;

        let question = Question { wants_advice: false, wants_space: true };
        let ask = |(board, _): &(NodeId, String)| self.ask_for_undo(*board, &name, question);
        let (listings, other_listings) =
            tokio::join!(join_all(boards.iter().map(ask)), join_all(others.iter().map(ask)));

        // The boards have dropped their lost states by now.
        let reply = self.answer(Command::States(name.clone())).await?;
        let Reply::States(mut base) = reply else { return Err(AskError::bug()) };
        let stored_bytes = listings.iter().flatten().filter_map(|it| it.stored_bytes).max();

        let [mut updates, mut takeovers, mut restores] = [(); 3].map(|()| Vec::new());
        let mut history = Vec::new();
        // A former active may have no role any more.
        let with_role = boards.iter().zip(listings).map(|it| (it, true));
        let without_role = others.iter().zip(other_listings).map(|it| (it, false));
        for (((_, board), listing), has_role) in with_role.chain(without_role) {
            let listing = listing.unwrap_or_default();
            if has_role && listing.lacks_disk && !base.silent.contains(board) {
                base.silent.push(board.clone());
            }
            history.extend(periods_of(&listing.periods, board, has_role));
            updates.extend(listing.states.into_iter().filter(|_| has_role).map(|it| (it, board)));
            for state in listing.before_takeovers {
                let is_restore = listing.before_restores.contains(&state.id);
                let list = if is_restore { &mut restores } else { &mut takeovers };
                list.push((state, board));
            }
        }

        // A period within another one tells nothing new.
        history.sort_by_key(|it| (Reverse(it.to.unwrap_or(u64::MAX)), it.from));
        history.dedup_by(|next, wider| next.from >= wider.from);

        let rewinds = self.query(move |_, node| rewinds_of(node, &name)).await?;
        Ok(ExtendedStatesView {
            base,
            before_updates: views_of(updates),
            before_takeovers: views_of(takeovers),
            before_restores: views_of(restores),
            stored_bytes,
            rewinds,
            history,
        })
    }
}

/// One view for each state, newest first. `copies` has each state once for each board that has it.
fn views_of(mut copies: Vec<(UndoState, &String)>) -> Vec<UndoStateView> {
    copies.sort_by_key(|(it, _)| (it.order(), it.id));
    let states = copies.chunk_by(|one, next| one.0.id == next.0.id).map(|same| UndoStateView {
        state: ckpt(same[0].0.id).to_string(),
        at: same[0].0.at,
        revision: same[0].0.revision,
        boards: same.iter().map(|(_, board)| (*board).clone()).collect(),
    });
    states.rev().collect()
}

/// The log of a board without a role has ended, although that board cannot tell.
fn periods_of(periods: &[Period], board: &str, has_role: bool) -> Vec<PeriodView> {
    let view = |it: &Period| {
        let to = (!(it.is_open && has_role)).then_some(it.to);
        let changes = it.chains.iter().map(|&(from, to, bytes)| ChangeView { from, to, bytes });
        PeriodView { from: it.from, to, board: board.to_owned(), changes: changes.collect() }
    };
    periods.iter().map(view).collect()
}

fn rewinds_of(node: &Node, name: &Name) -> Vec<RewindView> {
    let instance = node.directory().instance_named(name);
    let all = node.directory().newest().map(|it| it.table.rewinds()).unwrap_or_default();
    let own = all.into_iter().filter(|it| it.instance == instance);
    own.map(|it| RewindView { at: it.at, state: ckpt(it.base).to_string(), epoch: it.epoch.0 })
        .collect()
}
