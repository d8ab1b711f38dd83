//! Puts the state of a service into its folder, before the service starts.

use hedgerow_copies::folder::links;
use hedgerow_copies::progress::Phase;
use hedgerow_copies::queue::{Queue, StoreWorkers};
use hedgerow_copies::worker::StoreWorker;
use hedgerow_copies::worker::start::Begun;
use hedgerow_copies::worker::undo::{self, NextVersion};
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Begin, Report};
use hedgerow_shim::owner::Owner;

use super::backend::{Job, NotRun};
use super::error::StartError;
use super::ownership;
use super::worker::Thread;

/// The state with which a run begins.
pub(super) enum State {
    /// The node has chosen the state. The stores must not stay open while a service runs, so the start consumes this
    /// value.
    Chosen {
        stores: StoreWorkers,
        epoch: Epoch,
        begin: Begin,
        #[cfg_attr(
            not(feature = "containers"),
            expect(dead_code, reason = "only containers need it")
        )]
        taken_over: bool,
        replays_log: bool,
        continues_folder: bool,
        version: NextVersion,
    },
    /// The state is in the folder already, and no store knows about the run.
    InPlace,
}

impl State {
    /// The queue to the store of the service.
    pub(super) fn queue(&self, job: &Job) -> Result<Queue, StartError> {
        match self {
            Self::Chosen { stores, .. } => Ok(stores.of(&job.instance)?),
            Self::InPlace => Err(StartError::NoStore),
        }
    }

    /// Unwraps something that the start needs. If this board lacks it after a takeover, the log is replayed anyway: only
    /// then can another board get the state (rule `base-lacks-the-tail`).
    pub(super) fn needs<T>(
        self,
        thread: &Thread,
        job: &Job,
        found: Result<T, impl Into<NotRun>>,
    ) -> Result<(Self, T), NotRun> {
        let error: NotRun = match found {
            Ok(found) => return Ok((self, found)),
            Err(error) => error.into(),
        };

        let replays = matches!(self, Self::Chosen { begin: Begin::From(_), replays_log: true, .. });
        if replays && job.spec.later.log.is_some() && matches!(error, NotRun::Failed(_)) {
            self.prepare(thread, job, None, || ())?;
        }
        Err(error)
    }

    /// Gives the folder to a version that continues with the frozen processes of its predecessor.
    #[cfg(feature = "containers")]
    pub(super) fn prepare_running(&self, job: &Job) -> Result<(), StartError> {
        let &Self::Chosen { epoch, begin: Begin::GoOn { .. }, version, .. } = self else {
            // Only a service without a state begins in another way here.
            return if job.spec.state.is_none() { Ok(()) } else { Err(StartError::NoStore) };
        };
        let state = job.spec.state.as_deref().unwrap_or_default().to_owned();
        let is_guarded = links::is_served(&job.folder);
        let work = move |worker: &mut StoreWorker| {
            let _meter = worker.site.meter(Phase::Prepare);
            undo::begin_in_running(worker, epoch, version)?;
            worker.storage.before_run(&state, is_guarded);
            Ok(())
        };
        self.queue(job)?.wait(work)?.map_err(StartError::NotSaved)
    }

    /// Prepares the folder of the service, puts the state in it, and gives both to the owner. `then` is called before any
    /// capture can see the folder.
    pub(super) fn prepare(
        self,
        thread: &Thread,
        job: &Job,
        owner: Option<Owner>,
        then: impl FnOnce() + Send + 'static,
    ) -> Result<(), NotRun> {
        let folder = job.folder.clone();
        ownership::make(&folder, owner.as_ref())?;

        let Some(state) = job.spec.state.as_ref().map(ToString::to_string) else {
            // A later version may have a state.
            if matches!(self, Self::Chosen { .. })
                && let Err(error) = links::starts(&folder, None)
            {
                tracing::warn!(%error, "cannot record the start of {}", job.instance);
            }
            return Ok(());
        };
        let Self::Chosen { epoch, begin, replays_log, continues_folder, version, .. } = self else {
            return Ok(ownership::hand_over(&folder, &state, owner.as_ref())?);
        };

        let has_log = job.spec.later.log.is_some();
        let is_guarded = super::write_log::is_on(job);
        // This runs on the store's thread, so that the folder is not captured while it is being prepared.
        let work = move |worker: &mut StoreWorker| {
            let _meter = worker.site.meter(Phase::Prepare);
            (worker.replays_log, worker.continues_folder) = (replays_log, continues_folder);
            let begun = undo::begin(worker, (&folder, &state), (epoch, begin), version);
            (worker.replays_log, worker.continues_folder) = (false, false);
            let begun = begun.and_then(|begun| match begun {
                Begun::Ready => worker.leave_image(&state).map(|()| begun),
                _ => Ok(begun),
            });
            then();

            match begun? {
                Begun::Ready => {
                    if has_log {
                        worker.storage.create()?;
                    }
                    worker.storage.before_run(&state, is_guarded);
                    links::starts(&folder, Some(&state))?;
                    Ok(ownership::hand_over(&folder, &state, owner.as_ref())?)
                }
                Begun::Lost => Err(NotRun::Lost),
                Begun::Missing(why) => Err(NotRun::Missing(why)),
            }
        };

        let queue = self.queue(job)?;
        drop(self);
        queue.wait(work)??;
        if has_log && replays_log {
            thread.report(Report::Replayed { epoch });
        }
        Ok(())
    }
}
