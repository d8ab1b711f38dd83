//! `compose up` and `compose pull`.

use std::time::Duration;

use hedgerow::control::schema::{ContainerState, ContainerView};
use hedgerow::orders::{Error, Preview, Resume, Revision, Run, Source, Started};
use hedgerow_compose::ResolvedService;
use tokio::time::sleep;

use super::lifecycle::start_containers;
use super::project::{Live, Project, Set, in_order, usage, with_dependencies};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::OrderResult;
use crate::base::text::{print_stderr, wrap};
use crate::commands::service::data::DataArgs;
use crate::commands::service::{question, show_started};
use crate::operations::service::choices::UpdateArgs;
use crate::operations::service::lifecycle::restart_target;
use crate::operations::service::logs::show_last_output;
use crate::operations::service::{RecordedOptions, show_stuck};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
pub(super) struct UpArgs {
    /// Start only these containers, and those that they depend on.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// Return when the containers run. This flag or --wait is required.
    #[arg(short, long)]
    detach: bool,
    /// Return when the containers have passed their health checks.
    #[arg(long)]
    wait: bool,
    /// Create all containers again, even if nothing has changed. Their volumes stay.
    #[arg(long)]
    force_recreate: bool,
    /// Do not start the containers that the named ones depend on.
    #[arg(long)]
    no_deps: bool,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    update: UpdateArgs,
    #[command(flatten)]
    images: ImageArgs,
    /// No effect: the project always has exactly the containers of its file.
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct ImageArgs {
    /// Build each image that has `build` in the compose file, also if it exists.
    #[arg(long)]
    pub(super) build: bool,
    /// When the registry is asked for an image [default: as `pull_policy` says].
    #[arg(long, value_name = "WHEN", value_parser = ["always", "missing"])]
    pull: Option<String>,
    /// No effect: a download takes one line.
    #[arg(long, hide = true)]
    quiet_pull: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct PullArgs {
    /// Only the images of these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// Print no result.
    #[arg(short, long)]
    quiet: bool,
}

/// Runs `compose up`: orders the project as its files describe it, and starts the chosen containers.
pub(super) async fn up(project: &Project<'_>, args: UpArgs) -> Outcome {
    let context = project.context;
    if !args.detach && !args.wait {
        let logs = context.command("compose logs -f");
        return Err(usage(format!(
            "the containers run on boards, and outlive this command: add -d. `{logs}` follows their output"
        )));
    }
    let (mut wanted, before) = (project.enabled(&args.names)?, project.live().await?);
    let mut run =
        describe(project, before.as_ref(), &args.images, &args.data, Some(&args.update)).await?;
    if !wanted.is_empty() {
        wanted = choose(project, before.as_ref(), &mut run, wanted, &args).await?;
    }
    let started = order(project, &mut run).await?;
    // An order that changes nothing starts nothing.
    if let (Some(before), Some(live)) = (before, project.live().await?)
        && !before.is_stopped()
        && before.view.spec == live.view.spec
        && live.view.job.is_none()
    {
        if !run.kept_images.is_empty() {
            let pull = context.command("compose pull");
            context.note(&format!(
                "{} keeps its present version. For newer images, first run `{pull}`.",
                project.name()
            ));
        }
        if args.force_recreate {
            context.orders().discard_layers(project.name()).await;
            restart_target(context, &project.target(), None, |_| Ok(())).await?;
        } else if !live.view.is_everywhere() {
            let revision = project.revision().await?;
            let wanted =
                if wanted.is_empty() { in_order(&revision).into_iter().collect() } else { wanted };
            start_containers(project, (&live, &revision), &wanted).await?;
        }
    }
    if args.wait {
        wait_until_healthy(project).await?;
    }
    show_started(context, started).await
}

/// Lets the order leave the containers stopped that are not wanted and do not run. Returns all that must start.
async fn choose(
    project: &Project<'_>,
    live: Option<&Live>,
    run: &mut Run,
    named: Set,
    args: &UpArgs,
) -> Outcome<Set> {
    let mut started = Set::new();
    if let Some(live) = live {
        let ordered_revision = project.revision().await?;
        started = &Set::from_iter(in_order(&ordered_revision)) - &live.stopped(&ordered_revision);
        run.stopped = ordered_revision.stopped_containers();
    }
    let (previewed, planned) = preview(project, run).await?;
    let wanted = if args.no_deps { named } else { with_dependencies(&planned, &named) };
    // Adding a container that `stop` has stopped would change the order, which restarts all others.
    let keeps_order = previewed.change == "unchanged"
        && live.is_some_and(|it| !it.is_stopped())
        && !args.force_recreate
        && run.stopped.is_disjoint(&wanted);
    if !keeps_order {
        run.stopped = &(&Set::from_iter(in_order(&planned)) - &wanted) - &started;
        project.check_stoppable(&planned, &run.stopped).await?;
    }
    Ok(wanted)
}

/// The order of the files. It keeps the options of the present revision, unless the command gives them again.
pub(super) async fn describe(
    project: &Project<'_>,
    live: Option<&Live>,
    args: &ImageArgs,
    data: &DataArgs,
    update: Option<&UpdateArgs>,
) -> Outcome<Run> {
    let mut run = Run::new(Source::Compose(project.files.clone()));
    run.variables.clone_from(&project.variables);
    run.resume = Resume::Ask(always_resume);
    data.apply(&mut run, question::has_terminal(project.context));

    let mut options = match live {
        Some(_) => RecordedOptions::among(&project.revision().await?.written.options),
        None => Vec::new(),
    };
    data.record(&mut options);
    if let Some(update) = update {
        update.record(&mut options);
    }
    RecordedOptions::apply(options, &mut run)?;
    // A relative path was typed in an unknown folder. The present order has its decision.
    run.compose.state.retain(|it| it.is_absolute());
    run.compose.local.retain(|it| it.is_absolute());

    let is_kept = |it: &&ResolvedService| {
        let policy = args.pull.as_deref().or(it.pull_policy.as_deref());
        matches!(policy, None | Some("missing" | "if_not_present" | "never"))
            && !(it.has_build && args.build)
    };
    run.kept_images =
        project.file.services.iter().filter(is_kept).filter_map(|it| it.image.clone()).collect();
    run.build = args.build;
    Ok(run)
}

/// With Docker, a project finds its volumes again after any removal without -v.
fn always_resume(about: &str) -> Option<bool> {
    print_stderr(&wrap(about, 2));
    let warning = "warning: the project continues with that data, but without the options of its last `run`, such as \
                   --keep. If it had any, repeat that `run`";
    print_stderr(&wrap(warning, 2));
    Some(true)
}

/// What the order would be.
pub(super) async fn preview(project: &Project<'_>, run: &mut Run) -> Outcome<(Preview, Revision)> {
    let resume = std::mem::replace(&mut run.resume, Resume::Fresh);
    let mut preview = project.context.orders().preview(run).await?;
    run.resume = resume;
    let revision = preview.revision.take();
    Ok((preview, revision.ok_or_else(|| Failure::failed("the file describes no service"))?))
}

/// Gives the order, and waits until the service runs.
pub(super) async fn order(project: &Project<'_>, run: &mut Run) -> Outcome<Started> {
    let (context, name) = (project.context, project.name());
    let mut started = context.orders().up(name, run).await;
    if let Err(Error::Undecided(paths)) = &started
        && question::ask(context, paths, &mut run.compose)
    {
        started = context.orders().up(name, run).await;
    }
    show_last_output(context, started.as_ref().err()).await;
    show_stuck(context, started)
}

/// Waits until each container is healthy or has ended, and fails if the project is failing.
///
/// A check that never passes makes its container fail, which ends the wait.
async fn wait_until_healthy(project: &Project<'_>) -> Outcome {
    let is_settled = |it: &ContainerView| match it.state {
        ContainerState::Running => it.healthy != Some(false),
        state => matches!(state, ContainerState::Exited | ContainerState::Stopped),
    };
    while let Some(live) = project.live().await? {
        if live.view.failing {
            let message = format!("{} is not healthy: {}", project.name(), live.view.why);
            return Err(Failure::new(Exit::Failed, "not-running", message));
        }
        // An empty list would count as settled, although the containers may just not be reported yet.
        let has_answered =
            !live.containers.is_empty() || live.is_stopped() || live.view.job.is_some();
        if has_answered && live.containers.iter().all(is_settled) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Runs `compose pull`: downloads images for the next `up`, and reports which are new. Nothing restarts.
///
/// It covers the named containers, or all enabled ones if none is named, unless their `pull_policy` forbids a download.
pub(super) async fn pull(project: &Project<'_>, args: PullArgs) -> Outcome {
    let (context, name, names) = (project.context, project.name(), project.known(&args.names)?);
    let ordered_revision = match project.live().await? {
        Some(_) => Some(project.revision().await?),
        None => None,
    };
    let is_wanted = |service: &&ResolvedService| {
        // An image with `build` may exist in no registry. Only an ordered revision records where it came from, and
        // `download` uses that to skip local images. Without such a revision, the image is left out.
        (names.contains(&service.name) || names.is_empty() && service.is_enabled)
            && (!service.has_build || ordered_revision.is_some())
            && !matches!(service.pull_policy.as_deref(), Some("never" | "build"))
    };
    let tags = project.file.services.iter().filter(is_wanted).filter_map(|it| it.image.clone());
    let sentence = match &context.orders().download(name, &tags.collect()).await?[..] {
        // --quiet suppresses only the result. The download has already happened.
        _ if args.quiet => return Ok(()),
        [] => format!("{name} is up to date."),
        new => {
            let up = context.command("compose up -d");
            format!("Downloaded for the next `{up}`: {}.", new.join(", "))
        }
    };
    context.show_result(&OrderResult::done("pulled", name, sentence))
}
