//! `compose ps` and `compose config`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hedgerow::control::schema::{
    ContainerState, ContainerView, Detail, InstanceView, ServiceState,
};
use hedgerow::orders::Revision;
use hedgerow_compose::Options;
use hedgerow_core::service::containers::Container;
use serde::Serialize;
use tokio::time::sleep;

use super::project::{Project, Set};
use crate::base::context::print;
use crate::base::exit::{Failure, Outcome};
use crate::base::text::Table;
use crate::commands::service::ps::condition;

const TAKEOVER_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(clap::Args, Debug)]
pub(super) struct PsArgs {
    /// Only these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// Also list those that do not run.
    #[arg(short, long)]
    all: bool,
    /// Only those in this state. May be repeated.
    #[arg(long, value_parser = ["created", "running", "restarting", "exited"])]
    status: Vec<String>,
    /// Print only their keys in the file.
    #[arg(long)]
    services: bool,
    /// Print only the names that other commands of Hedgerow take.
    #[arg(short, long)]
    quiet: bool,
    /// With `json`, each line is one object, as with Docker.
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
}

#[derive(clap::Args, Debug)]
#[group(multiple = false)]
pub(super) struct ConfigArgs {
    /// Only check the files.
    #[arg(short, long)]
    quiet: bool,
    /// Print the names of the containers.
    #[arg(long)]
    services: bool,
    /// Print the names of the volumes.
    #[arg(long)]
    volumes: bool,
    /// Print the names of the images.
    #[arg(long)]
    images: bool,
    /// Print the names of the profiles.
    #[arg(long)]
    profiles: bool,
}

/// A container, with Docker's names for its fields.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    name: String,
    project: String,
    service: String,
    image: String,
    state: &'static str,
    status: String,
    health: &'static str,
    exit_code: u8,
    board: String,
    ports: String,
}

pub(super) async fn ps(project: &Project<'_>, args: PsArgs) -> Outcome {
    let (names, mut rows) = (project.known(&args.names)?, rows(project).await?);
    rows.retain(|it| names.is_empty() || names.contains(&it.service));
    rows.retain(|it| match &args.status[..] {
        [] => args.all || !matches!(it.state, "created" | "exited"),
        states => states.iter().any(|state| state == it.state),
    });
    if args.services {
        return list(project, rows.into_iter().map(|it| it.service).collect());
    }
    if args.quiet {
        return list(project, rows.into_iter().map(|it| it.name).collect());
    }
    if args.format.as_deref() == Some("json") {
        return rows.iter().try_for_each(|it| print(&serde_json::json!(it).to_string()));
    }
    project.context.show(&rows, |rows| {
        let mut table = Table::new(&["NAME", "IMAGE", "SERVICE", "BOARD", "STATUS", "PORTS"]);
        for Row { name, image, service, board, status, ports, .. } in rows {
            table.row([name, image, service, board, status, ports].map(String::clone).into());
        }
        table.render()
    })
}

async fn rows(project: &Project<'_>) -> Outcome<Vec<Row>> {
    let Some(live) = project.live().await? else { return Ok(Vec::new()) };
    let ((instances, mut details), mut rows) = (listed(project).await?, Vec::new());
    // Only operators and the boards of the service may read the revision.
    let revisions = project.context.orders().revisions_for_logs(project.name()).await;
    let present = revisions.unwrap_or_default().into_iter().find(|it| it.is_present);
    let left_stopped = present.as_ref().map(Revision::stopped_containers).unwrap_or_default();
    let ordered = present.and_then(|it| it.spec.containers()).unwrap_or_default();
    for view in instances {
        let mut containers = match details.remove(&view.instance) {
            Some(detail) => detail.containers,
            None if live.is_stopped() || view.job.is_some() => stopped(project).await?,
            None => {
                let (name, board) = (&view.instance, &view.active);
                let why = project.context.command(&format!("why {name}"));
                let message =
                    format!("{board} does not list the containers of {name}; `{why}` says more");
                return Err(Failure::failed(message));
            }
        };
        mark_restarting(&view, &mut containers, &left_stopped);
        rows.extend(containers.into_iter().map(|it| Row {
            name: format!("{}/{}", view.instance, it.name),
            project: project.name().to_owned(),
            state: match it.state {
                ContainerState::Waiting => "created",
                ContainerState::Restarting => "restarting",
                ContainerState::Exited | ContainerState::Stopped => "exited",
                // An unknown one is frozen for a copy.
                _ => "running",
            },
            status: condition(&it),
            health: it.healthy.map_or("", |it| if it { "healthy" } else { "starting" }),
            exit_code: it.exit_code.unwrap_or(0),
            board: view.active.clone(),
            ports: ports(&view, ordered.containers.iter().find(|of| of.name == it.name)),
            service: it.name,
            image: it.image,
        }));
    }
    Ok(rows)
}

/// Between two starts of a service that fails, its board lists each container as stopped.
fn mark_restarting(view: &InstanceView, all: &mut [ContainerView], left_stopped: &Set) {
    if view.failing && view.job.is_none() && view.service_state() == ServiceState::Starting {
        for it in all {
            if it.state == ContainerState::Stopped && !left_stopped.contains(&it.name) {
                it.state = ContainerState::Restarting;
            }
        }
    }
}

/// The instances, and the containers that their present boards report. It waits for a takeover that is in progress.
async fn listed(project: &Project<'_>) -> Outcome<(Vec<InstanceView>, BTreeMap<String, Detail>)> {
    let (orders, deadline) = (project.context.orders(), Instant::now() + TAKEOVER_WAIT);
    let is_idle = |it: &InstanceView| {
        matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
    };
    loop {
        let before = orders.instances_of(project.name()).await?;
        let mut details =
            if before.iter().all(is_idle) { BTreeMap::new() } else { project.details().await };
        let all = orders.instances_of(project.name()).await?;
        for it in &all {
            if !before.iter().any(|old| (&old.instance, &old.active) == (&it.instance, &it.active))
            {
                details.remove(&it.instance);
            }
        }
        let is_known = |it: &InstanceView| {
            is_idle(it) || it.job.is_some() || details.contains_key(&it.instance)
        };
        if all.iter().all(is_known) || Instant::now() >= deadline {
            return Ok((all, details));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The published ports of a container, as `8080->80`.
fn ports(view: &InstanceView, container: Option<&Container>) -> String {
    let published = view.published.iter().chain(&view.bound).filter_map(|it| it.split_once('='));
    let inside = container
        .map(|it| [it.ports.clone(), it.options().bound_ports].concat())
        .unwrap_or_default();
    let pairs = published.filter_map(|(name, outside)| {
        Some(format!("{outside}->{}", inside.iter().find(|it| it.name == name)?.number))
    });
    Vec::from_iter(pairs).join(", ")
}

/// The containers of a project that does not run.
async fn stopped(project: &Project<'_>) -> Outcome<Vec<ContainerView>> {
    let all = project.revision().await?.spec.containers().unwrap_or_default().containers;
    let views = all.into_iter().map(|container| {
        let mut it = ContainerView::default();
        (it.name, it.image, it.state) =
            (container.name, container.image.name, ContainerState::Stopped);
        it
    });
    Ok(views.collect())
}

pub(super) fn config(project: &Project<'_>, args: &ConfigArgs) -> Outcome {
    let (file, compose) = (&project.file, project.parse(&Options::default())?);
    compose.warnings.iter().for_each(|it| project.context.note(&format!("warning: {it}")));
    let containers = compose.containers.containers.into_iter();
    let names = match args {
        ConfigArgs { quiet: true, .. } => return Ok(()),
        ConfigArgs { services: true, .. } => containers.map(|it| it.name).collect(),
        ConfigArgs { images: true, .. } => containers.map(|it| it.image.name).collect(),
        ConfigArgs { volumes: true, .. } => file.volumes.iter().cloned().collect(),
        ConfigArgs { profiles: true, .. } => {
            file.services.iter().flat_map(|it| it.profiles.clone()).collect()
        }
        _ => return project.context.show(&file.yaml, String::clone),
    };
    list(project, names)
}

/// Prints one name on each line, and no line without a name.
pub(super) fn list(project: &Project<'_>, names: Set) -> Outcome {
    if names.is_empty() && !project.context.json {
        return Ok(());
    }
    project.context.show(&Vec::from_iter(names), |all| all.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containers_of_a_crash_loop_are_restarting() {
        use ContainerState::{Restarting, Stopped};
        for (state, expected) in [("starting", Restarting), ("stopped", Stopped)] {
            let mut all = ["db", "tool"].map(|name| {
                let mut it = ContainerView::default();
                (it.name, it.state) = (name.to_owned(), Stopped);
                it
            });
            let view = InstanceView { state, failing: true, ..InstanceView::default() };
            mark_restarting(&view, &mut all, &["tool".to_owned()].into());
            assert_eq!(all.map(|it| it.state), [expected, Stopped]);
        }
    }
}
