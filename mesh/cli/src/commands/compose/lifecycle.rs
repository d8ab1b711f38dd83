//! `compose down`, `rm`, `stop`, `start` and `restart`.

use hedgerow::control::schema::ContainerState;
use hedgerow::orders::{Error, Revision};
use hedgerow_compose::Options;

use super::project::{Live, Project, Set, in_order, usage, with_dependencies};
use super::up::deploy_edits;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::OrderResult;
use crate::commands::service::lifecycle::warn_of_edits;
use crate::operations::service::lifecycle::{restart_target, start_one, stop_container, stop_one};
use crate::operations::service::{show_stuck, started_result};

#[derive(clap::Args, Debug)]
pub(super) struct Names {
    /// Only these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct Timeout {
    /// No effect: each container gets its `stop_grace_period`.
    #[arg(short, long, value_name = "SECONDS", allow_negative_numbers = true)]
    timeout: Option<i64>,
}

#[derive(clap::Args, Debug)]
pub(super) struct StopArgs {
    #[command(flatten)]
    pub(super) names: Names,
    #[command(flatten)]
    pub(super) timeout: Timeout,
}

#[derive(clap::Args, Debug)]
pub(super) struct RmArgs {
    #[command(flatten)]
    names: Names,
    /// Stop the containers first.
    #[arg(short, long)]
    stop: bool,
    /// No effect: this command asks no question.
    #[arg(short, long)]
    force: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct DownArgs {
    /// Only these containers, and those that depend on them.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    #[command(flatten)]
    timeout: Timeout,
    /// Also -v. Remove the project from the mesh, and set its volumes aside until `prune`.
    #[arg(long)]
    volumes: bool,
    /// No effect: a project has no orphans.
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

impl Timeout {
    /// The time is a part of the order, because boards also stop containers when no command runs.
    pub(super) fn explain(&self, project: &Project<'_>) {
        if self.timeout.is_some() {
            project.context.note(
                "warning: -t has no effect. Each container gets the `stop_grace_period` of the compose file, or else 10 s",
            );
        }
    }
}

pub(super) async fn down(project: &Project<'_>, args: DownArgs) -> Outcome {
    let (context, name) = (project.context, project.name());
    // clap gives each -v to `--verbose`. Only one after `down` means the volumes.
    let mut words = std::env::args_os().rev().take_while(|it| it != "down");
    let drops_volumes = args.volumes || words.any(|it| it.as_encoded_bytes().starts_with(b"-v"));
    if drops_volumes && !args.names.is_empty() {
        let reset = context.command(&format!("volume reset {name} VOLUME"));
        return Err(usage(format!(
            "-v would drop the volumes of all containers: name no container, or empty one volume with `{reset}`"
        )));
    }
    args.timeout.explain(project);
    if !drops_volumes {
        let names = with_dependents(project, project.known(&args.names)?).await?;
        stop(project, Names { names: names.iter().cloned().collect() }).await?;
        return discard_files(project, &names, true).await.map(drop);
    }

    let mut named = project.file.volumes.clone();
    named.retain(|it| !project.file.external_volumes.contains(it));
    // No board can tell whether the folders of a removed project have data that Docker would keep.
    if context.orders().find(name).await?.is_none() && may_write_beside(project, &named) {
        let fresh = context.command("compose up -d --fresh");
        let sentence = format!(
            "{name} is not in the mesh, and nothing was changed: it may have data outside of its named volumes. The next \
             `up` continues with any data that `rm` has set aside, and `{fresh}` begins without it."
        );
        return context.show_result(&OrderResult::done("removed", name, sentence));
    }
    match context.orders().remove_with_volumes(name, &named).await {
        Err(error @ Error::LeavesData { .. }) => {
            let message = format!(
                "{name} also has data outside of its named volumes, such as in a mounted folder. Docker would keep that, \
                 and Hedgerow can drop only all data, so nothing was changed. `{}` fetches the files. To drop all data, \
                 run `{}`, and later `{}`",
                context.command(&format!("show {name} --to DIR")),
                context.command(&format!("rm {name}")),
                context.command("compose up -d --fresh"),
            );
            return Err(Failure { message, ..error.into() });
        }
        removed => removed?,
    }
    let prune = context.command(&format!("prune {name}"));
    let sentence = format!("{name} is removed. If it had data, that is set aside until `{prune}`.");
    context.show_result(&OrderResult::done("removed", name, sentence))
}

/// Runs `compose rm`: stopped containers lose their files outside of volumes.
pub(super) async fn remove(project: &Project<'_>, args: RmArgs) -> Outcome {
    let (context, name, names) =
        (project.context, project.name(), project.known(&args.names.names)?);
    if args.stop {
        let silent = context.silent();
        stop(&project.with_context(&silent), args.names).await?;
    }
    let (word, sentence) = if discard_files(project, &names, args.stop).await? {
        ("removed", format!("The containers of {name} are removed. Its volumes are kept."))
    } else if args.stop {
        ("stopped", "The containers are stopped.".to_owned())
    } else {
        ("unchanged", "No container was removed.".to_owned())
    };
    context.show_result(&OrderResult::done(word, name, sentence))
}

/// Lets these containers, or all if none is named, begin without their files outside of volumes. A board can do that
/// only for all containers together. Returns whether it does.
async fn discard_files(project: &Project<'_>, names: &Set, has_stopped: bool) -> Outcome<bool> {
    let (context, name) = (project.context, project.name());
    let Some(live) = project.live().await? else { return Ok(false) };
    let are_all = names.is_empty()
        || in_order(&project.revision().await?).iter().all(|it| names.contains(it));
    // This board may not show a stop yet that the command has just ordered.
    if are_all && (has_stopped || live.is_stopped()) {
        context.orders().discard_layers(name).await;
        return Ok(true);
    }
    let down = context.command("compose down");
    context.note(&format!(
        "A stopped container keeps its files outside of volumes until it changes, or until `{down}` removes all containers."
    ));
    Ok(false)
}

/// These containers, and all in the present revision that depend on them.
async fn with_dependents(project: &Project<'_>, mut names: Set) -> Outcome<Set> {
    if names.is_empty() || project.context.orders().find(project.name()).await?.is_none() {
        return Ok(names);
    }
    let all = project.revision().await?.spec.containers().unwrap_or_default();
    for container in all.in_order() {
        if container.after.iter().any(|it| names.contains(&it.container)) {
            names.insert(container.name.clone());
        }
    }
    Ok(names)
}

/// Whether the file may have a writable volume besides the `named` ones, such as that of a mounted folder.
fn may_write_beside(project: &Project<'_>, named: &[String]) -> bool {
    let Ok(file) = project.parse(&Options::default()) else { return true };
    let mounts = file.containers.containers.iter().flat_map(|it| &it.mounts);
    let mut volumes = mounts.filter(|it| !it.read_only).filter_map(|it| it.source.volume());
    volumes.any(|volume| named.iter().all(|it| it != volume))
}

pub(super) async fn stop(project: &Project<'_>, Names { names }: Names) -> Outcome {
    let (context, name, names) = (project.context, project.name(), project.known(&names)?);
    let live = project.live().await?;
    // A board does not list a service with `everywhere` unless it runs it.
    if live.is_none() && !context.orders().services().await?.iter().any(|it| it == name) {
        let sentence = format!("{name} is not in the mesh.");
        return context.show_result(&OrderResult::done("stopped", name, sentence));
    }
    if !names.is_empty() {
        let (revision, live) = (project.revision().await?, live.ok_or_else(|| absent(project))?);
        let idle = &live.stopped(&revision) | &live.with_state(&[ContainerState::Exited]);
        let mut busy = in_order(&revision);
        busy.retain(|it| !idle.contains(it));
        if busy.iter().any(|it| !names.contains(it)) {
            project.check_stoppable(&revision, &names).await?;
            for container in busy.iter().rev().filter(|it| names.contains(*it)) {
                let target = project.container(container);
                stop_container(context, &target, |it| context.show_result(&it)).await?;
            }
            return Ok(());
        }
    }
    context.show_result(&stop_one(context, &project.target()).await?)
}

pub(super) async fn start(project: &Project<'_>, Names { names }: Names) -> Outcome {
    let (names, live) = (project.known(&names)?, project.live().await?);
    let (live, revision) = (live.ok_or_else(|| absent(project))?, project.revision().await?);
    check_ordered(project, &revision, &names)?;
    let wanted = with_dependencies(&revision, &or_all(project, &revision, &names));
    start_containers(project, (&live, &revision), &wanted).await?;
    warn_of_edits(project.context, &project.target(), "start", "compose up -d").await;
    Ok(())
}

pub(super) async fn restart(project: &Project<'_>, names: Names) -> Outcome {
    restart_containers(project, names).await?;
    warn_of_edits(project.context, &project.target(), "restart", "compose up -d").await;
    Ok(())
}

async fn restart_containers(project: &Project<'_>, Names { names }: Names) -> Outcome {
    let (names, live) = (project.known(&names)?, project.live().await?);
    let (live, revision) = (live.ok_or_else(|| absent(project))?, project.revision().await?);
    check_ordered(project, &revision, &names)?;
    let (chosen, mut wanted) = (or_all(project, &revision, &names), in_order(&revision));
    wanted.retain(|it| chosen.contains(it));
    if live.is_stopped() || wanted.iter().any(|it| revision.stopped_containers().contains(it)) {
        return start_containers(project, (&live, &revision), &chosen).await;
    }
    let (context, restarted) =
        (project.context, deploy_edits(project, (&live, &revision), &chosen).await?);
    wanted.retain(|it| !restarted.contains(it));
    if names.is_empty() && restarted.is_empty() {
        return restart_target(context, &project.target(), None, |it| context.show_result(&it))
            .await;
    }
    restart_each(project, wanted.iter()).await
}

/// Starts those of the `wanted` containers that do not run. The others stay as they are, unless the order must change.
pub(super) async fn start_containers(
    project: &Project<'_>,
    (live, revision): (&Live, &Revision),
    wanted: &Set,
) -> Outcome {
    let (context, ordered) = (project.context, revision.stopped_containers());
    if !live.is_stopped() && ordered.is_disjoint(wanted) {
        let idle = &live.stopped(revision) | &live.with_state(&[ContainerState::Exited]);
        let all = in_order(revision);
        return restart_each(
            project,
            all.iter().filter(|it| wanted.contains(*it) && idle.contains(*it)),
        )
        .await;
    }
    let stopped = &live.stopped(revision) - wanted;
    if stopped.is_empty() && ordered.is_empty() {
        return context.show_result(&start_one(context, &project.target()).await?);
    }
    project.check_stoppable(revision, &stopped).await?;
    let started = context.orders().start_without(project.name(), &stopped).await;
    context.show_result(&started_result(context, &show_stuck(context, started)?))
}

async fn restart_each(project: &Project<'_>, names: impl Iterator<Item = &String>) -> Outcome {
    let context = project.context;
    for name in names {
        restart_target(context, &project.container(name), None, |it| context.show_result(&it))
            .await?;
    }
    Ok(())
}

/// These containers, or else all. One that only a one-off command has brought in still needs its profile.
fn or_all(project: &Project<'_>, revision: &Revision, names: &Set) -> Set {
    if !names.is_empty() {
        return names.clone();
    }
    let disabled = project.file.services.iter().filter(|it| !it.is_enabled);
    let left_out =
        &disabled.map(|it| it.name.clone()).collect::<Set>() & &revision.stopped_containers();
    &Set::from_iter(in_order(revision)) - &left_out
}

fn check_ordered(project: &Project<'_>, revision: &Revision, names: &Set) -> Outcome {
    let all = in_order(revision);
    let Some(new) = names.iter().find(|it| !all.contains(it)) else { return Ok(()) };
    let up = project.context.command("compose up -d");
    let message = format!("{} has no container `{new}` yet: `{up}` creates it", project.name());
    Err(Failure::new(Exit::NotFound, "not-found", message))
}

fn absent(project: &Project<'_>) -> Failure {
    let up = project.context.command("compose up -d");
    let message = format!("{} has no containers here: `{up}` creates them", project.name());
    Failure::new(Exit::NotFound, "not-found", message)
}
