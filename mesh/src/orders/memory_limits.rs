//! The warning of `run` about a memory limit that the boards of the service cannot enforce.

use hedgerow_core::interface::views::{BoardState, ExtendedNodeView};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::memory_limits::MemoryLimitFault;

use super::Session;
use super::specs::containers_in;

/// Checks the active and the standby of each instance, or all boards for a service that runs everywhere. A board that
/// does not answer causes no error, because the order does not depend on this check.
pub(super) async fn warn(session: &Session, spec: &ServiceSpec, is_everywhere: bool) {
    let containers = containers_in(spec);
    if spec.limits.memory_bytes == 0 && containers.iter().all(|it| it.memory_bytes == 0) {
        return;
    }

    let nodes = session.board.extended_nodes().await.unwrap_or_default();
    let instances = session.instances_of(&spec.name).await.unwrap_or_default();
    let is_used = |node: &&ExtendedNodeView| match is_everywhere {
        true => node.board_state() == BoardState::Up && !node.witness,
        false => instances
            .iter()
            .any(|it| it.active == node.name || it.standby.as_ref() == Some(&node.name)),
    };

    let boards: Vec<_> =
        nodes.iter().filter(is_used).map(|it| (it.name.clone(), it.memory_limit_fault)).collect();
    if let Some(text) = MemoryLimitFault::warning(spec, &boards) {
        session.warn(&format!("{}: {text}", spec.name));
    }
}
