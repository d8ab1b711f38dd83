//! The notice about a memory limit that the boards of a service cannot enforce.

use hedgerow_core::base::id::NodeId;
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
    /// All such instances whose order this node has. For the services that run `everywhere`, only this board counts.
    pub(super) fn all(node: &Node, everywhere: Vec<ServiceSpec>) -> Vec<Self> {
        let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
        let local = everywhere.into_iter().map(|spec| Self {
            instance: spec.name.to_string(),
            spec,
            boards: Self::fault_of(node, &node.id()).into_iter().collect(),
        });
        rows.filter_map(|row| Self::of(node, row)).chain(local).collect()
    }

    fn fault_of(node: &Node, board: &NodeId) -> Option<(String, MemoryLimitFault)> {
        let record = &node.members().get(board)?.record;
        let fault = MemoryLimitFault::of(record);
        (fault != MemoryLimitFault::None).then(|| (record.name.to_string(), fault))
    }

    fn of(node: &Node, row: &Row) -> Option<Self> {
        let boards: Vec<_> = [Some(row.active), row.standby, row.fill]
            .into_iter()
            .filter_map(|board| Self::fault_of(node, &board?))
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
