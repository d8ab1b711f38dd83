//! What `hedgerow compose` needs beyond the other orders: images that change only after a download, containers that an
//! order leaves stopped, and a removal after which the project begins empty.
//!
//! Docker keeps two of these facts on the computer, and so do the records here. Without a record, `up` keeps the images
//! and the data.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs, io};

use hedgerow_containers::stopped;
use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::containers::{Containers, Image};
use hedgerow_core::trust::record::Name;
use hedgerow_images::is_path;

use super::left_behind::volumes_of;
use super::{
    Error, Orders, Progress, Result, Resume, Revision, Run, Source, Started, images, imports,
};

/// The kind of record with the [`Downloads`] of a service.
const DOWNLOADS: &str = "downloads";
/// The kind of record which says that the user has dropped the data of a removed service.
const EMPTIED: &str = "emptied";

/// For each tag, the digest that the service had, and the one that was downloaded. If the service has changed its image
/// meanwhile, the download may be the older one.
type Downloads = BTreeMap<String, (String, String)>;

impl Orders {
    /// As [`Orders::run`] for the project `service`, but it begins empty after [`Orders::remove_with_volumes`].
    ///
    /// # Errors
    /// As for [`Orders::run`].
    pub async fn up(&self, service: &str, run: &mut Run) -> Result<Started> {
        if self.record_path(service, EMPTIED).exists() {
            // The record may be stale, so the user learns of the data.
            run.resume = Resume::Warn;
        }
        let started = self.run(run).await;
        if matches!(started, Ok(_) | Err(Error::NotRunning { .. } | Error::Reverted { .. })) {
            let _ = fs::remove_file(self.record_path(service, EMPTIED));
            // A stopped container has not got its download yet. After a failed trial, no download may return unasked.
            if run.stopped.is_empty() || matches!(started, Err(Error::Reverted { .. })) {
                self.forget_downloads(service);
            }
        }
        started
    }

    /// Downloads the present image of each tag, for the next [`Orders::up`]. Returns the tags whose image the service
    /// does not have. Nothing restarts.
    ///
    /// # Errors
    /// A registry does not answer.
    pub async fn download(&self, service: &str, tags: &BTreeSet<String>) -> Result<Vec<String>> {
        let history = self.history(service, false).await?;
        let current = history.current().filter(|it| !it.is_revoked);
        let mut all = current.and_then(|it| it.spec.containers()).unwrap_or_default();
        let (mut downloads, mut new) = (self.downloads(service), Vec::new());
        for name in tags {
            if is_path(name) || current.is_some_and(|it| it.written.local_images.contains(name)) {
                self.report(Progress::Note(&format!("{name} comes from no registry.")));
                continue;
            }
            let present = all.containers.iter().find(|it| it.image.name == *name);
            let digest = present.map(|it| it.image.digest.clone()).unwrap_or_default();
            let image = Image { name: name.clone(), digest };
            let newest = images::newest(self, &history, &image, &mut all.logins).await?;
            new.extend((newest != image.digest).then(|| name.clone()));
            downloads.insert(image.name, (image.digest, newest));
        }
        self.write_record(service, DOWNLOADS, serde_json::json!(downloads).to_string().as_bytes());
        Ok(new)
    }

    /// Orders the present revision again, with exactly these containers stopped. The other containers restart.
    ///
    /// # Errors
    /// As for [`Orders::rollback`].
    pub async fn start_without(&self, service: &str, names: &BTreeSet<String>) -> Result<Started> {
        let history = self.known_history(service).await?;
        let mut revision = history.require_current(service)?.clone();
        self.check_signed(&history, &revision, false)?;
        if let Some(mut all) = revision.spec.containers() {
            leave_stopped(&mut all, names);
            revision.spec.later.containers = Text::capped(&all.to_json()?);
        }
        self.keep_count(&history, &mut revision.spec).await?;
        self.find_packers(&mut revision.spec, &history).await?;
        self.run(&Run::of_revision(revision, "start".to_owned())).await
    }

    /// Removes a project, so that its next [`Orders::up`] begins with new volumes. The data is set aside.
    ///
    /// # Errors
    /// Another volume of the file than the `named` ones has data, such as that of a mounted folder: the error is
    /// [`Error::LeavesData`], and nothing has changed. Or as for [`Orders::remove`].
    pub async fn remove_with_volumes(&self, service: &str, named: &[String]) -> Result<()> {
        if self.find(service).await?.is_some() {
            let revision = self.present_revision(service).await?;
            self.check_originals(service, &revision, named)?;
            if let Some(mut all) = revision.spec.containers() {
                let mut others = volumes_of(&all);
                others.retain(|name| all.can_write(name) && !named.contains(name));
                // An order without these mounts is refused exactly if they have data that exists nowhere else.
                let is_kept =
                    |path: &str| path.split('/').next().is_none_or(|it| !others.contains(it));
                for container in &mut all.containers {
                    container.mounts.retain(|it| it.source.volume().is_none_or(is_kept));
                }
                all.seeds.retain(|volume, _| is_kept(volume));
                all.files.retain(|path, _| is_kept(path));
                let mut spec = revision.spec.clone();
                spec.later.containers = Text::capped(&all.to_json()?);
                if !others.is_empty() {
                    self.check_data(&spec, &Run::of_revision(revision, String::new())).await?;
                }
            }
            self.remove(&Name::capped(service), false).await?;
        }
        self.write_record(service, EMPTIED, b"");
        Ok(())
    }

    /// Refuses if the original of an import is gone, so that its volume may have the only copy.
    fn check_originals(&self, service: &str, revision: &Revision, named: &[String]) -> Result<()> {
        let file = imports::origin(self, service).unwrap_or_default();
        let folder = file.parent().unwrap_or(Path::new("."));
        for (volume, path) in &revision.written.imports {
            let path = folder.join(path);
            let is_gone = match fs::read_dir(&path) {
                Ok(mut entries) => entries.next().is_none(),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
            if is_gone && !named.contains(volume) {
                let parts = format!(
                    "The volume `{volume}` has the files of {}, which is missing or empty now",
                    path.display()
                );
                return Err(Error::LeavesData { name: service.to_owned(), parts });
            }
        }
        Ok(())
    }

    /// After a rollback, a download of the replaced image would count as new again.
    pub(super) fn forget_downloads(&self, service: &str) {
        let _ = fs::remove_file(self.record_path(service, DOWNLOADS));
    }

    fn downloads(&self, service: &str) -> Downloads {
        let json = fs::read(self.record_path(service, DOWNLOADS)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }
}

impl Revision {
    /// The containers that this revision leaves stopped, see [`Run::stopped`].
    pub fn stopped_containers(&self) -> BTreeSet<String> {
        let all = self.spec.containers().unwrap_or_default().containers;
        all.into_iter().filter(stopped::is_ordered).map(|it| it.name).collect()
    }

    /// Those of the stopped containers that a start of the whole service leaves out, such as the tool of a one-off command.
    pub fn on_demand_containers(&self) -> BTreeSet<String> {
        let all = self.spec.containers().unwrap_or_default().containers;
        all.into_iter().filter(stopped::is_on_demand).map(|it| it.name).collect()
    }
}

/// Applies [`Run::stopped`] and [`Run::kept_images`]. Call it before the images are looked up.
pub(super) async fn apply(
    orders: &Orders,
    run: &Run,
    service: &str,
    all: &mut Containers,
) -> Result<()> {
    leave_stopped(all, &run.stopped);
    mark_on_demand(orders, run, service, all).await?;
    if run.kept_images.is_empty() || orders.find(service).await?.is_none() {
        return Ok(());
    }
    // If no board answers, this fails: the registry may have another image.
    let current = orders.present_revision(service).await?;
    let Some(present) = current.spec.containers().filter(|_| !current.is_revoked) else {
        return Ok(());
    };
    let downloads = orders.downloads(service);
    for container in &mut all.containers {
        // No trial would start a stopped container. So its download waits for an order that does.
        let is_used =
            !run.stopped.contains(&container.name) || run.one_off.as_ref() == Some(&container.name);
        let image = &mut container.image;
        let is_local = is_path(&image.name) || current.written.local_images.contains(&image.name);
        // Two containers with one tag may have different images, so its own earlier image comes first.
        let with_tag = present.containers.iter().filter(|it| it.image.name == image.name);
        let same = with_tag.min_by_key(|it| it.name != container.name);
        let Some(same) = same.filter(|_| !is_local && run.kept_images.contains(&image.name)) else {
            continue;
        };
        image.digest = match downloads.get(&image.name) {
            Some((before, downloaded)) if is_used && *before == same.image.digest => {
                downloaded.clone()
            }
            _ => same.image.digest.clone(),
        };
        all.logins.extend(present.logins.clone());
        // Otherwise the new revision would count it as an image without a registry.
        if !orders.is_preview() && !images::is_from_registry(orders, &image.name) {
            images::save_digest(orders, &image.name, Some(&image.digest));
        }
    }
    Ok(())
}

/// Marks the stopped containers that have a profile, unless they are a regular part of the present revision.
async fn mark_on_demand(
    orders: &Orders,
    run: &Run,
    service: &str,
    all: &mut Containers,
) -> Result<()> {
    let Source::Compose(files) = &run.source else { return Ok(()) };
    if run.stopped.is_empty() {
        return Ok(());
    }
    let mut tools = files.resolve(&|name: &str| env::var(name).ok())?.services;
    tools.retain(|it| !it.profiles.is_empty() && run.stopped.contains(&it.name));
    if !tools.is_empty() && orders.find(service).await?.is_some() {
        let present = orders.present_revision(service).await?.spec.containers().unwrap_or_default();
        for regular in present.containers.iter().filter(|it| !stopped::is_on_demand(it)) {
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

fn leave_stopped(all: &mut Containers, names: &BTreeSet<String>) {
    for container in &mut all.containers {
        let (stops, is_stopped) = (names.contains(&container.name), stopped::is_ordered(container));
        if stops && !is_stopped {
            let label = (stopped::LABEL.to_owned(), "true".to_owned());
            container.change_options(|it| it.labels.extend([label]));
        } else if is_stopped && !stops {
            container.change_options(|it| drop(it.labels.remove(stopped::LABEL)));
        }
    }
}
