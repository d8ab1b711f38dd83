//! `compose run`: a command in a new container.
//!
//! That container is a part of the service, so that its writes have the lease and reach the standby. A project that is
//! down therefore runs meanwhile, with all containers stopped that the command does not depend on.

use std::time::Duration;

use hedgerow::control::schema::{ContainerState, ContainerView, ServiceState};
use hedgerow::net::remote::ExecDetails;
use hedgerow::orders::{Revision, Run};
use tokio::time::{Instant, sleep, timeout};

use super::lifecycle::start_containers;
use super::project::{Live, Project, Set, in_order, usage, with_dependencies};
use super::up::{self, ImageArgs};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::commands::exec::{self, ProgramArgs, Signals};
use crate::commands::service::data::DataArgs;
use crate::operations::service::lifecycle::stop_one;

/// How long an interrupted command looks for its order, which the boards may still be preparing.
const ORDER_DELAY_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub(super) struct RunArgs {
    /// Remove the container afterwards. Hedgerow always does.
    #[arg(long)]
    rm: bool,
    /// Do not start the containers that it depends on.
    #[arg(long)]
    no_deps: bool,
    /// Replace the entry point of the image.
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    #[command(flatten)]
    program: ProgramArgs,
    #[command(flatten)]
    images: ImageArgs,
    /// The container whose settings it gets, and then a command that replaces the one of the file.
    #[arg(required = true, trailing_var_arg = true, value_name = "CONTAINER")]
    words: Vec<String>,
}

/// Ends this process with the exit code of the command.
pub(super) async fn run(project: &Project<'_>, args: RunArgs) -> Outcome {
    let (name, mut details) = args.details()?;
    let own = project.enabled(std::slice::from_ref(name))?;
    project.check_boards().await?;
    if !args.rm {
        project.context.note("The container is removed afterwards, as with --rm.");
    }
    let live = project.live().await?;
    let mut run =
        up::describe(project, live.as_ref(), &args.images, &DataArgs::default(), None).await?;
    run.one_off = Some(name.clone());
    let running = match live.filter(|it| !it.is_stopped()) {
        Some(live) => Some((live, project.revision().await?)),
        None => None,
    };
    run.stopped = running.iter().flat_map(|(_, it)| it.stopped_containers()).collect();
    let (preview, planned) = up::preview(project, &mut run).await?;
    let keeps_memory = |it: &Revision| it.spec.containers().is_some_and(|all| all.memory);
    if keeps_memory(&planned) || running.as_ref().is_some_and(|(_, it)| keeps_memory(it)) {
        let exec = project.context.command("compose exec");
        return Err(usage(format!(
            "{} has `keep: memory`, which cannot copy a one-off container: use `{exec}`",
            project.name()
        )));
    }
    let needed = if args.no_deps { Set::new() } else { &with_dependencies(&planned, &own) - &own };
    let code = match &running {
        Some((live, present)) if !ends_soon(live, present) => {
            check_unchanged(project, name, (present, &planned), args.images.build)?;
            if preview.change == "changed" {
                let up = project.context.command("compose up -d");
                project.context.note(&format!(
                    "warning: the command sees the mounted files and the other containers of the last `{up}`"
                ));
            }
            // As with Docker, a dependency that has done its work is not repeated for each command.
            let needed = &needed - &live.with_state(&[ContainerState::Exited]);
            start_containers(project, (live, present), &needed).await?;
            exec::in_service(project.context, &project.container(name), &mut details).await?
        }
        _ => {
            run.stopped = &Set::from_iter(in_order(&planned)) - &needed;
            project.check_stoppable(&planned, &run.stopped).await?;
            let before = running.as_ref().map(|(live, present)| live.stopped(present));
            alone(project, (&mut run, needed.is_empty()), before, (name, &mut details)).await?
        }
    };
    std::process::exit(code.into())
}

/// Orders the project for the command alone. `before` are the stopped containers of a project that was not down.
async fn alone(
    project: &Project<'_>,
    (run, starts_nothing): (&mut Run, bool),
    before: Option<Set>,
    (name, details): (&str, &mut ExecDetails),
) -> Outcome<u8> {
    let context = project.context;
    if before.is_some() {
        context
            .note(&format!("{} keeps failing, so it is stopped for this command.", project.name()));
    }
    let earlier = running_revision(project).await?.map(|it| it.digest);
    // From here on, a signal must not skip the cleanup.
    let mut signals = Signals::catch()?;
    let ordered = tokio::select! {
        started = Box::pin(up::order(project, run)) => started.map(|_| None),
        number = signals.next() => Ok(Some(number)),
    };
    // An order that has failed or was interrupted may have been given, too.
    let is_given = matches!(ordered, Ok(None));
    let is_own = |it: &Revision| {
        it.stopped_containers() == run.stopped && (is_given || earlier != Some(it.digest))
    };
    let wait = if matches!(ordered, Ok(Some(_))) { ORDER_DELAY_MAX } else { Duration::ZERO };
    let own = wait_for_revision(project, is_own, wait).await;
    let late = timeout(Duration::ZERO, signals.next()).await.ok();
    let code = match ordered.map(|signal| signal.or(late)) {
        Ok(None) => exec::in_service(context, &project.container(name), details).await,
        Ok(Some(number)) => Ok(128 + number),
        Err(failure) => Err(failure),
    };
    if let Some(own) = own? {
        clean_up(project, &own, before, starts_nothing).await?;
    }
    code
}

/// None: no such revision runs after that time.
async fn wait_for_revision(
    project: &Project<'_>,
    is_wanted: impl Fn(&Revision) -> bool,
    time: Duration,
) -> Outcome<Option<Revision>> {
    let deadline = Instant::now() + time;
    loop {
        let found = running_revision(project).await.map(|it| it.filter(&is_wanted));
        if matches!(found, Ok(Some(_))) || Instant::now() >= deadline {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// None: the project is down.
async fn running_revision(project: &Project<'_>) -> Outcome<Option<Revision>> {
    match project.live().await? {
        Some(live) if !live.is_stopped() => project.revision().await.map(Some),
        _ => Ok(None),
    }
}

/// Undoes the order `own` of the command, unless someone else has replaced it meanwhile.
async fn clean_up(
    project: &Project<'_>,
    own: &Revision,
    before: Option<Set>,
    starts_nothing: bool,
) -> Outcome {
    let context = project.context;
    if running_revision(project).await?.is_none_or(|it| it.digest != own.digest) {
        return Ok(());
    }
    match before {
        Some(stopped) => {
            let stopped = &stopped | &own.on_demand_containers();
            // The project may fail as before, which says nothing about the command.
            if let Err(error) = context.orders().start_without(project.name(), &stopped).await {
                context.note(&format!("warning: {error}"));
            }
        }
        None if starts_nothing => drop(stop_one(context, &project.target()).await?),
        // As with Docker, the dependencies keep running.
        None => {}
    }
    Ok(())
}

/// Whether failures will end the whole service, and the command with it.
fn ends_soon(live: &Live, revision: &Revision) -> bool {
    let all = revision.spec.containers().unwrap_or_default().containers;
    let is_needed = |name: &str| all.iter().flat_map(|it| &it.after).any(|it| it.container == name);
    let fails = |it: &ContainerView| {
        it.failing && matches!(it.state, ContainerState::Restarting | ContainerState::Running)
    };
    let none_works =
        live.containers.iter().all(|it| it.state != ContainerState::Running || fails(it));
    match live.view.service_state() {
        // With a stopped container, no failure ends the service.
        ServiceState::Running if !live.stopped(revision).is_empty() => false,
        ServiceState::Running => {
            live.containers.iter().any(|it| fails(it) && (none_works || is_needed(&it.name)))
                || live.view.failing && none_works
        }
        _ => live.view.failing,
    }
}

/// Docker would use the present file and image, but a running service has only those of its order.
fn check_unchanged(
    project: &Project<'_>,
    name: &str,
    (present, planned): (&Revision, &Revision),
    builds: bool,
) -> Outcome {
    let find =
        |it: &Revision| it.spec.containers()?.containers.into_iter().find(|it| it.name == name);
    if !builds && find(present) == find(planned) {
        return Ok(());
    }
    let [up, stop] = ["compose up -d", "compose stop"].map(|it| project.context.command(it));
    let message = format!(
        "the command needs other settings or another image for `{name}` than {} runs with. Apply them with `{up}`, or \
         run `{stop}` first",
        project.name()
    );
    Err(Failure::new(Exit::Failed, "conflict", message))
}

impl RunArgs {
    /// The container, and what runs in its copy.
    fn details(&self) -> Outcome<(&String, ExecDetails)> {
        let (name, command) = self.words.split_first().ok_or_else(|| usage("name a container"))?;
        // clap has given the -v before it to `--verbose`.
        if name.contains([':', '/']) {
            return Err(usage(
                "the container gets only the mounts of its file: pipe the data in, or use `hedgerow cp`",
            ));
        }
        if self.entrypoint.as_ref().is_some_and(|it| it.contains(['"', '\'', '\\'])) {
            return Err(usage(
                "--entrypoint takes no quotes: write its arguments after the container",
            ));
        }
        let mut details = self.program.details(command, true, false)?;
        details.one_off = true;
        details.entrypoint =
            self.entrypoint.as_ref().map(|it| it.split_whitespace().map(str::to_owned).collect());
        Ok((name, details))
    }
}
