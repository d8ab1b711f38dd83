//! The ports of the services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use hedgerow_core::service::containers::{Container, ContainerPort};
use hedgerow_core::service::networks::{BINDINGS_MAX, Binding, Protocol, RANGE_PORTS_MAX};
use hedgerow_core::service::spec::PORTS_MAX;

use crate::Port;
use crate::error::ComposeError;
use crate::keys::PORT;
use crate::warnings::Warnings;
use crate::yaml::{Key, Node, Value};

type Range = RangeInclusive<u16>;

/// One item of `ports`.
struct Entry {
    /// The address on the board. None: all addresses.
    host: Option<IpAddr>,
    /// The ports in the container.
    numbers: Range,
    published: Option<Range>,
    protocol: Protocol,
    is_http: bool,
}

/// The ports of all containers.
#[derive(Default)]
struct Ports {
    /// The ports that every board listens on.
    open: Vec<Port>,
    /// The names of the HTTP ports.
    http: BTreeSet<String>,
    /// The name of each port, with its container.
    names: BTreeMap<String, String>,
    bindings: Vec<Binding>,
    is_full: bool,
}

/// Sets the ports of each container. Returns the ports that every board listens on, and the names of the HTTP ports.
/// `containers` and `services` have the same order.
pub(crate) fn read(
    services: &[(Key, Node)],
    containers: &mut [Container],
    warnings: &mut Warnings,
) -> Result<(Vec<Port>, BTreeSet<String>), ComposeError> {
    // Boards of earlier releases know no ranges, so a file gets them only if its ports are too many otherwise.
    let (mut all, mut tried) = (Ports::default(), containers.to_vec());
    let _reported_below =
        add_all(&mut all, services, (&mut tried, false), &mut Warnings::default());
    let (has_ranges, mut all) = (all.is_full, Ports::default());
    add_all(&mut all, services, (containers, has_ranges), warnings)?;
    Ok((all.open, all.http))
}

fn add_all(
    all: &mut Ports,
    services: &[(Key, Node)],
    (containers, has_ranges): (&mut [Container], bool),
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    for ((_, service), container) in services.iter().zip(containers) {
        let list = service.get("ports").filter(|_| !container.networks("").is_empty());
        for item in list.map_or(&[][..], Node::items) {
            let entry = match item.value {
                Value::Map(_) => long(item, warnings)?,
                _ => short(item)?,
            };
            if entry.host.is_some() && entry.published.is_none() {
                warnings.add(
                    &item.at,
                    "this port is not published: write its number behind the address",
                );
                continue;
            }
            let count = entry.numbers.len();
            let published = match entry.published.clone() {
                None => vec![None; count],
                // Docker takes any free port of the range for one port of a container.
                Some(range) if range.len() == count || count == 1 => {
                    range.take(count).map(Some).collect()
                }
                Some(_) => return Err(item.error("both ranges must have the same length")),
            };
            if let Some(Some(first)) = published.first().filter(|_| has_ranges && count > 1) {
                all.add_range(container, *first, &entry).map_err(|problem| item.error(problem))?;
                continue;
            }
            for pair in entry.numbers.clone().zip(published) {
                all.add(container, pair, &entry).map_err(|problem| item.error(problem))?;
            }
        }
    }
    Ok(())
}

impl Ports {
    /// A range counts as one port. It is reached only through the boards.
    fn add_range(
        &mut self,
        container: &mut Container,
        first: u16,
        entry: &Entry,
    ) -> Result<(), String> {
        let prefix = container.name.replace(|c: char| !c.is_alphanumeric(), "_");
        let name = Binding::range_name(&prefix, &entry.numbers);
        let binding = Binding::new(&name, first, entry.protocol, entry.host);
        let is_taken = |(other, owner): (&String, &String)| {
            *owner != container.name && other.rsplit_once('_').is_some_and(|it| it.0 == prefix)
        };
        if *binding.name != *name || self.names.iter().any(is_taken) {
            return Err(format!(
                "no range of ports can be called `{name}`: rename the service `{}`",
                container.name
            ));
        }
        self.names.insert(name, container.name.clone());
        self.bind(container, binding)?;
        let counts = self.bindings.iter().map(|it| it.published().len());
        if counts.filter(|count| *count > 1).sum::<usize>() > RANGE_PORTS_MAX {
            return Err(format!(
                "the ranges of a service have {RANGE_PORTS_MAX} ports at most: choose a smaller range, or write `network_mode: host`"
            ));
        }
        self.check_count()
    }

    fn add(
        &mut self,
        container: &mut Container,
        (number, published): (u16, Option<u16>),
        entry: &Entry,
    ) -> Result<(), String> {
        let service = container.name.clone();
        let name = format!("{service}_{number}").replace(|c: char| !c.is_alphanumeric(), "_");
        if *self.names.entry(name.clone()).or_insert_with(|| service.clone()) != service {
            return Err(format!(
                "two ports would be called `{name}`: rename the service `{service}`"
            ));
        }
        let port = ContainerPort { name: name.clone(), number };
        if entry.host.is_some() {
            container.change_options(|options| {
                if !options.bound_ports.contains(&port) {
                    options.bound_ports.push(port);
                }
            });
        } else if !container.ports.contains(&port) {
            container.ports.push(port);
            self.open.push(Port { name: name.clone(), published: Vec::new() });
        }
        self.http.extend(entry.is_http.then(|| name.clone()));
        if let Some(published) = published {
            self.bind(container, Binding::new(&name, published, entry.protocol, entry.host))?;
        }
        self.check_count()
    }

    fn check_count(&mut self) -> Result<(), String> {
        let published = self.open.iter().map(|port| port.published.len()).sum();
        self.is_full =
            self.names.len().max(published) > PORTS_MAX || self.bindings.len() > BINDINGS_MAX;
        match self.is_full {
            true => Err(format!(
                "a service of the mesh has {PORTS_MAX} ports at most, for all containers together: leave out those that nobody uses, or write `network_mode: host`"
            )),
            false => Ok(()),
        }
    }

    fn bind(&mut self, container: &mut Container, new: Binding) -> Result<(), String> {
        let overlaps = |old: &&Binding| {
            old.protocol == new.protocol
                && (old.published().contains(&new.port) || new.published().contains(&old.port))
                && (old.host.is_none() || new.host.is_none() || old.host == new.host)
        };
        for old in self.bindings.iter().filter(overlaps) {
            if old.name != new.name || old.port != new.port {
                return Err(format!(
                    "port {} is already the port of `{}`: use another number before the `:`",
                    new.port.max(old.port),
                    old.name
                ));
            }
            if old.host.is_none() || old.host == new.host {
                return Ok(());
            }
        }
        // The service spec lists each number once, because boards of release 0.3.0 listen on a number for both TCP and
        // UDP.
        let is_new = !self.open.iter().any(|port| port.published.contains(&new.port));
        let own = self.open.iter_mut().find(|port| port.name == *new.name);
        if let Some(own) = own.filter(|_| is_new && new.host.is_none()) {
            own.published.push(new.port);
        }
        // Any binding that still overlaps is for one address. The new binding is for all addresses, and replaces it.
        self.bindings.retain(|old| !overlaps(&old));
        container.change_options(|options| {
            options.bindings.retain(|old| !overlaps(&old));
            options.bindings.push(new.clone());
            let is_bound = |name: &str| {
                options.bindings.iter().any(|it| *it.name == *name && it.host.is_some())
            };
            options.bound_ports.retain(|port| is_bound(&port.name));
        });
        self.bindings.push(new);
        Ok(())
    }
}

/// `ADDRESS:PUBLISHED:NUMBER/PROTOCOL`
fn short(item: &Node) -> Result<Entry, ComposeError> {
    let text = item.text()?;
    let (numbers, name) = text.split_once('/').unwrap_or((text, "tcp"));
    let (before, numbers) = numbers.rsplit_once(':').unwrap_or(("", numbers));
    let (address, published) = before.rsplit_once(':').unwrap_or(("", before));
    Ok(Entry {
        protocol: protocol(item, name)?,
        numbers: range(item, numbers)?,
        published: published_range(item, published)?,
        host: host(item, address)?,
        is_http: false,
    })
}

fn long(item: &Node, warnings: &mut Warnings) -> Result<Entry, ComposeError> {
    PORT.check(item, warnings)?;
    let target = item.get("target").ok_or_else(|| {
        item.error("`target` is missing: the port on which the program in the container listens")
    })?;
    let app_protocol = item.get("app_protocol").map(Node::text).transpose()?;
    let mut entry = Entry {
        is_http: app_protocol.is_some_and(|it| it.eq_ignore_ascii_case("http")),
        protocol: item.get("protocol").map_or(Ok(Protocol::Tcp), |it| protocol(it, it.text()?))?,
        numbers: range(target, target.text()?)?,
        published: item.get("published").map_or(Ok(None), |it| published_range(it, it.text()?))?,
        host: item.get("host_ip").map_or(Ok(None), |it| host(it, it.text()?))?,
    };
    if entry.is_http && (entry.host.is_some() || entry.protocol != Protocol::Tcp) {
        warnings.add(
            &item.at,
            "`app_protocol: http` has no effect on a port with `host_ip`, or for UDP",
        );
        entry.is_http = false;
    }
    Ok(entry)
}

fn protocol(at: &Node, name: &str) -> Result<Protocol, ComposeError> {
    match &*name.to_lowercase() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        _ => Err(
            at.error(format!("`{name}` is not a valid protocol for a port: write `tcp` or `udp`"))
        ),
    }
}

fn host(at: &Node, address: &str) -> Result<Option<IpAddr>, ComposeError> {
    match address.trim_matches(['[', ']']) {
        "" => Ok(None),
        "localhost" => Ok(Some(Ipv4Addr::LOCALHOST.into())),
        bare => match bare.parse::<IpAddr>() {
            Ok(ip) => Ok(Some(ip).filter(|ip| !ip.is_unspecified())),
            Err(_) => Err(at.error(format!("`{address}` is not a valid IP address: write one, such as `127.0.0.1:8080:80`, or leave it out"))),
        },
    }
}

/// The ports on the board. None: any free port.
fn published_range(at: &Node, text: &str) -> Result<Option<Range>, ComposeError> {
    (!matches!(text, "" | "0")).then(|| range(at, text)).transpose()
}

/// One number, or a range such as `3000-3005`.
fn range(at: &Node, text: &str) -> Result<Range, ComposeError> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(at.error(format!(
            "`{text}` is not a valid port: write a number from 1 to 65535, such as `8080:80`"
        ))),
    }
}
