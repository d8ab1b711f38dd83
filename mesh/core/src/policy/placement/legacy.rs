//! Programs that were written for release 0.1.0 or later may call these functions. The node itself asks a `Placer`.

use std::collections::BTreeSet;

use super::{NoCapacity, Placer, Spare};
use crate::base::id::NodeId;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::members::Members;
use crate::state::table::{Row, Table};

/// The best board to run `instance`, if all instances of the table are small.
///
/// # Errors
/// No board fits, and why.
pub fn choose_active(
    instance: &Instance,
    spec: &ServiceSpec,
    members: &Members,
    table: &Table,
    master: &NodeId,
    silent: &BTreeSet<NodeId>,
) -> Result<NodeId, NoCapacity> {
    let (specs, directory) = Default::default();
    let mut placer = Placer::new((members, &specs, &directory), table, *master);
    placer.remove(instance);
    placer.active((instance, spec), silent, Spare::Kept)
}

/// The best board to stand by for `row`, if all instances of the table are small.
///
/// # Errors
/// No board fits, and why.
pub fn choose_standby(
    row: &Row,
    spec: &ServiceSpec,
    members: &Members,
    table: &Table,
    master: &NodeId,
    silent: &BTreeSet<NodeId>,
) -> Result<NodeId, NoCapacity> {
    let (specs, directory) = Default::default();
    let mut placer = Placer::new((members, &specs, &directory), table, *master);
    placer.remove(&row.instance());
    placer.standby((row, spec), silent)
}
