//! What a job needs beyond a service: its due times, and the variables and copies of a run.

pub(super) mod reads;

use std::collections::BTreeMap;
use std::thread;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::service::job::{Question, Turn};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{ServiceSpec, is_service_name};
use hedgerow_core::trust::effective_time::BUILD_UNIX;
use hedgerow_core::trust::record::Name;
use hedgerow_shim::instance::JOB_VARIABLES;
use hedgerow_shim::{instance, wire};
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::threads::SpawnThread as _;

use self::reads::Reader;
use super::Workloads;
use super::backend::{Backend, Job, NotRun, Run};
use super::calendar::Calendar;
use super::error::StartError;
use super::state::State;
use super::worker::{Thread, exit_of};

/// The suffix of the variable with the number of a run.
const NUMBER: &str = "RUN";

impl Workloads {
    /// Lets jobs read the data of other services.
    pub(crate) fn read_through(&mut self, reader: Reader) {
        self.reader = Some(reader);
    }

    /// Reports the due times of a job. The node repeats a request that is lost.
    pub(crate) fn report_due_times(&self, instance: Instance, question: Question) {
        let workers = self.workers();
        // The time zone is a file on a disk that may hang.
        let _ = thread::Builder::new().name("hedgerow-due".to_owned()).spawn_boxed(move || {
            let answer = Calendar::answer(&question).map_err(|why| why.to_string());
            workers.report(&instance, Report::DueTimes { question, answer });
        });
    }

    /// Reports how the last run of a job has ended, in case that the agent before this one has not seen it.
    pub(super) fn report_last_run(&self, config: &instance::Instance, ended: &wire::Exit) {
        let number =
            config.env.get(&format!("{JOB_VARIABLES}{NUMBER}")).and_then(|it| it.parse().ok());
        let Some(number) = number.filter(|_| is_service_name(&config.service)) else { return };
        let instance = Instance { service: Name::capped(&config.service), ordinal: config.ordinal };
        let (exit, at) = (exit_of(&ended.how, ended.cause), ended.at_unix_ms / 1000);
        self.workers
            .report(&instance, Report::Ran { epoch: Epoch(config.epoch), number, exit, at });
    }
}

/// Fails if this board could not compute the due times of a job.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), StartError> {
    match calendar_of(spec)? {
        Some(_) if unix_now() < BUILD_UNIX => Err(StartError::NoClock),
        _ => Ok(()),
    }
}

/// One start of a job.
pub(super) struct JobStart {
    /// The run to execute. None: the job is only prepared.
    pub(super) turn: Option<Turn>,
    pub(super) reader: Option<Reader>,
    pub(super) tasks: tokio::runtime::Handle,
}

/// Prepares a job, or runs it once.
pub(super) fn run(
    backend: &dyn Backend,
    thread: &Thread,
    (mut job, run): (Job, &Run),
    JobStart { turn, reader, tasks }: JobStart,
    state: State,
) -> Result<Exit, NotRun> {
    let Some(turn) = turn else {
        reads::remove(&job);
        backend.prepare_job(thread, &job, state)?;
        return Ok(if thread.was_stopped() { Exit::Stopped } else { Exit::Code { code: 0 } });
    };
    job.variables = variables(calendar_of(&job.spec)?.as_ref(), turn);
    let ended = match reads::fetch(reader.as_ref(), (thread, &tasks), &job) {
        Ok(true) => backend.run(thread, &job, run, state),
        Ok(false) => Ok(Exit::Stopped),
        Err(why) => Err(why.into()),
    };
    reads::remove(&job);
    ended
}

fn calendar_of(spec: &ServiceSpec) -> Result<Option<Calendar>, StartError> {
    let schedule = spec.later.job.as_ref().and_then(|job| job.schedule.as_ref());
    Ok(schedule.map(Calendar::of).transpose()?)
}

fn variables(calendar: Option<&Calendar>, turn: Turn) -> BTreeMap<String, String> {
    let all = [
        ("DUE", Calendar::text(calendar, turn.due)),
        ("DUE_UNIX", turn.due.to_string()),
        (NUMBER, turn.number.to_string()),
    ];
    all.map(|(name, value)| (format!("{JOB_VARIABLES}{name}"), value)).into()
}
