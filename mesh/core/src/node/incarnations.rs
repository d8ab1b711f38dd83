//! Announces the record of this board under a new incarnation (rule `reserved-incarnations`).

use super::{Node, Parts};
use crate::base::id::Incarnation;
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::journal::Record;
use crate::parts::ops::Purpose;

impl Node {
    /// Takes an incarnation above `above` and announces it. If no reserved incarnation is left, reserves some
    /// first.
    pub(super) fn raise_incarnation(&mut self, now: Time, above: Incarnation, out: &mut Effects) {
        match self.me.rise_above(above) {
            Ok(()) => {
                let (Parts { membership, .. }, mut ctx) = self.ctx(now, out);
                membership.announce_self(&mut ctx);
                if let Some(upto) = self.me.wants_reserve() {
                    self.reserve(upto, None, out);
                }
            }
            Err(upto) => self.reserve(upto, Some(above), out),
        }
    }

    pub(super) fn reserve(
        &mut self,
        upto: Incarnation,
        refute: Option<Incarnation>,
        out: &mut Effects,
    ) {
        let in_progress =
            self.ops.any(|p| matches!(p, Purpose::Incarnations(other, _) if *other >= upto));
        if !in_progress {
            let purpose = Purpose::Incarnations(upto, refute);
            self.ops.persist(Record::Incarnations { upto }, purpose, out);
        }
    }
}
