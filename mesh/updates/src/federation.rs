//! The import of releases from a federation into one cluster, and the rule that lets a canary cluster go first.
//!
//! A gateway is the board that connects a cluster to the federation. The gateway's updater installs nothing, and only
//! stores and forwards releases. The cluster imports the metadata when no release in the metadata is [blocked](hold).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::message::Versions;
use crate::{Id, Phase, Release, RolloutState, Status, Updater};

/// The key in the `custom` field of a target. The key is outside of `hedgerow`, so a board without a federation ignores
/// it.
pub const CANARIES_KEY: &str = "hedgerow-canaries";
/// The longest cluster report, bytes.
pub const CLUSTER_REPORT_BYTES_MAX: usize = 24 << 10;

/// A cluster that must have a release before any other cluster gets it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Canary {
    /// The mesh id of the cluster.
    pub mesh: String,
    /// The name of the cluster, for users.
    pub name: String,
}

/// A release that a gateway stores and forwards: the newest one of a package, channel and processor.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StoredRelease {
    /// The release.
    pub release: Release,
    /// The clusters that go first.
    pub canaries: Vec<Canary>,
    /// The file with the release's content, in the folder of the updater. None: chunks are missing.
    pub file: Option<String>,
}

#[doc(hidden)]
pub use self::StoredRelease as Carried;

/// The inventory of a gateway's updater.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Inventory {
    /// The versions of the metadata.
    pub versions: Versions,
    /// The releases.
    pub releases: Vec<StoredRelease>,
    /// The last cluster report of each member.
    pub bulletins: BTreeMap<Id, Arc<str>>,
}

#[doc(hidden)]
pub use self::Inventory as Cargo;

/// One rollout in one cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ClusterRollout {
    /// The release: `CHANNEL/NAME/VERSION[-ARCH]`.
    pub target: String,
    /// Its round.
    pub round: u32,
    /// As in `update status`.
    pub state: String,
    /// The number of boards that have committed the release.
    pub committed: usize,
    /// The number of boards on which the release has failed.
    pub failed: usize,
    /// The number of boards that the release is for.
    pub boards: usize,
    /// Whether the release removes its package.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removal: bool,
}

/// A release that blocks the import of the metadata into a cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{target} waits for the canary cluster {canary}{}", state.as_ref().map(|it| format!(", where it is {it}")).unwrap_or_default())]
#[non_exhaustive]
pub struct Held {
    /// The release.
    pub target: String,
    /// The name of the canary cluster.
    pub canary: String,
    /// The mesh id of the canary cluster.
    pub mesh: String,
    /// The state of the rollout in the canary cluster, if the rollout has stopped.
    pub state: Option<String>,
}

impl Canary {
    /// The cluster with this id and this name.
    pub fn new(mesh: String, name: String) -> Self {
        Self { mesh, name }
    }

    /// The canaries in the `custom` field of a target. An unreadable list blocks the release, like a canary that never
    /// answers.
    pub fn all_in(custom: &Value) -> Vec<Self> {
        let unreadable = |_| vec![Self::new(String::new(), "(unreadable)".to_owned())];
        let list = custom.get(CANARIES_KEY);
        list.map(|it| Vec::deserialize(it).unwrap_or_else(unreadable)).unwrap_or_default()
    }
}

impl ClusterRollout {
    /// The rollouts that a board of the cluster sees.
    pub fn all_in(status: &Status) -> Vec<Self> {
        let all = status.releases.iter().map(|it| {
            let count = |phase| it.boards.iter().filter(|board| board.phase == phase).count();
            Self {
                target: it.release.target(),
                round: it.release.round,
                state: it.state.clone(),
                committed: count(Phase::Committed),
                failed: count(Phase::Failed),
                boards: it.boards.len(),
                is_removal: it.release.is_removal(),
            }
        });
        all.collect()
    }

    /// The field `state` as an enum.
    pub fn rollout_state(&self) -> RolloutState {
        RolloutState::from_name(&self.state)
    }

    /// Whether the cluster has tried the release with success.
    pub fn has_passed(&self) -> bool {
        self.rollout_state() == RolloutState::Done && self.committed > 0
    }
}

impl Updater {
    /// The inventory of this gateway.
    pub fn cargo(&self) -> Inventory {
        let stored = |release: &Release| StoredRelease {
            release: release.clone(),
            canaries: self.metadata.canaries.get(&release.target()).cloned().unwrap_or_default(),
            file: self.store.complete_file(release.content),
        };
        Inventory {
            versions: self.metadata.versions(),
            releases: self.metadata.newest().map(stored).collect(),
            bulletins: self
                .notes
                .cluster_reports()
                .map(|(board, text)| (board, text.clone()))
                .collect(),
        }
    }
}

/// The first release that keeps the cluster `mesh` from importing (rule `canaries-go-first`). `own` is the status of that cluster.
/// `rollouts_of` gives what all gateways of a cluster have reported.
///
/// Metadata is imported all at once, so one blocked release blocks all others. A release that the cluster already knows
/// blocks nothing, and neither does a rollback from a revoked version.
pub fn hold<'a>(
    stored: &[StoredRelease],
    (mesh, own): (&str, &Status),
    rollouts_of: impl Fn(&str) -> Vec<&'a ClusterRollout>,
) -> Option<Held> {
    let is_known = |new: &Release| {
        own.releases.iter().map(|it| &it.release).any(|it| {
            (&it.channel, &it.name, &it.arch) == (&new.channel, &new.name, &new.arch)
                && it.version >= new.version
        })
    };
    let is_canary = |it: &StoredRelease| it.canaries.iter().any(|canary| canary.mesh == mesh);
    let mut waiting = stored.iter().filter(|it| !is_known(&it.release) && !is_canary(it));
    waiting.find_map(|StoredRelease { release, canaries, .. }| {
        canaries.iter().find_map(|canary| {
            // The release for a second processor may fit no board of the canary. Then the result of another release of
            // the same push counts instead.
            let siblings = stored.iter().map(|it| &it.release).filter(|it| {
                (&it.channel, &it.name) == (&release.channel, &release.name)
                    && (it.version >= release.version || !is_known(it))
            });
            let state = verdict(release, siblings, &rollouts_of(&canary.mesh)).err()?;
            Some(Held {
                target: release.target(),
                canary: canary.name.clone(),
                mesh: canary.mesh.clone(),
                state,
            })
        })
    })
}

/// Whether the release has passed in a cluster. The error has the state in which the rollout has stopped.
fn verdict<'a>(
    release: &Release,
    siblings: impl Iterator<Item = &'a Release>,
    all: &[&ClusterRollout],
) -> Result<(), Option<String>> {
    let target = release.target();
    let same = || all.iter().filter(|it| it.target == target && it.round >= release.round);
    // One report of a stop is enough, because a gateway that cannot reach the failed board sees no failure.
    if let Some(it) =
        same().find(|it| matches!(it.rollout_state(), RolloutState::Halted | RolloutState::Paused))
    {
        return Err(Some(it.state.clone()));
    }
    let mut siblings = siblings.map(Release::target);
    let is_tried =
        siblings.any(|target| all.iter().any(|it| it.target == target && it.has_passed()));
    match same()
        .any(|it| it.has_passed() || it.rollout_state() == RolloutState::NoBoard && is_tried)
    {
        true => Ok(()),
        false => Err(same()
            .find(|it| it.rollout_state() != RolloutState::Spreading)
            .map(|it| it.state.clone())),
    }
}

// Old name, kept for compatibility with released versions.
#[doc(hidden)]
pub use self::CLUSTER_REPORT_BYTES_MAX as BULLETIN_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReleaseStatus;

    fn release(version: u64) -> Release {
        Release { channel: "all".into(), name: "web".into(), version, ..Release::default() }
    }

    fn rollout(target: &str, state: &str, committed: usize) -> ClusterRollout {
        let (target, state) = (target.to_owned(), state.to_owned());
        ClusterRollout {
            target,
            round: 0,
            state,
            committed,
            failed: 0,
            boards: 3,
            is_removal: false,
        }
    }

    /// Why `web` 2 with the canary `a` is blocked in a cluster that knows the version `known`.
    fn blocked(mesh: &str, known: u64, reports: &[ClusterRollout]) -> Option<Option<String>> {
        let canaries = vec![Canary::new("a".into(), "barn".into())];
        let for_arm = |version| Release { arch: "arm".into(), ..release(version) };
        let stored = [
            StoredRelease { release: release(2), canaries, file: None },
            StoredRelease { release: for_arm(3), canaries: Vec::new(), file: None },
        ];
        let (state, why) = Default::default();
        let known = ReleaseStatus {
            release: release(known),
            state,
            why,
            stale_since: None,
            boards: vec![],
        };
        let own = Status { releases: vec![known], ..Status::default() };
        let rollouts_of = |mesh: &str| reports.iter().filter(|_| mesh == "a").collect();
        hold(&stored, (mesh, &own), rollouts_of).map(|it| it.state)
    }

    #[test]
    fn a_release_waits_until_its_canary_has_committed_it() {
        let (done, halted) = (rollout("all/web/2", "done", 3), rollout("all/web/2", "halted", 0));
        let stopped = |state: &str| Some(Some(state.to_owned()));
        assert_eq!(blocked("b", 1, &[]), Some(None));
        assert_eq!(blocked("b", 1, &[rollout("all/web/1", "done", 3)]), Some(None));
        assert_eq!(blocked("b", 1, &[rollout("all/web/2", "spreading", 2)]), Some(None));
        assert_eq!(blocked("b", 1, &[rollout("all/web/2", "done", 0)]), stopped("done"));
        assert_eq!(blocked("b", 1, &[done.clone(), halted]), stopped("halted"));
        assert_eq!(blocked("b", 1, &[done]), None);

        let unfit = rollout("all/web/2", "no-board", 0);
        assert_eq!(blocked("b", 1, std::slice::from_ref(&unfit)), stopped("no-board"));
        let old = rollout("all/web/1-arm", "done", 1);
        assert_eq!(blocked("b", 1, &[unfit.clone(), old]), stopped("no-board"));
        assert_eq!(blocked("b", 1, &[unfit, rollout("all/web/3-arm", "done", 1)]), None);
    }

    #[test]
    fn the_canary_itself_and_a_rollback_do_not_wait() {
        assert_eq!(blocked("a", 1, &[]), None);
        assert_eq!(blocked("b", 2, &[]), None);
        assert_eq!(blocked("b", 3, &[]), None);
    }

    #[test]
    fn a_list_of_canaries_that_cannot_be_read_is_not_empty() {
        assert!(Canary::all_in(&serde_json::json!({"hedgerow": {}})).is_empty());
        assert_eq!(Canary::all_in(&serde_json::json!({CANARIES_KEY: 7})).len(), 1);
    }
}
