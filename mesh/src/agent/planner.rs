//! Network paths: passes the node's member list to the swarm, and the swarm's findings to the node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::interface::io::Input;
use hedgerow_core::node::Node;
use hedgerow_core::policy::paths::{METERED_COST, PATHS_WIRE_VERSION, PathEvent, RELAYED_COST};
use hedgerow_core::trust::record::{NodeRecord, Reachability};
use hedgerow_core::wire::gossip::Liveness;
use hedgerow_network::publish::{Folders, Places, Tunnels};
use hedgerow_network::swarm::{Contact, NatSettings, Plan, Swarm};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::addresses::Interfaces;

/// A plan reads all members, so it is made at most this often.
const PLAN_INTERVAL: Duration = Duration::from_millis(100);
/// In the record, this many local addresses precede the external ones. The first address is the host of services on the
/// LAN.
const OWN_FIRST: usize = 2;

/// Keeps the swarm's plan of paths up to date. Dropping it closes the ports of the tunnels.
pub(crate) struct Planner {
    pub(super) tunnels: Arc<Tunnels>,
    /// If not empty, these addresses are announced instead of the listening ones.
    announce: Vec<String>,
    plan: Plan,
    planned: Instant,
    swarm: watch::Sender<Swarm>,
    endpoints: watch::Sender<Places>,
    reading: JoinSet<Interfaces>,
    /// The interfaces may have changed since the running request began.
    read_again: bool,
    link_changed: Arc<Notify>,
    _link_watcher: JoinSet<()>,
}

impl Planner {
    pub(super) fn new(
        swarm: &Swarm,
        announce: Vec<String>,
        mut settings: NatSettings,
        published: watch::Receiver<Places>,
        supervisors: Folders,
    ) -> Self {
        // An operator who announces addresses has set up the router.
        settings.upnp &= announce.is_empty();
        let (swarm, endpoints) = (watch::Sender::new(swarm.clone()), watch::Sender::default());
        let tunnels =
            Tunnels::new(swarm.subscribe(), published, endpoints.subscribe(), supervisors);
        let plan = Plan { settings, ..Plan::default() };
        let (link_changed, mut link_watcher) = (Arc::<Notify>::default(), JoinSet::new());
        link_watcher.spawn(Interfaces::watch_links(link_changed.clone()));
        Self {
            link_changed,
            _link_watcher: link_watcher,
            tunnels,
            announce,
            plan,
            planned: Instant::now(),
            swarm,
            endpoints,
            reading: JoinSet::new(),
            read_again: false,
        }
    }

    /// Asks the kernel for the interfaces, in a task: the kernel may let such a request wait.
    pub(super) fn read_interfaces(&mut self) {
        self.read_again = !self.reading.is_empty();
        if !self.read_again {
            self.reading.spawn(Interfaces::read());
        }
    }

    /// Waits for the answer to [`Planner::read_interfaces`], which a changed link causes too.
    pub(super) async fn interfaces(&mut self) -> Option<Interfaces> {
        loop {
            tokio::select! {
                () = self.link_changed.notified() => self.read_interfaces(),
                Some(read) = self.reading.join_next() => {
                    if self.read_again {
                        self.read_interfaces();
                    }
                    return read.ok();
                }
            }
        }
    }

    /// Inspects the network of this board. Returns the facts for its record.
    pub(super) fn survey(&mut self, swarm: &Swarm, interfaces: Interfaces) -> [Input; 3] {
        let seen = swarm.seen();
        let listening = interfaces.reachable(swarm.listen_addresses());
        let mut all = self.announce.clone();
        if all.is_empty() {
            all.extend(listening.iter().map(ToString::to_string));
        }
        self.plan.addresses.clone_from(&all);
        self.plan.networks = interfaces.networks;
        self.plan.is_public = seen.reachability == Reachability::Public;
        self.swarm.send_replace(swarm.clone());
        swarm.set_plan(&self.plan);
        if self.announce.is_empty() {
            let at = OWN_FIRST.min(all.len());
            let new = seen.outside.iter().filter(|it| !self.plan.addresses.contains(it));
            all.splice(at..at, new.cloned());
        }
        let link_cost = match (self.plan.settings.metered, seen.needs_relays) {
            (true, _) => METERED_COST,
            (false, true) => RELAYED_COST,
            (false, false) => 1,
        };
        [
            Input::Carrier(!interfaces.lacks_carrier),
            Input::Addresses(List::capped(all.iter().map(|address| Text::capped(address)))),
            Input::Paths(PathEvent::Own { reachability: seen.reachability, link_cost }),
        ]
    }

    /// Tells the swarm about relays and members. Cheap enough for each turn of the driver.
    pub(super) fn plan(&mut self, node: &Node) {
        if self.planned.elapsed() < PLAN_INTERVAL {
            return;
        }
        self.planned = Instant::now();
        self.plan.relays = node.relays();
        self.plan.master = node.directory().newest().map(|newest| newest.master);
        self.plan.contacts = node.linked().map(|record| (record.node, contact(record))).collect();
        self.swarm.borrow().set_plan(&self.plan);
    }

    /// Tells the tunnels where the services run now.
    pub(super) fn on_moved(&self, node: &Node) {
        let now = Places::new(node.endpoints(), node.boards_up());
        if *self.endpoints.borrow() != now {
            self.endpoints.send_replace(now);
        }
        self.tunnels.set_neighbours(node.neighbours(), node.boards_up());
        self.tunnels.set_cut_off(is_cut_off(node));
    }
}

/// Whether there are other voters, and all are down for this board. It then learns of no takeover.
fn is_cut_off(node: &Node) -> bool {
    let voters = node.directory().newest().into_iter().flat_map(|it| it.table.voters.iter());
    let mut others = voters.filter(|it| **it != node.id()).peekable();
    let is_down = |voter| node.members().get(voter).is_some_and(|it| it.standing == Liveness::Down);
    others.peek().is_some() && others.all(is_down)
}

impl Drop for Planner {
    fn drop(&mut self) {
        self.tunnels.close();
    }
}

fn contact(record: &NodeRecord) -> Contact {
    Contact {
        addresses: record.addresses.iter().map(ToString::to_string).collect(),
        is_public: record.reachability == Reachability::Public,
        is_metered: record.link_cost >= METERED_COST,
        is_old: record.board.wire.1 < PATHS_WIRE_VERSION,
    }
}
