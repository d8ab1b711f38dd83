//! Brings the data of an instance to the disk that its specification names, before a start or a check.

use hedgerow_copies::layout::LogFolder;
use hedgerow_copies::queue::StoreWorkers;

use super::backend::{Job, NotRun};
use super::drills::Drills;
use super::error::StartError;

/// Returns the folder of the write log. `missing` says why the disk was missing when the node ordered this start. The
/// stores must not stay open while a service runs, so they are consumed. Blocks.
#[expect(clippy::needless_pass_by_value, reason = "see above")]
pub(super) fn before_start(
    stores: StoreWorkers,
    job: &mut Job,
    missing: Option<String>,
) -> Result<LogFolder, NotRun> {
    if let Some(why) = missing {
        return Err(NotRun::Missing(why));
    }
    stores.place_for_start(&job.instance, job.spec.disk()).map_err(StartError::Disk)?;

    job.folder = stores.service_folder(&job.instance);
    Ok(stores.log_folder(&job.instance))
}

/// Only a standby moves its data now. Any other board checks that it could. Blocks.
pub(super) fn before_check(
    stores: &StoreWorkers,
    mut job: Job,
    may_move: bool,
    drills: &Drills,
) -> Result<Job, StartError> {
    let (instance, disk) = (&job.instance, job.spec.disk());
    if !may_move {
        stores.check_place(instance, disk)?;
        return Ok(job);
    }

    if !stores.is_placed(instance, disk) {
        drills.cancel();
    }
    stores.place(instance, disk)?;
    job.folder = stores.service_folder(instance);
    Ok(job)
}
