//! The services that scale, as a part of the placement table.
//!
//! The rows say how many instances a service has. A record holds the rest that must outlive a master, and that boards without
//! the service's order show: the policy, a shard that hands its data over, and the last decision.

use serde::{Deserialize, Serialize};

use super::change::Verdict;
use super::table::{Row, Table};
use crate::base::bounded::{List, Text};
use crate::service::order::Instance;
use crate::service::placement::COUNT_MAX;
use crate::service::routing::{WEIGHT_UNNAMED, Weighing};
use crate::service::scaling::{PolicyName, Scaling};
use crate::service::spec::service_name;
use crate::trust::record::Name;

/// The most services of one mesh that scale.
pub const SCALES_MAX: usize = 64;
/// The longest reason of a decision, bytes.
pub const WHY_BYTES_MAX: usize = 200;

/// A reason, for people.
pub type Why = Text<WHY_BYTES_MAX>;

/// One service whose file has `scale`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScaleRecord {
    /// The service.
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// Rises with each change of this record.
    pub(crate) revision: u64,
    /// The policy, `min` and `max` of its file.
    pub(crate) of_file: (PolicyName, u16, u16),
    /// The policy that an operator has chosen.
    pub(crate) chosen: Option<PolicyName>,
    /// The count that its policy wants, while no board has capacity for that. Otherwise 0.
    pub wanted: u16,
    /// The weights of its policy, by ordinal. Empty: there are none.
    pub(crate) weights: List<u8, { COUNT_MAX as usize }>,
    pub(crate) retirement: Option<Retirement>,
    /// The last decision.
    pub last: Option<Decision>,
}

/// The last shard gets no clients, and hands its data over.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Retirement {
    pub(crate) ordinal: u16,
    /// Names the run of the command whose result counts.
    pub(crate) attempt: u64,
    /// The sum of the epochs of all shards when that attempt began.
    epochs: u64,
}

/// What the master has decided, and why.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Decision {
    /// Differs from that of the decision before.
    pub number: u64,
    /// Unix seconds by the master's clock.
    pub at: u64,
    /// The policy at that time.
    pub policy: PolicyName,
    /// What happens.
    pub deed: ScaleAction,
    /// The metrics that caused it, or the error.
    pub why: Why,
}

/// The action of a scaling decision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ScaleAction {
    /// The count changes from the first number to the second one.
    Resizes(u16, u16),
    /// The policy wants this count, and the text says why no further instance fits.
    Waits(u16, Why),
    /// The policy has set or ended weights.
    Weighs,
    /// This shard begins to hand its data over.
    Retires(u16),
    /// This shard stays after all.
    Keeps(u16),
    /// The policy cannot be asked.
    Fails,
    /// An operator has chosen the policy.
    Chooses,
}

#[doc(hidden)]
pub use self::ScaleAction as Deed;

impl ScaleRecord {
    /// The policy in effect.
    pub fn policy(&self) -> &PolicyName {
        self.chosen.as_ref().unwrap_or(&self.of_file.0)
    }

    /// The next revision, without a decision.
    pub(crate) fn next(&self) -> Self {
        Self { revision: self.revision + 1, ..self.clone() }
    }

    /// This revision with that decision.
    pub(crate) fn deciding(self, at: u64, deed: ScaleAction, why: Why) -> Self {
        let (number, policy) = (self.revision, self.policy().clone());
        Self { last: Some(Decision { number, at, policy, deed, why }), ..self }
    }
}

impl Retirement {
    /// The retirement of the last of these rows.
    pub(crate) fn of(live: &[&Row], attempt: u64) -> Option<Self> {
        let epochs = live.iter().fold(0_u64, |sum, row| sum.wrapping_add(row.epoch.0));
        live.last().map(|last| Self { ordinal: last.ordinal, attempt, epochs })
    }
}

impl Table {
    /// The record of a service that scales.
    pub fn scale(&self, service: &str) -> Option<&ScaleRecord> {
        self.place_of_scale(service).ok().map(|at| &self.scales[at])
    }

    /// The rows of a service that are not stopped.
    pub(crate) fn live_rows(&self, service: &str) -> Vec<&Row> {
        self.rows_of(service).iter().filter(|row| !row.retiring).collect()
    }

    /// The attempt with which this instance hands its data over, if it does.
    pub fn retires(&self, instance: &Instance) -> Option<u64> {
        let retirement = self.scale(&instance.service)?.retirement?;
        (retirement.ordinal == instance.ordinal).then_some(retirement.attempt)
    }

    /// The weight that a policy has given to an instance.
    pub(crate) fn proposed_weight(&self, instance: &Instance) -> Option<Weighing> {
        let weights = Some(&self.scale(&instance.service)?.weights).filter(|it| !it.is_empty())?;
        let weight = weights.get(usize::from(instance.ordinal));
        Some(Weighing::Manual(weight.copied().unwrap_or(WEIGHT_UNNAMED)))
    }

    /// Checks that a record is the next revision of the present one.
    pub(crate) fn check_scale(&self, next: &ScaleRecord) -> Result<(), Verdict> {
        let follows = self.scale(&next.service).is_some_and(|it| it.revision + 1 == next.revision);
        follows.then_some(()).ok_or(Verdict::Conflict)
    }

    pub(crate) fn put_scale(&mut self, record: ScaleRecord) {
        match self.place_of_scale(&record.service) {
            Ok(at) => self.scales[at] = record,
            Err(at) => self.scales.insert(at, record),
        }
    }

    /// The first row of a service has another order, or has gone. What was decided for the former order ends.
    pub(crate) fn follow_scaling(&mut self, service: &Name, scaling: Option<&Scaling>) {
        let Some(Scaling { policy, min, max, .. }) = scaling else {
            return self.scales.retain(|it| it.service != *service);
        };
        let before = self.scale(service).map(ScaleRecord::next).unwrap_or_default();
        self.put_scale(ScaleRecord {
            service: service.clone(),
            revision: before.revision,
            of_file: (policy.clone(), *min, *max),
            chosen: before.chosen,
            last: before.last,
            ..ScaleRecord::default()
        });
    }

    /// Rows of a service have changed. A shard retires only while it is the last one. After a takeover, any shard may have
    /// lost its newest writes, so the command runs again (rule `retire-before-removal`).
    pub(crate) fn follow_retirement(&mut self, service: &str) {
        let Some(record) = self.scale(service) else { return };
        let Some(before) = record.retirement else { return };
        let live = self.live_rows(service);
        if Retirement::of(&live, before.attempt) != Some(before) {
            let next = record.next();
            let has_all_shards = live.len() == usize::from(before.ordinal) + 1;
            let again = Retirement::of(&live, next.revision);
            let retirement = again.filter(|it| has_all_shards && it.ordinal == before.ordinal);
            self.put_scale(ScaleRecord { retirement, ..next });
        }
    }

    fn place_of_scale(&self, service: &str) -> Result<usize, usize> {
        self.scales.binary_search_by(|record| (*record.service).cmp(service))
    }
}
