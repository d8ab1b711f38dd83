//! The settings that steer placement. Service files have keys for them, and `run` has options.

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::placement::{
    CONSTRAINTS_MAX, COUNT_MAX, Constraint, Placement, PlacementError, SPARE_MAX,
};
use hedgerow_core::trust::record::Name;

use super::Bytes;

/// How many instances a service has, and where they run. What is given replaces the setting of the file.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Placing {
    /// The number of instances without data.
    pub replicas: Option<u64>,
    /// The number of instances that each have a state of their own.
    pub shards: Option<u64>,
    /// The memory that boards keep for each instance.
    pub reserve: Option<Bytes>,
    /// Whether each instance takes one of the 1, 2 or 4 slots of a board.
    pub heavy: bool,
    /// The number of board failures for which capacity is reserved. 0: the service gets no standby.
    pub spare: Option<u64>,
    /// The service beside which this one should run.
    pub near: Option<String>,
    /// Conditions for its boards, such as `node.hostname != pi-3`. They are added to those of the file.
    pub constraints: Vec<String>,
}

/// Why the settings make no placement.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlacingError {
    #[error(
        "`replicas` and `shards` exclude each other: keep `shards` if each instance has data of its own"
    )]
    Both,
    #[error("a service has {CONSTRAINTS_MAX} constraints at most, not {0}")]
    Constraints(usize),
    #[error(transparent)]
    Value(#[from] PlacementError),
}

impl Placing {
    /// Writes the settings into `placement`. A value that is the default is left out, so that older boards can read the order.
    pub(super) fn apply(&self, placement: &mut Placement) -> Result<(), PlacingError> {
        if self.replicas.is_some() && self.shards.is_some() {
            return Err(PlacingError::Both);
        }
        if let Some(value) = self.replicas.or(self.shards) {
            placement.count = Some(count(value)?).filter(|it| *it > 1).unwrap_or(0);
            placement.is_sharded = self.shards.is_some();
        }
        if let Some(value) = self.spare {
            let spare = u8::try_from(value).ok().filter(|it| *it <= SPARE_MAX);
            placement.spare =
                Some(spare.ok_or(PlacementError::Spare(value))?).filter(|it| *it != 1);
        }
        if let Some(near) = &self.near {
            let name = Name::try_from(&**near).ok().filter(|it| !it.is_empty());
            placement.near = name.ok_or_else(|| PlacementError::Near(near.clone()))?;
        }
        placement.reserve_bytes = self.reserve.map_or(placement.reserve_bytes, |it| it.0);
        placement.is_heavy |= self.heavy;
        let mut constraints: Vec<Constraint> = placement.constraints.iter().cloned().collect();
        for text in &self.constraints {
            constraints.push(text.parse()?);
        }
        placement.constraints =
            List::try_from(constraints).map_err(|over| PlacingError::Constraints(over.len))?;
        Ok(())
    }

    /// The first given setting that a service cannot have if it runs everywhere.
    pub(super) fn needs_master(&self) -> Option<&'static str> {
        let settings = [
            ("replicas", self.replicas.is_some()),
            ("shards", self.shards.is_some()),
            ("reserve", self.reserve.is_some()),
            ("heavy", self.heavy),
            ("spare", self.spare.is_some()),
            ("near", self.near.is_some()),
        ];
        settings.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
    }
}

/// A number of instances that a service can have.
pub(super) fn count(value: u64) -> Result<u16, PlacementError> {
    let count = u16::try_from(value).ok().filter(|it| (1..=COUNT_MAX).contains(it));
    count.ok_or(PlacementError::Count(value))
}
