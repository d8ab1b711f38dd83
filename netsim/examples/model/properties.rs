//! The properties that must hold in every state, and the states that must be reachable.

use stateright::{Model, Property};

use super::rules::{Action, Bounds, Leases, Rules};
use super::state::{MASTERS, State, Worker};

/// The rules for stateright. The masters of a state are sorted, because their order makes no difference.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mesh {
    pub(crate) rules: Rules,
}

impl Mesh {
    pub(crate) fn first(&self) -> State {
        let Bounds { master_crashes, worker_crashes, .. } = self.rules.bounds;
        State::first((master_crashes, worker_crashes))
    }
}

impl Model for Mesh {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        self.rules.candidates(actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let next = self.rules.after(state, action)?;
        let next = if next.masters == state.masters { next } else { next.canonical() };
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("at most one master holds a lease", |_, s: &State| leases(s) <= 1),
            Property::always("at most one container runs", |_, s: &State| containers(s) <= 1),
            Property::always("no container continues after a later epoch", |_, s: &State| {
                let is_newest = |epoch| s.workers.iter().all(|other| other.began <= epoch);
                s.workers.iter().all(|it| it.runs == 0 || is_newest(it.runs))
            }),
            Property::always("an epoch belongs to one board", |_, s: &State| !s.epoch_shared),
            Property::always("a voter votes once in a term", |_, s: &State| !s.voted_twice),
            Property::sometimes("a master holds a lease", |_, s: &State| leases(s) == 1),
            Property::sometimes("a second master after a crash", |mesh: &Self, s: &State| {
                let crashed = s.crashes_left.0 < mesh.rules.bounds.master_crashes;
                crashed && s.leads().any(|(m, leadership)| m.now.term >= 2 && leadership.lease > 0)
            }),
            Property::sometimes("a former master does not know its successor", |_, s: &State| {
                leases(s) == 1 && s.leads().any(|(_, leadership)| leadership.lease == 0)
            }),
            Property::sometimes("a new master finds an unfinished change", |_, s: &State| {
                s.leads().any(|(m, _)| {
                    let found = s.sent[usize::from(m.now.term)].filter(|table| table.number == 0);
                    found.is_some_and(|table| s.owners[usize::from(table.epoch)].is_none())
                })
            }),
            Property::sometimes("a takeover, under a higher epoch", |_, s: &State| {
                s.workers[1].runs >= 2
            }),
            Property::sometimes("an active is fenced by its lease", |mesh: &Self, s: &State| {
                let fenced = |w: &Worker| w.began == w.row && w.runs == 0 && w.lease == 0;
                let none_crashed = s.crashes_left.1 == mesh.rules.bounds.worker_crashes;
                none_crashed && s.known_active(0) == Some(0) && fenced(&s.workers[0])
            }),
            Property::sometimes("an agent restarts within its lease", |_, s: &State| {
                s.workers.iter().any(|worker| worker.restart_wait > 0 && worker.runs > 0)
            }),
            Property::sometimes("a successor waits for its own promise", |_, s: &State| {
                let waits = |w: &Worker| w.lease > 0 && w.promise > 0 && w.runs == 0 && w.row >= 2;
                s.known_active(1) == Some(1) && waits(&s.workers[1])
            }),
            Property::sometimes("an active gets a new epoch for itself", |_, s: &State| {
                s.workers[0].runs >= 2 && s.owners[1] == s.owners[2]
            }),
            Property::sometimes(
                "a service outlives its master and standby on support alone",
                |_, s: &State| {
                    // No other master can have granted the lease: there was no second election.
                    let no_master = s.leads().next().is_none() && s.sent[2].is_none();
                    s.death == Some(0) && no_master && s.workers[0].runs > 0
                },
            ),
            Property::sometimes("a voter keeps a takeover back", |mesh: &Self, s: &State| {
                let mut offered = s.sent.iter().flatten();
                s.workers[0].runs > 0
                    && offered.any(|table| {
                        let lacks = |voter: &usize| s.masters[*voter].table < *table;
                        (0..MASTERS)
                            .filter(lacks)
                            .any(|voter| mesh.rules.defers_table(s, voter, *table))
                    })
            }),
            Property::sometimes("a successor runs on support alone", |mesh: &Self, s: &State| {
                mesh.rules.bounds.leases == Leases::Support && s.workers[1].runs >= 2
            }),
        ]
    }
}

fn leases(state: &State) -> usize {
    state.leads().filter(|(_, leadership)| leadership.lease > 0).count()
}

fn containers(state: &State) -> usize {
    state.workers.iter().filter(|worker| worker.runs > 0).count()
}
