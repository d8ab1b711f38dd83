//! Networks and other names of services. The containers of a file are in one network, where each has the name of its service.

use crate::error::ComposeError;
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};

/// The names that the service has beside its own.
pub(crate) fn others<'a>(
    service: &'a Node,
    warnings: &mut Warnings,
) -> Result<Vec<&'a str>, ComposeError> {
    let mut others = Vec::new();
    if let Some(node) = service.get("container_name") {
        others.push(node.text()?);
    }
    let Some(Node { value: Value::Map(networks), .. }) = service.get("networks") else {
        return Ok(others);
    };
    for (_, network) in networks {
        for alias in network.get("aliases").map_or(&[][..], Node::items) {
            others.push(alias.text()?);
        }
        for key in ["ipv4_address", "ipv6_address"] {
            if let Some(node) = network.get(key) {
                let text = "has no effect: use the name of the service instead of an address";
                warnings.add(&node.at, format_args!("`{key}` {text}"));
            }
        }
    }
    Ok(others)
}

/// Says which names the service has for others, and only it knows.
pub(crate) fn check_links(service: &Node, warnings: &mut Warnings) -> Result<(), ComposeError> {
    for link in service.get("links").map_or(&[][..], Node::items) {
        if let Some((name, alias)) = link.text()?.split_once(':')
            && name != alias
        {
            warnings.add(&link.at, format_args!("`{alias}` is no name here: use `{name}`"));
        }
    }
    Ok(())
}

/// Says which networks of the file the service does not get.
pub(crate) fn check_networks(file: &Node, warnings: &mut Warnings) -> Result<(), ComposeError> {
    for (key, network) in file.get("networks").map_or(Ok(&[][..]), Node::map)? {
        let driver = network.get("driver").map(Node::text).transpose()?;
        let is_external = network
            .get("external")
            .is_some_and(|node| matches!(node.value, Value::Map(_)) || node.flag() == Ok(true));
        if is_external || driver.is_some_and(|driver| driver != "bridge") {
            let text = "has no effect: the containers of this file have a network of their own. Others reach their published ports";
            warnings.add(&key.at, format_args!("the network `{}` {text}", key.name));
        }
        if let Some(node) = network.get("internal").filter(|node| node.flag() != Ok(false)) {
            warnings.add(
                &node.at,
                "`internal` has no effect: all containers can reach other computers",
            );
        }
    }
    Ok(())
}
