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
    pub(super) fn on_command(&mut self, now: Time, op: OpId, command: Command, out: &mut Effects) {
        let reply = match command {
            Command::Status => Reply::Status(self.status(now)),
            Command::Nodes => Reply::Nodes(self.nodes(now)),
            Command::Why(object) => self.why(now, &object),
            Command::Instances => Reply::Instances(self.instances(now)),
            Command::Resolve(service) => self.resolve(&service),
            Command::Order(order) if self.phase == Phase::Running => {
                return self.on_order(now, op, *order, out);
            }
            Command::Power(update) => {
                self.on_power_update(now, update, out);
                Reply::Done
            }
            Command::Revocations => Reply::Revocations(self.revocations()),
            Command::Leave { force } if self.phase == Phase::Running => {
                return self.begin_to_leave(now, op, force, out);
            }
            Command::HandOver if self.phase == Phase::Running => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.failover.resign_all(&mut ctx);
                Reply::Done
            }
            Command::Withdraw { move_within } if self.phase == Phase::Running => {
                return self.begin_to_withdraw(now, op, move_within, out);
            }
            Command::Vacate if self.phase == Phase::Running => {
                return self.begin_to_vacate(now, op, out);
            }
            Command::States(service) if self.phase == Phase::Running => {
                return self.list_states(now, op, service, out);
            }
            Command::PlanMoves if self.phase == Phase::Running => {
                return self.plan_moves(now, op, out);
            }
            Command::Restart(instance) if self.phase == Phase::Running => {
                let (parts, mut ctx) = self.ctx(now, out);
                let result = parts.failover.restart(&mut ctx, &instance);
                result.map_or_else(Reply::from, |()| Reply::Done)
            }
            Command::Capture(instance) if self.phase == Phase::Running => {
                return self.capture_for(now, op, &instance, out);
            }
            Command::Provision(update) if self.phase == Phase::Running => {
                self.on_provision(now, update, out)
            }
            Command::Publish { topic, body } if self.phase == Phase::Running => {
                let (parts, mut ctx) = self.ctx(now, out);
                parts.topics.publish(&mut ctx, &topic, vec![body], true);
                Reply::Done
            }
            Command::Revoke(signed) if self.phase == Phase::Running => {
                return self.on_revoke(now, op, &signed, out);
            }
            Command::Leave { .. }
            | Command::HandOver
            | Command::Vacate
            | Command::Withdraw { .. }
            | Command::States(_)
            | Command::PlanMoves
            | Command::Restart(_)
            | Command::Capture(_)
            | Command::Provision(_)
            | Command::Publish { .. }
            | Command::Revoke(_)
            | Command::Order(_) => CommandError::NotRunning.into(),
        };
        out.push(Effect::Reply { op, reply });
    }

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
    fn recover_mesh(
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
        let checked = match order.order.peek().is_ok_and(|it| it.is_of_survivor()) {
            true => ctx.own_recovery(order),
            false => ctx.timely(order).map_err(|why| why.to_string()),
        };
        Some(match checked {
            Ok(decoded @ Order { action: Action::RecoverMesh { .. }, .. }) => {
                match authority.recover_by_force(&mut ctx, order, &decoded) {
                    Ok(()) => {
                        membership.compare_with_all(&mut ctx);
                        Reply::Done
                    }
                    Err(why) => CommandError::NotRecovered(why).into(),
                }
            }
            Ok(_) => CommandError::NotHere.into(),
            Err(why) => CommandError::Refused(why).into(),
        })
    }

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
