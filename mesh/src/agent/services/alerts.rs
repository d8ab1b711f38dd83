//! The agent's side of alerts: it measures the thresholds, and connects the status and the API with the program that sends.
//!
//! The `hedgerow` program reads the settings, talks to the other boards and delivers the messages.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::trust::record::Name;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::agent::problems::{Diagnosis, Examined, Gauges, LastCopy, Thresholds};
use crate::agent::{AskError, Client, MeshProblem};

/// The topic on which boards agree about alerts. Services may not publish on it.
pub const ALERTS_TOPIC: &str = ".hedgerow:alerts";
/// Capacity of the queue of API calls for the program.
const CALLS_MAX: usize = 8;

/// A call of the API about alerts.
#[derive(Debug)]
#[non_exhaustive]
pub struct AlertCall {
    /// Whether each target gets a test message before the answer.
    pub test: bool,
    /// Whether every board that has the target sends one.
    pub all: bool,
    /// Receives the list of the targets.
    pub answer: oneshot::Sender<Value>,
}

/// Cheap to clone.
#[derive(Clone, Default, Debug)]
pub(in crate::agent) struct Alerts(Arc<Mutex<Shared>>);

#[derive(Default, Debug)]
struct Shared {
    gauges: Gauges,
    added: Diagnosis,
    calls: Option<mpsc::Sender<AlertCall>>,
}

impl Alerts {
    /// The exceeded thresholds of this board. The entries carry the given board name.
    pub(super) fn exceeded(&self, board: &str) -> Vec<MeshProblem> {
        let mut all = self.shared().gauges.problems.clone();
        all.iter_mut().filter(|it| it.subject.is_empty()).for_each(|it| it.subject = board.into());
        all
    }

    /// Adds the entries of the program that this board has not found itself.
    pub(super) fn complete(&self, diagnosis: &mut Diagnosis) {
        let added = &self.shared().added;
        let lists =
            [(&mut diagnosis.problems, &added.problems), (&mut diagnosis.notices, &added.notices)];
        for (list, more) in lists {
            for new in more {
                if !list.iter().any(|it| it.code == new.code && it.subject == new.subject) {
                    list.push(new.clone());
                }
            }
        }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Sets the limits of this board, and compares the current values with them.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn set_thresholds(&self, thresholds: Thresholds) -> Result<(), AskError> {
        self.services.alerts.shared().gauges.set(thresholds);
        self.measure_thresholds(&self.coded_instances().await?).await
    }

    /// Adds these entries to the status. They replace the entries of the previous call.
    pub fn add_to_status(&self, problems: Vec<MeshProblem>, notices: Vec<MeshProblem>) {
        self.services.alerts.shared().added = Diagnosis { problems, notices };
    }

    /// The calls of the API about alerts, from now on.
    pub fn alert_calls(&self) -> mpsc::Receiver<AlertCall> {
        let (calls, queue) = mpsc::channel(CALLS_MAX);
        self.services.alerts.shared().calls = Some(calls);
        queue
    }

    /// None: no part of this program sends alerts.
    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "only the API asks"))]
    pub(crate) async fn call_alerts(&self, test: bool, all: bool) -> Option<Value> {
        let calls = self.services.alerts.shared().calls.clone()?;
        let (answer, answered) = oneshot::channel();
        calls.send(AlertCall { test, all, answer }).await.ok()?;
        answered.await.ok()
    }

    pub(super) async fn measure_thresholds(&self, all: &[Examined]) -> Result<(), AskError> {
        // Without a ready standby, the age is not checked. A missing standby is reported separately.
        let is_copied = |it: &&InstanceView| {
            it.service_state() == ServiceState::Running && it.ready && it.copy_age_ms.is_some()
        };
        let copied: Vec<InstanceView> =
            all.iter().map(|it| &it.view).filter(is_copied).cloned().collect();
        let queried = self.query(move |_, node| {
            let copy = |view: InstanceView| {
                let instance = node.directory().instance_named(&Name::capped(&view.instance));
                let every_ms = node.ordered(&instance)?.0.replicate.every_ms;
                Some(LastCopy {
                    service: view.service().to_owned(),
                    age: Duration::from_millis(view.copy_age_ms?),
                    every: Duration::from_millis(every_ms.into()),
                    instance: view.instance,
                    follower: None,
                })
            };
            let of_standbys = copied.into_iter().filter_map(copy);
            (node.id(), of_standbys.chain(super::followers::last_copies(node)).collect::<Vec<_>>())
        });
        let (me, copies) = queried.await?;
        let board = self.telemetry_of(me).await.map(|it| it.readings).unwrap_or_default();
        self.services.alerts.shared().gauges.measure(&board, &copies, Instant::now());
        Ok(())
    }
}
