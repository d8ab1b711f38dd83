//! The parts of the output about services.

use hedgerow::control::schema::{FsyncState, InstanceView, MoveView, ServiceState};
use hedgerow_core::service::drill::Drill;
use hedgerow_sys::clock::unix_now;
use serde::{Deserialize, Serialize};

use crate::base::text;

/// `hedgerow failover`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Moved {
    /// `moved`.
    pub(crate) done: String,
    /// The service.
    pub(crate) object: String,
    /// The name of the board that now runs it, if this board already knows it.
    pub(crate) to: Option<String>,
}

/// `hedgerow run`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Ran {
    /// The first instance.
    #[serde(flatten)]
    pub(crate) first: InstanceView,
    /// All instances, if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) instances: Vec<InstanceView>,
}

/// `hedgerow scale`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Scaled {
    /// `scaled`.
    pub(crate) done: String,
    /// The service.
    pub(crate) object: String,
    /// How many instances run.
    pub(crate) count: u64,
    /// The running instances, and the shards that are stopped.
    pub(crate) instances: Vec<InstanceView>,
}

/// `hedgerow rebalance`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Rebalanced {
    /// Whether the moves were only listed.
    pub(crate) dry_run: bool,
    /// The moves, in their order.
    pub(crate) moves: Vec<PlannedMove>,
}

/// One move of `hedgerow rebalance`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct PlannedMove {
    /// What the master proposed.
    #[serde(flatten)]
    pub(crate) planned: MoveView,
    /// Whether the instance runs on the other board.
    pub(crate) moved: bool,
    /// Why the move has failed.
    pub(crate) error: Option<String>,
}

/// `hedgerow logs`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Logs {
    /// The instance.
    pub(crate) instance: String,
    /// The path of its newest log file. For another board: its name, a colon, and the path in its data folder.
    pub(crate) file: String,
    /// Its output, oldest first: time of day, `out` or `err`, and the line.
    pub(crate) lines: Vec<String>,
}

/// The name of the board that runs the instance, or `-` if that is unknown.
pub(crate) fn active(instance: &InstanceView) -> &str {
    if instance.active.is_empty() { "-" } else { &instance.active }
}

/// Whether the service file has `spare = 0`. Every other instance that runs without a standby has a reason in `why`.
pub(crate) fn wants_no_standby(it: &InstanceView) -> bool {
    it.is_up() && it.standby.is_none() && it.why.is_empty() && !it.is_everywhere()
}

/// Whether the standby could take over. Only for an instance that has one.
pub(crate) fn readiness(instance: &InstanceView) -> &'static str {
    match (instance.ready, instance.unable) {
        _ if instance.service_state() == ServiceState::Unknown => "standby unknown",
        (true, _) => "standby ready",
        (false, true) => "standby cannot start it",
        (false, false) => "standby not ready",
    }
}

/// Whether the standby could take over, and the age of its state: `standby ready, 0.4 s old`. Empty without a
/// standby.
pub(crate) fn copy(instance: &InstanceView) -> String {
    if instance.standby.is_none() {
        return String::new();
    }
    // Without a ready standby, a service with the write log reports only the age of its last full state. That age does
    // not bound the data loss.
    let age = instance.copy_age_ms.filter(|_| instance.ready || instance.fsync_state().is_none());
    let age = age.map(|ms| format!(", {} old", text::age(ms)));
    let next = instance.fill.as_ref().map(|next| format!(", {next} is filling"));
    let parts = [age, instance.drill.as_ref().map(drill), next];
    readiness(instance).to_owned() + &parts.into_iter().flatten().collect::<String>()
}

/// Describes the data that would be lost if the active board failed now. Only for a running service with the write log:
/// for other services, the age of the copy shows the loss.
pub(crate) fn loss(instance: &InstanceView) -> Option<String> {
    let age = instance.copy_age_ms.filter(|_| instance.ready).map(text::age);
    let behind = |unknown: &str| age.map_or(unknown.to_owned(), |age| format!("the last {age}"));
    Some(match instance.fsync_state()? {
        _ if instance.service_state() != ServiceState::Running => return None,
        FsyncState::Waiting => "fsyncs wait for a standby or for the disk".to_owned(),
        _ if instance.unable => "unprotected: a death of its board stops it".to_owned(),
        FsyncState::Protected if instance.ready => "a death loses no fsynced write".to_owned(),
        FsyncState::Protected | FsyncState::Unprotected => {
            "unprotected: a death may lose what was synced".to_owned()
        }
        FsyncState::Local => {
            format!("a death loses {}", behind("what the standby has not got yet"))
        }
        FsyncState::Off => {
            let behind = behind("all since the last copy");
            format!("the write log is off on its board: a death loses {behind}")
        }
        _ => return None,
    })
}

/// `, drill passed 4m ago in 0.3 s`.
fn drill(drill: &Drill) -> String {
    let result = match drill.has_failed() {
        true => "FAILED",
        false if drill.fault.is_empty() => "passed",
        false => "inconclusive",
    };
    let ago = text::ago(unix_now().saturating_sub(drill.at).max(1).saturating_mul(1000));
    format!(", drill {result} {ago} ago in {}", text::age(drill.took_ms.into()))
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::Text;
    use hedgerow_core::base::id::Keypair;

    use super::*;

    #[test]
    fn a_drill_that_could_not_run_has_not_failed() {
        let node = Keypair::from_seed(&[1; 32]).public();
        for (fault, word) in
            [("", "passed"), ("exit code 7", "FAILED"), ("a drill needs root", "inconclusive")]
        {
            assert!(
                drill(&Drill { node, at: 1, took_ms: 1, fault: Text::capped(fault) })
                    .contains(word)
            );
        }
    }
}
