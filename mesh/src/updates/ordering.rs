//! The steps of an installation that read a service file. The running agent does that itself, with its own parser.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hedgerow_core::words::plain::clean;

use super::tasks::{Job, StepError};
use crate::orders::{self, Orders, Progress, Run, Source, UpdateBy};

/// How soon a cancelled step ends.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

impl Job<'_> {
    /// Writes the specification of a service that runs everywhere to `to`, and takes its images in.
    pub(super) fn describe(&self, file: &Path, to: &Path) -> Result<(), StepError> {
        self.order("its service file", async |orders| orders.describe(file, to).await)
    }

    /// Does what `hedgerow run --update move FILE` does.
    pub(super) fn run_service(&self, file: PathBuf) -> Result<(), StepError> {
        let mut run = Run::new(Source::File(file));
        run.choices.update = Some(UpdateBy::Move);
        self.order("hedgerow run", async |orders| orders.run(&run).await.map(drop))
    }

    /// Does `work` until the deadline of the release, or until the step is cancelled. Warnings and the error go to the log of
    /// the package, like the output of a hook.
    fn order(
        &self,
        what: &'static str,
        work: impl AsyncFnOnce(&Orders) -> Result<(), orders::Error>,
    ) -> Result<(), StepError> {
        let agent = self.board.agent.get().expect("a step begins after the driver has answered");
        // A server that a hook has started may still write to the old file.
        let _ = fs::remove_file(self.log());
        let file = File::create_new(self.log())
            .map_err(|source| StepError::Write { path: self.log(), source })?;
        let file = Arc::new(file);
        // The step does not depend on its log.
        let log = move |line: &str| drop(writeln!(&*file, "{}", clean(line)));
        let note = log.clone();
        let orders = Orders::new(self.board.home.clone(), agent.clone(), move |progress| {
            if let Progress::Warning(line) | Progress::Note(line) = progress {
                note(line);
            }
        });
        // The timers of the agent's runtime would panic when the agent stops during the step.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            tokio::select! {
                done = work(&orders) => done.map_err(|error| StepError::Order { what, error: Box::new(error) }),
                after = self.interrupted() => Err(StepError::Interrupted { what, after }),
            }
        });
        // A registry that hangs must not hold the step up.
        runtime.shutdown_background();
        result.inspect_err(|error| log(&error.to_string()))
    }

    /// Waits until the step must end. Returns how long it has run.
    async fn interrupted(&self) -> Duration {
        let began = Instant::now();
        while began.elapsed() <= self.deadline() && !self.cancelled.load(Ordering::Relaxed) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        began.elapsed()
    }
}
