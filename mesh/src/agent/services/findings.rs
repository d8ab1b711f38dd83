//! What this board sees of its services beyond the answers of its node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::UNIX_EPOCH;

use hedgerow_core::interface::io::{Command, InstanceView, NodeView, Reply, UNKNOWN};
use hedgerow_core::service::containers::{Containers, Source};
use hedgerow_core::service::order::Update;
use hedgerow_core::trust::record::Name;
use hedgerow_core::words::plain::{clean, date};
use tokio::task::spawn_blocking;

use crate::agent::{AskError, Client};
use crate::board::home::Home;
use crate::copies::efforts::DeltaView;

/// No file below these paths outlives a reboot.
const WITHOUT_DATA: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp/.X11-unix", "/var/run"];

impl Client {
    /// How this board packs the deltas for these members.
    pub(in crate::agent) fn deltas(&self, nodes: &[NodeView]) -> Vec<DeltaView> {
        self.services.efforts.views(|peer| {
            let node = nodes.iter().find(|node| node.node == *peer);
            node.map_or_else(|| peer.short(), |node| node.name.clone())
        })
    }

    /// Adds the services that run on every board, and the problems that only this board sees.
    pub(in crate::agent) async fn complete(
        &self,
        mut views: Vec<InstanceView>,
    ) -> Vec<InstanceView> {
        views.extend(self.services.updates.everywhere.instances());
        let locked_out = self.locked_out_soon().await;
        for view in &mut views {
            let known = Some(std::mem::take(&mut view.why)).filter(|why| !why.is_empty());
            let all: Vec<String> =
                known.into_iter().chain(self.seen_here(view, &locked_out)).collect();
            view.why = all.join("; ");
        }
        views
    }

    /// The writable paths of the board in each instance whose order this board has.
    pub(in crate::agent) async fn not_copied(
        &self,
        views: &[InstanceView],
    ) -> Result<BTreeMap<String, BTreeSet<String>>, AskError> {
        let names: Vec<String> = views.iter().map(|view| view.instance.clone()).collect();
        let ordered = self.look(move |_, node| {
            let with_containers = |name: String| {
                let instance = node.directory().instance_named(&Name::capped(&name));
                Some((name, node.ordered(&instance)?.0.later.containers.to_string()))
            };
            names.into_iter().filter_map(with_containers).collect::<Vec<_>>()
        });
        let all = ordered.await?.into_iter().map(|(name, json)| (name, written_paths(&json)));
        Ok(all.filter(|(_, paths)| !paths.is_empty()).collect())
    }

    /// The findings about a service that the node does not have.
    pub(in crate::agent) async fn service_findings(
        &self,
        name: &str,
    ) -> Result<Vec<String>, AskError> {
        let mut findings = Vec::new();
        if let Reply::Instances(all) = self.answer(Command::Instances).await? {
            let locked_out = self.locked_out_soon().await;
            let of_it = all.iter().filter(|it| it.instance == name);
            for it in of_it {
                findings.extend(reach(it));
                findings.extend(self.seen_here(it, &locked_out));
            }
            findings.extend(Home::at(&self.home).engine_of_state(name));
            findings.extend((Home::at(&self.home).set_aside(Some(name)) > 0).then(|| {
                format!("some of its data is set aside on this board: `hedgerow prune --dry-run {name}` lists it")
            }));
        }
        Ok(findings)
    }

    /// The problems of a service on this board that the node's own answers do not contain.
    fn seen_here(&self, view: &InstanceView, locked_out: &BTreeMap<String, String>) -> Vec<String> {
        let known = [self.exposed(), self.unlimited()];
        let known = known.iter().filter_map(|all| all.get(&view.instance));
        // The active tells all members why it cannot copy the state.
        let runs_here = view.starts.is_some();
        let failing = self.failing_copies().remove(&view.instance).filter(|_| !runs_here);
        let failing = failing.map(|why| format!("this board cannot fetch its state: {why}"));
        let home = Home::at(&self.home);
        // In the state `unknown`, this board has only old information. The time of its newest copy shows how old.
        let newest = || home.newest_state(&view.instance);
        let newest = (view.state == UNKNOWN).then(newest).flatten();
        let since = newest.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let state = since.map(|since| {
            format!("its newest state on this board is from {} UTC", date(since.as_secs()))
        });
        let places = self.places();
        let closed = places.iter().filter(|place| place.service == view.instance);
        let closed = closed.filter_map(|place| self.published.of(place.port));
        let unknown = self.tunnels.unknown_names(&view.instance).into_iter();
        let closed = closed.chain(unknown.map(|name| {
            format!("it uses `{name}`, but no service in its `networks` has that name")
        }));
        let address = Some(view.address_fault.clone()).filter(|why| !why.is_empty());
        let folder = home.fault_of_state(&view.instance);
        let emptied = home.emptied_state(&view.instance, runs_here);
        let locked_out = locked_out.get(&view.instance).cloned();
        let known =
            known.map(|why| (*why).to_owned()).chain(locked_out).chain(failing).chain(state);
        let known =
            known.chain(self.services.workers.remark(&view.instance)).chain(failed_drill(view));
        #[cfg(feature = "containers")]
        let known = {
            let runs = runs_here && view.state == "running";
            let late = runs.then(|| home.late_containers(&view.instance)).into_iter().flatten();
            known.chain(late).chain(self.services.firewall.fault_of(&view.instance))
        };
        let known = known.chain(self.services.waiting.of(&view.instance));
        let known = known.chain(self.services.name_conflicts.of(&view.instance));
        let known = known.chain(view.update.as_ref().map(update)).chain(self.unmet_wish(view));
        known.chain(folder).chain(emptied).chain(address).chain(closed).collect()
    }

    /// The services here that cannot write their state, and why. A disk that hangs does not stop the other answers.
    async fn locked_out_soon(&self) -> BTreeMap<String, String> {
        let this = self.clone();
        spawn_blocking(move || this.locked_out(&this.home)).await.unwrap_or_default()
    }
}

/// The paths of the board in which these containers can leave data.
fn written_paths(containers: &str) -> BTreeSet<String> {
    let containers = Containers::parse(containers).unwrap_or_default().containers;
    let mounts = containers.into_iter().flat_map(|container| container.mounts);
    let paths = mounts.filter_map(|mount| match mount.source {
        _ if mount.read_only || mount.source.is_optional() => None,
        Source::Board(path) => Some(path),
        Source::Volume(_) | Source::Tmpfs(_) => None,
    });
    let has_no_data = |path: &Path| {
        WITHOUT_DATA.iter().any(|top| path.starts_with(top)) && !path.starts_with("/run/media")
    };
    paths.filter(|path| !has_no_data(Path::new(path))).collect()
}

/// How clients reach a service that do not know which board runs it.
fn reach(view: &InstanceView) -> Vec<String> {
    let ports = view.published.iter().filter_map(|port| port.split_once('='));
    let ports = ports
        .map(|(name, port)| format!("every board answers on port {port} for its port `{name}`"));
    let addresses = view.addresses.iter();
    let bound = view.bound.iter().filter_map(|port| port.split_once('='));
    let ports =
        ports.chain(bound.map(|(name, at)| format!("its port `{name}` answers only at {at}")));
    ports.chain(addresses.map(|address| format!("its address is {address}"))).collect()
}

/// Why the standby could not start its copy when it tried that last.
fn failed_drill(view: &InstanceView) -> Option<String> {
    let fault = &view.drill.as_ref().filter(|drill| !drill.fault.is_empty())?.fault;
    let (name, standby) = (&view.instance, view.standby.as_ref()?);
    let end = if view.ordinal == 0 { ".0" } else { "" };
    Some(format!(
        "its copy on {standby} did not work in a drill: {}. The output is in run/drill/{name}{end} in the data folder there",
        clean(fault)
    ))
}

fn update(update: &Update) -> String {
    match update {
        Update::OnTrial => "its new version is on trial".to_owned(),
        Update::Reverted(why) => format!("its last update was taken back: {}", clean(why)),
    }
}
