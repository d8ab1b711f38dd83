//! The search for a board that can be reached.
//!
//! A master has links to few boards. It knows the others from gossip, or from before its restart, and some of
//! them may have died or left. A service that is placed on a missing board is down until that board returns.
//! So before a service is placed, the board must have been reached.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::parts::call_context::CallContext;
use crate::policy::placement::NoCapacity;

/// Boards that are tried in one round, if one board is needed.
const AT_ONCE: usize = 4;
/// After this many rounds, only boards with a link count. All rounds together are shorter than an order's
/// timeout.
const ROUNDS_MAX: u32 = 2;
/// How long one round waits for a link: enough for two dials over a slow network.
const ROUND: Duration = Duration::from_secs(2);

/// The progress of one search.
#[derive(Default, Debug)]
pub(in crate::parts::failover) struct Search {
    /// How many boards are needed beyond the first one.
    further: usize,
    rounds: u32,
    until: Time,
    /// The boards that this search tries to reach, and until when.
    tried: BTreeMap<NodeId, Time>,
}

impl Search {
    /// The order places this many instances.
    pub(super) fn needs(&mut self, boards: usize) {
        self.further = boards.saturating_sub(1);
    }

    /// Returns the best board that was reached. `best` returns the best board that is not in the given set.
    /// The result is `None` while boards are being tried: then call this again a little later.
    ///
    /// # Errors
    /// No board that can be reached has capacity.
    pub(super) fn poll(
        &mut self,
        ctx: &mut CallContext<'_>,
        best: impl Fn(&CallContext<'_>, &BTreeSet<NodeId>) -> Result<NodeId, NoCapacity>,
    ) -> Result<Option<NodeId>, NoCapacity> {
        let mut without = self.unreached_boards(ctx);
        let first = best(ctx, &without)?;
        if is_reached(ctx, &first) {
            return Ok(Some(first));
        }
        if ctx.now >= self.until {
            self.rounds += 1;
            self.until = ctx.now + ROUND;
            for _ in 0..AT_ONCE + self.further {
                let Ok(next) = best(ctx, &without) else { break };
                if !is_reached(ctx, &next) {
                    ctx.links.want_until(next, self.until, ctx.now);
                    self.tried.insert(next, self.until);
                }
                without.insert(next);
            }
        }
        Ok(None)
    }

    /// Boards that must not be chosen: this search has not reached them in time.
    pub(super) fn unreached_boards(&self, ctx: &CallContext<'_>) -> BTreeSet<NodeId> {
        let all = self.rounds >= ROUNDS_MAX && ctx.now >= self.until;
        let timed_out = |node: &NodeId| self.tried.get(node).is_some_and(|until| ctx.now >= *until);
        let known = ctx.members.up().map(|(node, _)| *node);
        known.filter(|node| (all || timed_out(node)) && !is_reached(ctx, node)).collect()
    }
}

fn is_reached(ctx: &CallContext<'_>, node: &NodeId) -> bool {
    *node == ctx.me.id() || ctx.links.is_usable(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::TestBoard;

    /// Chooses the first of these boards that is not excluded.
    fn first_of(
        boards: &[NodeId],
    ) -> impl Fn(&CallContext<'_>, &BTreeSet<NodeId>) -> Result<NodeId, NoCapacity> {
        |_, without| {
            let left = boards.iter().find(|node| !without.contains(node));
            left.copied().ok_or_else(|| NoCapacity { reasons: "none is left".to_owned() })
        }
    }

    #[test]
    fn a_board_without_a_link_is_tried_and_skipped_if_it_cannot_be_reached() {
        let mut test_board = TestBoard::new();
        let remembered: Vec<NodeId> = (1..=9).map(|number| test_board.add_member(number)).collect();
        let here = test_board.peer(20);
        let boards: Vec<NodeId> = remembered.iter().copied().chain([here]).collect();
        let mut search = Search::default();
        let mut poll = |test_board: &mut TestBoard, ms| {
            search.poll(&mut test_board.ctx(ms), first_of(&boards)).expect("one is there")
        };
        assert_eq!(poll(&mut test_board, 0), None);
        let tried = |test_board: &TestBoard| {
            remembered.iter().filter(|node| test_board.links.get(node).is_some()).count()
        };
        assert_eq!(tried(&test_board), AT_ONCE);
        assert_eq!(poll(&mut test_board, 1999), None);
        assert_eq!(poll(&mut test_board, 2000), None, "the next four");
        assert_eq!(tried(&test_board), 2 * AT_ONCE);
        assert_eq!(poll(&mut test_board, 4000), Some(here), "of the ninth it is not known either");
    }

    #[test]
    fn the_best_board_is_taken_as_soon_as_there_is_a_link_to_it() {
        let mut test_board = TestBoard::new();
        let best = test_board.add_member(1);
        let here = test_board.peer(20);
        let mut search = Search::default();
        let boards = [best, here];
        assert_eq!(search.poll(&mut test_board.ctx(0), first_of(&boards)), Ok(None));
        test_board.peer(1);
        assert_eq!(search.poll(&mut test_board.ctx(100), first_of(&boards)), Ok(Some(best)));
    }

    #[test]
    fn where_no_board_is_there_it_says_so() {
        let mut test_board = TestBoard::new();
        let boards = [test_board.add_member(1)];
        let mut search = Search::default();
        assert_eq!(search.poll(&mut test_board.ctx(0), first_of(&boards)), Ok(None));
        assert!(search.poll(&mut test_board.ctx(2000), first_of(&boards)).is_err());
    }
}
