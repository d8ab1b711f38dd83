//! Chooses the state that comes closest to the data that a service had at a given time: one that a board makes from its
//! history, or a stored one.
//!
//! A restore or a rollback leaves states behind that are newer than the state it returns to. They are older than any later
//! time, but the data of that time does not descend from them. So the search follows the rewinds backwards.

use hedgerow::control::schema::{BoardRole, ExtendedStatesView, RewindView, UndoStateView};
use hedgerow_copies::state::{ckpt, parse_state, to_checkpoint_id};
use hedgerow_copies::storage::seconds::Point;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::StateView;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::log::Position;
use hedgerow_sys::clock::unix_now;

use super::at;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;

/// A state is not fetched from another board if it is newer by only this many seconds.
const FETCH_THRESHOLD_S: u64 = 60;

/// The state for a time.
#[derive(PartialEq, Debug)]
pub(super) struct Chosen {
    pub(super) id: CheckpointId,
    /// None: only the list of the states from before updates has it.
    pub(super) stored: Option<StateView>,
}

/// The state that a command uses.
pub(super) struct Target {
    pub(super) id: CheckpointId,
    /// The time of its data, in unix seconds.
    pub(super) at: Option<u64>,
    /// Whether the active can start from it without an upload.
    pub(super) is_at_hand: bool,
}

impl Target {
    /// A state of this list. `stored` is its entry among the usual ones.
    pub(super) fn listed(
        listed: Option<&ExtendedStatesView>,
        id: CheckpointId,
        stored: Option<&StateView>,
    ) -> Self {
        let has_id = |it: &&UndoStateView| parse_state(&it.state) == Some(id);
        let kept = listed.and_then(|it| it.before_updates.iter().find(has_id));
        let left_behind =
            listed.and_then(|it| it.undo_states().find(has_id)).filter(|_| kept.is_none());
        let is_on_active = stored.is_none_or(|it| it.board_role() == BoardRole::Active);
        Self {
            id,
            at: kept.map(|it| it.at).or(stored.and_then(|it| it.at)),
            is_at_hand: is_on_active && left_behind.is_none(),
        }
    }
}

/// Why there is no state for a time.
#[derive(PartialEq, Debug)]
pub(super) enum NoState {
    /// All states are newer. This is the time of the oldest one.
    TooOld(Option<u64>),
    /// The service went back at this time, and no board has the state that it went back to.
    BaseIsGone(u64),
}

/// Chooses for a command, and tells its user what is unusual about the result.
pub(super) async fn choose_for(
    context: &Context,
    name: &ShortName,
    listed: &ExtendedStatesView,
    time: u64,
) -> Outcome<Target> {
    let (orders, stored) = (context.orders(), choose(listed, time));
    // A service still writes while it stops for a restore. An undo must bring those writes back, too.
    let undone = listed.rewinds.iter().find(|it| it.at == time.saturating_add(1));
    let found = match undone {
        Some(rewind) => orders.find_end(&name.to_string(), rewind.epoch).await?,
        None => orders.find_second(&name.to_string(), time).await?,
    };
    let stored_id = stored.as_ref().ok().map(|it| it.id);

    let (target, ancestor) = match found.filter(|it| is_closer(&it.point, listed, time, stored_id))
    {
        Some(mut found) => {
            let ancestor = to_checkpoint_id(found.point.end.state);
            let mut ids = listed.states.iter().filter_map(|it| parse_state(&it.state));
            if undone.is_some() || found.is_current && ids.all(|id| id <= ancestor) {
                // Nothing has changed since the end of the log.
                found.point.at = time.min(unix_now());
            } else if found.point.at < time {
                let (from, to) = (at::local(found.point.at), at::local(time));
                context.note(&format!("The history has nothing between {from} and {to}, so this is the data of {from}."));
            }
            let id = orders.keep_second(&found).await?;
            (Target { id, at: Some(found.point.at), is_at_hand: found.has_role }, ancestor)
        }
        None => {
            let Chosen { id, stored } = stored.map_err(|why| why.failure(context, name, listed))?;
            (Target::listed(Some(listed), id, stored.as_ref()), id)
        }
    };

    if let Some(warning) = warning(listed, time, ancestor).filter(|_| undone.is_none()) {
        context.note(&warning);
    }
    Ok(target)
}

/// Whether a point of the history comes closer to the data of `time` than the state `stored`.
fn is_closer(
    point: &Point,
    listed: &ExtendedStatesView,
    time: u64,
    stored: Option<CheckpointId>,
) -> bool {
    let discards = |it: &RewindView| it.at <= time && it.epoch > point.end.state.epoch;
    let stored = stored.map(|id| Position::of(ckpt(id)));
    // The time of a state is by the clock of the board that has stored it.
    let is_misdated =
        stored.is_some_and(|it| it > point.end && it.state.epoch == point.end.state.epoch);
    (Some(point.end) > stored || point.is_exact && is_misdated)
        && !listed.rewinds.iter().any(discards)
}

/// The newest ancestor of the data that the service had at `time`.
pub(super) fn choose(listed: &ExtendedStatesView, time: u64) -> Result<Chosen, NoState> {
    let mut limit = CheckpointId { epoch: Epoch(u64::MAX), seq: u64::MAX };
    let mut last_rewind = None;

    for rewind in listed.rewinds.iter().rev().filter(|it| it.at <= time) {
        if rewind.epoch > limit.epoch.0 {
            // A later rewind has gone back to a state from before this one.
            continue;
        }
        let since = |id: CheckpointId| id.epoch.0 >= rewind.epoch && id <= limit;
        if let Some(chosen) = newest(&listed.states, time, since).or_else(|| base(listed, rewind)) {
            return Ok(chosen);
        }

        // The name of an uploaded state says nothing about its ancestors.
        let captured = parse_state(&rewind.state).filter(|id| !id.is_given());
        limit = captured.ok_or(NoState::BaseIsGone(rewind.at))?;
        last_rewind = Some(rewind.at);
    }

    let chosen = newest(&listed.states, time, |id| id <= limit);
    if let Some(at) = last_rewind {
        return chosen.ok_or(NoState::BaseIsGone(at));
    }
    chosen.or_else(|| before_update(listed, time)).ok_or_else(|| {
        let stored = listed.states.iter().filter_map(|state| state.at);
        NoState::TooOld(stored.chain(listed.before_updates.iter().map(|it| it.at)).min())
    })
}

/// The newest state from before an update that is not from after `time`.
fn before_update(listed: &ExtendedStatesView, time: u64) -> Option<Chosen> {
    let kept = listed.before_updates.iter().filter(|it| it.at <= time).max_by_key(|it| it.at)?;
    Some(Chosen { id: parse_state(&kept.state)?, stored: None })
}

/// The newest of these states that is not from after `time`, if possible on the board that runs the service.
fn newest(
    states: &[StateView],
    time: u64,
    counts: impl Fn(CheckpointId) -> bool,
) -> Option<Chosen> {
    let newest_on = |role: &str| {
        let dated = states.iter().filter_map(|it| Some((it.at?, parse_state(&it.state)?, it)));
        let fitting = dated.filter(|(at, id, it)| *at <= time && counts(*id) && it.role == role);
        fitting.max_by_key(|(at, id, _)| (*at, *id))
    };

    let candidates = ["active", "standby", "other"].into_iter().filter_map(newest_on);
    let is_much_newer = |next: u64, best: u64| next > best + FETCH_THRESHOLD_S;
    let (_, id, state) =
        candidates.reduce(|best, next| if is_much_newer(next.0, best.0) { next } else { best })?;
    Some(Chosen { id, stored: Some(state.clone()) })
}

/// The state to which a rewind has returned, if a board still has it.
fn base(listed: &ExtendedStatesView, rewind: &RewindView) -> Option<Chosen> {
    let id = parse_state(&rewind.state)?;
    let stored = listed.states.iter().find(|it| it.state == rewind.state).cloned();
    let is_kept = listed.before_updates.iter().any(|it| it.state == rewind.state);
    (stored.is_some() || is_kept).then_some(Chosen { id, stored })
}

/// Warns if a rewind after `time` has discarded the chosen state, because such data is often the damaged one.
fn warning(listed: &ExtendedStatesView, time: u64, chosen: CheckpointId) -> Option<String> {
    let discards = |rewind: &&RewindView| {
        let base = parse_state(&rewind.state).unwrap_or_default();
        let kept = listed.before_updates.iter().find(|it| it.state == rewind.state);
        let is_ancestor = kept.map_or(chosen <= base, |kept| time <= kept.at);
        rewind.at > time && !is_ancestor
    };
    let rewind = listed.rewinds.iter().find(discards)?;
    Some(format!(
        "The present data does not descend from the data of that time: at {}, {} went back to the snapshot {}.",
        at::local(rewind.at),
        listed.service,
        rewind.state
    ))
}

impl NoState {
    pub(super) fn failure(
        &self,
        context: &Context,
        name: &ShortName,
        listed: &ExtendedStatesView,
    ) -> Failure {
        let why = match self {
            Self::TooOld(Some(oldest)) => {
                let oldest = listed.history.iter().fold(*oldest, |oldest, it| oldest.min(it.from));
                format!(
                    "no snapshot of {name} is that old: the oldest one is of {}",
                    at::local(oldest)
                )
            }
            Self::TooOld(None) => format!("no board has a snapshot of {name} with a known time"),
            Self::BaseIsGone(at) => format!(
                "no board has the data that {name} had at that time. It went back to older data at {}, and the \
                 snapshots from before that have what was discarded then",
                at::local(*at)
            ),
        };
        let list = context.command(&format!("states {name}"));
        Failure::new(Exit::NotFound, "no-such-state", format!("{why}. `{list}` lists them"))
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;
    use serde_json::{Value, json};

    use super::*;

    /// `states`: name, role and time. `rewinds`: epoch, state and time.
    fn listing(states: &[(&str, &str, u64)], rewinds: &[(u64, &str, u64)]) -> ExtendedStatesView {
        let node = Keypair::from_seed(&[1; 32]).public();
        let states = states.iter().map(|(state, role, at)| StateView {
            state: (*state).to_owned(),
            at: Some(*at).filter(|at| *at > 0),
            node,
            board: String::new(),
            role: (*role).to_owned(),
            pinned: false,
        });
        let rewinds: Value = rewinds
            .iter()
            .map(|(epoch, state, at)| json!({"epoch": epoch, "state": state, "at": at}))
            .collect();
        let kept = json!([{"state": "0.7", "at": 150, "revision": 1, "boards": []}]);
        let all = json!({
            "service": "notes", "states": Vec::from_iter(states), "silent": [], "rewinds": rewinds,
            "before_updates": kept,
        });
        serde_json::from_value(all).unwrap()
    }

    fn chosen(listed: &ExtendedStatesView, time: u64) -> Result<(u64, u64), NoState> {
        choose(listed, time).map(|it| (it.id.epoch.0, it.id.seq))
    }

    #[test]
    fn the_newest_state_that_is_old_enough_is_chosen_and_none_is_fetched_for_a_few_seconds() {
        let states = [
            ("2.9", "active", 9_000),
            ("2.5", "standby", 5_010),
            ("2.4", "active", 5_000),
            ("2.3", "standby", 3_000),
            ("2.2", "active", 0),
            ("2.1", "other", 1_000),
        ];
        let listed = listing(&states, &[]);
        assert_eq!(chosen(&listed, 10_000), Ok((2, 9)));
        assert_eq!(chosen(&listed, 8_999), Ok((2, 4)), "the standby has a newer one, by 10 s");
        assert_eq!(chosen(&listed, 4_000), Ok((2, 3)));
        assert_eq!(chosen(&listed, 2_000), Ok((2, 1)));
        assert_eq!(chosen(&listed, 999), Ok((0, 7)), "it is from before an update");
        assert_eq!(chosen(&listed, 149), Err(NoState::TooOld(Some(150))));
    }

    #[test]
    fn a_time_after_a_rollback_never_gives_what_the_rollback_has_discarded() {
        let states = [("5.1", "active", 900), ("2.9", "active", 200), ("2.1", "active", 100)];
        let listed = listing(&states, &[(3, "0.7", 300)]);
        assert_eq!(chosen(&listed, 900), Ok((5, 1)));
        assert_eq!(chosen(&listed, 500), Ok((0, 7)));

        let expired = listing(&states, &[(3, "0.8", 300)]);
        assert_eq!(chosen(&expired, 500), Err(NoState::BaseIsGone(300)));
    }

    #[test]
    fn the_history_gives_nothing_that_a_rewind_has_discarded_or_that_a_state_has_overtaken() {
        let listed = listing(&[], &[(3, "2.1", 300)]);
        let state = |seq| CheckpointId { epoch: Epoch(2), seq };
        let end = Position { state: ckpt(state(5)), offset: 90 };
        let point = Point { base: end.state, end, at: 200, is_exact: false, is_live_end: false };

        assert!(is_closer(&point, &listed, 250, Some(state(5))));
        assert!(!is_closer(&point, &listed, 250, Some(state(6))));
        assert!(!is_closer(&point, &listed, 350, Some(state(1))));

        let (exact, taken_over) =
            (Point { is_exact: true, ..point }, CheckpointId { epoch: Epoch(3), seq: 1 });
        assert!(is_closer(&exact, &listed, 250, Some(state(6))));
        assert!(!is_closer(&exact, &listed, 250, Some(taken_over)));
    }

    #[test]
    fn the_search_goes_on_behind_a_state_that_is_gone() {
        let states = [("4.1", "active", 600), ("2.9", "active", 200), ("2.1", "active", 100)];
        let listed = listing(&states, &[(3, "2.5", 300), (5, "3.2", 700)]);
        assert_eq!(chosen(&listed, 800), Ok((2, 1)));

        let skipping = listing(&states, &[(3, "2.5", 300), (5, "2.10", 700)]);
        assert_eq!(chosen(&skipping, 800), Ok((2, 9)), "the second restore has undone the first");
    }

    #[test]
    fn a_time_before_a_rewind_gives_the_data_of_that_time_with_a_warning() {
        let states = [("2.9", "active", 200), ("2.1", "active", 100)];
        for base in ["0.7", "2.1"] {
            let listed = listing(&states, &[(3, base, 300)]);
            let warns = |time| warning(&listed, time, choose(&listed, time).unwrap().id).is_some();
            assert_eq!(chosen(&listed, 250), Ok((2, 9)));
            assert_eq!([120, 250, 300].map(warns), [false, true, false]);
        }
    }
}
