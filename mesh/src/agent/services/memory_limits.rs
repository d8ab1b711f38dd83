//! The notice about a memory limit that the boards of a service cannot enforce.

use hedgerow_core::node::Node;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::Row;
use hedgerow_core::trust::memory_limits::MemoryLimitFault;

use crate::agent::problems::Remark;

/// An instance whose active or standby cannot enforce memory limits.
pub(super) struct Unlimited {
    instance: String,
    spec: ServiceSpec,
    boards: Vec<(String, MemoryLimitFault)>,
}

impl Unlimited {
    /// All such instances whose order this node has.
    pub(super) fn all(node: &Node) -> Vec<Self> {
        let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
        rows.filter_map(|row| Self::of(node, row)).collect()
    }

    fn of(node: &Node, row: &Row) -> Option<Self> {
        let boards: Vec<_> = [Some(row.active), row.standby, row.fill]
            .into_iter()
            .filter_map(|board| node.members().get(&board?))
            .map(|it| (it.record.name.to_string(), MemoryLimitFault::of(&it.record)))
            .filter(|(_, fault)| *fault != MemoryLimitFault::None)
            .collect();
        let (spec, _) = node.ordered(&row.instance()).filter(|_| !boards.is_empty())?;
        Some(Self { instance: row.instance().to_string(), spec: spec.clone(), boards })
    }

    /// Adds the notice to the remarks of `instance`, if it has a memory limit.
    pub(super) fn add_notice(all: &[Self], instance: &str, remarks: &mut Vec<Remark>) {
        let Some(Self { spec, boards, .. }) = all.iter().find(|it| it.instance == instance) else {
            return;
        };
        let Some(text) = MemoryLimitFault::warning(spec, boards) else { return };
        let notice = Remark::notice("unlimited", text);
        // The report of the shim says nothing more, unless the service limits its processes, too.
        remarks.retain(|it| it.code != notice.code || spec.limits.pids > 0);
        remarks.insert(0, notice);
    }
}
