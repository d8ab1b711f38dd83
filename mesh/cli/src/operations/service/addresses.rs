//! Describes the addresses at which clients reach a service.

use std::collections::BTreeSet;

use hedgerow::control::schema::InstanceView;
use hedgerow_core::interface::io::PublishedView;

/// The addresses for clients that do not know which board runs the service.
pub(crate) fn reach(instance: &InstanceView) -> Vec<String> {
    reach_with(instance, &[])
}

/// As [`reach`], with the protocol of each port that has only one. `published` are the ports of all services.
pub(crate) fn reach_with(instance: &InstanceView, published: &[PublishedView]) -> Vec<String> {
    let places = |name: &str, port: &str| places_of(instance, name, port, published);
    let boards = if instance.is_everywhere() { "each board that runs it" } else { "every board" };
    let (mut all, mut at_address) = (Vec::new(), Vec::new());
    for (name, port) in instance.published.iter().filter_map(|port| port.split_once('=')) {
        let mut open = places(name, port);
        let is_listed = !open.is_empty();
        open.retain(|it| !is_shared(instance, it, published));
        // Without the list, only a service without an address is sure to have the port for itself.
        if !open.is_empty() || instance.addresses.is_empty() {
            all.push(format!("{boards}: {port}{} ({name})", protocols(&open)));
        }
        let label = if is_listed && open.is_empty() { "only at" } else { "address:" };
        at_address.push((label, name, port));
    }
    for (name, address) in instance.bound.iter().filter_map(|port| port.split_once('=')) {
        let is_loopback =
            address.parse().is_ok_and(|it: std::net::SocketAddr| it.ip().is_loopback());
        let boards = match is_loopback {
            true if instance.is_everywhere() => boards,
            true => "on active and standby",
            false => "the board with that address",
        };
        all.push(format!("{boards}: {address}{} ({name})", protocols(&places(name, address))));
    }
    for address in &instance.addresses {
        let ip = host_of(address);
        all.extend(
            at_address.iter().map(|(label, name, port)| format!("{label} {ip}:{port} ({name})")),
        );
        if at_address.is_empty() {
            all.push(format!("address: {address}"));
        }
    }
    all
}

/// The ports in one word each, such as `8080`, `53/udp` or `127.0.0.1:81`. TCP is not named.
pub(crate) fn short_ports(instance: &InstanceView, published: &[PublishedView]) -> Vec<String> {
    let describe = |pair: &String| {
        let (name, port) = pair.split_once('=')?;
        let protocols = protocols(&places_of(instance, name, port, published));
        Some(if protocols == "/tcp" { port.to_owned() } else { format!("{port}{protocols}") })
    };
    let mut all: Vec<String> = instance.published.iter().filter_map(describe).collect();

    // Another service may have the same ports, so only the floating address is sure to lead to this one.
    if let Some(address) = instance.addresses.first() {
        let host = host_of(address);
        all = all.iter().map(|port| format!("{host}:{port}")).collect();
        if all.is_empty() {
            all.push(host);
        }
    }

    all.extend(instance.bound.iter().filter_map(describe));
    all
}

/// The entries of `published` for one port of an instance. `port` is a number, or an address that ends with one.
fn places_of<'a>(
    instance: &InstanceView,
    name: &str,
    port: &str,
    published: &'a [PublishedView],
) -> Vec<&'a PublishedView> {
    let number = port.rsplit(':').next().and_then(|number| number.parse().ok());
    let is_it = |it: &&PublishedView| {
        it.service == instance.instance && it.name == name && Some(it.port) == number
    };
    published.iter().filter(is_it).collect()
}

/// A floating address without its prefix length, as it stands before a port.
fn host_of(address: &str) -> String {
    let ip = address.split('/').next().unwrap_or_default();
    if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() }
}

/// Whether another service publishes the same port. Each of the two then answers only at its floating addresses.
fn is_shared(instance: &InstanceView, own: &PublishedView, all: &[PublishedView]) -> bool {
    all.iter().any(|other| {
        let number = format!(".{}", other.ordinal);
        let service = other.service.strip_suffix(&number).filter(|_| other.ordinal > 0);
        service.unwrap_or(&other.service) != instance.service()
            && other.port == own.port
            && other.scope.host.is_none()
            && own.scope.protocol.zip(other.scope.protocol).is_none_or(|(one, two)| one == two)
    })
}

/// `/tcp`. Empty for a port that names no protocol.
fn protocols(places: &[&PublishedView]) -> String {
    let all = places.iter().filter_map(|it| it.scope.protocol);
    let all: BTreeSet<_> = all.map(|it| it.to_string().to_lowercase()).collect();
    let all = Vec::from_iter(all).join("+");
    if all.is_empty() { all } else { format!("/{all}") }
}
