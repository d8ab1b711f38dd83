//! The loop of a gateway: it reports its cluster, reads the reports of the others, and imports releases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::{NodeId, PublicKey};
use hedgerow_core::interface::io::{Command, NodeView, Reply, ViewState};
use hedgerow_core::interface::views::{BoardState, LinkState, ServiceState};
use hedgerow_sys::clock::unix_now;
use hedgerow_updates::federation::{CLUSTER_REPORT_BYTES_MAX, ClusterRollout, Inventory};
use tokio::time::sleep;

use super::clusters::{self, ClusterProblem, ClusterReport, Report, Summary};
use super::releases::Importer;
use super::{Shared, full_id};
use crate::agent::Status;
use crate::board::home::{Home, KeyFile};
use crate::updates::{GatewayCall, Request};

/// The time between two rounds, and so between two cluster reports.
const INTERVAL: Duration = Duration::from_secs(2);
/// The shorter interval while releases are in transit, and until the first cluster report.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of problems in a cluster report.
const PROBLEMS_MAX: usize = 8;

struct Survey {
    shared: Arc<Shared>,
    me: NodeId,
    /// The last cluster report of this gateway.
    own: Option<ClusterReport>,
    /// For each gateway: its last cluster report, as text and parsed. So signatures are checked only once.
    reports: BTreeMap<NodeId, (Arc<str>, Option<Report>)>,
    importer: Importer,
}

pub(super) async fn run(shared: Arc<Shared>, me: NodeId) {
    let (own, reports, importer) = Default::default();
    let mut survey = Survey { shared, me, own, reports, importer };
    loop {
        let is_busy = survey.round().await.unwrap_or(true);
        sleep(if is_busy { BUSY_INTERVAL } else { INTERVAL }).await;
    }
}

impl Survey {
    /// Returns whether releases are in transit. None: a node does not answer.
    async fn round(&mut self) -> Option<bool> {
        let shared = self.shared.clone();
        let status =
            shared.board.status().await.ok().filter(|it| it.view != ViewState::Starting)?;
        let updates = shared.board.updates().ask(Request::Status).await;
        let stores_releases = self.importer.stores_releases(&shared).await;
        shared.stores_releases.store(stores_releases, std::sync::atomic::Ordering::Relaxed);
        let offered = shared
            .node
            .updates()
            .exchange(GatewayCall { cluster_report: None, stores_releases })
            .await?;
        self.read(&offered);
        let rollouts_of = |mesh: &str| {
            let reports = self.reports.values().filter_map(|(_, report)| report.as_ref());
            let of_mesh = reports.filter(|it| full_id(it.mesh) == mesh);
            of_mesh.flat_map(|it| &it.cluster_report.summary.releases).collect()
        };
        let (updates, why_behind) = match updates {
            Ok(own) => {
                self.importer.follow(&shared, &offered, (status.mesh, own), rollouts_of).await
            }
            Err(why) => (Default::default(), why),
        };
        let mut summary = Summary { why_behind, ..summary(&status, &updates) };
        // If a cluster report is too long, it keeps the rollouts that other clusters may wait for.
        let is_awaited = |rollout: &ClusterRollout| {
            let mut all = offered.releases.iter();
            all.any(|it| !it.canaries.is_empty() && it.release.target() == rollout.target)
        };
        summary.releases.sort_by_key(|it| !is_awaited(it));
        let cluster_report = Some(self.cluster_report(summary).await?);
        self.read(
            &shared
                .node
                .updates()
                .exchange(GatewayCall { cluster_report, stores_releases })
                .await?,
        );
        self.list().await?;
        Some(stores_releases && offered.releases.iter().any(|it| it.file.is_none()))
    }

    async fn cluster_report(&mut self, summary: Summary) -> Option<String> {
        let mut own = match self.own.take() {
            Some(own) if own.summary == summary => own,
            Some(own) => ClusterReport { at: unix_now(), summary, ..own },
            None => {
                let board_info = self.shared.board.board_info().await?;
                let key = Home::at(&self.shared.home).key(KeyFile::Identity).ok()?;
                let proof =
                    clusters::prove(&key, (board_info.root, board_info.credential), self.me)?;
                ClusterReport { proof, at: unix_now(), summary }
            }
        };
        self.own = Some(own.clone());
        loop {
            let text = serde_json::to_string(&own).ok()?;
            if text.len() <= CLUSTER_REPORT_BYTES_MAX {
                return Some(text);
            }
            own.summary.releases.pop()?;
        }
    }

    fn read(&mut self, offered: &Inventory) {
        let mut earlier = std::mem::take(&mut self.reports);
        for (id, text) in &offered.bulletins {
            let gateway = PublicKey(id.0);
            let known = earlier.remove(&gateway).filter(|(known, _)| known == text);
            let entry = known.unwrap_or_else(|| (text.clone(), Report::of(gateway, text)));
            self.reports.insert(gateway, entry);
        }
    }

    async fn list(&mut self) -> Option<()> {
        let Ok(Reply::Status(status)) = self.shared.node.ask(Command::Status).await else {
            return None;
        };
        // An isolated node declares no member down.
        let is_isolated = status.view != ViewState::Whole;
        let is_up = |it: &NodeView| {
            it.me
                || it.board_state() == BoardState::Up
                    && (!is_isolated || it.link_state() != LinkState::Unlinked)
        };
        for node in status.nodes.iter().filter(|it| is_up(it)) {
            if let Some((_, Some(report))) = self.reports.get_mut(&node.node) {
                report.last_seen = unix_now();
            }
        }
        let members = status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
        let reports = members.filter_map(|it| Some((it, self.reports.get(&it.node)?.1.as_ref()?)));
        self.shared.clusters.send_replace(clusters::list(reports, is_up).into());
        Some(())
    }
}

fn summary(status: &Status, updates: &hedgerow_updates::Status) -> Summary {
    let boards = || status.nodes.iter().filter(|it| it.board_state() != BoardState::Left);
    let is_wanted = |state| {
        !matches!(
            state,
            ServiceState::Stopped
                | ServiceState::Stopping
                | ServiceState::Removing
                | ServiceState::Idle
        )
    };
    let services = || status.workloads.iter().filter(|it| is_wanted(it.service_state()));
    let problems = status.problems.iter().flatten().take(PROBLEMS_MAX);
    Summary {
        boards: boards().count(),
        boards_up: boards().filter(|it| it.board_state() == BoardState::Up).count(),
        services: services().count(),
        services_running: services()
            .filter(|it| it.service_state() == ServiceState::Running)
            .count(),
        problems: problems
            .map(|it| ClusterProblem { code: it.code.clone(), subject: it.subject.clone() })
            .collect(),
        releases: ClusterRollout::all_in(updates),
        timestamp: updates.metadata.timestamp,
        why_behind: String::new(),
    }
}
