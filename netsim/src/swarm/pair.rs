//! The schedule `pair`: two boards, mostly with a witness. Their faults come in quick succession, because the rules for two
//! boards matter when one fault meets the repair of another.

use hedgerow_core::service::spec::{Commit, Fsync, KeepStates, OnIsolation};

use super::START;
use crate::distribution::LinkModel;
use crate::faults::{Extended, Fault, Sickness, Timed};
use crate::hardware::{Hardware, WITNESS_LABEL};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::seed::{Purpose, Stream};
use crate::service::{Placing, Service};
use crate::store::States;
use crate::time::{MILLI, Nanos, SECOND};

const WITNESS: BoardIndex = 2;
const FAULTY: Nanos = 150 * SECOND;
const DURATIONS_MS: [u32; 5] = [300, 2_000, 6_000, 15_000, 40_000];
const GAPS_MS: [u64; 6] = [50, 400, 1_500, 4_000, 9_000, 20_000];

pub(super) fn plan(seed: u64) -> Plan {
    let mut rng = Stream::new(seed, Purpose::Rough, 51, 0);
    let boards = if rng.percent(75) { 3 } else { 2 };
    let mut plan = Plan::calm(seed, boards, 0);
    (plan.name, plan.link, plan.states) = (format!("pair {seed}"), LinkModel::Lan, States::Names);
    plan.preset = plan.link.preset();
    if boards > WITNESS {
        let labels = [(WITNESS_LABEL.to_owned(), "true".to_owned())].into();
        plan.hardware.insert(WITNESS, Hardware { labels, ..Hardware::usual(WITNESS) });
    }

    for number in 0..rng.between(2, 3) {
        let fsync = rng.pick(&[Fsync::Standby, Fsync::Standby, Fsync::Strict, Fsync::Local]);
        plan.services.push(service(format!("kv{number}"), fsync));
    }

    let (mut at, until) = (2 * START, 2 * START + FAULTY);
    while at < until {
        plan.schedule.push(fault(at, boards, &mut rng));
        at += rng.pick(&GAPS_MS) * MILLI;
    }
    let heal_at = until + 45 * SECOND;
    plan.heal_at = Some(heal_at);
    plan.settle_within = Some(plan.settle_bound());
    plan.horizon = heal_at + plan.protected_bound().max(plan.settle_bound()) + 10 * SECOND;
    plan
}

fn service(name: String, fsync: Fsync) -> Service {
    Service {
        name,
        at: START,
        board: 0,
        every: SECOND,
        commit: Commit::Async,
        stateful: true,
        on_isolation: OnIsolation::Fence,
        bytes: 0,
        keep_states: KeepStates::default(),
        placing: Placing::default(),
        job: None,
        fsync: Some(fsync),
    }
}

fn fault(at: Nanos, boards: BoardIndex, rng: &mut Stream) -> Timed {
    let node = rng.below(boards.into()) as BoardIndex;
    let ms = rng.pick(&DURATIONS_MS);
    let others = (0..boards).filter(|other| *other != node).collect();
    let fault = match rng.below(13) {
        0..4 => Fault::PowerCut { node },
        4..7 => Fault::Partition { groups: vec![vec![node], others] },
        7 => Fault::Partition { groups: (0..boards).map(|board| vec![board]).collect() },
        8 => Fault::Crash { node },
        9 => Fault::Move { service: "kv0".to_owned() },
        10 => {
            let how = rng.pick(&[Sickness::Errors, Sickness::ReadOnly, Sickness::Stalled]);
            Extended::SickDisk { node, how, unreported: false }.into()
        }
        _ => Extended::Reboot { node, ms }.into(),
    };
    let has_duration = !fault.is_moment();
    Timed { at, cue: None, lasts: has_duration.then_some(Nanos::from(ms) * MILLI), fault }
}
