//! `pull --schedule`: a [job](crate::commands::schedule) that lets the agent of its board try newer images.

use std::time::Duration;

use hedgerow::orders::Board as _;

use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::commands::schedule::{self, Job};
use crate::commands::service::show_started;
use crate::operations::board_lookup;
use crate::operations::revisions::without_trial;
use crate::operations::scheduled::PULL;

/// Longer than the agent waits for one service.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

#[derive(clap::Args, Debug)]
pub(super) struct ScheduleArgs {
    /// Let a board do this at these times, such as "0 4 * * *", with an alert for each new image. Outside of a project, the
    /// default is all services.
    #[arg(long, value_name = "CRON", conflicts_with = "check")]
    pub(super) schedule: Option<String>,
    /// The time zone of the schedule, such as Europe/Berlin [default: that of this computer].
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    time_zone: Option<String>,
    /// The board that does it. It needs an operator's key [default: this board].
    #[arg(long, value_name = "BOARD", requires = "schedule")]
    board: Option<String>,
    /// The name of the job [default: pull-SERVICE for one service, else pull].
    #[arg(long, value_name = "NAME", requires = "schedule")]
    job: Option<ShortName>,
    /// This process is that job.
    #[arg(long, hide = true, conflicts_with_all = ["schedule", "check"])]
    pub(super) as_job: bool,
}

/// Orders the job. No service means all that the mesh has at each run.
pub(super) async fn order(
    context: &Context,
    args: &ScheduleArgs,
    services: Vec<String>,
) -> Outcome {
    let cron = args.schedule.as_deref().unwrap_or_default();
    let schedule = hedgerow::orders::schedule(cron, args.time_zone.as_deref())?;
    for name in &services {
        if let Some(why) = without_trial(&context.orders().present_revision(name).await?) {
            let message = format!("{name} gets no unattended updates, because {why}");
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
    }
    let board = match &args.board {
        Some(name) => {
            let start = context.command("start JOB");
            context.note(&format!("{name} needs an operator's key. `{start}` runs the job now."));
            board_lookup::board(context, name).await?.node
        }
        None if context.is_client() => {
            let message =
                "a client has no agent: name a board that has an operator's key with --board BOARD";
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        None => context.client().status().await?.node,
    };
    let name = match (&args.job, &services[..]) {
        (Some(name), _) => name.clone(),
        (None, [one]) => ShortName::sanitize(&format!("pull-{one}")),
        (None, _) => ShortName::sanitize("pull"),
    };
    let which = if services.is_empty() { "all services".to_owned() } else { services.join(", ") };
    let job = Job::new(context, (PULL, name.to_name()), schedule, Some(board.to_string())).await?;
    let started = job.order(context, services, &[]).await?;
    let remove = context.command(&format!("rm {name}"));
    context.note(&format!("The job {name} tries newer images of {which}, until `{remove}`."));
    show_started(context, started).await
}

/// One run of the job. A failure of one service does not stop the others.
pub(super) async fn run(context: &Context, mut services: Vec<String>) -> Outcome {
    let (client, mut failed) = (schedule::client(context)?, Vec::new());
    if services.is_empty() {
        services = context.orders().services().await?;
    }
    for name in services {
        let path = format!("/v1/jobs/pull/{}", segment(&name));
        match client.post_with_timeout::<String>(&path, Vec::new(), SERVICE_TIMEOUT).await {
            Ok(sentence) => print(&sentence)?,
            Err(failure) => {
                context.note(&format!("{name}: {}", failure.message));
                failed.push(name);
            }
        }
    }
    match &failed[..] {
        [] => Ok(()),
        _ => Err(Failure::failed(format!("not updated: {}", failed.join(", ")))),
    }
}
