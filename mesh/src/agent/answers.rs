//! Status queries: the answers of the node, plus the facts that only the agent has.

mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

#[cfg(feature = "net")]
use hedgerow_copies::compression::DeltaView;
use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::NodeId;
#[cfg(feature = "net")]
use hedgerow_core::interface::findings::BoardFinding;
use hedgerow_core::interface::io::{
    Command, InstanceView, PublishedView, Reply, ReplyError, StatusView, WhyView,
};
use hedgerow_core::interface::reason::{Finding, Reason};
#[cfg(feature = "control")]
use hedgerow_core::interface::views::ExtendedNodeView;
use hedgerow_core::interface::views::FollowerView;
use hedgerow_core::words::Explain as _;
use serde::{Deserialize, Serialize};

pub use self::paths::{Network, PathView, Pings};
use super::Client;
#[cfg(feature = "net")]
use super::MeshProblem;
use crate::agent::error::Gone;
use crate::board::commit::build_commit;
use crate::board::faults;

/// `GET /v1/status`, `hedgerow status`: the mesh as seen from one board, and what runs in it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// The mesh.
    #[serde(flatten)]
    pub seen: StatusView,
    /// Every instance of every service.
    #[serde(default)]
    pub workloads: Vec<InstanceView>,
    /// How this board compresses the deltas of the services that it runs, and why.
    #[cfg(feature = "net")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deltas: Vec<DeltaView>,
    /// The services on this board that can reach its keys, each with the reason and what to do.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed: BTreeMap<String, String>,
    /// For each instance: the writable host paths of which no standby has a copy. Only boards that have the instance's
    /// order know these paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub not_copied: BTreeMap<String, BTreeSet<String>>,
    /// The ports that every board answers on for a service, and where each leads now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedView>,
    /// What is wrong with the board that answers, for instance a full disk. One sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What is wrong with the mesh, as this board sees it. None: the board is too old to check that.
    #[cfg(feature = "net")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<MeshProblem>>,
    /// Conditions that need no action: an operator has ordered them, or they should end by themselves.
    #[cfg(feature = "net")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<MeshProblem>,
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

/// The mesh as seen from one board, with the fields that `Status` lacks. In JSON, both are one flat object.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[cfg_attr(feature = "schema", schemars(rename = "Status"))]
pub struct ExtendedStatus {
    /// The released fields.
    #[serde(flatten)]
    pub base: Status,
    /// The Git commit of the program on the board that answers. None: unknown.
    #[serde(default)]
    pub commit: Option<String>,
    /// The follower of each instance that has three copies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub followers: BTreeMap<String, FollowerView>,
}

impl Deref for ExtendedStatus {
    type Target = Status;

    fn deref(&self) -> &Status {
        &self.base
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

/// The member that an answer to `why` is about. `None` for a service.
fn member_in(reply: &Reply<Reason>) -> Option<NodeId> {
    let Reply::Why(view) = reply else { return None };
    view.findings.iter().find_map(|finding| match finding {
        Reason::Finding(Finding::Identity(_, node)) => Some(*node),
        _ => None,
    })
}

impl Client {
    /// Sends a command and waits for the answer. An error reply becomes [`AskError::Refused`].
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
        let Reply::Status(coded) = self.ask_for_codes(Command::Status).await? else {
            return Err(AskError::bug());
        };
        let seen = coded.clone().map(&|reason| reason.in_terms(self.terms).to_string());
        let mut warnings = self.lasting_faults().await;
        let cut_off = self.cut_off(&seen.nodes);
        warnings.extend(cut_off.clone());
        #[cfg(not(feature = "net"))]
        let workloads = self.instances().await?;
        #[cfg(feature = "net")]
        let (workloads, diagnosis) = self.diagnose(&coded, cut_off).await?;
        #[cfg(feature = "net")]
        if seen.master.is_some() {
            warnings.extend(self.undeclared(&workloads));
        }
        let status = Status {
            network: self.network(&seen.nodes),
            #[cfg(feature = "net")]
            deltas: self.deltas(&seen.nodes),
            seen,
            workloads,
            exposed: BTreeMap::new(),
            not_copied: BTreeMap::new(),
            published: self.places().to_vec(),
            warnings,
            #[cfg(feature = "net")]
            problems: Some(diagnosis.problems),
            #[cfg(feature = "net")]
            notices: diagnosis.notices,
        };
        #[cfg(feature = "net")]
        let status = {
            let exposed = self.exposed().into_iter().map(|(name, why)| (name, why.to_owned()));
            let exposed = exposed.collect();
            Status { exposed, not_copied: self.not_copied(&status.workloads).await?, ..status }
        };
        Ok(status)
    }

    async fn lasting_faults(&self) -> Vec<String> {
        self.read_disk(|this| faults::lasting(&this.home)).await.unwrap_or_default()
    }

    /// As [`Client::status`], with the newer fields.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn extended_status(&self) -> Result<ExtendedStatus, AskError> {
        let base = self.status().await?;
        #[cfg(feature = "net")]
        let followers = self.followers().await?;
        #[cfg(not(feature = "net"))]
        let followers = BTreeMap::new();
        Ok(ExtendedStatus { base, commit: build_commit(), followers })
    }

    /// All members, with the fields that the node's own answer lacks.
    #[cfg(feature = "control")]
    pub(crate) async fn extended_nodes(&self) -> Result<Vec<ExtendedNodeView>, AskError> {
        let Reply::Nodes(views) = self.answer(Command::Nodes).await? else {
            return Err(AskError::bug());
        };
        let extended = self.query(|_, node| {
            let extend = |view| {
                let mut view = ExtendedNodeView::new(view, node.members());
                view.rebooting = node.is_rebooting(&view.base.node);
                view
            };
            views.into_iter().map(extend).collect()
        });
        Ok(extended.await?)
    }

    /// Every instance of every service.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn instances(&self) -> Result<Vec<InstanceView>, AskError> {
        #[cfg(not(feature = "net"))]
        let Reply::Instances(views) = self.answer(Command::Instances).await? else {
            return Err(AskError::bug());
        };
        #[cfg(feature = "net")]
        let views = self.examined().await?.into_iter().map(|it| it.view).collect();
        Ok(views)
    }

    /// What the node knows to be wrong with any board.
    #[cfg(feature = "net")]
    pub(super) async fn board_findings(&self) -> Result<Vec<BoardFinding>, AskError> {
        let terms = self.terms;
        Ok(self.query(move |_, node| node.board_findings(terms)).await?)
    }

    /// Everything known about one service or member.
    ///
    /// # Errors
    /// Nothing has this name, or the node has stopped.
    pub async fn why(&self, object: Text<128>) -> Result<WhyView, AskError> {
        let reply = self.ask_for_codes(Command::Why(object.clone())).await?;
        let member = member_in(&reply);
        let mut view = match self.in_words(reply) {
            Reply::Why(view) => view,
            Reply::Error(error) => return Err(AskError::Refused(error)),
            _ => return Err(AskError::bug()),
        };
        if member.is_none() {
            #[cfg(feature = "net")]
            view.findings.extend(self.service_findings(&object).await?);
        } else if let Reply::Nodes(nodes) = self.answer(Command::Nodes).await?
            && let Some(member) = nodes.iter().find(|it| Some(it.node) == member)
        {
            view.findings.extend(self.path_findings(member, &nodes).await);
            #[cfg(feature = "net")]
            {
                let all = self.board_findings().await?.into_iter();
                view.findings.extend(all.filter(|it| it.node == member.node).map(|it| it.text));
            }
            if member.me {
                view.findings.extend(self.lasting_faults().await);
            }
        }
        Ok(view)
    }
}
