//! Validates orders. An order is valid if an operator of this mesh signed it, that operator is still authorized, and
//! the order has not expired.
//!
//! Each board that an order passes checks the operator. The master alone decides whether the order is in
//! time, so the clocks of other boards do not matter (rule `master-dates-orders`).

use super::ticket::Revoked;
use crate::interface::reason::CommandError;
use crate::parts::call_context::CallContext;
use crate::service::order::{Action, Order, OrderError, SignedOrder};
use crate::state::members::Members;

/// How far the clocks of two boards may be apart when one judges an order of the other, seconds. A day, because
/// a clock in the wrong time zone is up to 14 hours ahead.
pub(crate) const CLOCKS_APART_MAX: u64 = 86_400;

/// Whether the operator of an order was revoked: the key itself, or the ticket behind it (rule
/// `operators-end`).
pub(crate) fn is_revoked(members: &Members, signed: &SignedOrder) -> bool {
    let key = signed.order.peek().ok().map(|order| Revoked::Node(order.operator));
    signed.credential.ended_by().chain(key).any(|ended| members.is_revoked(&ended))
}

impl CallContext<'_> {
    /// The order, if its operator may give orders. For a board that passes it on.
    pub(crate) fn authorised(&self, signed: &SignedOrder) -> Result<Order, OrderError> {
        let order = signed.verify(&self.me.belonging.root, self.me.config().cell)?;
        match is_revoked(self.members, signed) {
            true => Err(OrderError::Revoked),
            false => Ok(order),
        }
    }

    /// Refuses an order with extensions while a member is too old for them.
    pub(crate) fn check_extensions(
        &self,
        order: &Order,
        signed: &SignedOrder,
    ) -> Result<(), CommandError> {
        let own = signed.extensions().map_err(|error| CommandError::Refused(error.to_string()))?;
        let (subject, of_spec) = match &order.action {
            Action::Run(spec) => (&*spec.name, spec.later.extensions.wire_version()),
            _ => ("this order", 0),
        };
        let too_old = self.members.below(own.wire_version().max(of_spec));
        let names: Vec<String> = too_old.map(|member| member.record.name.to_string()).collect();
        match names.is_empty() {
            true => Ok(()),
            false => Err(CommandError::UpdateFirst(subject.to_owned(), names)),
        }
    }

    /// The order, if it is authorized and has not expired. For the board that decides.
    pub(crate) fn timely(&self, signed: &SignedOrder) -> Result<Order, OrderError> {
        let order = self.authorised(signed)?;
        let unix = self.time.for_orders(self.now);
        order.check_time(unix)?;
        // Without a clock, this board cannot know what is ahead.
        if self.time.has_clock() && order.issued > unix + CLOCKS_APART_MAX {
            return Err(OrderError::Ahead);
        }
        let expires = signed.credential.expires();
        if expires != 0 && self.time.for_tickets(self.now) >= expires {
            return Err(OrderError::TicketExpired);
        }
        Ok(order)
    }

    /// The order, if it is not clearly too old. For the board that executes the order: the master has checked the
    /// expiry, and the two clocks may differ.
    pub(crate) fn passed_in_time(&self, signed: &SignedOrder) -> Result<Order, OrderError> {
        let order = self.authorised(signed)?;
        order.check_time(self.time.for_orders(self.now).saturating_sub(CLOCKS_APART_MAX))?;
        Ok(order)
    }
}
