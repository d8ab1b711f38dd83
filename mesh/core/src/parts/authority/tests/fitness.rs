//! Sick masters and voters.

use super::*;
use crate::interface::health::HealthFault;

#[test]
fn a_sick_master_steps_down_only_if_the_others_can_decide() {
    for (fault, is_alone) in
        [(HealthFault::ReadOnly, true), (HealthFault::Memory, true), (HealthFault::Full, false)]
    {
        let mut bench = Fixture::elected(0);
        bench.test_board.set_sick(bench.me, fault, false);
        if !is_alone {
            bench.test_board.set_sick(bench.one, fault, false);
        }
        bench.act(250, Authority::handle_timeout);
        assert_eq!(bench.is_leader(), !is_alone, "{fault:?}");
        assert_eq!(bench.authority.has_handed_over(), fault == HealthFault::Memory);
    }
}

#[test]
fn a_sick_voter_is_replaced_only_by_a_better_board() {
    for (voter_recovers, other_recovers, is_replaced) in [
        (false, None, true),
        (true, None, true),
        (false, Some(true), true),
        (true, Some(true), false),
        (false, Some(false), false),
    ] {
        let mut bench = Fixture::elected(0);
        let other = bench.test_board.peer(3);
        bench.test_board.set_sick(bench.one, HealthFault::Full, voter_recovers);
        if let Some(is_recovering) = other_recovers {
            bench.test_board.set_sick(other, HealthFault::Full, is_recovering);
        }
        let new = bench.authority.new_voters(&bench.test_board.ctx(START)).next();
        assert_eq!(new, is_replaced.then_some(other), "{voter_recovers} {other_recovers:?}");
    }
}
