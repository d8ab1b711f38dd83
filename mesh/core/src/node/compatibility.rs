//! Which wire version a board needs to join the mesh.

use super::Node;
use crate::service::spec::ServiceSpec;
use crate::state::table::Row;
use crate::wire::{WIRE_PLACES, WIRE_POWER, WIRE_ROUTES, WIRE_SCALES, WIRE_VERSION_MIN};

impl Node {
    /// The wire version that a board must speak to read the placement table and all of its specifications.
    pub(super) fn wire_in_use(&self) -> u16 {
        let Some(newest) = self.directory.newest() else { return WIRE_VERSION_MIN };
        let table = &newest.table;
        let of_spec = |row: &Row| self.specs.get(&row.spec).map(ServiceSpec::wire_version);
        let of_table = [
            table.rows.iter().any(|row| row.ordinal > 0).then_some(WIRE_PLACES),
            (!table.routes.is_empty()).then_some(WIRE_ROUTES),
            (!table.scales.is_empty()).then_some(WIRE_SCALES),
            (!table.power.is_empty()).then_some(WIRE_POWER),
            Some(table.extensions.wire_version()),
        ];
        let needed = table.rows.iter().map(of_spec).chain(of_table).flatten();
        needed.fold(WIRE_VERSION_MIN, u16::max)
    }
}

#[cfg(test)]
mod tests;
