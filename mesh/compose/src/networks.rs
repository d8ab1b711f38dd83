//! Parses the networks of the services, and the host names in each network.

use std::net::Ipv4Addr;

use hedgerow_core::service::containers::{After, Container, Until};
use hedgerow_core::service::networks::{Attachment, DEFAULT, NETWORKS_MAX, OWN};
use ipnet::Ipv4Net;

use crate::error::ComposeError;
use crate::warnings::Warnings;
use crate::yaml::{Key, Node, Value};

/// The longest prefix that leaves addresses for a router and a container.
const PREFIX_MAX: u8 = 30;
/// The label that passes the `container_name` to the Docker API. The list of aliases does not show which alias is that
/// name.
pub const NAME_LABEL: &str = "hedgerow.container_name";

/// A network that the file defines.
struct Network<'a> {
    key: &'a str,
    /// The name in the order.
    name: String,
    /// The settings that all containers in the network share.
    common: Attachment,
    /// Whether the network uses LAN addresses (macvlan, ipvlan), which Hedgerow does not give to containers.
    is_lan: bool,
    is_external: bool,
}

/// Sets the networks and host names of each container. `containers` and `services` have the same order.
pub(crate) fn connect(
    file: &Node,
    services: &[(Key, Node)],
    containers: &mut [Container],
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    let defined = file.get("networks").map_or(Ok(&[][..]), Node::map)?;
    if let Some((key, _)) = defined.get(NETWORKS_MAX - 1) {
        return Err(key
            .at
            .error(format!("a file has {} networks at most: split it", NETWORKS_MAX - 1)));
    }
    let defined = defined.iter().map(|(key, node)| define(&key.name, node, warnings));
    let defined = defined.collect::<Result<Vec<_>, _>>()?;
    for ((_, service), container) in services.iter().zip(&mut *containers) {
        let explicit = service.get("container_name").map(Node::text).transpose()?;
        container.aliases.extend(explicit.filter(|it| *it != container.name).map(str::to_owned));
        if let Some(name) = explicit {
            let label = (NAME_LABEL.to_owned(), name.to_owned());
            container.change_options(|options| options.labels.extend([label]));
        }
        if !has_mode(service, container, warnings)? {
            attach(service, &defined, container, warnings)?;
        }
    }
    for (index, (_, service)) in services.iter().enumerate() {
        share(service, services, index, containers)?;
        link(service, index, containers, warnings)?;
    }
    warn_of_host(services, containers, warnings);
    check_addresses(services, containers)
}

fn define<'a>(
    key: &'a str,
    node: &Node,
    warnings: &mut Warnings,
) -> Result<Network<'a>, ComposeError> {
    let external = node.get("external");
    let is_external = match external {
        Some(Node { value: Value::Map(_), .. }) => true,
        external => external.map_or(Ok(false), Node::flag)?,
    };
    let explicit = node.get("name").or_else(|| external?.get("name"));
    let name = match explicit.map(Node::text).transpose()?.filter(|name| !name.is_empty()) {
        Some(name) if name.starts_with(OWN) => {
            return Err(node.error(format!(
                "`{name}` cannot be the name of a network: begin with a letter or digit"
            )));
        }
        Some(name) => name.to_owned(),
        None if is_external => key.to_owned(),
        None => format!("{OWN}{key}"),
    };
    let driver = node.get("driver");
    let is_lan = driver.is_some_and(|it| matches!(it.text(), Ok("macvlan" | "ipvlan")));
    if let Some(driver) = driver.filter(|_| is_lan) {
        let text = "is an ordinary network here: for an address on the LAN, write `address` below `x-hedgerow`, and publish the ports";
        warnings.add(&driver.at, format_args!("`{key}` {text}"));
    }
    let mut common = Attachment::default();
    common.is_internal = node.get("internal").map_or(Ok(false), Node::flag)?;
    let ranges = node.get("ipam").and_then(|ipam| ipam.get("config")).filter(|_| !is_lan);
    for range in ranges.map_or(&[][..], Node::items) {
        let Some(subnet) = range.get("subnet").filter(|it| !is_ipv6(it)) else { continue };
        let found =
            subnet.text()?.parse().ok().filter(|it: &Ipv4Net| it.prefix_len() <= PREFIX_MAX);
        let found = found
            .ok_or_else(|| subnet.error("write a range of addresses, such as `172.20.0.0/24`"))?;
        common.subnet = Some((found.network(), found.prefix_len()));
        common.gateway = range.get("gateway").map(|it| address(it, &common)).transpose()?;
    }
    Ok(Network { key, name, common, is_lan, is_external })
}

fn is_ipv6(node: &Node) -> bool {
    node.text().is_ok_and(|text| text.contains(':'))
}

/// Parses an address, which must be in the subnet of `network`.
fn address(node: &Node, network: &Attachment) -> Result<Ipv4Addr, ComposeError> {
    let text = node.text()?;
    let ip = text.parse().map_err(|_| node.error(format!("`{text}` must be an IPv4 address")))?;
    match network.subnet.and_then(|(first, prefix)| Ipv4Net::new(first, prefix).ok()) {
        Some(subnet)
            if !subnet.contains(&ip) || [subnet.network(), subnet.broadcast()].contains(&ip) =>
        {
            Err(node.error(format!("`{ip}` is not a host address in `{subnet}`: choose one there")))
        }
        _ => Ok(ip),
    }
}

/// Reads `network_mode`. Returns whether the mode replaces `networks`.
fn has_mode(
    service: &Node,
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<bool, ComposeError> {
    let Some(node) = service.get("network_mode") else { return Ok(false) };
    let mode = node.text()?;
    match mode {
        "bridge" | "default" | "" => return Ok(false),
        "host" => container.host_network = true,
        "none" => container.change_options(|options| options.no_network = true),
        _ if owner_in(mode).is_some() => {}
        other => {
            return Err(node.error(format!(
                "`{other}` is not a valid `network_mode`: write `host`, `none` or `service:NAME`, or name a network in `networks`"
            )));
        }
    }
    if let Some(ports) = service.get("ports").filter(|ports| !ports.items().is_empty()) {
        let text = match owner_in(mode) {
            Some(owner) => {
                return Err(ports.error(format!(
                    "this container uses the network of `{owner}`: write its ports there"
                )));
            }
            None if container.host_network => "the program listens on the board itself",
            None => "the container has only loopback",
        };
        warnings.add(
            &ports.at,
            format_args!("`ports` has no effect with `network_mode: {mode}`: {text}"),
        );
    }
    Ok(true)
}

fn owner_in(mode: &str) -> Option<&str> {
    mode.strip_prefix("service:").or_else(|| mode.strip_prefix("container:"))
}

/// Reads the `networks` of a service.
fn attach(
    service: &Node,
    defined: &[Network<'_>],
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    let mut wanted = Vec::new();
    match service.get("networks") {
        Some(Node { value: Value::Map(map), .. }) => {
            wanted.extend(map.iter().map(|(key, node)| (&key.at, &*key.name, Some(node))));
        }
        list => {
            for item in list.map_or(&[][..], Node::items) {
                wanted.push((&item.at, item.text()?, None));
            }
        }
    }
    if wanted.is_empty() {
        wanted.push((&service.at, "default", None));
    }
    let mut attachments = std::collections::BTreeMap::new();
    for (at, key, settings) in wanted {
        let network = defined.iter().find(|network| network.key == key);
        if network.is_none() && key != "default" {
            let text = "is not below `networks` at the top of the file, so only this file has it";
            warnings.add(at, format_args!("the network `{key}` {text}"));
        }
        let mut attachment = network.map(|it| it.common.clone()).unwrap_or_default();
        let setting = |key| settings.and_then(|node: &Node| node.get(key));
        attachment.aliases = setting("aliases").map_or(Ok(Vec::new()), Node::texts)?;
        let fixed = setting("ipv4_address").filter(|it| it.text() != Ok(""));
        let fixed = fixed.filter(|_| !network.is_some_and(|it| it.is_lan));
        attachment.address = fixed.map(|node| address(node, &attachment)).transpose()?;
        if let Some(node) = fixed.filter(|_| network.is_some_and(|it| it.is_external)) {
            let text = "`ipv4_address` is no address on the LAN, even if Docker has this network as a macvlan. For that, write \
                        `address` below `x-hedgerow`, and publish the ports";
            warnings.add(&node.at, text);
        }
        if let Some(node) = setting("ipv6_address") {
            warnings.add(&node.at, "`ipv6_address` has no effect: containers have IPv4 only");
        }
        attachments.insert(
            network.map_or_else(|| format!("{OWN}{key}"), |it| it.name.clone()),
            attachment,
        );
    }
    // Boards of release 0.3.0 read aliases only from `container.aliases`.
    if let [attachment] = &mut *attachments.values_mut().collect::<Vec<_>>() {
        container.aliases.append(&mut attachment.aliases);
    }
    if attachments.len() > 1 || attachments.get(DEFAULT) != Some(&Attachment::default()) {
        container.change_options(|options| options.networks = attachments);
    }
    Ok(())
}

/// Lets a container with `network_mode: service:NAME` use the network of NAME, and start after NAME.
fn share(
    service: &Node,
    services: &[(Key, Node)],
    index: usize,
    containers: &mut [Container],
) -> Result<(), ComposeError> {
    let owner_of = |service: &Node| {
        let mode = service.get("network_mode")?;
        let name = owner_in(mode.text().ok()?)?;
        let has_name =
            |it: &(Key, Node)| it.1.get("container_name").is_some_and(|it| it.text() == Ok(name));
        let found = services.iter().position(|(key, _)| key.name == name);
        Some(found.or_else(|| services.iter().position(has_name)).ok_or_else(|| {
            mode.error(format!("`{name}` does not run in this file. Containers that share a network must be in one file: move it here"))
        }))
    };
    let Some(first) = owner_of(service).transpose()? else { return Ok(()) };
    let mut owner = first;
    // A cycle is refused later, by the check of the start order.
    for _ in services {
        owner = owner_of(&services[owner].1).transpose()?.unwrap_or(owner);
    }
    let (first, owner) = (containers[first].name.clone(), containers[owner].clone());
    let container = &mut containers[index];
    wait_for(container, first);
    match owner.host_network {
        true => container.host_network = true,
        false => {
            container.hostname.get_or_insert(owner.hostname.unwrap_or_else(|| owner.name.clone()));
            container.change_options(|options| options.network_of = Some(owner.name));
        }
    }
    Ok(())
}

/// Reads `links`: the linked container starts first, and may get an alias.
fn link(
    service: &Node,
    index: usize,
    containers: &mut [Container],
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    for link in service.get("links").map_or(&[][..], Node::items) {
        let text = link.text()?;
        let (name, alias) = text.split_once(':').unwrap_or((text, text));
        let Some(other) = containers.iter_mut().find(|it| it.name == name) else {
            warnings.add(
                &link.at,
                format_args!("`{name}` does not run in this file, so the link has no effect"),
            );
            continue;
        };
        if alias != name && !other.aliases.iter().any(|it| it == alias) {
            other.aliases.push(alias.to_owned());
        }
        // Release 0.3.0 accepts containers that link to each other.
        let own = containers[index].name.clone();
        if !waits_for(containers, name, &own) {
            wait_for(&mut containers[index], name.to_owned());
        }
    }
    Ok(())
}

/// Whether `name` is `first`, or starts after it.
fn waits_for(containers: &[Container], name: &str, first: &str) -> bool {
    let mut found = vec![name];
    for next in 0..containers.len() {
        let known = containers.iter().find(|it| found.get(next) == Some(&&*it.name));
        for after in known.into_iter().flat_map(|it| &it.after) {
            if !found.contains(&&*after.container) {
                found.push(&after.container);
            }
        }
    }
    found.contains(&first)
}

fn wait_for(container: &mut Container, first: String) {
    if !container.after.iter().any(|after| after.container == first) {
        container.after.push(After { container: first, until: Until::Started });
    }
}

fn warn_of_host(services: &[(Key, Node)], containers: &[Container], warnings: &mut Warnings) {
    let has_gateway = |it: &Container| it.hosts.values().any(|it| it == "host-gateway");
    if let Some(((key, _), _)) = services.iter().zip(containers).find(|it| has_gateway(it.1)) {
        let text = "`host-gateway` is the board that runs this file at the moment. A service of another file may move to \
                    another board: use its published port or its floating address. Programs of the board see these containers \
                    in 198.19.0.0/16, and not in Docker's range: add that range to their trusted proxies";
        warnings.add(&key.at, text);
    }
    for ((key, _), container) in services.iter().zip(containers).filter(|(_, it)| it.host_network) {
        let is_needed =
            |it: &&Container| container.after.iter().any(|after| after.container == it.name);
        if let Some(other) = containers.iter().filter(is_needed).find(|it| !it.host_network) {
            let (name, other) = (&container.name, &other.name);
            warnings.add(&key.at, format_args!(
                "`{name}` has the network of the board, so it cannot find `{other}` by name: use a published port of `{other}`"
            ));
        }
    }
}

fn check_addresses(services: &[(Key, Node)], containers: &[Container]) -> Result<(), ComposeError> {
    let mut taken = std::collections::BTreeSet::new();
    for ((key, _), container) in services.iter().zip(containers) {
        for (network, attachment) in container.options().networks {
            let Some(ip) = attachment.address else { continue };
            if attachment.gateway == Some(ip) || !taken.insert((network, ip)) {
                return Err(key.at.error(format!(
                    "the address {ip} is there twice: give `{}` another one",
                    key.name
                )));
            }
        }
    }
    Ok(())
}
