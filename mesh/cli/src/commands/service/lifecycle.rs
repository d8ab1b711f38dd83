//! `start`, `stop`, `restart`, `rm` and `down`. As with Docker, each takes several names, and continues after one that fails.

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::output::OrderResult;
use crate::operations::service::lifecycle::{remove_one, restart_target, start_one, stop_one};
use crate::operations::target::{self, Known, Target};

#[derive(clap::Args, Debug)]
pub(crate) struct Names {
    /// Services, or instances such as web.2 [default: the compose project of this folder].
    #[arg(value_name = "SERVICE")]
    targets: Vec<Target>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RmArgs {
    /// Services, or instances such as web.2.
    #[arg(value_name = "SERVICE", required = true)]
    targets: Vec<Target>,
    /// Do not wait for its boards to report that it has stopped: they are gone permanently.
    #[arg(long)]
    force: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RestartArgs {
    /// Services, instances such as web.2, or containers such as shop/db [default: the compose project of this folder].
    #[arg(value_name = "SERVICE[/CONTAINER]")]
    targets: Vec<Target>,
    /// For a service with `everywhere`: the board on which it is restarted [default: this board].
    #[arg(long)]
    board: Option<String>,
}

/// Starts stopped services, and waits until they run. A job that is not stopped runs now.
///
/// # Errors
/// As for [`stop`]; or a service does not run in time.
pub(crate) async fn start(context: &Context, names: Names) -> Outcome {
    let start = async |target: &Target| context.show_result(&start_one(context, target).await?);
    each(context, target::or_project(names.targets)?, start).await
}

/// Stops services.
///
/// # Errors
/// There is no such service, this folder has no operator's key, or the master refuses.
pub(crate) async fn stop(context: &Context, names: Names) -> Outcome {
    let stop = async |target: &Target| context.show_result(&stop_one(context, target).await?);
    each(context, target::or_project(names.targets)?, stop).await
}

/// Stops services and removes them from the mesh. Returns when they are gone.
///
/// # Errors
/// As for [`stop`]; or a service is not gone after some seconds, with the reason.
pub(crate) async fn remove(context: &Context, args: RmArgs) -> Outcome {
    let remove = async |target: &Target| {
        context.show_result(&remove_one(context, target, args.force).await?)
    };
    each(context, args.targets, remove).await
}

/// As [`remove`], but a service that is gone already is not an error.
///
/// # Errors
/// As for [`remove`].
pub(crate) async fn down(context: &Context, names: Names) -> Outcome {
    let is_named = !names.targets.is_empty();
    each(context, target::or_project(names.targets)?, async |target| {
        match remove_one(context, target, false).await {
            Err(failure) if failure.code == "not-found" && !is_named => {
                context.show_result(&OrderResult::done(
                    "removed",
                    &target.instance,
                    format!("{target} is not in the mesh."),
                ))
            }
            removed => context.show_result(&removed?),
        }
    })
    .await
}

/// Restarts services or containers, one instance after the other. Each runs again before the next one ends.
///
/// # Errors
/// There is no such service, it is stopped, its board cannot be reached, or it does not run again.
pub(crate) async fn restart(context: &Context, args: RestartArgs) -> Outcome {
    each(context, target::or_project(args.targets)?, async |target| {
        restart_target(context, target, args.board.as_deref(), |result| {
            context.show_result(&result)
        })
        .await?;
        warn_of_edits(context, target, "restart", "run").await;
        Ok(())
    })
    .await
}

/// Warns if files were edited since the last `run`. With Docker, a restarted program reads the edited file. Here the
/// program reads the copy that `run` has sent. `verb` is the present command, and `remedy` is one that sends files.
pub(crate) async fn warn_of_edits(context: &Context, target: &Target, verb: &str, remedy: &str) {
    let Ok(Known { instances, .. }) = target.known(context).await else { return };
    let Some(first) = instances.first() else { return };
    let files = match &context.orders().changed_files(first.service()).await[..] {
        [] => return,
        [one] => format!("{one} has"),
        [one, others @ ..] => format!("{one} and {} more have", others.len()),
    };
    context.note(&format!(
        "warning: {files} changed since the last `{remedy}`, and `{verb}` sends no files: use `{}`",
        context.command(remedy)
    ));
}

/// Does the work for each target. The last failure is the result, and earlier ones are printed.
async fn each(
    context: &Context,
    targets: Vec<Target>,
    work: impl AsyncFn(&Target) -> Outcome,
) -> Outcome {
    let mut last: Option<Failure> = None;
    for target in &targets {
        if let Err(failure) = work(target).await
            && let Some(earlier) = last.replace(failure)
        {
            let _earlier_code = earlier.report(context.json);
        }
    }
    last.map_or(Ok(()), Err)
}
