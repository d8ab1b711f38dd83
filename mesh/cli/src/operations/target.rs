//! The target of a command (`shop`, `web.2`, `shop/db` or `web.2/app`), and the board that runs it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use futures::future::join_all;
use hedgerow::control::schema::{
    BoardState, Detail, InstanceView, NodeView, ResolvedView, ServiceState,
};
use hedgerow::orders::{ComposeFiles, Revision, nearest};
use hedgerow_compose::{NAME_LABEL, Outline};
use hedgerow_core::service::spec::ServiceSpec;
use tokio::time::timeout;

use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::board_lookup;

/// How long [`ordered`] waits for the boards of a service.
const ORDER_WAIT: Duration = Duration::from_secs(5);

/// A service or one of its instances as the user typed it, and perhaps one of its containers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) instance: String,
    pub(crate) container: Option<String>,
}

/// A target that exists.
#[derive(Clone, Debug)]
pub(crate) struct Known {
    /// At least one: all instances of a service, or the one that was named.
    pub(crate) instances: Vec<InstanceView>,
    /// Only the board of an instance knows whether it has this container.
    pub(crate) container: Option<String>,
}

/// One instance, and the board to ask about it.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// The name by which boards know the instance.
    pub(crate) instance: String,
    pub(crate) container: Option<String>,
    pub(crate) board: NodeView,
}

impl Target {
    /// The instance, and the board that runs it. The name of a service means its first instance.
    ///
    /// `board` is the value of `--board`. Without it, a service with `everywhere` resolves to the board that serves the
    /// API.
    ///
    /// # Errors
    /// There is no such service, it is stopped, or its board is down.
    pub(crate) async fn resolve(&self, context: &Context, board: Option<&str>) -> Outcome<Found> {
        let known = self.known(context).await;
        if let Some(board) = board {
            let (instance, container) = match known {
                Ok(mut known) => (known.instances.remove(0).instance, known.container),
                // A board lists a service with `everywhere` only if it runs it.
                Err(failure) if failure.exit == Exit::NotFound => {
                    (self.instance.clone(), self.container.clone())
                }
                Err(failure) => return Err(failure),
            };
            return Ok(Found {
                instance,
                container,
                board: board_lookup::board(context, board).await?,
            });
        }
        let Known { mut instances, container } = known?;
        let instance = instances.remove(0);
        let board = running_board(context, &instance).await?;
        Ok(Found { instance: instance.instance, container, board })
    }

    /// The instances that this target names. In the folder of a compose file, the name of one of its containers is
    /// enough. A `container_name` is enough in every folder.
    ///
    /// # Errors
    /// No agent answers, or there is no such service.
    pub(crate) async fn known(&self, context: &Context) -> Outcome<Known> {
        let orders = context.orders();
        let instances = orders.instances_of(&self.instance).await?;
        if !instances.is_empty() {
            return Ok(Known { instances, container: self.container.clone() });
        }
        if self.container.is_some() || !context.is_command_line() {
            return Err(unknown(context, &self.instance).await);
        }
        let project = project().ok().flatten();
        if let Some(project) = &project
            && project.containers.contains(&self.instance)
        {
            let instances = orders.instances_of(&project.name).await?;
            if instances.is_empty() {
                return Err(unknown(context, &project.name).await);
            }
            return Ok(Known { instances, container: Some(self.instance.clone()) });
        }
        // The name of the project in this folder is never resolved to a container of another service.
        if project.is_some_and(|it| it.name == self.instance) {
            return Err(unknown(context, &self.instance).await);
        }
        match &with_container_name(context, &self.instance).await[..] {
            [] => {}
            [Self { instance, container }] => {
                let instances = orders.instances_of(instance).await?;
                if !instances.is_empty() {
                    return Ok(Known { instances, container: container.clone() });
                }
            }
            several => {
                let all: Vec<_> = several.iter().map(|it| format!("`{it}`")).collect();
                let message = format!(
                    "several containers have the name `{self}`; write {}",
                    all.join(" or ")
                );
                return Err(Failure::new(Exit::NotFound, "not-found", message));
            }
        }
        Err(unknown(context, &self.instance).await)
    }
}

/// The current specification of a service. None: no board answers in time, or this folder has no operator's key.
pub(crate) async fn ordered(context: &Context, service: &str) -> Option<ServiceSpec> {
    Some(ordered_revision(context, service).await?.spec)
}

/// As [`ordered`], with the rest of the revision.
pub(crate) async fn ordered_revision(context: &Context, service: &str) -> Option<Revision> {
    timeout(ORDER_WAIT, context.orders().present_revision(service)).await.ok()?.ok()
}

/// The containers whose compose file gives them this `container_name`.
async fn with_container_name(context: &Context, name: &str) -> Vec<Target> {
    let all: Vec<InstanceView> = context.client().get("/v1/instances").await.unwrap_or_default();
    let details = details(context, None).await;
    let has_containers = |it: &&InstanceView| {
        it.ordinal == 0 && details.get(&it.instance).is_some_and(|it| !it.containers.is_empty())
    };
    let specs = all.iter().filter(has_containers).map(|it| ordered(context, it.service()));
    let mut found = Vec::new();
    for spec in join_all(specs).await.into_iter().flatten() {
        for it in spec.containers().unwrap_or_default().containers {
            if it.options().labels.get(NAME_LABEL).is_some_and(|given| given == name) {
                found.push(Target { instance: spec.name.to_string(), container: Some(it.name) });
            }
        }
    }
    found
}

/// The compose project of the current folder, or of one above it.
///
/// # Errors
/// Its files are wrong.
pub(crate) fn project() -> Outcome<Option<Outline>> {
    let variable = |name: &str| std::env::var(name).ok();
    let files = ComposeFiles::here(&variable);
    let outline = files.and_then(|files| files.map(|it| it.outline(&variable)).transpose());
    Ok(outline.map_err(hedgerow::orders::Error::from)?)
}

/// These targets, or else the compose project of the current folder.
///
/// # Errors
/// There is no target and no compose project.
pub(crate) fn or_project(targets: Vec<Target>) -> Outcome<Vec<Target>> {
    if !targets.is_empty() {
        return Ok(targets);
    }
    let none = "name a service: there is no compose.yaml in this folder or above it";
    let project = project()?.ok_or_else(|| Failure::new(Exit::Usage, "usage", none))?;
    Ok(vec![Target { instance: project.name, container: None }])
}

/// The details of the instances of one service, or of all. They are missing for a board that does not answer or runs an
/// older version.
pub(crate) async fn details(context: &Context, service: Option<&str>) -> BTreeMap<String, Detail> {
    let query = service.map(|name| format!("?service={}", segment(name))).unwrap_or_default();
    context.client().get(&format!("/v1/details{query}")).await.unwrap_or_default()
}

/// The names of the containers of a service. Waits for a slow board, because the format of `logs` depends on the names.
/// None: no board reports them.
pub(crate) async fn containers(context: &Context, service: &str) -> Option<Vec<String>> {
    let path = format!("/v1/details?service={}&first=true", segment(service));
    let mut all: BTreeMap<String, Detail> = context.client().get(&path).await.ok()?;
    let (_, first) = all.pop_first()?;
    Some(first.containers.into_iter().map(|it| it.name).collect())
}

/// Checks that a service has this container, as far as that is known.
///
/// # Errors
/// It has other containers, or none.
pub(crate) fn check_container(
    service: &str,
    name: Option<&str>,
    known: Option<&[String]>,
) -> Outcome {
    let (Some(name), Some(known)) = (name, known) else { return Ok(()) };
    if known.iter().any(|it| it == name) {
        return Ok(());
    }
    let has = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    let message = format!("{service} has no container `{name}`; it has {has}");
    Err(Failure::new(Exit::NotFound, "not-found", message))
}

/// The board of an instance that is not stopped, if that board is up.
///
/// # Errors
/// The instance is stopped, or its board is down.
pub(crate) async fn running_board(context: &Context, it: &InstanceView) -> Outcome<NodeView> {
    let name = &it.instance;
    if it.service_state() == ServiceState::Stopped {
        let start = context.command(&format!("start {name}"));
        let message = format!("{name} is stopped; `{start}` starts it");
        return Err(Failure::new(Exit::Failed, "stopped", message));
    }
    let board = board_of(context, it).await?;
    if matches!(board.board_state(), BoardState::Down | BoardState::Left) {
        let why = context.command(&format!("why {name}"));
        let message = format!("{}, the board of {name}, is down; `{why}` says more", board.name);
        return Err(Failure::new(Exit::Failed, "unreachable", message));
    }
    Ok(board)
}

/// The board that runs an instance, or ran it last.
///
/// # Errors
/// No agent answers, or the board is not known.
pub(crate) async fn board_of(context: &Context, it: &InstanceView) -> Outcome<NodeView> {
    let nodes: Vec<NodeView> = context.client().get("/v1/nodes").await?;
    if it.active.is_empty() {
        let message = format!("no master has told this board yet where {} runs", it.instance);
        return Err(Failure::new(Exit::Failed, "no-master", message));
    }
    let is_match = |node: &&NodeView| match it.is_everywhere() {
        true => node.me,
        false => node.name == it.active,
    };
    if let [only] = nodes.iter().filter(is_match).collect::<Vec<_>>()[..] {
        return Ok(only.clone());
    }
    // Boards may have the same name. Only the view of a running service has the id of its board.
    let path = format!("/v1/resolve/{}", segment(&it.instance));
    let board = match context.client().get::<ResolvedView>(&path).await {
        Ok(resolved) if resolved.ordinal == it.ordinal => resolved.node.to_string(),
        _ => it.active.clone(),
    };
    board_lookup::board(context, &board).await
}

/// The error for a name that no service has.
async fn unknown(context: &Context, name: &str) -> Failure {
    let all: Vec<InstanceView> = context.client().get("/v1/instances").await.unwrap_or_default();
    let details = details(context, None).await;
    let has_it = |it: &&InstanceView| {
        let containers = details.get(&it.instance).map(|it| &it.containers);
        it.ordinal == 0 && containers.into_iter().flatten().any(|it| it.name == name)
    };
    let owners: Vec<_> =
        all.iter().filter(has_it).map(|it| format!("`{}/{name}`", it.instance)).collect();
    let advice = match nearest(name, all.iter().map(|it| &*it.instance)) {
        _ if !owners.is_empty() => format!("for the container, write {}", owners.join(" or ")),
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("`{}` lists the services", context.command("ps")),
    };
    Failure::new(Exit::NotFound, "not-found", format!("no service has the name `{name}`; {advice}"))
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (instance, container) = match text.split_once('/') {
            Some((instance, container)) => (instance, Some(container)),
            None => (text, None),
        };
        for name in container.into_iter().chain([instance]) {
            name.parse::<ShortName>()?;
            if name.starts_with('.') {
                return Err("a name does not begin with a dot".to_owned());
            }
        }
        Ok(Self { instance: instance.to_owned(), container: container.map(str::to_owned) })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.instance)?;
        self.container.iter().try_for_each(|container| write!(f, "/{container}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_an_instance_and_perhaps_a_container() {
        for text in ["shop", "web.2", "shop/db", "web.2/app"] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), text);
        }
        for wrong in ["", "/db", "shop/", "shop/db/x", "../shop", "shop/.."] {
            assert!(wrong.parse::<Target>().is_err(), "{wrong}");
        }
    }
}
