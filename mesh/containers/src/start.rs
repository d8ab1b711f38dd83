//! One start of a container.

use std::path::Path;

use futures::future::join_all;
use hedgerow_core::service::containers::{Container, Mount, Source};

use super::container::Group;
use super::error::RuncError;
use super::mounts::board::real_path;
use super::plan::Planned;
use super::process::Process;
use super::runc::Runc;
use super::{apparmor, bundle, devices, mounts, root};

/// Starts a container with the files that its mounts have at this moment. No checkpoint is made meanwhile.
pub(super) async fn start(
    group: &Group,
    planned: &Planned,
    runc: &Runc,
) -> Result<Process, RuncError> {
    bundle::check_ulimits(&planned.container)?;
    let root = root::path(&runc.bundle);
    let streams = group.streams(runc);
    let plan = group.plan();
    let prepare = || mounts::prepare(&group.service, &plan, planned, &root);
    let is_other_writer = |other: &&Planned| {
        other.container.name != runc.name && can_change(&other.container, planned)
    };
    let others: Vec<_> = plan.containers.iter().filter(is_other_writer).collect();
    {
        let _no_checkpoint = group.starts.read().await;
        root::add_runtime_files(&root, planned)?;
        apparmor::refresh(&runc.bundle);
        devices::refresh(&runc.bundle, &planned.container)?;
        if !prepare()?.has_nested_target || others.is_empty() {
            return runc.start(None, streams).await;
        }
    }
    // runc resolves the mount targets again. Until runc has done so, the containers that could swap a target are
    // paused.
    let _guard = group.starts.write().await;
    let mut running = group.running(&group.states.borrow());
    running.retain(|it| others.iter().any(|other| other.container.name == it.name));
    join_all(running.iter().map(Runc::pause)).await;
    let started = match prepare() {
        Ok(_) => runc.start(None, streams).await,
        Err(error) => Err(error.into()),
    };
    join_all(running.iter().map(Runc::resume)).await;
    started
}

/// Whether `writer` can change something that `planned` mounts.
fn can_change(writer: &Container, planned: &Planned) -> bool {
    let is_nested = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
    let overlap = |one: &Mount, other: &Mount| match (&one.source, &other.source) {
        (Source::Board(one), Source::Board(other)) => {
            is_nested(Path::new(one), Path::new(other))
                || is_nested(&real_path(one), &real_path(other))
        }
        (one, other) => one.volume().is_some() && one.volume() == other.volume(),
    };
    let mut writable = writer.mounts.iter().filter(|mount| !mount.read_only);
    writable.any(|one| planned.container.mounts.iter().any(|other| overlap(one, other)))
}
