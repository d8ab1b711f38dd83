//! The options of `run` for jobs.

use hedgerow::orders::{ImageService, Millis};

#[derive(clap::Args, Debug)]
pub(crate) struct JobArgs {
    /// Run the image as a job: at the times of a cron expression such as "0 3 * * *", or `once`.
    #[arg(long, value_name = "WHEN", requires = "image", conflicts_with = "FileArgs")]
    schedule: Option<String>,
    /// The time zone of the schedule, such as Europe/Berlin [default: that of this computer].
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    time_zone: Option<String>,
    /// Stop a run of the job after this time, such as 30m.
    #[arg(long, value_name = "TIME", requires = "schedule")]
    timeout: Option<Millis>,
}

impl JobArgs {
    pub(super) fn apply(self, service: &mut ImageService) {
        (service.schedule, service.time_zone) = (self.schedule, self.time_zone);
        service.timeout = self.timeout;
    }
}
