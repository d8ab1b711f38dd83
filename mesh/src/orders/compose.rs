//! What `hedgerow compose` needs beyond the other orders: images that change only after a download or a build, containers that an
//! order leaves stopped, and a removal after which the project begins empty.
//!
//! Docker keeps two of these facts on the computer, and so do the records here. Without a record, `up` keeps the images
//! and the data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use hedgerow_containers::stopped;
use hedgerow_core::service::containers::Containers;
use hedgerow_images::is_path;

use super::specs::containers_in;
use super::{Result, Run, Session, Source, history, images};

/// The kind of record with the [`NextImages`] that `compose pull` has downloaded.
pub(super) const DOWNLOADS: &str = "downloads";
/// The kind of record with the [`NextImages`] that `compose build` has made.
pub(super) const BUILDS: &str = "builds";

/// For each name of an image, the digest that the service had, and the one for its next order. If the service has changed
/// its image meanwhile, the latter may be the older one.
pub(super) type NextImages = BTreeMap<String, (String, String)>;

/// After a rollback, a download or a build of the replaced image would count as new again.
pub(super) fn forget_next_images(session: &Session, service: &str) {
    for kind in [DOWNLOADS, BUILDS] {
        let _ = fs::remove_file(session.record_path(service, kind));
    }
}

pub(super) fn next_images(session: &Session, service: &str, kind: &str) -> NextImages {
    let json = fs::read(session.record_path(service, kind)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

pub(super) fn save_next_images(session: &Session, service: &str, kind: &str, all: &NextImages) {
    session.write_record(service, kind, serde_json::json!(all).to_string().as_bytes());
}

/// Applies [`Run::stopped`] and [`Run::kept_images`]. Call it before the images are looked up.
pub(super) async fn apply(
    session: &Session,
    run: &Run,
    service: &str,
    all: &mut Containers,
) -> Result<()> {
    leave_stopped(all, &run.stopped);
    mark_on_demand(session, run, service, all).await?;
    if run.kept_images.is_empty() || session.find(service).await?.is_none() {
        return Ok(());
    }

    // If no board answers, this fails: the registry may have another image.
    let current = history::present(session, service).await?;
    let Some(present) = current.spec.containers().filter(|_| !current.is_revoked) else {
        return Ok(());
    };

    let downloads = next_images(session, service, DOWNLOADS);
    for container in &mut all.containers {
        // No trial would start a stopped container. So its download waits for an order that does.
        let is_used =
            !run.stopped.contains(&container.name) || run.one_off.as_ref() == Some(&container.name);
        let image = &mut container.image;
        let is_local = is_path(&image.name) || current.written.local_images.contains(&image.name);

        // Two containers with one tag may have different images, so its own earlier image comes first.
        let with_tag = present.containers.iter().filter(|it| it.image.name == image.name);
        let same = with_tag.min_by_key(|it| it.name != container.name);
        let is_kept = !is_local && run.kept_images.contains(&image.name);
        let Some(same) = same.filter(|_| is_kept) else { continue };

        image.digest = match downloads.get(&image.name) {
            Some((before, downloaded)) if is_used && *before == same.image.digest => {
                downloaded.clone()
            }
            _ => same.image.digest.clone(),
        };
        all.logins.extend(present.logins.clone());

        // Otherwise the new revision would count it as an image without a registry.
        if !session.is_preview() && !images::is_from_registry(session, &image.name) {
            images::save_digest(session, &image.name, Some(&image.digest));
        }
    }
    Ok(())
}

/// Marks the stopped containers that have a profile, unless they are a regular part of the present revision.
async fn mark_on_demand(
    session: &Session,
    run: &Run,
    service: &str,
    all: &mut Containers,
) -> Result<()> {
    let Source::Compose(files) = &run.source else { return Ok(()) };
    if run.stopped.is_empty() {
        return Ok(());
    }

    let mut tools = files.resolve(&|name| run.variable(name))?.services;
    tools.retain(|it| !it.profiles.is_empty() && run.stopped.contains(&it.name));
    if !tools.is_empty() && session.find(service).await?.is_some() {
        let present = containers_in(&history::present(session, service).await?.spec);
        for regular in present.iter().filter(|it| !stopped::is_on_demand(it)) {
            tools.retain(|it| it.name != regular.name);
        }
    }

    for container in &mut all.containers {
        if tools.iter().any(|it| it.name == container.name) {
            let label = (stopped::LABEL.to_owned(), stopped::ON_DEMAND.to_owned());
            container.change_options(|it| it.labels.extend([label]));
        }
    }
    Ok(())
}

pub(super) fn leave_stopped(all: &mut Containers, names: &BTreeSet<String>) {
    for container in &mut all.containers {
        let stops = names.contains(&container.name);
        let is_stopped = stopped::is_ordered(container);
        if stops && !is_stopped {
            let label = (stopped::LABEL.to_owned(), "true".to_owned());
            container.change_options(|it| it.labels.extend([label]));
        } else if is_stopped && !stops {
            container.change_options(|it| drop(it.labels.remove(stopped::LABEL)));
        }
    }
}
