//! The cluster reports of gateways, and the list of clusters that is built from them.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Domain, Keypair, MeshId, NodeId, PublicKey, Signature};
use hedgerow_core::interface::io::NodeView;
use hedgerow_core::trust::ticket::Credential;
use hedgerow_updates::federation::ClusterRollout;
use serde::{Deserialize, Serialize};

/// One cluster of the federation. All fields except the name and the id come from reports of its gateways.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Cluster {
    /// The name of its mesh. Two clusters may have the same name.
    pub name: String,
    /// The id of its mesh.
    pub mesh: MeshId,
    /// Whether one of its gateways is up. Otherwise the other fields have the last known values.
    pub is_up: bool,
    /// If the cluster is not up: the time of the last contact, unix seconds.
    pub last_heard: Option<u64>,
    /// Its gateways.
    pub gateways: Vec<GatewayView>,
    /// Its health.
    #[serde(flatten)]
    pub summary: Summary,
}

/// One gateway.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct GatewayView {
    /// Its name in the federation.
    pub name: String,
    /// Its id in the federation.
    pub node: NodeId,
    /// Whether it answers.
    pub is_up: bool,
}

/// The health of a cluster. It has no value that changes by itself, because each change goes to every gateway.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Summary {
    /// The number of boards.
    pub boards: usize,
    /// The number of boards that are up.
    pub boards_up: usize,
    /// The number of instances that should run.
    pub services: usize,
    /// The number of instances that run.
    pub services_running: usize,
    /// The first problems that `status` lists there.
    pub problems: Vec<ClusterProblem>,
    /// Its rollouts.
    pub releases: Vec<ClusterRollout>,
    /// The version of the timestamp of its metadata.
    pub timestamp: u64,
    /// Why the cluster lacks the newest metadata of the federation. Empty if the cluster is up to date.
    pub why_behind: String,
}

/// A problem of a cluster, as `status` lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ClusterProblem {
    /// The kind.
    pub code: String,
    /// The board, service or package.
    pub subject: String,
}

/// The report that a gateway publishes as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ClusterReport {
    /// A [`MembershipProof`] in Base64.
    pub(super) proof: String,
    /// When the summary last changed, unix seconds.
    pub(super) at: u64,
    pub(super) summary: Summary,
}

/// Shows that a gateway is a board of a cluster (rule `gateways-prove-their-cluster`).
#[derive(Serialize, Deserialize)]
struct MembershipProof {
    root: PublicKey,
    credential: Credential,
    board: NodeId,
    /// The board has signed the id of its second node.
    signature: Signature,
}

/// A cluster report whose proof is valid.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) mesh: MeshId,
    name: String,
    pub(super) cluster_report: ClusterReport,
    /// When its gateway was last up, unix seconds.
    pub(super) last_seen: u64,
}

/// The proof that the board with the key `board` has the second node `gateway`.
pub(super) fn prove(
    board: &Keypair,
    (root, credential): (PublicKey, Credential),
    gateway: NodeId,
) -> Option<String> {
    let signature = board.sign(Domain::UpdateNote, &claim(gateway));
    let proof = MembershipProof { root, credential, board: board.public(), signature };
    Some(BASE64.encode(&codec::encode(&proof).ok()?))
}

/// The bytes that the board signs. They are not JSON, so their signature is never valid for a note (a control message
/// about updates).
fn claim(gateway: NodeId) -> Vec<u8> {
    [b"gateway ", &gateway.0[..]].concat()
}

impl Report {
    /// None: the cluster report is malformed, or `gateway` is not a board of the cluster that it names.
    pub(super) fn of(gateway: NodeId, text: &str) -> Option<Self> {
        let cluster_report: ClusterReport = serde_json::from_slice(text.as_bytes()).ok()?;
        let MembershipProof { root, credential, board, signature } =
            codec::decode(&BASE64.decode(cluster_report.proof.as_bytes()).ok()?).ok()?;
        let grant = credential.verify_node(&root, &board).ok()?;
        board.verify(Domain::UpdateNote, &claim(gateway), &signature).then_some(())?;
        let (mesh, name) = (MeshId::of_root(&root), grant.body.mesh_name.to_string());
        Some(Self { mesh, name, last_seen: cluster_report.at, cluster_report })
    }
}

/// The clusters by name. `is_up` says whether a member of the federation is up.
pub(super) fn list<'a>(
    reports: impl Iterator<Item = (&'a NodeView, &'a Report)>,
    is_up: impl Fn(&NodeView) -> bool,
) -> Vec<Cluster> {
    let mut by_mesh = BTreeMap::<_, Vec<_>>::new();
    reports.for_each(|it| by_mesh.entry(it.1.mesh.0).or_default().push(it));
    let cluster = |all: Vec<(&NodeView, &Report)>| {
        // Among the gateways that are up, prefer the one that sees most boards of its cluster.
        let (node, best) = all.iter().max_by_key(|(node, it)| {
            let Summary { boards_up, timestamp, .. } = it.cluster_report.summary;
            (is_up(node).then_some((boards_up, timestamp)), it.last_seen, it.cluster_report.at)
        })?;
        let view = |(node, _): &(&NodeView, &Report)| GatewayView {
            name: node.name.clone(),
            node: node.node,
            is_up: is_up(node),
        };
        Some(Cluster {
            name: best.name.clone(),
            mesh: best.mesh,
            is_up: is_up(node),
            last_heard: (!is_up(node)).then_some(best.last_seen),
            gateways: all.iter().map(view).collect(),
            summary: best.cluster_report.summary.clone(),
        })
    };
    let mut all: Vec<_> = by_mesh.into_values().filter_map(cluster).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::{List, Text};
    use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};

    use super::*;

    #[test]
    fn a_gateway_reports_only_for_the_cluster_of_its_board() {
        let key = |seed| Keypair::from_seed(&[seed; 32]);
        let (root, board, impostor, gateway) = (key(1), key(2), key(3), key(4).public());
        let (mesh_name, bootstrap, role) = (Text::capped("barn"), List::new(), Role::Member);
        let request = TicketRequest { mesh_name, role, issued: 0, expires: 0, bootstrap };
        let ticket = Ticket::issue(&root, request, [9; 32].into()).unwrap();
        let text = |signer: &Keypair, root: &Keypair| {
            let board_info = (root.public(), ticket.bind_node(&board.public()));
            let proof = prove(signer, board_info, gateway).unwrap();
            serde_json::to_string(&ClusterReport { proof, at: 0, summary: Summary::default() })
                .unwrap()
        };
        let report = Report::of(gateway, &text(&board, &root)).unwrap();
        assert_eq!((report.mesh, &*report.name), (MeshId::of_root(&root.public()), "barn"));
        assert!(Report::of(impostor.public(), &text(&board, &root)).is_none(), "a copied proof");
        assert!(Report::of(gateway, &text(&impostor, &root)).is_none(), "a copied credential");
        assert!(Report::of(gateway, &text(&board, &impostor)).is_none(), "another root");
    }
}
