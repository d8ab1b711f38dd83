//! Watts and watt-hours: from the sensor of a board, or else from the model of the script. The results keep the two
//! sources apart.

use std::collections::BTreeMap;

use hedgerow_core::base::id::NodeId;
use serde::Serialize;

use super::record::{BoardSample, Record};

/// The power model of a board, in watts. The power rises linearly with the CPU load from `idle` to `busy`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Model {
    pub(super) idle: f64,
    pub(super) busy: f64,
    pub(super) asleep: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct Models {
    /// The model for boards without a model of their own.
    pub(super) fallback: Option<Model>,
    pub(super) own: BTreeMap<NodeId, Model>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Watts {
    Measured(f64),
    Modelled(f64),
    Unknown,
}

/// The energy up to some time. None: no board has had such a value.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub(super) struct Energy {
    pub(super) measured_wh: Option<f64>,
    pub(super) modelled_wh: Option<f64>,
    /// The time that is in neither sum, added over the boards.
    pub(super) unknown_board_seconds: f64,
}

impl Models {
    pub(super) fn watts(&self, board: &BoardSample) -> Watts {
        if let Some(watts) = board.watts {
            return Watts::Measured(watts);
        }
        let modelled = self.own.get(&board.node).or(self.fallback.as_ref()).and_then(|it| {
            let awake = it.idle + (it.busy - it.idle) * board.cpu.unwrap_or(0.0).clamp(0.0, 1.0);
            // A board that is down may be off, or may hang at full power.
            if board.is_asleep() { it.asleep } else { board.is_awake().then_some(awake) }
        });
        modelled.map_or(Watts::Unknown, Watts::Modelled)
    }
}

impl Watts {
    pub(super) fn measured(self) -> Option<f64> {
        if let Self::Measured(watts) = self { Some(watts) } else { None }
    }

    pub(super) fn modelled(self) -> Option<f64> {
        if let Self::Modelled(watts) = self { Some(watts) } else { None }
    }
}

/// The energy up to each sample.
pub(super) fn so_far(record: &Record) -> impl Iterator<Item = Energy> {
    let (mut sum, mut before) = (Energy::default(), 0.0);
    record.samples.iter().map(move |sample| {
        let seconds = sample.second - std::mem::replace(&mut before, sample.second);
        for board in &sample.boards {
            let (part, watts) = match record.models.watts(board) {
                Watts::Measured(watts) if seconds <= GAP_SECONDS => (&mut sum.measured_wh, watts),
                Watts::Modelled(watts) if seconds <= GAP_SECONDS => (&mut sum.modelled_wh, watts),
                _ => {
                    sum.unknown_board_seconds += seconds;
                    continue;
                }
            };
            *part.get_or_insert(0.0) += watts * seconds / 3600.0;
        }
        sum
    })
}

/// If two samples are further apart, the energy between them counts as unknown.
pub(super) const GAP_SECONDS: f64 = 10.0;

#[cfg(test)]
mod tests {
    use hedgerow::control::schema::BoardState;
    use hedgerow_core::base::id::Keypair;

    use super::*;
    use crate::tools::experiment::record::Sample;

    #[test]
    fn a_sensor_beats_the_model_and_nothing_unknown_counts_as_zero() {
        let node = |seed| Keypair::from_seed(&[seed; 32]).public();
        let board = |seed, state, cpu, watts| BoardSample { node: node(seed), state, cpu, watts };
        let mut record = Record::default();
        record.models.fallback = Some(Model { idle: 3.0, busy: 6.0, asleep: Some(0.5) });
        record.models.own.insert(node(5), Model { idle: 10.0, busy: 20.0, asleep: None });
        for second in [0.0, 4.0, 9.0, 60.0] {
            let boards = vec![
                board(1, BoardState::Up, Some(1.0), Some(8.0)),
                board(2, BoardState::Up, Some(0.5), None),
                board(3, BoardState::Asleep, None, None),
                board(4, BoardState::Down, None, None),
                board(5, BoardState::Up, Some(0.1), None),
            ];
            record.samples.push(Sample { second, boards, services: Vec::new() });
        }
        let energy = so_far(&record).last().unwrap();
        let joules = |wh: Option<f64>| (wh.unwrap() * 3600.0).round();
        assert_eq!(joules(energy.measured_wh), 8.0 * 9.0);
        assert_eq!(joules(energy.modelled_wh), (4.5 + 0.5 + 11.0) * 9.0);
        assert_eq!(energy.unknown_board_seconds, 9.0 + 5.0 * 51.0);

        record.models = Models::default();
        assert_eq!(so_far(&record).last().unwrap().modelled_wh, None);
    }
}
