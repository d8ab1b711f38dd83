//! `compose up` and `compose create`.

use std::time::{Duration, Instant};

use hedgerow::control::schema::{ContainerState, ContainerView};
use hedgerow::orders::{Error, Preview, Resume, Revision, Run, Source, Started};
use hedgerow_compose::ResolvedService;
use tokio::time::sleep;

use super::lifecycle::{Timeout, start_containers};
use super::project::{Live, Project, Set, in_order, usage, with_dependencies};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::OrderResult;
use crate::base::text::{print_stderr, wrap};
use crate::commands::service::data::DataArgs;
use crate::commands::service::{question, show_started};
use crate::operations::service::choices::UpdateArgs;
use crate::operations::service::lifecycle::{restart_target, stop_one};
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
    #[command(flatten)]
    timeout: Timeout,
    /// No effect: the project always has exactly the containers of its file.
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct CreateArgs {
    /// Containers that the file must have. All others are created, too.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    images: ImageArgs,
    /// No effect: the project always has exactly the containers of its file.
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

#[derive(clap::Args, Debug, Default)]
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

/// Runs `compose up`: orders the project as its files describe it, and starts the chosen containers.
pub(super) async fn up(project: &Project<'_>, args: UpArgs) -> Outcome {
    let context = project.context;
    if !args.detach && !args.wait {
        let logs = context.command("compose logs -f");
        return Err(usage(format!(
            "the containers run on boards, and outlive this command: add -d. `{logs}` follows their output"
        )));
    }
    args.timeout.explain(project);
    let (mut wanted, before) = (project.enabled(&args.names)?, project.live().await?);
    let mut run =
        describe(project, before.as_ref(), &args.images, &args.data, Some(&args.update)).await?;
    if !wanted.is_empty() {
        wanted = choose(project, before.as_ref(), &mut run, wanted, &args).await?;
    }
    let began = Instant::now();
    let started = order(project, &mut run).await?;
    // An order starts only the containers that it changes.
    if let (Some(before), Some(live)) = (before, project.live().await?)
        && !before.is_stopped()
        && live.view.job.is_none()
    {
        let (is_unchanged, kept) = (before.view.spec == live.view.spec, live.running_since(began));
        if is_unchanged && !run.kept_images.is_empty() {
            let pull = context.command("compose pull");
            context.note(&format!(
                "{} keeps its present version. For newer images, first run `{pull}`.",
                project.name()
            ));
        }
        if args.force_recreate && (is_unchanged || !kept.is_empty()) {
            context.orders().discard_layers(project.name()).await;
            restart_target(context, &project.target(), None, |_| Ok(())).await?;
        } else if !is_unchanged && !kept.is_empty() {
            context.note(&format!(
                "Unchanged, and still running: {}.",
                Vec::from_iter(kept).join(", ")
            ));
        } else if is_unchanged && !live.view.is_everywhere() {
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

/// Runs `compose create`: brings a new project into the mesh, with its images and volumes, and starts no container.
pub(super) async fn create(project: &Project<'_>, args: CreateArgs) -> Outcome {
    let (context, name) = (project.context, project.name());
    project.enabled(&args.names)?;
    let live = project.live().await?;
    let mut run = describe(project, live.as_ref(), &args.images, &args.data, None).await?;

    if live.is_some() {
        run.stopped = project.revision().await?.stopped_containers();
        if args.images.build || preview(project, &mut run).await?.0.change != "unchanged" {
            let up = context.command("compose up -d");
            let message = format!(
                "{name} exists with other settings or images, and a container that does not start could get no trial. \
                 Nothing was changed: `{up}` deploys the change"
            );
            return Err(Failure::new(Exit::Failed, "conflict", message));
        }
        let sentence = format!("{name} exists already.");
        return context.show_result(&OrderResult::done("created", name, sentence));
    }

    let (_, planned) = preview(project, &mut run).await?;
    run.stopped = in_order(&planned).into_iter().collect();
    project.check_stoppable(&planned, &run.stopped).await?;
    order(project, &mut run).await?;
    stop_one(context, &project.target()).await?;
    let sentence = format!("{name} is created. `{}` starts it.", context.command("compose start"));
    context.show_result(&OrderResult::done("created", name, sentence))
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
    // Adding a container that `stop` has stopped would change the order, which may restart all others.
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

/// Deploys the edits of files that only the `chosen` containers mount, and only for reading. Nothing is deployed if the
/// project has other changes. Returns the containers that have restarted.
pub(super) async fn deploy_edits(
    project: &Project<'_>,
    (live, present): (&Live, &Revision),
    chosen: &Set,
) -> Outcome<Set> {
    if project.context.orders().changed_files(project.name()).await.is_empty() {
        return Ok(Set::new());
    }
    let mut run =
        describe(project, Some(live), &ImageArgs::default(), &DataArgs::default(), None).await?;
    run.stopped = present.stopped_containers();
    // `up` explains why the files cannot be deployed.
    let Ok((_, planned)) = preview(project, &mut run).await else { return Ok(Set::new()) };
    if !has_only_edits_of(present, &planned, chosen) {
        return Ok(Set::new());
    }

    let began = Instant::now();
    show_started(project.context, order(project, &mut run).await?).await?;
    let kept = project.live().await?.map(|live| live.running_since(began));
    Ok(chosen - &kept.unwrap_or_default())
}

/// Whether two revisions differ only in read-only volumes of the `chosen` containers.
fn has_only_edits_of(present: &Revision, planned: &Revision, chosen: &Set) -> bool {
    let without_their_files = |revision: &Revision| {
        let (mut spec, mut all) = (revision.spec.clone(), revision.spec.containers()?);
        let mut others = Set::new();
        for container in &all.containers {
            let is_chosen = chosen.contains(&container.name);
            let mounts = container.mounts.iter().filter(|it| !is_chosen || !it.read_only);
            others.extend(mounts.filter_map(|it| it.source.volume()).map(str::to_owned));
        }
        let is_other = |key: &str| key.split('/').next().is_some_and(|it| others.contains(it));
        all.seeds.retain(|key, _| is_other(key));
        all.files.retain(|key, _| is_other(key));
        spec.later.containers = Default::default();
        Some((spec, all))
    };
    without_their_files(present) == without_their_files(planned)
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
    let mut shown = Vec::new();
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
        let awaited = live.containers.iter().filter(|it| !is_settled(it));
        let awaited = Vec::from_iter(awaited.map(|it| it.name.clone()));
        if !awaited.is_empty() && awaited != shown {
            project.context.note(&format!("Waiting for the health of {}.", awaited.join(", ")));
            shown = awaited;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
