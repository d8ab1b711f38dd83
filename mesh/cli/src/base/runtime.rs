//! The async runtime of a command.

use futures::future::LocalBoxFuture;
use tokio::runtime::Builder;

use crate::base::exit::{Failure, Outcome};

/// One thread: the processes that `demo` starts must be children of the main thread.
pub(crate) fn block_on(work: impl Future<Output = Outcome>) -> Outcome {
    run(&mut Builder::new_current_thread(), Box::pin(work))
}

pub(crate) fn runtime_failure(error: &std::io::Error) -> Failure {
    Failure::failed(format!("the operating system refused a thread or a timer: {error}"))
}

/// For work that blocks for a long time. A second thread keeps the connections to the boards alive.
pub(crate) fn block_on_slow(work: impl Future<Output = Outcome>) -> Outcome {
    run(Builder::new_multi_thread().worker_threads(1), Box::pin(work))
}

/// This function is not generic, so the scheduler is compiled once and not for each command.
fn run(builder: &mut Builder, work: LocalBoxFuture<'_, Outcome>) -> Outcome {
    let runtime = builder.enable_all().build().map_err(|error| runtime_failure(&error))?;
    runtime.block_on(work)
}
