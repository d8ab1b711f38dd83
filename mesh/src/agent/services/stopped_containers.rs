//! The notice about containers that an order leaves stopped. Their service still counts as running.

use std::collections::BTreeMap;

use hedgerow_containers::stopped;
use hedgerow_core::node::Node;

use crate::agent::problems::Remark;

/// The notice for each instance whose order this node has. `program` is the program as an operator types it.
pub(super) fn notices(node: &Node, program: &str) -> BTreeMap<String, Remark> {
    let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
    let notices = rows.filter(|row| !row.retiring).filter_map(|row| {
        let (spec, _) = node.ordered(&row.instance())?;
        // Most orders have no such label, and need no parser.
        let has_label = spec.later.containers.contains(stopped::LABEL);
        let all = has_label.then(|| spec.containers())??.containers;
        let left = all.iter().filter(|it| stopped::is_ordered(it) && !stopped::is_on_demand(it));
        let names = Vec::from_iter(left.map(|it| &*it.name)).join(", ");
        let which = if all.iter().all(stopped::is_ordered) { "all its containers" } else { &names };
        let text = format!(
            "`compose` has left {which} stopped. `{program} start {}` starts everything",
            spec.name
        );
        (!names.is_empty())
            .then(|| (row.instance().to_string(), Remark::notice("containers-stopped", text)))
    });
    notices.collect()
}
