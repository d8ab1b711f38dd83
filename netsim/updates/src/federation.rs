//! A federation: one simulated mesh of gateways, and one for each cluster.
//!
//! The updaters and the rule for canaries are the production code. The loop of a gateway is a model of the one in the agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_updates::federation::{CANARIES_KEY, Canary, ClusterRollout, hold};
use hedgerow_updates::{Rollout, Statement, Step, Updater};

use crate::shared_disk::Pool;
use crate::{Network, World, content};

/// The boards of a cluster. The first two are its gateways.
const BOARDS: usize = 3;
const GATEWAYS: usize = 2;
/// The time between two rounds of a gateway, and the steps in which the worlds advance.
const ROUND_MS: u64 = 2_000;
const STEP_MS: u64 = 100;
/// The size of a real cluster report without its rollouts: mostly the credentials of its cluster.
const REPORT_BYTES: usize = 1_200;

/// Clusters of three boards. Member 0 of the federation is the hub, where the publisher works.
pub struct Federation {
    /// The nodes of the federation's own mesh: the hub, and then two gateways for each cluster.
    pub gateways: World,
    /// The clusters. The name of each is its number.
    pub clusters: Vec<World>,
    /// For each gateway: the timestamp that it has imported, and whether the content came with it.
    imported: BTreeMap<usize, (u64, bool)>,
}

impl Federation {
    /// Clusters that trust one repository. `uplink` is the network link of each gateway.
    pub fn new(seed: u64, clusters: usize, uplink: Network) -> Self {
        let pool = Pool::default();
        let mut gateways = World::with_disks_in(&pool, seed, 1 + GATEWAYS * clusters);
        gateways.network = uplink;
        gateways.make_gateways(|at| at.div_ceil(GATEWAYS) as u8);
        let root = &gateways.publisher.clone().sign(gateways.start_unix)["1.root.json"];
        let cluster = |number| {
            let mut world = World::with_disks_in(&pool, seed + 1000 * (number as u64 + 1), BOARDS);
            world.order(Statement::Anchor(String::from_utf8_lossy(root).into()));
            world
        };
        Self { gateways, clusters: (0..clusters).map(cluster).collect(), imported: BTreeMap::new() }
    }

    /// Signs a version with the default soak time, and gives it to the hub.
    pub fn push(&mut self, version: u64, bytes: usize, canary: Option<usize>) {
        let publisher = &mut self.gateways.publisher;
        let rollout = Rollout { soak_ms: 10_000, ..Rollout::default() };
        publisher.add(version, content(version, bytes), rollout);
        if let Some(canary) = canary {
            let path = publisher.releases[&version].0.target();
            let mut target = publisher.repository.target(&path).expect("it was added").clone();
            target.custom[CANARIES_KEY] =
                serde_json::json!([Canary::new(canary.to_string(), canary.to_string())]);
            publisher.repository.add(&path, target).expect("the path is valid");
        }
        self.gateways.push();
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.gateways.run(STEP_MS);
            let turn = (self.gateways.now_ms() % ROUND_MS / STEP_MS) as usize;
            for number in 0..self.clusters.len() {
                // The worlds share one publisher, whose contents are large.
                std::mem::swap(&mut self.gateways.publisher, &mut self.clusters[number].publisher);
                self.clusters[number].run(STEP_MS);
                for board in 0..GATEWAYS {
                    if (GATEWAYS * number + board) % (ROUND_MS / STEP_MS) as usize == turn {
                        self.round(number, board);
                    }
                }
                std::mem::swap(&mut self.gateways.publisher, &mut self.clusters[number].publisher);
            }
        }
    }

    /// Runs until all boards have committed `version`, and returns the milliseconds. None: not within `limit_ms`.
    pub fn settle(&mut self, version: u64, limit_ms: u64) -> Option<u64> {
        (1..=limit_ms / STEP_MS).map(|steps| steps * STEP_MS).find(|_| {
            self.run(STEP_MS);
            self.clusters.iter().all(|it| it.versions() == [version; BOARDS])
        })
    }

    /// When the first board of this cluster began with the version.
    pub fn began_ms(&self, cluster: usize, version: u64) -> Option<u64> {
        let boards = self.clusters[cluster].boards.iter();
        boards.filter_map(|it| it.slots.began_ms(version, Step::Stage)).min()
    }

    fn round(&mut self, number: usize, board: usize) {
        let (at, cluster) = (1 + GATEWAYS * number + board, &mut self.clusters[number]);
        let Some(cached) = self.gateways.boards[at].updater.as_ref().map(Updater::cargo) else {
            return;
        };
        let own = cluster.boards[board].status();
        let reported = |mesh: &str| -> Vec<ClusterRollout> {
            let first = 1 + GATEWAYS * mesh.parse::<usize>().expect("a name is a number");
            let texts = self.gateways.boards[first..][..GATEWAYS].iter();
            texts.filter_map(|it| cached.bulletins.get(&it.id)).flat_map(read).collect()
        };
        let canaries = cached.releases.iter().flat_map(|it| &it.canaries);
        let reports: BTreeMap<_, _> = canaries.map(|it| (&*it.mesh, reported(&it.mesh))).collect();
        let held = hold(&cached.releases, (&number.to_string(), &own), |mesh| {
            reports[mesh].iter().collect()
        });
        let offer = (cached.versions.timestamp, cached.releases.iter().all(|it| it.file.is_some()));
        if held.is_none() && offer.0 > 0 && self.imported.insert(at, offer) != Some(offer) {
            cluster.import(board, self.gateways.boards[at].storage.clone());
        }
        let rollouts = ClusterRollout::all_in(&cluster.boards[board].status());
        let why = held.map(|it| it.to_string());
        let text = serde_json::json!((rollouts, why, " ".repeat(REPORT_BYTES))).to_string();
        self.gateways.call(at, |updater, _| updater.post_cluster_report(&text));
    }
}

fn read(report: &Arc<str>) -> Vec<ClusterRollout> {
    let read: (_, Option<String>, String) = serde_json::from_str(report).expect("it is honest");
    read.0
}
