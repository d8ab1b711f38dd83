//! The lease of a hosted service, as the service sees it.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::commit::CommitError;

use super::BoxFuture;
use super::tasks::Tasks;

/// Permission to run, with its lease. [`run`](super::Hosted::run) gets one and may use it only during that
/// run. Cheap to clone.
#[derive(Clone)]
pub struct Active {
    pub(crate) right: Arc<dyn Right>,
    tasks: Tasks,
}

/// The source of the permission to run: the node of the board, or a replacement in a test. Services use
/// [`Active`] instead.
pub trait Right: fmt::Debug + Send + Sync + 'static {
    /// See [`Active::epoch`].
    fn epoch(&self) -> u64;

    /// How long the service may still act, even if it was asked to end.
    fn left(&self) -> Duration;

    /// Whether the service was asked to end. Once true, it stays true.
    fn is_fenced(&self) -> bool;

    /// See [`Active::fenced`].
    fn fenced(&self) -> BoxFuture<'_, ()>;

    /// See [`Active::commit`].
    fn commit(&self) -> BoxFuture<'_, Result<u64, CommitError>>;

    /// See [`Active::port`].
    fn port(&self, name: &str) -> Option<u16>;

    /// See [`Active::shard`].
    fn shard(&self) -> u16 {
        0
    }

    /// See [`Active::ready`].
    fn ready(&self) {}

    /// Resolves when the service has ended: its `run` has returned or was dropped.
    fn ended(&self) -> BoxFuture<'_, ()> {
        self.fenced()
    }
}

/// How long a service may still act. This value does not change, so ask again before each action that must
/// not happen twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease {
    /// The epoch. Each new one is higher than all earlier ones. Send it with everything that leaves this
    /// board, so that receivers can refuse late messages of an older epoch.
    pub epoch: u64,
    /// The time that is left. If it is zero, the service must not act any more.
    pub left: Duration,
}

impl Active {
    /// Makes a permission from another source, to test a service without a node. Tasks given to [`Active::spawn`] do not
    /// run with it. To run a service together with its tasks, use [`perform`](super::perform).
    pub fn new(right: Arc<dyn Right>) -> Self {
        Self::with(right, Tasks::new().0)
    }

    pub(super) fn with(right: Arc<dyn Right>, tasks: Tasks) -> Self {
        Self { right, tasks }
    }

    /// The epoch of this run.
    pub fn epoch(&self) -> u64 {
        self.right.epoch()
    }

    /// The number of this instance among the [shards](crate::mesh::ServiceBuilder::shards) of its service, from 0.
    pub fn shard(&self) -> u16 {
        self.right.shard()
    }

    /// How long the service may still act.
    pub fn lease(&self) -> Lease {
        let left = if self.right.is_fenced() { Duration::ZERO } else { self.right.left() };
        Lease { epoch: self.epoch(), left }
    }

    /// Resolves when the service must end, because its lease runs out or it is to be stopped or moved. The
    /// service then has half the kill bound (0.1 s with [`LeasePreset::Lan`](crate::mesh::LeasePreset::Lan))
    /// before it is dropped, or 5 s if an operator stops it.
    pub async fn fenced(&self) {
        self.right.fenced().await;
    }

    /// Makes a checkpoint, waits until the standby holds it durably, and returns its number. Everything that
    /// the service has done up to this call is then safe. With
    /// [`commit_at_once`](crate::mesh::ServiceBuilder::commit_at_once) it does not wait.
    ///
    /// # Errors
    /// See the variants. Tell others about a result only after `Ok`.
    pub async fn commit(&self) -> Result<u64, CommitError> {
        if self.right.is_fenced() {
            return Err(CommitError::Fenced);
        }
        self.right.commit().await
    }

    /// Says that the service can be reached now. This matters only with
    /// [`resolve_when_ready`](crate::mesh::ServiceBuilder::resolve_when_ready).
    pub fn ready(&self) {
        self.right.ready();
    }

    /// Runs a task beside `run`. It ends with the service: when `run` returns, when the lease is over, or when an
    /// operator stops the service. It shares one thread at a time with `run`, so it must not block either.
    ///
    /// A task of `tokio::spawn` would continue while another board runs the service.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.add(Box::pin(task));
    }

    /// The number of a port that the service declared. If it declared port 0, this is the free port that was
    /// chosen.
    pub fn port(&self, name: &str) -> Option<u16> {
        self.right.port(name)
    }
}

impl fmt::Debug for Active {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.right)
    }
}
