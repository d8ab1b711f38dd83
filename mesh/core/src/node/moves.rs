//! The answer to `hedgerow rebalance`: which moves would spread the services better. Only the master can tell, since most boards
//! lack most specifications.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Node, Parts};
use crate::base::bounded::List;
use crate::base::id::{NodeId, OpId};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, MoveView, Reply};
use crate::interface::reason::CommandError;
use crate::policy::rebalance::Move;
use crate::state::table::Version;
use crate::wire::WIRE_PLACES;
use crate::wire::failover::{AskMoves, Moves};

/// How long a master may take to answer, an election included.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// The master is asked again after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a master caches its plan for an unchanged placement table.
const PLAN_CACHE_TIME: Duration = Duration::from_secs(2);
/// The most requests of operators that can be pending at the same time.
const OPEN_MAX: usize = 16;

/// The commands that wait for the master, each with its deadline.
#[derive(Debug, Default)]
pub(super) struct Planning {
    open: BTreeMap<OpId, Time>,
    ask_at: Time,
    /// As master: the cached plan, the version of its table, and the time when the plan was made.
    last_plan: Option<(Vec<Move>, Version, Time)>,
}

impl Node {
    pub(super) fn plan_moves(&mut self, now: Time, op: OpId, out: &mut Effects) {
        let old: Vec<String> =
            self.members.below(WIRE_PLACES).map(|it| it.record.name.to_string()).collect();
        let error = match self.planning.open.len() {
            _ if !old.is_empty() => CommandError::UpdateFirst("rebalance".to_owned(), old),
            OPEN_MAX.. => CommandError::Busy,
            _ => {
                self.planning.open.insert(op, now + ANSWER_TIMEOUT);
                return self.run_planning(now, out);
            }
        };
        out.push(Effect::Reply { op, reply: error.into() });
    }

    pub(super) fn planning_timeout(&self) -> Option<Timeout> {
        (!self.planning.open.is_empty())
            .then_some(Timeout { at: self.planning.ask_at, reason: "moves" })
    }

    /// Asks the master, and ends the commands that have waited for too long.
    pub(super) fn run_planning(&mut self, now: Time, out: &mut Effects) {
        self.planning.ask_at = now + RETRY_INTERVAL;
        let master = self.snapshot(now).master;
        for (op, until) in self.planning.open.clone() {
            if now >= until {
                self.planning.open.remove(&op);
                out.push(Effect::Reply { op, reply: CommandError::NoMaster.into() });
            } else if let Some(master) = master.filter(|master| *master != self.me.id()) {
                let (_, mut ctx) = self.ctx(now, out);
                ctx.links.want_until(master, until, now);
                ctx.send(master, AskMoves { question: op.0 });
            } else {
                self.on_ask_moves(now, self.me.id(), AskMoves { question: op.0 }, out);
            }
        }
    }

    pub(super) fn on_ask_moves(
        &mut self,
        now: Time,
        from: NodeId,
        asked: AskMoves,
        out: &mut Effects,
    ) {
        let snapshot = self.snapshot(now);
        if snapshot.reign.is_none() {
            return;
        }
        let version = self.directory.version();
        let cached = self
            .planning
            .last_plan
            .take()
            .filter(|(_, of, at)| *of == version && now < *at + PLAN_CACHE_TIME);
        let last_plan = cached.unwrap_or_else(|| {
            let (Parts { failover, .. }, ctx) = self.ctx(now, out);
            (failover.plan_moves(&ctx, &snapshot), version, now)
        });
        let moves = Moves { question: asked.question, moves: List::capped(last_plan.0.clone()) };
        self.planning.last_plan = Some(last_plan);
        if from == self.me.id() {
            self.on_moves(now, from, moves, out);
        } else {
            self.ctx(now, out).1.send(from, moves);
        }
    }

    pub(super) fn on_moves(&mut self, now: Time, from: NodeId, response: Moves, out: &mut Effects) {
        let op = OpId(response.question);
        if !self.snapshot(now).masters().contains(&from) || self.planning.open.remove(&op).is_none()
        {
            return;
        }
        let view = |Move { instance, from, to, why }| MoveView {
            instance: instance.to_string(),
            from: self.name_of(&from),
            to: self.name_of(&to),
            node: to,
            why: why.to_string(),
        };
        out.push(Effect::Reply {
            op,
            reply: Reply::Moves(response.moves.into_iter().map(view).collect()),
        });
    }
}
