//! The async runtime of a command.

use tokio::runtime::Builder;

use crate::base::exit::{Failure, Outcome};

/// One thread: the processes that `demo` starts must be children of the main thread.
pub(crate) fn block_on(work: impl Future<Output = Outcome>) -> Outcome {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| runtime_failure(&error))?.block_on(work)
}

pub(crate) fn runtime_failure(error: &std::io::Error) -> Failure {
    Failure::failed(format!("the operating system refused a thread or a timer: {error}"))
}

/// For work that blocks for a long time. A second thread keeps the connections to the boards alive.
pub(crate) fn block_on_slow(work: impl Future<Output = Outcome>) -> Outcome {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(|error| runtime_failure(&error))?.block_on(work)
}
