//! The orders of `hedgerow compose` that differ from those of the other commands.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use hedgerow_compose::Build;
use hedgerow_core::service::containers::Image;
use hedgerow_core::trust::record::Name;
use hedgerow_images::is_path;

use crate::orders::compose::{BUILDS, DOWNLOADS};
use crate::orders::specs::{set_containers, volumes_of};
use crate::orders::{
    Error, Orders, Result, Resume, Revision, Run, Started, builds, compose, history, images,
    imports, left_behind,
};

/// The kind of record which says that the user has dropped the data of a removed service.
const EMPTIED: &str = "emptied";

impl Orders {
    /// As [`Orders::run`] for the project `service`, but it begins empty after [`Orders::remove_with_volumes`].
    ///
    /// # Errors
    /// As for [`Orders::run`].
    pub async fn up(&self, service: &str, run: &mut Run) -> Result<Started> {
        let is_chosen = matches!(run.resume, Resume::Fresh) || run.resume.is_required();
        if !is_chosen && self.session.record_path(service, EMPTIED).exists() {
            // The record may be stale, so the user learns of the data.
            run.resume = Resume::Warn;
            run.is_emptied = true;
        }
        let started = self.run(run).await;
        if matches!(started, Ok(_) | Err(Error::NotRunning { .. } | Error::Reverted { .. })) {
            let _ = fs::remove_file(self.session.record_path(service, EMPTIED));
            // A stopped container has not got its download yet. After a failed trial, no download may return unasked.
            if run.stopped.is_empty() || matches!(started, Err(Error::Reverted { .. })) {
                compose::forget_next_images(&self.session, service);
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
        let history = history::read(&self.session, service, false).await?;
        let current = history.current().filter(|it| !it.is_revoked);
        let mut all = current.and_then(|it| it.spec.containers()).unwrap_or_default();
        let [mut downloads, mut built] =
            [DOWNLOADS, BUILDS].map(|kind| compose::next_images(&self.session, service, kind));
        let mut new = Vec::new();
        for name in tags {
            if is_path(name) || current.is_some_and(|it| it.written.local_images.contains(name)) {
                self.session.note(&format!("{name} comes from no registry."));
                continue;
            }
            let present = all.containers.iter().find(|it| it.image.name == *name);
            let digest = present.map(|it| it.image.digest.clone()).unwrap_or_default();
            let image = Image { name: name.clone(), digest };
            let newest = images::newest(&self.session, &history, &image, &mut all.logins).await?;
            new.extend((newest != image.digest).then(|| name.clone()));
            built.remove(name);
            downloads.insert(image.name, (image.digest, newest));
        }
        compose::save_next_images(&self.session, service, DOWNLOADS, &downloads);
        compose::save_next_images(&self.session, service, BUILDS, &built);
        Ok(new)
    }

    /// Builds an image for the next order of the project `service`. Returns whether the service has another image of that
    /// name, or none. Nothing restarts.
    ///
    /// # Errors
    /// Neither docker nor podman works, or the build fails.
    #[doc(hidden)]
    pub async fn build(&self, service: &str, build: &Build) -> Result<bool> {
        builds::build_ahead(&self.session, service, build).await
    }

    /// Orders the present revision again, with exactly these containers stopped. The other containers may restart.
    ///
    /// # Errors
    /// As for [`Orders::rollback`].
    pub async fn start_without(&self, service: &str, names: &BTreeSet<String>) -> Result<Started> {
        let history = history::known(&self.session, service).await?;
        let mut revision = history.require_current(service)?.clone();
        history::check_signed(&self.session, &history, &revision, false)?;
        if let Some(mut all) = revision.spec.containers() {
            compose::leave_stopped(&mut all, names);
            set_containers(&mut revision.spec, &all)?;
        }
        history::keep_count(&self.session, &history, &mut revision.spec).await?;
        history::find_packers(&self.session, &mut revision.spec, &history).await?;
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
                set_containers(&mut spec, &all)?;
                if !others.is_empty() {
                    let run = Run::of_revision(revision, String::new());
                    left_behind::check_data(&self.session, &spec, &run).await?;
                }
            }
            self.remove(&Name::capped(service), false).await?;
        }
        self.session.write_record(service, EMPTIED, b"");
        Ok(())
    }

    /// Refuses if the original of an import is gone, so that its volume may have the only copy.
    fn check_originals(&self, service: &str, revision: &Revision, named: &[String]) -> Result<()> {
        let file = imports::origin(&self.session, service).unwrap_or_default();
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
}
