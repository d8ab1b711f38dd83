//! The number of effects of one call is limited, and so is the work of one second.
//!
//! The limits are high. They catch a flood or a livelock, and are not meant for tuning.

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};

/// The limit on the effects of one call grows by this for each simulated board.
const PER_CALL_AND_BOARD: usize = 16;
const PER_CALL: usize = 128;
/// The limit on the calls and effects of one second grows by this for each simulated board.
const PER_SECOND_AND_BOARD: u64 = 500;
const PER_SECOND: u64 = 2000;

pub(super) struct BoundedEffects {
    boards: usize,
}

impl BoundedEffects {
    pub(super) fn new(boards: usize) -> Self {
        Self { boards }
    }
}

impl Invariant for BoundedEffects {
    fn name(&self) -> &'static str {
        "work-is-bounded"
    }

    fn means(&self) -> &'static str {
        "A board does a limited amount of work for each input and in each second: it never floods \
         other boards, and never keeps itself busy."
    }

    fn wants(&self) -> u16 {
        kind::CALL
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let SimEvent::Called { effects, in_this_second } = seen.what else { return };
        let text = if effects > PER_CALL + PER_CALL_AND_BOARD * self.boards {
            format!("returns {effects} effects from one call")
        } else if in_this_second > PER_SECOND + PER_SECOND_AND_BOARD * self.boards as u64 {
            format!(
                "makes {in_this_second} calls and effects within one second, which is a livelock"
            )
        } else {
            return;
        };
        findings.push(Finding { at: seen.at, rule: self.name(), board: Some(seen.board), text });
    }
}
