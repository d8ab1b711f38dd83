//! The commands of the operator or the application.

use super::{Node, Parts, Phase};
use crate::base::id::OpId;
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::interface::effects::Effects;
use crate::interface::io::{Command, Effect, Reply};
use crate::interface::journal::Record;
use crate::interface::reason::{CommandError, Reason};
use crate::interface::scaling::Provision;
use crate::parts::ops::Purpose;
use crate::service::order::{Action, Order, SignedOrder};
use crate::trust::ticket::Revocation;

impl Node {
    /// Answers a command, or starts the work that answers it later.
    pub(super) fn on_command(&mut self, now: Time, op: OpId, command: Command, out: &mut Effects) {
        let reply = match command {
            Command::Status => Reply::Status(self.status(now)),
            Command::Nodes => Reply::Nodes(self.nodes(now)),
            Command::Why(object) => self.why(now, &object),
            Command::Instances => Reply::Instances(self.instances(now)),
            Command::Resolve(service) => self.resolve(&service),
            Command::Power(update) => {
                self.on_power_update(now, update, out);
                Reply::Done
            }
            Command::Revocations => Reply::Revocations(self.revocations()),

            // The commands above work in every phase, and those below only on a running node.
            _ if self.phase != Phase::Running => CommandError::NotRunning.into(),
            Command::Order(order) => return self.on_order(now, op, *order, out),
            Command::Leave { force } => return self.begin_to_leave(now, op, force, out),
            Command::Withdraw { move_within } => {
                return self.begin_to_withdraw(now, op, move_within, out);
            }
            Command::Vacate => return self.begin_to_vacate(now, op, out),
            Command::States(service) => return self.list_states(now, op, service, out),
            Command::PlanMoves => return self.plan_moves(now, op, out),
            Command::Capture(instance) => return self.capture_for(now, op, &instance, out),
            Command::Revoke(signed) => return self.on_revoke(now, op, &signed, out),
            Command::Provision(update) => self.on_provision(now, update, out),
            Command::HandOver => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.failover.resign_all(&mut ctx);
                Reply::Done
            }
            Command::Restart(instance) => {
                let (parts, mut ctx) = self.ctx(now, out);
                let result = parts.failover.restart(&mut ctx, &instance);
                result.map_or_else(Reply::from, |()| Reply::Done)
            }
            Command::Publish { topic, body } => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.topics.publish(&mut ctx, &topic, vec![body], true);
                Reply::Done
            }
        };
        out.push(Effect::Reply { op, reply });
    }

    /// Passes a signed order to `failover`, which decides about it as master or sends it to the master.
    fn on_order(&mut self, now: Time, op: OpId, order: SignedOrder, out: &mut Effects) {
        if let Some(reply) = self.recover_mesh(now, &order, out) {
            return out.push(Effect::Reply { op, reply });
        }

        let snapshot = self.snapshot(now);
        let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
        failover.on_order(&mut ctx, &snapshot, op, order);
    }

    fn on_provision(&mut self, now: Time, update: Provision, out: &mut Effects) -> Reply<Reason> {
        let snapshot = self.snapshot(now);
        let (parts, mut ctx) = self.ctx(now, out);
        let result = parts.failover.on_provision(&mut ctx, &snapshot, update);
        result.map_or_else(Reply::from, |()| Reply::Done)
    }

    /// Carries out a forced recovery on this board, since there is no master to ask. None for any other
    /// order.
    pub(super) fn recover_mesh(
        &mut self,
        now: Time,
        order: &SignedOrder,
        out: &mut Effects,
    ) -> Option<Reply<Reason>> {
        let Ok(Action::RecoverMesh { .. }) = order.order.peek().map(|order| order.action) else {
            return None;
        };
        if self.me.record().board.is_witness() {
            let why = "a witness never decides alone: recover the mesh on a board";
            return Some(CommandError::Refused(why.to_owned()).into());
        }

        let (Parts { authority, membership, .. }, mut ctx) = self.ctx(now, out);
        // The second of two boards may sign this order with its own key (rule `survivor-continues`).
        let checked = if order.order.peek().is_ok_and(|decoded| decoded.is_of_survivor()) {
            ctx.own_recovery(order)
        } else {
            ctx.timely(order).map_err(|why| why.to_string())
        };
        let decoded = match checked {
            Ok(decoded @ Order { action: Action::RecoverMesh { .. }, .. }) => decoded,
            Ok(_) => return Some(CommandError::NotHere.into()),
            Err(why) => return Some(CommandError::Refused(why).into()),
        };

        if let Err(why) = authority.recover_by_force(&mut ctx, order, &decoded) {
            return Some(CommandError::NotRecovered(why).into());
        }
        membership.compare_with_all(&mut ctx);
        Some(Reply::Done)
    }

    /// Applies a revocation. The answer waits until it is durable.
    fn on_revoke(&mut self, now: Time, op: OpId, signed: &Signed<Revocation>, out: &mut Effects) {
        if signed.by_root(&self.me.belonging.root).is_none() {
            let reply = CommandError::NotRoot.into();
            return out.push(Effect::Reply { op, reply });
        }

        let (Parts { membership, .. }, mut ctx) = self.ctx(now, out);
        membership.on_revoked(&mut ctx, None, signed);
        let is_stored = signed.peek().is_ok_and(|decoded| self.members.is_revoked(&decoded.target));
        if !is_stored {
            let reply = CommandError::RevocationsFull.into();
            return out.push(Effect::Reply { op, reply });
        }

        let record = Record::Revocation(Box::new(signed.clone()));
        self.ops.persist(record, Purpose::Revocation(op), out);
    }
}
