//! The steps of an installation that read a service file. The running agent does that itself, with its own parser.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_core::trust::record::Name;
use hedgerow_core::words::plain::clean;
use hedgerow_core::words::shell::quoted;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::oneshot;

use super::tasks::{Job, StepError};
use crate::orders::{self, Orders, Progress, Run, UpdateBy};

/// How soon a cancelled step ends.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Job<'_> {
    /// Writes the specification of a service that runs everywhere to `to`, and imports its images.
    pub(super) fn describe(&self, file: &Path, to: &Path) -> Result<(), StepError> {
        let (file, to) = (file.to_owned(), to.to_owned());
        self.order("its service file", async move |orders| orders.describe(&file, &to).await)
    }

    /// Does what `hedgerow run --update move --set-aside FILE` does. Several instances get the release one by one.
    pub(super) fn run_service(&self, file: PathBuf) -> Result<(), StepError> {
        let goes_back = !file.starts_with(self.slots.path(self.new.slot));
        let name = self.new.release.name.clone();
        self.order("hedgerow run", async move |orders| {
            // A release that fails must not bring back the one that an operator has undone.
            if goes_back
                && orders
                    .present_revision(&name)
                    .await
                    .is_ok_and(|it| it.cause.starts_with("rollback to "))
            {
                return Ok(());
            }
            let mut run = Run::of_release(&file)?;
            (run.choices.update, run.set_aside) = (Some(UpdateBy::Move), true);
            orders.run(&run).await.map(drop)
        })
    }

    /// Does what `hedgerow rm` does, if the service exists.
    pub(super) fn remove_service(&self) -> Result<(), StepError> {
        let name = Name::capped(&self.new.release.name);
        self.order("hedgerow rm", async move |orders| match orders.find(&name).await? {
            Some(_) => match orders.remove(&name, false).await {
                // The master has the order, and finishes it when the board of the service is back.
                Err(orders::Error::Removing { .. }) => Ok(()),
                result => result.map(drop),
            },
            None => Ok(()),
        })
    }

    /// Does `work` until the deadline of the release, or until the step is cancelled. Warnings and the error go to the log of
    /// the package, like the output of a hook.
    fn order(
        &self,
        what: &'static str,
        work: impl AsyncFnOnce(&Orders) -> Result<(), orders::Error> + Send + 'static,
    ) -> Result<(), StepError> {
        let agent = self.board.agent.get().expect("a step begins after the driver has answered");
        // A server that a hook has started may still write to the old file.
        let _ = fs::remove_file(self.log());
        let file = File::create_new(self.log())
            .map_err(|source| StepError::Write { path: self.log(), source })?;
        let file = Arc::new(file);
        // The step does not depend on its log.
        let log = move |line: &str| drop(writeln!(&*file, "{}", clean(line)));
        let log_progress = log.clone();
        let orders = Orders::new(self.board.home.clone(), agent.clone(), move |progress| {
            if let Progress::Warning(line) | Progress::Note(line) = progress {
                log_progress(line);
            }
        })
        .suggesting(format!("hedgerow --home {}", quoted(&self.board.home)));
        // The timers of the agent's runtime would panic when the agent stops during the step.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ((done, result), (_is_wanted, unwanted)) = (mpsc::channel(), oneshot::channel::<()>());
        // A dedicated thread, because a file on a mount that hangs must not hold the step beyond its deadline.
        thread::Builder::new().name("hedgerow-order".to_owned()).spawn_boxed(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = unwanted => {}
                    result = work(&orders) => drop(done.send(result)),
                }
            });
            runtime.shutdown_background();
        })?;
        self.wait_for(what, &result).inspect_err(|error| log(&error.to_string()))
    }

    fn wait_for(
        &self,
        what: &'static str,
        result: &mpsc::Receiver<Result<(), orders::Error>>,
    ) -> Result<(), StepError> {
        let began = Instant::now();
        while began.elapsed() <= self.deadline() && !self.cancelled.load(Ordering::Relaxed) {
            match result.recv_timeout(POLL_INTERVAL) {
                Ok(Ok(())) => return Ok(()),
                // The cause must be in the result: after the rollback, `ps` shows the old version.
                Ok(Err(orders::Error::NotRunning { instance: Some(instance), .. })) => {
                    let why = match instance.ordinal {
                        0 => instance.why,
                        _ => format!("{}: {}", instance.instance, instance.why),
                    };
                    return Err(StepError::NotRunning { why });
                }
                Ok(Err(error)) => return Err(StepError::Order { what, error: Box::new(error) }),
                Err(RecvTimeoutError::Timeout) => {}
                // The thread has panicked, and the agent's log has the message.
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        Err(StepError::Interrupted { what, after: began.elapsed() })
    }
}
