//! What the networks and ports of a compose file mean in this mesh.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hedgerow_compose::{Compose, Port};
use hedgerow_core::service::containers::Container;
use hedgerow_core::service::networks::OWN;

use super::{Result, Session};

/// Lets a file run in a mesh with boards of 0.3.0 as it did with that release, and says what does not work there.
pub(super) async fn adapt_to_old_boards(session: &Session, file: &mut Compose) -> Result<()> {
    let options = || file.containers.containers.iter().map(Container::options);
    let networks: BTreeSet<String> = options().flat_map(|it| it.networks.into_keys()).collect();
    let has_networks = networks.len() > 1 || networks.iter().any(|name| !name.starts_with(OWN));
    let has_bound_ports = options().any(|it| !it.bound_ports.is_empty());
    if !(has_networks || has_bound_ports) || session.all_can_place().await? {
        return Ok(());
    }
    let is_of_lan = |host: Option<IpAddr>| host.is_some_and(|ip| !ip.is_loopback());
    for container in &mut file.containers.containers {
        let own = container.options();
        for binding in own.bindings.iter().filter(|it| is_of_lan(it.host)) {
            let Some(port) = own.bound_ports.iter().find(|it| it.name == *binding.name) else {
                continue;
            };
            if !container.ports.contains(port) {
                container.ports.push(port.clone());
                file.ports.push(Port { name: port.name.clone(), published: Vec::new() });
            }
            let is_free = !file.ports.iter().any(|it| it.published.contains(&binding.port));
            let open = file.ports.iter_mut().find(|it| is_free && it.name == port.name);
            open.into_iter().for_each(|it| it.published.push(binding.port));
        }
        container.change_options(|options| {
            options
                .bindings
                .iter_mut()
                .filter(|it| is_of_lan(it.host))
                .for_each(|it| it.host = None);
        });
    }
    session.warn(
        "the mesh has boards of an older release. On those, all containers of a file share one network, other files cannot \
         reach them by name, and a port on loopback does not answer. A port on another single address answers on all \
         addresses. Update those boards, and run this file again",
    );
    Ok(())
}
