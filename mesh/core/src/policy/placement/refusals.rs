//! Why boards were not chosen, with the metrics that an operator needs.

use std::collections::BTreeMap;

use super::NoCapacity;
use crate::interface::capacity::NO_OTHER_BOARD;
use crate::policy::capacity::{BOARD_INSTANCES_MAX, OLDER_BOARD_INSTANCES_MAX, Resource};
use crate::service::placement::Need;
use crate::state::members::Member;

/// Why one board was not chosen.
pub(super) enum Refusal {
    /// The board does not meet a requirement. In messages, the text follows a number of boards.
    Unfit(String),
    /// The board lacks the amount `missing` of a resource, and reserves `kept_mib` for takeovers.
    Full { resource: Resource, missing: u64, kept_mib: u64 },
}

/// The refusals of one choice.
#[derive(Default)]
pub(super) struct Refusals<'a> {
    unfit: BTreeMap<String, usize>,
    full: BTreeMap<Resource, usize>,
    /// The board that lacks the least memory: how much, how much it keeps, and its name.
    closest: Option<(u64, u64, &'a str)>,
}

impl<'a> Refusals<'a> {
    pub(super) fn add(&mut self, member: &'a Member, refusal: Refusal) {
        match refusal {
            Refusal::Unfit(why) => *self.unfit.entry(why).or_default() += 1,
            Refusal::Full { resource, missing, kept_mib } => {
                *self.full.entry(resource).or_default() += 1;
                let this = (missing, kept_mib, &*member.record.name);
                if resource == Resource::Memory && self.closest.is_none_or(|known| this < known) {
                    self.closest = Some(this);
                }
            }
        }
    }

    pub(super) fn explain(self, need: Need) -> NoCapacity {
        let full = self.full.iter().map(|(resource, count)| match resource {
            Resource::Slots => format!(
                "{count} full (it is heavy, and each slot is in use or kept for a failover: class low has 1 slot, med 2, hi 4)"
            ),
            Resource::Memory => format!("{count} full ({})", self.memory(need)),
            Resource::Instances => format!(
                "{count} full (a board runs {BOARD_INSTANCES_MAX} instances at most, or {OLDER_BOARD_INSTANCES_MAX} before release 0.5. Jobs count, and so do the instances that it would take over: put several services into one compose file, which counts once, or add a board)"
            ),
        });
        let unfit = self.unfit.iter().map(|(why, count)| format!("{count} {why}"));
        let reasons = full.chain(unfit).collect::<Vec<_>>().join(", ");
        NoCapacity { reasons: if reasons.is_empty() { NO_OTHER_BOARD.to_owned() } else { reasons } }
    }

    fn memory(&self, need: Need) -> String {
        let (missing, kept_mib, board) = self.closest.unwrap_or_default();
        let needed = u64::from(need.memory_mib());
        let amounts = format!(
            "it needs {needed} MiB, and {board} has {} MiB free",
            needed.saturating_sub(missing)
        );
        match kept_mib {
            0 => amounts,
            _ => format!("{amounts} beside {kept_mib} MiB that it keeps for failovers"),
        }
    }
}
