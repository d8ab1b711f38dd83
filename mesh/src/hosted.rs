//! The interface of a service that runs inside a program. The author implements [`Hosted`] and gets an
//! [`Active`], a [`Checkpoint`] and a [`Restored`].
//!
//! The lease behind it is an implementation of [`Right`]: by the node on a real board, and by netsim in a
//! test.

mod active;
mod state;
mod tasks;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub use active::{Active, Lease, Right};
pub use hedgerow_core::interface::commit::CommitError;
pub use state::{Checkpoint, Restored, StateError};
#[cfg(feature = "net")]
pub(crate) use state::{FOLDER, VERSION, VERSION_BYTES_MAX, parse_version};
pub use tasks::perform;

/// The program of a hosted service, as its specification names it.
#[cfg(feature = "net")]
pub(crate) const COMMAND: &str = hedgerow_core::service::spec::HOSTED_COMMAND;

/// A future on the heap.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// Any error of a hosted service. Every error type converts into it, also that of `anyhow`.
pub type Fault = Box<dyn std::error::Error + Send + Sync>;

/// A service that runs inside this program, on one board of the mesh at a time.
///
/// On a board, Hedgerow first calls [`restore`](Self::restore) with the newest state. Then it polls [`run`](Self::run)
/// while the board has a lease, and calls [`checkpoint`](Self::checkpoint) repeatedly meanwhile. When the board dies, the
/// standby does the same with the newest state that it holds.
///
/// ```
/// use std::sync::Arc;
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// use hedgerow::hosted::{Active, BoxFuture, Checkpoint, Fault, Hosted, Restored};
///
/// /// Counts its own starts, on all boards together.
/// struct Starts(AtomicU64);
///
/// impl Hosted for Starts {
///     fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
///         Ok(out.put_value("starts", &self.0.load(Ordering::SeqCst))?)
///     }
///
///     fn restore(from: &Restored) -> Result<Self, Fault> {
///         Ok(Self(AtomicU64::new(from.value("starts")?)))
///     }
///
///     fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
///         Box::pin(async move {
///             self.0.fetch_add(1, Ordering::SeqCst);
///             ctx.commit().await?; // a second board has the new number on its disk
///             ctx.fenced().await;
///             Ok(())
///         })
///     }
/// }
/// ```
pub trait Hosted: Send + Sync + 'static {
    /// Writes everything that [`restore`](Self::restore) needs. It is called while `run` works, on a thread
    /// that may block. All values must be of the same moment, so hold a lock while you copy them. Do not wait
    /// for a lock that `run` holds across an `.await`: before a planned move `run` is paused, and would never
    /// release it.
    ///
    /// # Errors
    /// The checkpoint is discarded, and Hedgerow tries again later.
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault>;

    /// Creates the service from a checkpoint. Another board or another release of this program may have
    /// written it; see [`Checkpoint::set_version`]. Called on a thread that may block. Leave it out if you give
    /// [`host_with`](crate::mesh::ServiceBuilder::host_with) a function for this.
    ///
    /// # Errors
    /// The service does not start on this board. After three errors Hedgerow tries another board.
    fn restore(from: &Restored) -> Result<Self, Fault>
    where
        Self: Sized,
    {
        let _ = from;
        Err("this service has no `restore`: implement it, or host the service with `host_with`"
            .into())
    }

    /// Does the work until [`Active::fenced`] resolves, and must return soon after that. It is polled on the
    /// tokio runtime that the node was started on.
    ///
    /// Hedgerow stops this future and the tasks of [`Active::spawn`]. If the service starts other tasks or threads,
    /// they must end together with it.
    ///
    /// # Errors
    /// Hedgerow starts the service again, after some errors on another board.
    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>>;
}
