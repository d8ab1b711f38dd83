//! The invariants: what must never happen. There is one property in each file.
//!
//! An invariant computes what it needs from observations alone, and shares no code with what it checks. It
//! knows the true time, which no node knows. `kept`, `lineage` and `granted` are not invariants but shared by
//! several of them: what disks hold for voters, which placement table was made from which, and what was promised to
//! actives.

mod acks_durable;
mod admission_gate;
mod answers_wait;
mod bounded_effects;
mod chosen_is_kept;
mod commits_kept;
mod delivered_once;
mod due_once;
mod durable_states;
mod epochs_rise;
mod fsyncs_kept;
mod granted;
mod incarnations;
mod joint_change;
mod journal_keeps;
mod kept;
pub(crate) mod lineage;
mod lost_disk;
mod n_plus_k;
mod no_lasting_false_down;
mod no_wrong_byte;
mod one_container;
mod one_identity;
mod one_leader;
mod one_order;
mod one_view;
mod one_vote;
mod own_vote;
mod promises_kept;
mod restart_silence;
mod revoked_out;
mod scaled_safely;
mod sleep_costs_nothing;
mod states_kept;
mod strangers;

use crate::observe::{Findings, Observation};
use crate::plan::Plan;
use crate::time::Nanos;
use crate::world::RULES;

/// A property that must hold in every run.
pub trait Invariant {
    /// The name of the invariant in findings: a short sentence with hyphens in place of spaces.
    fn name(&self) -> &'static str;

    /// A description: what must hold, in one sentence for readers who do not know the design.
    fn means(&self) -> &'static str;

    /// The observations that the invariant needs: bits of [`kind`](crate::observe::kind).
    fn wants(&self) -> u16;

    /// Checks one observation.
    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings);

    /// Checks what must hold at the end of a run.
    fn finish(&mut self, at: Nanos, findings: &mut Findings) {
        let _ = (at, findings);
    }
}

/// All invariants, set up for this plan.
pub fn all(plan: &Plan) -> Vec<Box<dyn Invariant>> {
    let boards = usize::from(plan.boards);
    vec![
        Box::new(admission_gate::AdmissionGate::new(boards)),
        Box::new(bounded_effects::BoundedEffects::new(boards)),
        Box::new(incarnations::Incarnations::default()),
        Box::new(journal_keeps::JournalKeeps::new(boards)),
        Box::new(no_lasting_false_down::NoLastingFalseDown::default()),
        Box::new(one_identity::OneIdentity::default()),
        Box::new(one_view::OneView::default()),
        Box::new(answers_wait::AnswersWait::new(boards)),
        Box::new(chosen_is_kept::ChosenIsKept::new(boards)),
        Box::new(joint_change::JointChange::new(boards)),
        Box::new(lost_disk::LostDisk::new(boards)),
        Box::new(one_order::OneOrder::new(boards)),
        Box::new(one_vote::OneVote::new(boards)),
        Box::new(one_leader::OneLeader::default()),
        Box::new(restart_silence::RestartSilence::new(boards)),
        Box::new(strangers::Strangers::new(boards)),
        Box::new(revoked_out::RevokedOut::new(boards)),
        Box::new(delivered_once::DeliveredOnce::new(boards)),
        Box::new(one_container::OneContainer::default()),
        Box::new(epochs_rise::EpochsRise::default()),
        Box::new(own_vote::OwnVote::new(boards)),
        Box::new(promises_kept::PromisesKept::new(boards)),
        Box::new(states_kept::StatesKept::default()),
        Box::new(commits_kept::CommitsKept::default()),
        Box::new(fsyncs_kept::FsyncsKept::new(plan)),
        Box::new(acks_durable::AcksDurable::default()),
        Box::new(no_wrong_byte::NoWrongByte::default()),
        Box::new(durable_states::DurableStates::default()),
        Box::new(due_once::DueOnce::new(plan)),
        Box::new(n_plus_k::NPlusK::new(plan)),
        Box::new(scaled_safely::ScaledSafely::new(plan)),
        Box::new(sleep_costs_nothing::SleepCostsNothing::new(plan)),
    ]
}

/// The description of a rule, which is an invariant or one of the rules that `World` itself checks.
pub fn means(rule: &str) -> Option<&'static str> {
    let of_world =
        RULES.iter().find(|(name, _)| *name == rule).map(|(_, description)| *description);
    of_world.or_else(|| {
        all(&Plan::calm(0, 0, 0))
            .iter()
            .find(|known| known.name() == rule)
            .map(|invariant| invariant.means())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_has_its_own_name_and_says_what_it_means() {
        let mut names: Vec<_> =
            all(&Plan::calm(0, 3, 0)).iter().map(|invariant| invariant.name()).collect();
        names.extend(RULES.map(|(name, _)| name));
        assert!(names.iter().all(|name| means(name).is_some_and(|means| means.ends_with('.'))));
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert_eq!(means("no-such-rule"), None);
    }
}
