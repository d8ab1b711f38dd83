//! The containers that one container sees, and how they change.
//!
//! A neighbour is another service in the same network. The takeover of a neighbour does not change the view: the
//! virtual IP stays, and the agent holds the connections meanwhile. A proxy that removed the route would answer with
//! errors instead, and would need seconds to add the route again.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_core::service::networks::Member;
use hedgerow_network::publish::supervisor_socket::NeighbourView;
use hedgerow_sys::tasks::spawn;
use ipnet::Ipv4Net;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::description::{Condition, Description};
use crate::network::{Net, Peer};
use crate::supervisor_socket::AgentLink;

/// The first view waits this long for neighbours that are not up, because they may be restarting after the failure of
/// the same board. Traefik applies a second list only two seconds after the first.
const NEIGHBOUR_WAIT: Duration = Duration::from_secs(2);
/// The maximum number of containers of neighbours in one view.
const CONTAINERS_MAX: usize = 1024;
/// The maximum memory for the descriptions of neighbours.
const BYTES_MAX: usize = 4 << 20;

/// The visible containers. The containers of this service come first.
pub(super) type View = Arc<[Entry]>;
/// None: the first view is not complete yet.
pub(super) type Views = watch::Receiver<Option<View>>;

/// A container as the API shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    /// The same on all boards, and for all versions of the service.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) instance: String,
    /// Its name within that instance.
    pub(super) container: String,
    pub(super) description: Description,
    /// The address in each network that is shared with the requesting container.
    pub(super) networks: BTreeMap<String, Endpoint>,
    /// When the container first appeared in this view, Unix seconds.
    pub(super) since_s: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Endpoint {
    pub(super) address: Ipv4Addr,
    pub(super) subnet: Ipv4Net,
    pub(super) gateway: Ipv4Addr,
    pub(super) is_internal: bool,
}

/// Keeps the view of a container current.
pub(super) fn follow(agent_link: Arc<AgentLink>, container: String) -> Views {
    let (sender, views) = watch::channel(None::<View>);
    let (mut states, mut neighbours) =
        (agent_link.group.states.subscribe(), agent_link.neighbours());
    let mut failing = agent_link.group.failing.subscribe();
    let deadline = Instant::now() + NEIGHBOUR_WAIT;
    spawn(async move {
        loop {
            let before = sender.borrow().clone();
            let (view, is_complete) = {
                let instances = neighbours.borrow_and_update();
                let is_complete = instances.as_ref().is_some_and(|all| all.iter().all(is_settled));
                let instances = instances.as_deref().unwrap_or_default();
                (
                    current_view(
                        &agent_link,
                        &container,
                        instances,
                        before.as_deref().unwrap_or_default(),
                    ),
                    is_complete,
                )
            };
            let waits = before.is_none() && !is_complete && Instant::now() < deadline;
            if !waits && before.as_ref() != Some(&view) {
                sender.send_replace(Some(view));
            }
            tokio::select! {
                _ = states.changed() => {}
                _ = failing.changed() => {}
                _ = neighbours.changed() => {}
                () = sleep_until(deadline), if waits => {}
            }
        }
    });
    views
}

/// Whether the first view need not wait for this neighbour.
fn is_settled(other: &NeighbourView) -> bool {
    // A process service has no descriptions, and no Docker-style name.
    let is_container = |it: &Member| {
        let docker_name = format!("{}-{}-1", other.service, it.name);
        it.networks.keys().any(|network| it.is_called(network, &docker_name))
    };
    let mut conditions = described(other).map(|(_, it)| it.condition);
    other.is_stopped
        || !other.members.iter().any(is_container)
        || (!other.descriptions.is_empty() && conditions.all(|it| it.is_up() || !may_start(it)))
}

fn may_start(condition: Condition) -> bool {
    !condition.is_failing && condition.exit_code.is_none()
}

fn described(other: &NeighbourView) -> impl Iterator<Item = (&String, Description)> {
    other.descriptions.iter().filter_map(|(name, value)| Some((name, Description::read(value)?)))
}

fn current_view(
    agent_link: &AgentLink,
    viewer: &str,
    neighbours: &[NeighbourView],
    before: &[Entry],
) -> View {
    let (plan, layout) = (&agent_link.group.plan(), &agent_link.router.layout);
    let host_of = |container: &str| layout.index_of(container).map(|it| &layout.hosts[it]);
    let nets: Vec<&Net> =
        host_of(viewer).into_iter().flat_map(|it| layout.endpoints(it)).map(|it| it.0).collect();
    let mut all = Vec::new();
    for planned in &plan.containers {
        let name = &planned.container.name;
        let networks = endpoints(&nets, |network| layout.address_in(host_of(name)?, network));
        if name == viewer || !networks.is_empty() {
            let description = Description::of(&agent_link.group, planned);
            all.push(Entry::new((&plan.service, plan.service_name()), name, description, networks));
        }
    }
    let virtual_ip = |peer: &Peer| agent_link.router.virtual_ip(peer).ok();
    all.extend(of_neighbours(neighbours, &nets, virtual_ip, before));
    for entry in &mut all {
        entry.since_s = find(before, &entry.id).unwrap_or(entry).since_s;
    }
    all.into()
}

/// The containers of other instances in `nets`. The signed orders define the members of a network, and a description
/// cannot add members.
fn of_neighbours(
    neighbours: &[NeighbourView],
    nets: &[&Net],
    virtual_ip: impl Fn(&Peer) -> Option<Ipv4Addr>,
    before: &[Entry],
) -> Vec<Entry> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for other in neighbours.iter().filter(|it| !it.is_stopped) {
        for (name, mut description) in described(other) {
            let owner = description.network_of.as_ref().unwrap_or(name);
            let Some(member) = other.members.iter().find(|it| it.name == *owner) else { continue };
            let networks = endpoints(nets, |network| {
                member.networks.get(network)?;
                virtual_ip(&Peer::new(network, &other.instance, &member.name))
            });
            let total = bytes + description.bytes() + 4 * name.len();
            if !networks.is_empty() && total <= BYTES_MAX && all.len() < CONTAINERS_MAX {
                bytes = total;
                description.condition.runs &= other.runs;
                let entry =
                    Entry::new((&other.instance, &other.service), name, description, networks);
                all.push(((&other.service, name), entry));
            }
        }
    }
    let up = all.iter().filter(|(_, it)| it.description.condition.is_up());
    let up: Vec<_> = up.map(|(kind, _)| *kind).collect();
    // A restarting container is shown unchanged, unless a replica can take its clients.
    for (_, entry) in all.iter_mut().filter(|(kind, _)| !up.contains(kind)) {
        let last = find(before, &entry.id).map(|it| it.description.condition);
        if let Some(last) = last.filter(|it| it.is_up() && may_start(entry.description.condition)) {
            entry.description.condition = last;
        }
    }
    all.into_iter().map(|(_, entry)| entry).collect()
}

fn endpoints(
    nets: &[&Net],
    address: impl Fn(&str) -> Option<Ipv4Addr>,
) -> BTreeMap<String, Endpoint> {
    let endpoint = |net: &&Net| {
        let Net { subnet, gateway, is_internal, .. } = **net;
        Some((
            net.name.clone(),
            Endpoint { address: address(&net.name)?, subnet, gateway, is_internal },
        ))
    };
    nets.iter().filter_map(endpoint).collect()
}

impl Entry {
    fn new(
        (instance, service): (&str, &str),
        container: &str,
        mut description: Description,
        networks: BTreeMap<String, Endpoint>,
    ) -> Self {
        let ordinal = instance.strip_prefix(service).and_then(|it| it.strip_prefix('.'));
        let number =
            ordinal.and_then(|it| it.parse::<u16>().ok()).map_or(1, |it| u32::from(it) + 1);
        let name = match &description.name {
            Some(name) if number == 1 => name.clone(),
            Some(name) => format!("{name}-{number}"),
            None => format!("{service}-{container}-{number}"),
        };
        // Traefik joins the containers that have the same project and service into one load balancer.
        for (key, value) in [
            ("project", service),
            ("service", container),
            ("container-number", &number.to_string()),
            ("oneoff", "False"),
        ] {
            description.labels.insert(format!("com.docker.compose.{key}"), value.to_owned());
        }
        Self {
            id: id(&[instance, container]),
            name,
            instance: instance.to_owned(),
            container: container.to_owned(),
            description,
            networks,
            since_s: now().as_secs(),
        }
    }

    /// The state, as Docker names it.
    pub(super) fn state(&self) -> &'static str {
        match self.description.condition {
            Condition { runs: true, .. } => "running",
            Condition { is_failing: true, exit_code: None, .. } => "restarting",
            Condition { .. } => "exited",
        }
    }

    /// The health, as Docker names it. None: the container has no check, or does not run.
    pub(super) fn health(&self) -> Option<&'static str> {
        let Condition { runs, is_healthy, .. } = self.description.condition;
        is_healthy.filter(|_| runs).map(|it| if it { "healthy" } else { "starting" })
    }

    /// Whether both run with the same settings. Docker makes a new container for other settings.
    fn runs_like(&self, other: &Self) -> bool {
        let (one, two) = (&self.description, &other.description);
        one.condition.runs
            && two.condition.runs
            && (&self.name, &self.networks) == (&other.name, &other.networks)
            && (&one.image, &one.labels, &one.ports) == (&two.image, &two.labels, &two.ports)
            && one.env == two.env
    }
}

/// The events between two views, each with Docker's name for it.
pub(super) fn changes<'a>(old: &'a [Entry], new: &'a [Entry]) -> Vec<(&'static str, &'a Entry)> {
    let mut all = Vec::new();
    for entry in old.iter().filter(|it| it.description.condition.runs) {
        if !find(new, &entry.id).is_some_and(|it| it.runs_like(entry)) {
            all.push(("die", entry));
        }
    }
    for entry in new.iter().filter(|it| it.description.condition.runs) {
        let last = find(old, &entry.id).filter(|it| it.runs_like(entry));
        if last.is_none() {
            all.push(("start", entry));
        }
        match entry.health() {
            health if health == last.and_then(Entry::health) => {}
            Some("healthy") => all.push(("health_status: healthy", entry)),
            _ if last.is_some() => all.push(("health_status: starting", entry)),
            _ => {}
        }
    }
    all
}

fn find<'a>(view: &'a [Entry], id: &str) -> Option<&'a Entry> {
    view.iter().find(|it| it.id == id)
}

/// A Docker-style id, derived from these names.
pub(super) fn id(names: &[&str]) -> String {
    blake3::hash(names.join("\0").as_bytes()).to_string()
}

/// The Unix time.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn neighbour(instance: &str, runs: bool, description: &Value) -> NeighbourView {
        let mut member = Member::default();
        (member.name, member.networks) = ("web".into(), [("proxy".into(), Vec::new())].into());
        NeighbourView {
            instance: instance.into(),
            service: "shop".into(),
            members: vec![member],
            runs,
            is_stopped: false,
            descriptions: [("web".into(), description.clone())].into(),
        }
    }

    /// Changes the view, and returns the events.
    fn step(view: &mut Vec<Entry>, neighbours: &[NeighbourView]) -> Vec<String> {
        let (subnet, gateway) = (Ipv4Net::default(), Ipv4Addr::UNSPECIFIED);
        let net =
            Net { name: "proxy".into(), subnet, gateway, is_internal: false, bridge: "".into() };
        let new = of_neighbours(neighbours, &[&net], |_| Some(Ipv4Addr::LOCALHOST), view);
        let old = std::mem::replace(view, new);
        changes(&old, view).iter().map(|(action, it)| format!("{action} {}", it.name)).collect()
    }

    fn condition(runs: bool, is_healthy: bool) -> Value {
        json!({ "condition": { "runs": runs, "is_healthy": is_healthy } })
    }

    #[test]
    fn a_takeover_is_no_event_but_a_failure_and_new_labels_are() {
        let (view, healthy) = (&mut Vec::new(), condition(true, true));
        assert_eq!(
            step(view, &[neighbour("shop", true, &condition(true, false))]),
            ["start shop-web-1"]
        );
        assert_eq!(
            step(view, &[neighbour("shop", true, &healthy)]),
            ["health_status: healthy shop-web-1"]
        );
        for (runs, description) in [
            (false, &healthy),
            (true, &condition(false, false)),
            (true, &condition(true, false)),
            (true, &healthy),
        ] {
            assert_eq!(
                step(view, &[neighbour("shop", runs, description)]),
                [""; 0],
                "{description}"
            );
        }
        let labelled = json!({ "labels": { "a": "b" }, "condition": { "runs": true } });
        assert_eq!(
            step(view, &[neighbour("shop", true, &labelled)]),
            ["die shop-web-1", "start shop-web-1"]
        );
        let failing = json!({ "condition": { "is_failing": true } });
        assert_eq!(step(view, &[neighbour("shop", true, &failing)]), ["die shop-web-1"]);
    }

    #[test]
    fn a_replica_that_does_not_run_leaves_its_clients_to_one_that_does() {
        let (view, up) = (&mut Vec::new(), json!({ "condition": { "runs": true } }));
        let both =
            |first, second| [neighbour("shop", first, &up), neighbour("shop.1", second, &up)];
        assert_eq!(step(view, &both(true, true)), ["start shop-web-1", "start shop-web-2"]);
        assert_eq!(step(view, &both(true, false)), ["die shop-web-2"]);
        assert_eq!(step(view, &both(false, false)), [""; 0]);
        assert_eq!(step(view, &both(false, true)), ["die shop-web-1", "start shop-web-2"]);
    }

    #[test]
    fn a_board_cannot_describe_strangers_or_fill_the_memory() {
        let (view, mut forged) = (&mut Vec::new(), neighbour("shop", true, &json!({})));
        forged.descriptions = [("stranger".into(), condition(true, true))].into();
        step(view, &[forged.clone()]);
        assert_eq!(*view, []);
        let guest = json!({ "network_of": "web", "labels": { "a": "b".repeat(BYTES_MAX / 4) } });
        forged.descriptions = (0..8).map(|it| (it.to_string(), guest.clone())).collect();
        step(view, &[forged]);
        assert_eq!(view.len(), 3);
    }
}
