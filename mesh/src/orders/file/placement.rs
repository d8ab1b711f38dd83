//! The keys of a service file that control placement, and their positions in the file.

use std::ops::Range;

use hedgerow_core::service::placement::{Placement, PlacementError};
use serde::Deserialize;
use toml::Spanned;

use super::File;
use crate::orders::amount::Bytes;
use crate::orders::placing::{Placing, PlacingError};

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, expecting = "a table such as { memory = \"512 MiB\" }")]
pub(super) struct ReserveTable {
    memory: Bytes,
}

/// The keys as the file has them.
pub(super) struct Keys {
    pub(super) values: Placing,
    count: Range<usize>,
    spare: Range<usize>,
    near: Range<usize>,
    constraints: Vec<Range<usize>>,
}

impl Keys {
    pub(super) fn of(file: &File) -> Self {
        let number = |key: &Option<Spanned<u64>>| key.as_ref().map(|it| *it.get_ref());
        let (near, constraints) = (file.place.near.as_ref(), &file.place.constraints);
        let count = file.shards.as_ref().or(file.replicas.as_ref());
        Self {
            values: Placing {
                replicas: number(&file.replicas),
                shards: number(&file.shards),
                reserve: file.reserve.as_ref().map(|it| it.memory),
                heavy: file.heavy,
                spare: number(&file.spare),
                near: near.map(|it| it.get_ref().clone()),
                constraints: constraints.iter().map(|it| it.get_ref().clone()).collect(),
            },
            count: count.map(Spanned::span).unwrap_or_default(),
            spare: file.spare.as_ref().map(Spanned::span).unwrap_or_default(),
            near: near.map(Spanned::span).unwrap_or_default(),
            constraints: constraints.iter().map(Spanned::span).collect(),
        }
    }

    /// The placement, changed by the keys.
    pub(super) fn placement(
        &self,
        mut placement: Placement,
    ) -> Result<Placement, (Range<usize>, String)> {
        self.values.apply(&mut placement).map(|()| placement).map_err(|error| {
            let span = match &error {
                PlacingError::Both => self.count.clone(),
                PlacingError::Constraints(_) => {
                    self.constraints.last().cloned().unwrap_or_default()
                }
                PlacingError::Value(error) => self.span_of(error),
            };
            (span, error.to_string())
        })
    }

    pub(super) fn span_of(&self, error: &PlacementError) -> Range<usize> {
        match error {
            PlacementError::Spare(_) | PlacementError::NeedsStandby(_) => self.spare.clone(),
            PlacementError::Near(_) => self.near.clone(),
            PlacementError::Constraint(text) => {
                let mut all = self.values.constraints.iter().zip(&self.constraints);
                all.find(|(it, _)| *it == text).map(|(_, span)| span.clone()).unwrap_or_default()
            }
            _ => self.count.clone(),
        }
    }
}
