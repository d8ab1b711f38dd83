//! The ports of the services.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use hedgerow_core::service::containers::ContainerPort;
use hedgerow_core::service::spec::PORTS_MAX;

use crate::Port;
use crate::error::{ComposeError, Place};
use crate::keys::PORT;
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};

type Range = RangeInclusive<u16>;
/// The address on the board, the ports in the container, and the published ports.
type Entry<'a> = (&'a str, Range, Option<Range>);

/// Reads the `ports` of one service. `all` gets them, too.
pub(crate) fn read(
    service: &str,
    list: &Node,
    all: &mut Vec<Port>,
    warnings: &mut Warnings,
) -> Result<Vec<ContainerPort>, ComposeError> {
    let mut own: Vec<ContainerPort> = Vec::new();
    for item in list.items() {
        let (address, numbers, published) = match item.value {
            Value::Map(_) => long(item, warnings)?,
            _ => short(item)?,
        };
        if !is_for_others(item, address, warnings) {
            continue;
        }
        let count = numbers.len();
        let published = match published {
            None => vec![None; count],
            // Docker takes any free port of the range for one port of a container.
            Some(range) if range.len() == count || count == 1 => {
                range.take(count).map(Some).collect()
            }
            Some(_) => return Err(item.error("both ranges must have the same length")),
        };
        for (number, published) in numbers.zip(published) {
            let name = format!("{service}_{number}").replace(|c: char| !c.is_alphanumeric(), "_");
            if !own.iter().any(|port| port.number == number) {
                if all.iter().any(|port| port.name == name) {
                    return Err(item.error(format!(
                        "two ports would be called `{name}`: rename the service `{service}`"
                    )));
                }
                own.push(ContainerPort { name: name.clone(), number });
                all.push(Port { name: name.clone(), published: Vec::new() });
            }
            publish(&item.at, &name, published, all)?;
        }
        let published = all.iter().map(|port| port.published.len()).sum();
        if all.len().max(published) > PORTS_MAX {
            return Err(item.error(format!(
                "a service of the mesh has {PORTS_MAX} ports at most, for all containers together: leave out those that nobody uses, or write `network_mode: host`"
            )));
        }
    }
    Ok(own)
}

/// The same number over TCP and UDP is one port: boards answer on both.
fn publish(
    at: &Place,
    name: &str,
    published: Option<u16>,
    all: &mut [Port],
) -> Result<(), ComposeError> {
    let Some(number) = published else { return Ok(()) };
    for port in all {
        match (port.name == name, port.published.contains(&number)) {
            (true, false) => port.published.push(number),
            (false, true) => {
                return Err(at.error(format!(
                    "port {number} is already the port of `{}`: use another number before the `:`",
                    port.name
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

/// `ADDRESS:PUBLISHED:NUMBER/PROTOCOL`
fn short(item: &Node) -> Result<Entry<'_>, ComposeError> {
    let text = item.text()?;
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    check_protocol(item, protocol)?;
    let Some((before, number)) = numbers.rsplit_once(':') else {
        return Ok(("", range(item, numbers)?, None));
    };
    let (address, published) = match before.rsplit_once(':') {
        Some((address, published)) => (address, published),
        // An address without a published port: `127.0.0.1::80`.
        None => ("", before),
    };
    let published = (!published.is_empty()).then(|| range(item, published)).transpose()?;
    Ok((address, range(item, number)?, published))
}

fn long<'a>(item: &'a Node, warnings: &mut Warnings) -> Result<Entry<'a>, ComposeError> {
    PORT.check(item, warnings)?;
    let target = item.get("target").ok_or_else(|| {
        item.error("`target` is missing: the port on which the program in the container listens")
    })?;
    if let Some(protocol) = item.get("protocol") {
        check_protocol(protocol, protocol.text()?)?;
    }
    let address = item.get("host_ip").map_or(Ok(""), Node::text)?;
    let published = item.get("published").map(|node| range(node, node.text()?)).transpose()?;
    Ok((address, range(target, target.text()?)?, published))
}

fn check_protocol(at: &Node, protocol: &str) -> Result<(), ComposeError> {
    match protocol {
        "tcp" | "udp" => Ok(()),
        other => {
            Err(at.error(format!("`{other}` is no protocol for a port: write `tcp` or `udp`")))
        }
    }
}

/// Boards answer on all their addresses. People bind a port to loopback to hide it, so such a port stays closed.
fn is_for_others(at: &Node, address: &str, warnings: &mut Warnings) -> bool {
    let bare = address.trim_matches(['[', ']']);
    let is_hidden = bare == "localhost" || bare.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let text = match bare {
        "" | "0.0.0.0" | "::" => return true,
        _ if is_hidden => {
            "hides this port: only the containers reach it. Remove the address to open it to all computers"
        }
        _ => "has no effect: all computers of the network can reach this port",
    };
    warnings.add(&at.at, format_args!("the address `{address}` {text}"));
    !is_hidden
}

/// One number, or a range such as `3000-3005`.
fn range(at: &Node, text: &str) -> Result<Range, ComposeError> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(at.error(format!(
            "`{text}` is no port: write a number from 1 to 65535, such as `8080:80`"
        ))),
    }
}
