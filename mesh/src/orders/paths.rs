//! The facts from the mesh for the decisions about mounted paths: the current order, the other services, and docker's
//! socket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use hedgerow_compose::{Compose, ComposeError, Decision, Kept, Known, Options, Reason};
use hedgerow_core::service::containers::{Container, Containers, Mount, Source};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_NETWORKS;

use super::specs::set_containers;
use super::{Error, Result, Session, left_behind};

/// The paths of docker's socket.
const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// The folder in which docker keeps its containers.
const DOCKER_DATA: &str = "/var/lib/docker";
/// The kind of record with the paths outside of the folder that were state at the last `run` on this board.
const STATE_PATHS: &str = "state-paths";

/// Calls `read` with all that the mesh knows about the paths of a compose file, and reports the decisions.
///
/// # Errors
/// The file is wrong, or the user must decide about paths.
pub(super) async fn decide_paths(
    session: &Session,
    options: &Options,
    read: impl Fn(&Options, &Known) -> Result<Compose, ComposeError>,
) -> Result<Compose> {
    let mut known = Known::default();
    known.data_folder = Some(session.home.clone());
    known.is_client = session.board.is_gateway();
    // This first read only finds the name. No path of the board is measured, or has to exist.
    let all_local = Options { state: Vec::new(), local: vec!["/".into()] };
    let name = read(&all_local, &known)?.name;

    if let Some(view) = session.find(&name).await? {
        let current = left_behind::deployed(session, view).await?;
        known.is_untold = current.is_none();
        known.before = current.map(|it| it.containers).unwrap_or_default();
        let saved = std::fs::read(session.record_path(&name, STATE_PATHS)).unwrap_or_default();
        known.state = serde_json::from_slice(&saved).unwrap_or_default();
    }

    let mut compose = read(options, &known)?;
    let may_be_shared =
        |it: &Decision| it.is_guess() || it.kept == Kept::Local && it.reason != Reason::System;
    if compose.paths.iter().any(may_be_shared) {
        known.others = others_than(session, &name).await?;
        compose = read(options, &known)?;
    }

    let questions = compose.paths.iter().filter(|it| it.is_question());
    let questions: Vec<Decision> = questions.cloned().collect();
    if !questions.is_empty() {
        session.refuse(Error::Undecided(questions))?;
    }
    if compose.paths.iter().any(|it| it.path.starts_with(DOCKER_DATA)) {
        session.warn(&format!(
            "{DOCKER_DATA} has no container of Hedgerow, so a program such as cAdvisor does not find them there"
        ));
    }

    // In a preview, the mounts tell what becomes of docker's socket.
    let listed = compose.paths.iter().filter(|it| !is_socket(&it.path));
    if !session.previews(|preview| preview.add_paths(listed)) {
        let state =
            compose.paths.iter().filter(|it| it.kept == Kept::State && it.reason != Reason::Beside);
        let state: Vec<&Path> = state.map(|it| &*it.path).collect();
        if state != known.state
            && let Ok(json) = serde_json::to_vec(&state)
        {
            session.write_record(&name, STATE_PATHS, &json);
        }

        let is_plain = |it: &&Decision| {
            it.reason == Reason::Beside
                || it.reason == Reason::System && !it.is_writable
                || is_socket(&it.path)
        };
        for decision in compose.paths.iter().filter(|it| !is_plain(it)) {
            session.note(&decision.to_string());
        }
    }
    Ok(compose)
}

/// Gives each container that mounts docker's socket the read-only API, unless the service is to have the real socket.
/// `local` are the paths of `--local`.
pub(super) async fn replace_socket(
    session: &Session,
    mut spec: ServiceSpec,
    local: &[PathBuf],
) -> Result<ServiceSpec> {
    let mut all = spec.containers().unwrap_or_default();
    let users = all.containers.iter().filter(|it| sockets(it).next().is_some());
    let users: Vec<String> = users.map(|it| format!("`{}`", it.name)).collect();
    if users.is_empty() {
        return Ok(spec);
    }

    let (users, socket) = (users.join(", "), SOCKETS[0]);
    let is_explicit = local.iter().any(|path| is_socket(path));
    if is_explicit || has_real_socket(session, &spec.name).await? {
        let why = if is_explicit { "`--local` says so" } else { "the service has it already" };
        session.warn(&format!(
            "docker's real socket is mounted in {users}: {why}. It controls docker on the board, and shows no container \
             of Hedgerow"
        ));
        return Ok(spec);
    }

    for container in &mut all.containers {
        let targets: Vec<String> = sockets(container).map(|it| it.target.clone()).collect();
        container.change_options(|options| options.docker_api.extend(targets));
    }
    session.warn(&format!(
        "a read-only Docker API takes the place of docker's socket in {users}. It shows the containers in the networks \
         of this service. Controllers such as Portainer and Watchtower cannot act through it. For the real socket of \
         the board, add `--local {socket}`"
    ));
    set_containers(&mut spec, &all)?;
    Ok(spec)
}

async fn has_real_socket(session: &Session, name: &str) -> Result<bool> {
    let Some(current) = left_behind::containers_of(session, name).await? else {
        // Boards of 0.3.0 do not reveal their orders, and have nothing but the real socket.
        return Ok(session.find(name).await?.is_some() && session.wire().await? < WIRE_NETWORKS);
    };
    Ok(current.containers.iter().any(|container| {
        sockets(container).any(|mount| !container.options().docker_api.contains(&mount.target))
    }))
}

async fn others_than(session: &Session, name: &str) -> Result<BTreeMap<String, Containers>> {
    let mut views = session.board.instances().await?;
    views.retain(|it| it.ordinal == 0 && it.instance != name);
    let found =
        try_join_all(views.iter().map(|view| left_behind::deployed(session, view.clone()))).await?;
    let named = views.into_iter().zip(found);
    Ok(named.filter_map(|(view, it)| Some((view.instance, it?.containers))).collect())
}

fn sockets(container: &Container) -> impl Iterator<Item = &Mount> {
    let mounts = container.mounts.iter();
    mounts.filter(|mount| matches!(&mount.source, Source::Board(path) if is_socket(path.as_ref())))
}

fn is_socket(path: &Path) -> bool {
    SOCKETS.iter().any(|socket| path == Path::new(socket))
}
