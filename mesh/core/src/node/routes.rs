//! Where the clients of a service go.

use super::Node;
use crate::base::id::NodeId;
use crate::interface::io::{PublishedView, Reply, ResolvedView, Target};
use crate::interface::reason::{CommandError, Reason};
use crate::interface::views::{Dial, Scope};
use crate::service::networks::{Binding, Protocol};
use crate::service::order::{Endpoint, Instance, Serving, Update};
use crate::service::routing::Weighing;
use crate::service::spec::Publish;
use crate::state::table::Row;
use crate::trust::record::Name;
use crate::trust::ticket::host_in;
use crate::wire::WIRE_NETWORKS;

impl Node {
    /// Where a service can be reached: at the first of its instances that serves. A name such as `web.2` means one instance.
    pub(super) fn resolve(&self, service: &Name) -> Reply<Reason> {
        let named = self.directory.instance_named(service);
        let rows = self.directory.newest().map(|newest| newest.table.rows_of(service));
        let others = rows.into_iter().flatten().skip(1).map(Row::instance);
        let candidates = [named.clone()].into_iter().chain(others);
        let places = candidates.filter_map(|it| self.place_of(&it));
        let instances: Vec<_> = places.filter(|it| !it.endpoints.is_empty()).collect();
        match instances.first().cloned() {
            Some(first) => {
                Reply::Resolved(ResolvedView { service: service.to_string(), instances, ..first })
            }
            None => self.why_unresolved(service, &named).into(),
        }
    }

    /// The report of a running instance that may get clients. A report from a board that was declared down is stale. A
    /// retiring shard gets no clients, since their writes would be lost.
    pub(super) fn running(&self, instance: &Instance) -> Option<&Serving> {
        let serving = self.directory.serving(instance).filter(|_| !self.retires(instance));
        serving.filter(|it| it.runs && self.members.is_up(&it.node) && !self.bars_clients(instance))
    }

    /// Whether no client may reach this instance, because it is on trial (rule `trial-drops-no-promise`). Every route asks
    /// this, and so do `exec` and `cp`.
    pub fn bars_clients(&self, instance: &Instance) -> bool {
        let reported = self.directory.serving(instance);
        self.is_on_trial(instance)
            || reported.is_some_and(|it| it.later.update == Some(Update::OnTrial))
    }

    /// All instances that may get clients, also those without a port.
    pub fn running_instances(&self) -> Vec<ResolvedView> {
        let rows = self.directory.rows().iter();
        rows.filter_map(|row| self.place_of(&row.instance())).collect()
    }

    fn place_of(&self, instance: &Instance) -> Option<ResolvedView> {
        let serving = self.running(instance)?;
        let endpoints = serving.endpoints.iter();
        Some(ResolvedView {
            service: instance.to_string(),
            epoch: serving.epoch.0,
            node: serving.node,
            name: self.name_of(&serving.node),
            endpoints: endpoints.map(|e| (e.name.to_string(), e.address.to_string())).collect(),
            ordinal: instance.ordinal,
            is_unsteady: !serving.later.containers.is_fine(),
            weighing: self.weighing(instance),
            instances: Vec::new(),
        })
    }

    fn why_unresolved(&self, service: &Name, instance: &Instance) -> CommandError {
        let remembered = self.remembered_states().any(|known| known == instance);
        if !remembered && !self.rows().contains_key(instance) {
            return CommandError::NoService(service.to_string());
        }
        let spec = self.rows().get(instance).and_then(|row| self.specs.get(&row.spec));
        match self.running(instance).is_some() && spec.is_some_and(|spec| spec.ports.is_empty()) {
            true => CommandError::NoPorts(service.to_string()),
            false => CommandError::NotServing(service.to_string()),
        }
    }

    /// The boards that are up. Clients of any other board wait without success.
    pub fn boards_up(&self) -> impl Iterator<Item = NodeId> {
        self.members.up().map(|(node, _)| *node)
    }

    /// The ports that this node answers on for services, and where each instance runs now.
    pub fn published(&self) -> Vec<PublishedView> {
        let mut all = Vec::new();
        for (instance, reach, offer) in self.directory.exposure() {
            let open = reach.published.iter().filter(|_| offer.bindings.is_empty());
            let open = open.map(|Publish { name, port }| {
                (name.clone(), *port, self.open_scope(instance, name), false)
            });
            let bound_ports = Binding::each(&offer.bindings).filter_map(|(binding, number)| {
                let scope = self.scope(instance, &binding)?;
                // Such a port has no endpoint, so only the supervisor of the containers reaches it.
                let is_inside = number.is_some() || scope.host.is_some();
                Some((binding.name, binding.port, scope, is_inside))
            });
            for (name, port, scope, is_inside) in open.chain(bound_ports) {
                let target = self.running(instance).and_then(|serving| {
                    match serving.endpoints.iter().find(|endpoint| endpoint.name == name) {
                        Some(endpoint) => self.target(serving, endpoint),
                        None => is_inside.then(|| self.target_at(serving, String::new())),
                    }
                });
                all.push(PublishedView {
                    service: instance.to_string(),
                    ordinal: instance.ordinal,
                    name: name.to_string(),
                    port,
                    target,
                    addresses: reach.addresses.iter().map(|address| address.ip).collect(),
                    scope,
                });
            }
        }
        all
    }

    /// The scope of a port that answers on all addresses.
    pub(super) fn open_scope(&self, instance: &Instance, port: &str) -> Scope {
        let http = self.directory.offer(instance).and_then(|offer| offer.routing.http_of(port));
        Scope { http, weighing: self.weighing(instance), ..Scope::default() }
    }

    /// The source of the weight of an instance. In order of precedence: the operator, the scaling policy, the service
    /// file.
    pub(super) fn weighing(&self, instance: &Instance) -> Weighing {
        let table = self.directory.newest().map(|newest| &newest.table);
        let set =
            table.and_then(|it| it.weighing(instance).or_else(|| it.proposed_weight(instance)));
        let of_file = || Some(Weighing::By(self.directory.offer(instance)?.routing.policy));
        set.or_else(of_file).unwrap_or_default()
    }

    /// Where a binding answers. None: not on this board.
    fn scope(&self, instance: &Instance, binding: &Binding) -> Option<Scope> {
        let mut scope = self.open_scope(instance, &binding.name);
        (scope.protocol, scope.host) = (Some(binding.protocol), binding.host);
        scope.http = scope.http.filter(|_| binding.protocol == Protocol::Tcp);
        if binding.host.is_some_and(|host| host.is_loopback()) {
            let rows = self.directory.rows().iter().filter(|row| row.service == instance.service);
            scope.boards = rows.flat_map(Row::boards).collect();
            scope.boards.contains(&self.me.id()).then_some(())?;
        }
        Some(scope)
    }

    /// Where this node sends the clients of one port.
    pub(super) fn target(&self, serving: &Serving, endpoint: &Endpoint) -> Option<Target> {
        let mut target =
            self.target_at(serving, self.forward_to(&serving.node, &endpoint.address)?);
        if let Some(spec) = self.specs.get(&serving.spec).filter(|_| target.is_here) {
            target.dial = Dial::to(spec, &endpoint.name);
        }
        Some(target)
    }

    pub(super) fn target_at(&self, serving: &Serving, address: String) -> Target {
        let is_here = serving.node == self.me.id();
        let wire = self.members.get(&serving.node).map_or(0, |it| it.record.board.wire.1);
        Target {
            node: serving.node,
            epoch: serving.epoch.0,
            address,
            is_here,
            hosts: self.hosts_of(&serving.node).collect(),
            is_unsteady: !serving.later.containers.is_fine(),
            dial: Dial { takes_tunnel: !is_here && wire >= WIRE_NETWORKS, ..Dial::default() },
        }
    }

    /// The address to which this node forwards clients of a service on another board. A malicious member must not
    /// redirect clients to other computers, to the local services of this board, or into a loop. So the member chooses
    /// only the port.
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
        let is_loopback = |host: &str| host.starts_with("127.") || host == "[::1]";
        // The boards of a test or a demo are all on one computer.
        let mut own = self.me.record().addresses.iter().map(|address| host_in(address));
        let all_loopback = own.all(|host| host.is_none_or(|host| is_loopback(&host)));
        (all_loopback || !is_loopback(host)).then(|| format!("{host}:{port}"))
    }

    /// The hosts in the addresses that a member announces.
    pub(super) fn hosts_of(&self, node: &NodeId) -> impl Iterator<Item = String> {
        let member = self.members.get(node);
        let addresses = member.into_iter().flat_map(|member| &member.record.addresses);
        addresses.filter_map(|address| host_in(address))
    }
}
