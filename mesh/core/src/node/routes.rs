//! Where the clients of a service go.

use super::Node;
use crate::base::id::NodeId;
use crate::interface::io::{PublishedView, Reply, ResolvedView};
use crate::interface::reason::{CommandError, Reason};
use crate::service::order::{Instance, Serving};
use crate::service::spec::Publish;
use crate::state::table::Row;
use crate::trust::record::Name;
use crate::trust::ticket::host_in;

impl Node {
    /// Where a service can be reached: at the first of its instances that serves. A name such as `web.2` means one instance.
    pub(super) fn resolve(&self, service: &Name) -> Reply<Reason> {
        let rows = self.directory.newest().map(|newest| newest.table.rows_of(service));
        let can_be_reached = |instance: &Instance| {
            let serving = self.directory.serving(instance);
            serving.is_some_and(|it| {
                it.runs && !it.endpoints.is_empty() && self.members.is_up(&it.node)
            })
        };
        let mut instances = rows.into_iter().flatten().map(Row::instance);
        let instance = instances
            .find(can_be_reached)
            .unwrap_or_else(|| self.directory.instance_named(service));
        let remembered = self.remembered_states().any(|known| *known == instance);
        if !remembered && !self.rows().contains_key(&instance) {
            return CommandError::NoService(service.to_string()).into();
        }
        let serving = self.directory.serving(&instance);
        // The last report of a board that was declared down helps nobody.
        let serves = |s: &&Serving| s.runs && self.members.is_up(&s.node);
        let Some(serving) = serving.filter(serves) else {
            return CommandError::NotServing(service.to_string()).into();
        };
        if serving.endpoints.is_empty() {
            let spec = self.rows().get(&instance).and_then(|row| self.specs.get(&row.spec));
            let has_ports = spec.is_none_or(|spec| !spec.ports.is_empty());
            return match has_ports {
                // It has not said yet that it can be reached.
                true => CommandError::NotServing(service.to_string()).into(),
                false => CommandError::NoPorts(service.to_string()).into(),
            };
        }
        let endpoints = serving.endpoints.iter();
        Reply::Resolved(ResolvedView {
            service: service.to_string(),
            epoch: serving.epoch.0,
            node: serving.node,
            name: self.name_of(&serving.node),
            endpoints: endpoints.map(|e| (e.name.to_string(), e.address.to_string())).collect(),
        })
    }

    /// The ports that this node answers on for services, and where each service runs now.
    pub fn published(&self) -> Vec<PublishedView> {
        let published = self.directory.published();
        let view = |(instance, Publish { name, port }): (&Instance, &Publish)| {
            let serving = self.directory.serving(instance);
            let serving = serving.filter(|it| it.runs && self.members.is_up(&it.node));
            let target = serving.and_then(|serving| {
                let endpoint = serving.endpoints.iter().find(|endpoint| endpoint.name == *name)?;
                self.target(serving, endpoint)
            });
            let (service, name) = (instance.to_string(), name.to_string());
            let addresses = self.directory.reach(instance).addresses;
            let addresses = addresses.iter().map(|address| address.ip).collect();
            PublishedView { service, name, port: *port, target, addresses }
        };
        published.map(view).collect()
    }

    /// The address to which this node forwards clients of a service on another board. A false member must not lead them to
    /// other computers, to the own services of this board, or round in a circle: only the port is the member's choice.
    pub(super) fn forward_to(&self, node: &NodeId, endpoint: &str) -> Option<String> {
        let (host, port) = endpoint.rsplit_once(':')?;
        let port: u16 = port.parse().ok()?;
        if self.directory.published().any(|(_, publish)| publish.port == port) {
            return None;
        }
        if *node == self.me.id() {
            return Some(endpoint.to_owned());
        }
        // The board may have moved to another address since it announced the service.
        let hosts: Vec<String> = self.hosts_of(node).collect();
        let known = hosts.iter().find(|known| *known == host).or(hosts.first());
        let host = known.map_or("127.0.0.1", String::as_str);
        let is_near = |host: &str| host.starts_with("127.") || host == "[::1]";
        // The boards of a test or a demo are all on one computer.
        let mut own = self.me.record().addresses.iter().map(|address| host_in(address));
        let all_near = own.all(|host| host.is_none_or(|host| is_near(&host)));
        (all_near || !is_near(host)).then(|| format!("{host}:{port}"))
    }

    /// The hosts in the addresses that a member announces.
    pub(super) fn hosts_of(&self, node: &NodeId) -> impl Iterator<Item = String> {
        let member = self.members.get(node);
        let addresses = member.into_iter().flat_map(|member| &member.record.addresses);
        addresses.filter_map(|address| host_in(address))
    }
}
