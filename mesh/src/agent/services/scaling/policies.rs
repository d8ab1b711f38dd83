//! Each policy has a dedicated thread. So one that panics or hangs stops neither the node nor another policy.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fmt, thread};

use hedgerow_core::base::machine::Time;
use hedgerow_core::policy::scaling::{PROPOSALS_MAX, Policy, Proposal, View, built_in};
use hedgerow_core::service::scaling::{MANUAL, Scaling, ScalingError};
use hedgerow_sys::clock::now_ns;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// One round waits this long for a policy. A later answer counts in a later round.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// After this time the policy counts as hanging, and its answer as too old.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// A policy that has panicked is made again after this time.
const RESTART_AFTER: Duration = Duration::from_secs(60);

/// Why a policy makes no proposals.
#[derive(Debug, thiserror::Error)]
pub(super) enum PolicyError {
    #[error(
        "the program of the master has no such policy: check the name, or give it to all boards"
    )]
    Unknown,
    #[error("the policy has panicked, and is tried again each minute")]
    Panicked,
    #[error("the policy has not answered for 10 s")]
    Timeout,
    #[error("the master cannot start a thread for the policy")]
    NoThread,
}

type Factory = Arc<dyn Fn() -> Box<dyn Policy> + Send + Sync>;
type Request = (View, oneshot::Sender<Vec<Proposal>>);

/// The policies of the embedding program, by name.
#[derive(Clone, Default)]
pub(crate) struct Policies(BTreeMap<String, Factory>);

/// Asks one policy. Its thread ends when this is dropped, unless it hangs.
pub(super) struct Runner {
    factory: Option<Factory>,
    thread: Option<mpsc::SyncSender<Request>>,
    /// The pending request, and when it was sent. There is at most one.
    pending: Option<(Instant, oneshot::Receiver<Vec<Proposal>>)>,
    panicked_at: Option<Instant>,
    wants_history: Arc<AtomicBool>,
}

impl Policies {
    pub(crate) fn add<P: Policy + 'static>(
        &mut self,
        name: &str,
        factory: impl Fn() -> P + Send + Sync + 'static,
    ) {
        self.0.insert(name.to_owned(), Arc::new(move || Box::new(factory())));
    }

    /// Checks that each name is valid in a service file, and is not the name of a built-in policy.
    pub(crate) fn check(&self) -> Result<(), ScalingError> {
        self.0.keys().try_for_each(|name| {
            if name == MANUAL || built_in(name).is_some() {
                return Err(ScalingError::Taken(name.clone()));
            }
            Scaling::check_name(&(**name).try_into().map_err(|_| ScalingError::Name(name.clone()))?)
        })
    }
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Runner {
    pub(super) fn new(name: &str, policies: &Policies) -> Self {
        let own = built_in(name).map(|_| {
            let name = name.to_owned();
            Arc::new(move || built_in(&name).expect("it was found before")) as Factory
        });
        let factory = own.or_else(|| policies.0.get(name).cloned());
        Self {
            factory,
            thread: None,
            pending: None,
            panicked_at: None,
            wants_history: Arc::default(),
        }
    }

    /// Whether its thread works on a request. A second thread for the same policy might hang, too.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.as_ref().is_some_and(|(_, answer)| answer.is_empty())
    }

    pub(super) fn wants_history(&self) -> bool {
        self.wants_history.load(Ordering::Relaxed)
    }

    /// The proposals for this view, or for an earlier one that the policy has needed longer for.
    pub(super) async fn ask(&mut self, view: View) -> Result<Vec<Proposal>, PolicyError> {
        if self.panicked_at.is_some_and(|at| at.elapsed() < RESTART_AFTER) {
            return Err(PolicyError::Panicked);
        }
        let (asked_at, mut answer) = match self.pending.take() {
            Some(pending) => pending,
            None => (Instant::now(), self.send(view)?),
        };
        let answered = timeout(ANSWER_TIMEOUT, &mut answer).await;
        let is_late = asked_at.elapsed() > ANSWER_MAX;
        let proposals = match answered {
            Ok(Ok(proposals)) => proposals,
            Ok(Err(_)) => {
                (self.thread, self.panicked_at) = (None, Some(Instant::now()));
                return Err(PolicyError::Panicked);
            }
            Err(_) => {
                self.pending = Some((asked_at, answer));
                Vec::new()
            }
        };
        if is_late { Err(PolicyError::Timeout) } else { Ok(proposals) }
    }

    fn send(&mut self, view: View) -> Result<oneshot::Receiver<Vec<Proposal>>, PolicyError> {
        let thread = match self.thread.take() {
            Some(thread) => thread,
            None => spawn(
                self.factory.clone().ok_or(PolicyError::Unknown)?,
                self.wants_history.clone(),
            )?,
        };
        let (sender, answer) = oneshot::channel();
        // If the thread has ended, the receiver of the answer gets an error.
        let _ = thread.try_send((view, sender));
        self.thread = Some(thread);
        Ok(answer)
    }
}

fn spawn(
    factory: Factory,
    wants_history: Arc<AtomicBool>,
) -> Result<mpsc::SyncSender<Request>, PolicyError> {
    let (sender, requests) = mpsc::sync_channel::<Request>(1);
    let work = move || {
        let mut policy = factory();
        wants_history.store(policy.wants_history(), Ordering::Relaxed);
        for (view, answer) in requests {
            let proposals = policy.decide(Time(now_ns()), &view).into_iter();
            let _ = answer.send(proposals.take(PROPOSALS_MAX).map(Proposal::bounded).collect());
        }
    };
    let spawned = thread::Builder::new().name("hedgerow-policy".to_owned()).spawn_boxed(work);
    spawned.map(|_| sender).map_err(|_| PolicyError::NoThread)
}
