//! An active that runs alone gets a standby, which grants leases of any length (rules `sole-board-runs-on` and
//! `measured-lease`; in the core: `failover/active/{sole,renewal}.rs`).
//!
//! The first model covers clocks, delayed grants and the master. Here the master is only the newest row. Times count down.

use stateright::{Model, Property};

use crate::faults::Fault;

pub(crate) struct Sole {
    pub(crate) fault: Option<Fault>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Hash, Debug, Default)]
enum Row {
    #[default]
    NoStandby,
    Named,
    Ready,
    Taken,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct State {
    chosen: Row,
    known: Row,
    disk: Row,
    /// How long the service may run on the first board.
    shim: u8,
    granted: u8,
    ungranted: u8,
    promise: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    Tick,
    ExtendAlone,
    NameStandby,
    Learn,
    Sync,
    Grant(u8),
    ClaimReady,
    Take,
    RestartAgent,
}

impl Sole {
    pub(crate) fn describe() -> String {
        format!("1 active, its first standby, leases of 1 to {LEASE}, any restarts")
    }
}

impl Model for Sole {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, events: &mut Vec<Event>) {
        events.extend([Event::Tick, Event::ExtendAlone, Event::NameStandby, Event::Learn]);
        events.extend([Event::Sync, Event::ClaimReady, Event::Take, Event::RestartAgent]);
        events.extend((1..=LEASE).map(Event::Grant));
    }

    fn next_state(&self, now: &State, event: Event) -> Option<State> {
        let (mut next, lacks) = (*now, |fault| self.fault == Some(fault));
        match event {
            Event::Tick => {
                for time in
                    [&mut next.shim, &mut next.granted, &mut next.ungranted, &mut next.promise]
                {
                    *time = time.saturating_sub(1);
                }
            }
            Event::ExtendAlone if now.known == Row::NoStandby => {
                (next.shim, next.ungranted) = (LEASE, LEASE)
            }
            Event::NameStandby if now.chosen == Row::NoStandby => next.chosen = Row::Named,
            Event::Learn => next.known = now.chosen,
            Event::Sync => next.disk = now.known,
            Event::Grant(length) if now.known > Row::NoStandby && now.chosen < Row::Taken => {
                let counted = if lacks(Fault::CountsTheLongestLease) { LEASE } else { length };
                (next.promise, next.granted) = (now.promise.max(length), now.granted.max(counted));
                next.shim = now.shim.max(counted);
            }
            Event::ClaimReady if (now.known, now.chosen) == (Row::Named, Row::Named) => {
                let is_covered = now.ungranted <= now.granted || lacks(Fault::ReadyOnOwnLease);
                let is_durable = now.disk == now.known || lacks(Fault::ReadyBeforeRowIsDurable);
                next.chosen = (is_covered && is_durable).then_some(Row::Ready)?;
            }
            Event::Take if now.chosen == Row::Ready && now.promise == 0 => next.chosen = Row::Taken,
            Event::RestartAgent => {
                (next.known, next.granted, next.ungranted) = (now.disk, 0, LEASE)
            }
            _ => {}
        }
        (next != *now).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "a board that ran alone has stopped at the takeover",
                |_, s: &State| s.chosen < Row::Taken || s.shim == 0,
            ),
            Property::sometimes("a first standby takes over", |_, s: &State| {
                s.chosen == Row::Taken
            }),
        ]
    }
}

const LEASE: u8 = 3;
