//! What a service needs of its boards and of the LAN, for people.

use hedgerow_core::service::spec::ServiceSpec;

use crate::base::context::Context;
use crate::operations::service::preview::on_board;

/// The devices, the floating addresses, and the copies that a job reads.
pub(super) fn lines(spec: &ServiceSpec) -> Vec<String> {
    let containers = spec.containers().unwrap_or_default().containers;
    let devices = containers.iter().flat_map(|it| &it.devices);
    let devices = devices.map(|it| format!("the device {} on each of its boards", it.board));
    let addresses = spec.later.addresses.iter().map(|it| format!("the floating address {it}"));
    let reads = spec.later.job.iter().flat_map(|job| job.reads.iter()).map(|it| {
        let volume = if it.volume.is_empty() { String::new() } else { format!("/{}", it.volume) };
        format!("a copy of {}{volume} at {}", it.service, it.target)
    });
    devices.chain(addresses).chain(reads).collect()
}

/// A hint for a service with host networking: its clients cannot reach it after it moves to another board.
pub(super) fn host_network(spec: &ServiceSpec) -> Option<String> {
    let is_lost = spec.later.addresses.is_empty()
        && spec.later.job.is_none()
        && spec.containers()?.containers.iter().any(|it| it.host_network);
    is_lost.then(|| {
        format!(
            "With `network_mode: host`, {} answers only on the board that runs it. For an address that moves with it, \
             write `address` below `x-hedgerow`.",
            spec.name
        )
    })
}

/// For an instance whose standby cannot start it: the paths and devices that the standby may lack, and what to do.
pub(crate) async fn of_unable_standby(context: &Context, instance: &str) -> Option<String> {
    let view = context.orders().find(instance).await.ok()?.filter(|it| it.unable)?;
    on_board(context, view.service(), view.standby.as_ref()?).await
}
