//! The answers of a board about itself: those of its node, with what only the programs around the node see.

mod paths;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::UNIX_EPOCH;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{
    Command, InstanceView, PublishedView, Reply, ReplyError, StatusView, UNKNOWN, WhyView,
};
use hedgerow_core::interface::reason::{Finding, Reason};
use hedgerow_core::service::order::Update;
use hedgerow_core::words::plain::{clean, date};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

pub use self::paths::{Network, PathView, Pings};
use super::Client;
use crate::agent::error::Gone;
use crate::board::faults;
use crate::board::home::Home;
use crate::copies::efforts::DeltaView;

/// `GET /v1/status`, `hedgerow status`: the mesh as seen from one board, and what runs in it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The mesh.
    #[serde(flatten)]
    pub seen: StatusView,
    /// Every instance of every service.
    #[serde(default)]
    pub workloads: Vec<InstanceView>,
    /// How this board packs the deltas of the services that it runs, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deltas: Vec<DeltaView>,
    /// The services on this board that can reach its keys, each with the reason and what to do.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed: BTreeMap<String, String>,
    /// The ports that every board answers on for a service, and where each leads now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedView>,
    /// What is wrong with the board that answers, for instance a full disk. One sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// How this board reaches the others.
    #[serde(flatten)]
    pub network: Network,
}

impl Deref for Status {
    type Target = StatusView;

    fn deref(&self) -> &StatusView {
        &self.seen
    }
}

/// Why a question was not answered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AskError {
    /// The node has stopped.
    #[error(transparent)]
    Gone(#[from] Gone),
    /// The node refused.
    #[error("{}", .0.message)]
    Refused(ReplyError),
}

impl AskError {
    /// The node sent an answer to another question, which is a bug.
    pub(crate) fn bug() -> Self {
        let message = "the node sent an answer of the wrong kind; this is a bug in Hedgerow";
        Self::Refused(ReplyError { code: "bug".to_owned(), message: message.to_owned() })
    }
}

/// How clients reach a service that do not know which board runs it.
fn reach(view: &InstanceView) -> Vec<String> {
    let ports = view.published.iter().filter_map(|port| port.split_once('='));
    let ports = ports
        .map(|(name, port)| format!("every board answers on port {port} for its port `{name}`"));
    let addresses = view.addresses.iter();
    ports.chain(addresses.map(|address| format!("its address is {address}"))).collect()
}

/// Why the standby could not start its copy when it tried that last.
fn failed_drill(view: &InstanceView) -> Option<String> {
    let fault = &view.drill.as_ref().filter(|drill| !drill.fault.is_empty())?.fault;
    let (name, standby) = (&view.instance, view.standby.as_ref()?);
    Some(format!(
        "its copy on {standby} did not work in a drill: {}. The output is in run/drill/{name}.0 in the data folder there",
        clean(fault)
    ))
}

fn update(update: &Update) -> String {
    match update {
        Update::OnTrial => "its new version is on trial".to_owned(),
        Update::Reverted(why) => format!("its last update was taken back: {}", clean(why)),
    }
}

/// The member that an answer to `why` is about. `None` for a service.
fn member_in(reply: &Reply<Reason>) -> Option<NodeId> {
    let Reply::Why(view) = reply else { return None };
    view.findings.iter().find_map(|finding| match finding {
        Reason::Finding(Finding::Identity(_, node)) => Some(*node),
        _ => None,
    })
}

impl Client {
    /// Gives a command and waits for the answer. An error reply becomes [`AskError::Refused`].
    ///
    /// # Errors
    /// The node has stopped, or refuses.
    pub async fn answer(&self, command: Command) -> Result<Reply, AskError> {
        match self.ask(command).await? {
            Reply::Error(error) => Err(AskError::Refused(error)),
            Reply::Resolved(mut view) => {
                self.tunnels.make_reachable(&mut view).await;
                Ok(Reply::Resolved(view))
            }
            reply => Ok(reply),
        }
    }

    /// The mesh as this board sees it, and what is wrong with this board.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn status(&self) -> Result<Status, AskError> {
        let Reply::Status(seen) = self.answer(Command::Status).await? else {
            return Err(AskError::bug());
        };
        let exposed = self.exposed().into_iter().map(|(name, why)| (name, why.to_owned()));
        let deltas = self.efforts.views(|peer| {
            let node = seen.nodes.iter().find(|node| node.node == *peer);
            node.map_or_else(|| peer.short(), |node| node.name.clone())
        });
        let mut warnings = faults::lasting(&self.home);
        warnings.extend(self.cut_off(&seen.nodes));
        Ok(Status {
            network: self.network(&seen.nodes),
            deltas,
            seen,
            workloads: self.instances().await?,
            exposed: exposed.collect(),
            published: self.places().to_vec(),
            warnings,
        })
    }

    /// Every instance of every service.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn instances(&self) -> Result<Vec<InstanceView>, AskError> {
        let Reply::Instances(mut views) = self.answer(Command::Instances).await? else {
            return Err(AskError::bug());
        };
        views.extend(self.updates.everywhere.instances());
        let locked_out = self.locked_out_soon().await;
        for view in &mut views {
            let known = Some(std::mem::take(&mut view.why)).filter(|why| !why.is_empty());
            let all: Vec<String> =
                known.into_iter().chain(self.seen_here(view, &locked_out)).collect();
            view.why = all.join("; ");
        }
        Ok(views)
    }

    /// Everything known about one service or member.
    ///
    /// # Errors
    /// Nothing is called so, or the node has stopped.
    pub async fn why(&self, object: Text<128>) -> Result<WhyView, AskError> {
        let reply = self.ask_for_codes(Command::Why(object.clone())).await?;
        let member = member_in(&reply);
        let mut view = match self.in_words(reply) {
            Reply::Why(view) => view,
            Reply::Error(error) => return Err(AskError::Refused(error)),
            _ => return Err(AskError::bug()),
        };
        if member.is_none() {
            let name: &str = &object;
            if let Reply::Instances(all) = self.answer(Command::Instances).await? {
                let locked_out = self.locked_out_soon().await;
                let of_it = all.iter().filter(|it| it.instance == name);
                for it in of_it {
                    view.findings.extend(reach(it));
                    view.findings.extend(self.seen_here(it, &locked_out));
                }
                view.findings.extend(Home::at(&self.home).engine_of_state(name));
            }
        } else if let Reply::Nodes(nodes) = self.answer(Command::Nodes).await?
            && let Some(member) = nodes.iter().find(|it| Some(it.node) == member)
        {
            view.findings.extend(self.path_findings(member, &nodes).await);
            if member.me {
                view.findings.extend(faults::lasting(&self.home));
            }
        }
        Ok(view)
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
        let address = Some(view.address_fault.clone()).filter(|why| !why.is_empty());
        let folder = home.fault_of_state(&view.instance);
        let emptied = home.emptied_state(&view.instance, runs_here);
        let locked_out = locked_out.get(&view.instance).cloned();
        let known =
            known.map(|why| (*why).to_owned()).chain(locked_out).chain(failing).chain(state);
        let known = known.chain(self.workers.remark(&view.instance)).chain(failed_drill(view));
        #[cfg(feature = "containers")]
        let known = {
            let runs = runs_here && view.state == "running";
            known.chain(runs.then(|| home.late_containers(&view.instance)).into_iter().flatten())
        };
        let known = known.chain(view.update.as_ref().map(update));
        known.chain(folder).chain(emptied).chain(address).chain(closed).collect()
    }

    /// The services here that cannot write their state, and why. A disk that hangs does not stop the other answers.
    async fn locked_out_soon(&self) -> BTreeMap<String, String> {
        let this = self.clone();
        spawn_blocking(move || this.locked_out(&this.home)).await.unwrap_or_default()
    }
}
