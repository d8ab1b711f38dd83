//! `update push` and `update status` with `--all-clusters`, and the canary clusters of `update add`.

use std::collections::BTreeSet;
use std::time::Duration;

use hedgerow::client::Profile;
use hedgerow::federation::{Cluster, NO_REPOSITORY, full_id};
use hedgerow::net::updates::Request;
use hedgerow::net::{Home, KeyFile};
use hedgerow_core::base::id::MeshId;
use hedgerow_updates::federation::{Canary, ClusterRollout};
use hedgerow_updates::{Release, RolloutState, Statement, Status};
use tokio::time::{Instant, sleep};

use super::repository::Location;
use super::transfer;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;
use crate::commands::federation;
use crate::operations::clusters;
use crate::operations::rollout::ask;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A gateway stores releases once it has seen that its cluster trusts their repository.
const TRUST_WAIT: Duration = Duration::from_secs(3);
/// How long to wait for a cluster that is behind while no rollout is in progress. By then, that cluster must have
/// learned that the canary has succeeded.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// This many polls in a row may fail, because the program of a gateway restarts when it is updated.
const MISSES_MAX: u32 = 200;

/// The rollouts that a command waits for.
struct Followed {
    timestamp: u64,
    releases: Vec<Release>,
}

/// The clusters with these names. A full mesh id needs no lookup in the federation, so releases can be signed offline.
pub(super) async fn canaries(context: &Context, names: &[String]) -> Outcome<Vec<Canary>> {
    let mut canaries = Vec::new();
    for name in names {
        let (mesh, name) = match serde_json::from_value::<MeshId>(name.as_str().into()) {
            Ok(mesh) => (mesh, name.clone()),
            Err(_) => {
                let all = clusters::all(context).await?;
                let cluster = clusters::named(&all, name)?;
                if !cluster.is_up {
                    context.note(&format!(
                        "warning: {name} does not answer. The release waits until it is back."
                    ));
                }
                (cluster.mesh, cluster.name.clone())
            }
        };
        canaries.push(Canary::new(full_id(mesh), name));
    }
    Ok(canaries)
}

pub(super) async fn push(context: &Context, location: &Location, wait: bool) -> Outcome {
    let federation = clusters::required(context)?;
    let (root, all) = (transfer::first_root(location)?, clusters::all(context).await?);
    refuse_other_canaries(&transfer::with_canaries(location)?, &all)?;
    let is_first = ask(&federation, &Request::Status).await?.metadata.root == 0;
    let is_operator = Home::at(&federation.home).key_path(KeyFile::Operator).exists();
    if is_first && !is_operator {
        let message = "the first push tells the federation which repository it carries: run it on the board that \
                       has created the federation, or on a client of the federation";
        return Err(Failure::new(Exit::Folder, "no-key", message));
    }
    let mut trust_is_new = is_first;
    for cluster in all.iter().filter(|it| it.is_up && it.summary.timestamp == 0) {
        match trust(context, cluster, &root).await {
            Ok(is_new) => trust_is_new |= is_new,
            Err(why) => context.note(&format!("warning: {}: {}", cluster.name, why.message)),
        }
    }
    if is_first {
        federation.orders().announce(Statement::Anchor(root.clone())).await?;
    }
    if trust_is_new {
        sleep(TRUST_WAIT).await;
    }
    let (before, now) = transfer::push(&federation, location).await?;
    if !is_first && federation.is_client() {
        // New gateways take the root only from a present operator, and the ticket of a client expires.
        federation.orders().announce(Statement::Anchor(root)).await?;
    }
    if !wait {
        let next = context.command("update status --all-clusters");
        return context.show(&now, |_| {
            format!("The federation has the releases. See their progress:\n  {next}")
        });
    }
    follow(context, &Followed::of(now, &before)).await
}

pub(super) async fn status(context: &Context, name: Option<&str>, wait: bool) -> Outcome {
    let mut status = ask(&clusters::required(context)?, &Request::Status).await?;
    status.releases.retain(|it| name.is_none_or(|name| it.release.name == name));
    match wait {
        true => follow(context, &Followed::of(status, &[])).await,
        false => federation::clusters::show(context).await,
    }
}

/// A cluster imports all releases or none. So with different canaries, each canary could wait for the other one.
fn refuse_other_canaries(releases: &[(Release, Vec<Canary>)], all: &[Cluster]) -> Outcome {
    let knows =
        |it: &Cluster, target: &str| it.summary.releases.iter().any(|it| it.target == target);
    let is_pending = |(release, canaries): &&(Release, Vec<Canary>)| {
        let target = release.target();
        let has_passed = |canary: &Canary| {
            let there = all.iter().filter(|it| full_id(it.mesh) == canary.mesh);
            there
                .flat_map(|it| &it.summary.releases)
                .any(|it| it.target == target && it.has_passed())
        };
        // A cluster that is not a canary has the release only if the canaries have passed.
        let is_other =
            |it: &&Cluster| canaries.iter().all(|canary| canary.mesh != full_id(it.mesh));
        !canaries.iter().all(has_passed)
            && !all.iter().filter(is_other).any(|it| knows(it, &target))
    };
    let ids = |canaries: &[Canary]| BTreeSet::from_iter(canaries.iter().map(|it| it.mesh.clone()));
    let mut open = releases.iter().filter(is_pending);
    let Some((first, canaries)) = open.next() else { return Ok(()) };
    let Some((other, _)) = open.find(|it| ids(&it.1) != ids(canaries)) else { return Ok(()) };
    let message = format!(
        "{} and {} have different canaries, which would wait for each other: add one of them again, with the \
         --canary of the other",
        first.target(),
        other.target()
    );
    Err(Failure::new(Exit::Config, "release", message))
}

/// Makes a cluster without a repository trust `root`, if this computer has the key of its operator. Returns whether the
/// trust is new.
async fn trust(context: &Context, cluster: &Cluster, root: &str) -> Outcome<bool> {
    let base = &context.meshes.base;
    let is_own = folder::membership(&Home::at(base))?.is_some_and(|it| it.mesh == cluster.mesh)
        && Home::at(base).key_path(KeyFile::Operator).exists();
    let mut of_clients = context.meshes.all().into_iter().map(|(_, folder)| folder);
    let folder = is_own.then(|| base.clone()).or_else(|| {
        of_clients.find(|folder| Profile::read(folder).is_ok_and(|it| it.mesh() == cluster.mesh))
    });
    let Some(operator) = folder.map(|it| context.in_folder(it)) else { return Ok(false) };
    if ask(&operator, &Request::Status).await?.metadata.root != 0 {
        return Ok(false);
    }
    operator.orders().announce(Statement::Anchor(root.to_owned())).await?;
    context
        .note(&format!("From now on, the boards of {} trust only this repository.", cluster.name));
    Ok(true)
}

async fn follow(context: &Context, followed: &Followed) -> Outcome {
    let (mut shown, mut last_active, mut misses) = (BTreeSet::new(), Instant::now(), 0);
    let all = loop {
        let all = match clusters::all(context).await {
            Ok(all) if !all.is_empty() => all,
            Err(failure) if misses >= MISSES_MAX => return Err(failure),
            _ => {
                misses += 1;
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        misses = 0;
        let up = || all.iter().filter(|it| it.is_up);
        let lines = up().flat_map(|it| followed.lines(it));
        lines.filter(|line| shown.insert(line.clone())).for_each(|line| context.note(&line));
        let is_working = up()
            .flat_map(|it| followed.rollouts(it))
            .any(|it| it.rollout_state() == RolloutState::Spreading);
        last_active = if is_working { Instant::now() } else { last_active };
        let is_behind = up().any(|it| followed.is_awaited(it));
        let has_halted = up()
            .flat_map(|it| followed.rollouts(it))
            .any(|it| it.rollout_state() == RolloutState::Halted);
        if !is_working && (!is_behind || has_halted || last_active.elapsed() >= IDLE_MAX) {
            break all;
        }
        sleep(POLL_INTERVAL).await;
    };
    context.show(&all, |all| federation::clusters::to_text(all))?;
    followed.outcome(&all)
}

impl Followed {
    /// The releases that are not in `before`. If there are none, all.
    fn of(now: Status, before: &[Release]) -> Self {
        let mut releases: Vec<_> = now.releases.into_iter().map(|it| it.release).collect();
        if releases.iter().any(|it| !before.contains(it)) {
            releases.retain(|it| !before.contains(it));
        }
        Self { timestamp: now.metadata.timestamp, releases }
    }

    fn rollouts<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a ClusterRollout> {
        cluster.summary.releases.iter().filter(|rollout| {
            self.releases
                .iter()
                .any(|it| it.target() == rollout.target && it.round <= rollout.round)
        })
    }

    /// Whether the command still waits for this cluster. A cluster that trusts no repository, such as a hub, has opted
    /// out.
    fn is_awaited(&self, Cluster { summary, .. }: &Cluster) -> bool {
        summary.timestamp < self.timestamp && summary.why_behind != NO_REPOSITORY
    }

    fn lines(&self, cluster: &Cluster) -> Vec<String> {
        let behind = Some(cluster.summary.why_behind.clone()).filter(|it| !it.is_empty());
        let lines = self.rollouts(cluster).map(federation::clusters::progress).chain(behind);
        lines.map(|line| format!("{}: {line}", cluster.name)).collect()
    }

    fn outcome(&self, all: &[Cluster]) -> Outcome {
        let has_failed = |it: &ClusterRollout| {
            !matches!(it.rollout_state(), RolloutState::Done | RolloutState::NoBoard)
                || it.failed > 0
        };
        let lacks =
            |it: &&Cluster| it.is_up && (self.is_awaited(it) || self.rollouts(it).any(has_failed));
        let names: Vec<_> = all.iter().filter(lacks).map(|it| clusters::label(all, it)).collect();
        let is_used = all.iter().flat_map(|it| self.rollouts(it)).any(|it| it.committed > 0);
        let message = match names.is_empty() {
            true if is_used || self.releases.is_empty() => return Ok(()),
            true => "no board has installed the releases".to_owned(),
            false => {
                format!(
                    "the releases are not installed on all boards of {}. `hedgerow --mesh CLUSTER update status` has the \
 reasons of each board",
                    names.join(", ")
                )
            }
        };
        Err(Failure::new(Exit::Failed, "not-installed", message))
    }
}
