//! Epochs rise: no container starts under an epoch below one that was used, and only one board uses each
//! epoch.

use std::collections::BTreeMap;

use hedgerow_core::service::order::Instance;

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::queue::BoardIndex;
use crate::service::ServiceEvent;

#[derive(Default)]
pub(super) struct EpochsRise {
    /// The highest epoch that was used, and its board.
    used: BTreeMap<Instance, (u64, BoardIndex)>,
}

impl Invariant for EpochsRise {
    fn name(&self) -> &'static str {
        "epochs-of-starts-rise"
    }

    fn means(&self) -> &'static str {
        "Each new epoch of a service is higher than the one before, and only one board uses it."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        let SimEvent::Service(ServiceEvent::Begins { instance, epoch, .. }) = seen.what else {
            return;
        };
        let (newest, by) = self.used.entry(instance.clone()).or_insert((*epoch, seen.board));
        let wrong = *epoch < *newest || (*epoch == *newest && *by != seen.board);
        if wrong {
            let text = format!(
                "starts {instance} under epoch {epoch}, although n{by} has used epoch {newest}"
            );
            let (at, rule, board) = (seen.at, self.name(), Some(seen.board));
            findings.push(Finding { at, rule, board, text });
            return;
        }
        (*newest, *by) = (*epoch, seen.board);
    }
}
