//! `pull`: gives a service the newest images of its tags, through a trial.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::service::containers::{Containers, Image};
use hedgerow_images::is_path;

use crate::orders::board::is_stopped;
use crate::orders::specs::set_containers;
use crate::orders::{Error, Orders, Result, Run, Started, history, images, trial};

/// What `pull` has done.
#[derive(Debug)]
#[non_exhaustive]
pub struct Pulled {
    /// The new digest of each image that has changed.
    pub images: BTreeMap<String, String>,
    /// None: no image has changed.
    pub started: Option<Started>,
    /// The tags that [`Orders::pull_unattended`] has left out.
    #[doc(hidden)]
    pub rolled_back: BTreeSet<String>,
    /// Why it could not change some of the other images.
    #[doc(hidden)]
    pub failures: Vec<String>,
}

/// Digests by their tags.
type Digests = BTreeMap<String, String>;

/// What the registries have for a service.
#[derive(Default)]
struct Newest {
    changed: Digests,
    rolled_back: BTreeSet<String>,
    failures: Vec<Error>,
    /// The present containers, with the logins that the registries have accepted.
    containers: Containers,
}

impl Orders {
    /// The digest of each image that [`Orders::pull`] would change. It downloads no image, and changes nothing.
    ///
    /// # Errors
    /// There is no such service, or a registry does not answer.
    pub async fn newer_images(&self, service: &str) -> Result<BTreeMap<String, String>> {
        let history = history::known(&self.session, service).await?;
        let revision = history.require_current(service)?;
        history::check_signed(&self.session, &history, revision, false)?;
        let (all, mut newer) = (revision.spec.containers().unwrap_or_default(), BTreeMap::new());
        for image in all.containers.iter().map(|it| &it.image) {
            if !is_path(&image.name) && !revision.written.local_images.contains(&image.name) {
                let (digest, _) =
                    images::ask_registry(&self.session, &history, image, &all.logins).await?;
                newer.extend((digest != image.digest).then(|| (image.name.clone(), digest)));
            }
        }
        Ok(newer)
    }

    /// Asks the registries for newer images with the same tags. If there are some, the service gets them through a trial.
    ///
    /// # Errors
    /// The service is stopped, or a registry does not answer. Then nothing has changed. Or as for [`Orders::run`].
    pub async fn pull(&self, service: &str) -> Result<Pulled> {
        self.pull_images(service, false).await
    }

    /// As [`Orders::pull`], but an image that has failed or was rolled back does not return, and blocks no other image.
    #[doc(hidden)]
    pub async fn pull_unattended(&self, service: &str) -> Result<Pulled> {
        self.pull_images(service, true).await
    }

    async fn pull_images(&self, service: &str, is_unattended: bool) -> Result<Pulled> {
        let Newest { changed, rolled_back, mut failures, containers } =
            self.find_newest(service, is_unattended).await?;
        let (mut images, mut started) = (Digests::new(), None);

        // Images may need each other, so all are tried together first.
        let mut attempts = Vec::from_iter(Some(changed).filter(|all| !all.is_empty()));
        while let Some(attempt) = attempts.pop() {
            match self.try_images(service, &attempt, &containers).await {
                Ok(result) => {
                    images.extend(attempt);
                    started = Some(result);
                }
                Err(Error::Reverted { .. }) if is_unattended && attempt.len() > 1 => {
                    attempts.extend(attempt.into_iter().map(|one| Digests::from([one])));
                }
                Err(error @ Error::Reverted { .. }) => failures.push(error),
                Err(error) => {
                    failures.push(error);
                    break;
                }
            }
        }

        if images.is_empty()
            && let Some(error) = failures.pop()
        {
            return Err(error);
        }
        let failures = failures.iter().map(Error::to_string).collect();
        Ok(Pulled { images, started, rolled_back, failures })
    }

    async fn find_newest(&self, service: &str, is_unattended: bool) -> Result<Newest> {
        let history = history::known(&self.session, service).await?;
        let revision = history.require_current(service)?;
        history::check_signed(&self.session, &history, revision, false)?;
        let Some(containers) = revision.spec.containers() else {
            let message = format!("{service} is a process, and has no image");
            return Err(Error::refused("no-images", message));
        };
        self.refuse_stopped(service).await?;

        let (mut newest, mut asked) = (Newest { containers, ..Newest::default() }, BTreeSet::new());
        let present = revision.images();
        for image in present.iter().filter(|image| asked.insert(image.name.clone())) {
            let name = &image.name;
            if is_path(name) || revision.written.local_images.contains(name) {
                let note =
                    format!("{name} comes from no registry, so it stays. `run` reads it again.");
                self.session.note(&note);
                continue;
            }

            let new =
                match images::newest(&self.session, &history, image, &mut newest.containers.logins)
                    .await
                {
                    Ok(digest) => Image { digest, ..image.clone() },
                    Err(error) if is_unattended => {
                        newest.failures.push(error);
                        continue;
                    }
                    Err(error) => return Err(error),
                };
            let is_new = present.iter().any(|old| old.name == *name && old.digest != new.digest);
            if is_new && is_unattended && history.has_rolled_back(&new, true) {
                newest.rolled_back.insert(new.name);
            } else if is_new {
                newest.changed.insert(new.name, new.digest);
            }
        }
        Ok(newest)
    }

    async fn refuse_stopped(&self, service: &str) -> Result<()> {
        let views = self.instances_of(service).await?;
        if views.is_empty() || !views.iter().all(is_stopped) {
            return Ok(());
        }
        let message =
            format!("{service} is stopped, so nothing can try a new image: start it first");
        Err(Error::refused("stopped", message))
    }

    /// Orders the present revision with these digests, and with the logins of `asked`.
    async fn try_images(
        &self,
        service: &str,
        digests: &Digests,
        asked: &Containers,
    ) -> Result<Started> {
        // An earlier attempt may have changed the revision.
        let history = history::known(&self.session, service).await?;
        let mut revision = history.require_current(service)?.clone();
        history::check_signed(&self.session, &history, &revision, false)?;
        self.refuse_stopped(service).await?;

        let mut all = revision.spec.containers().unwrap_or_default();
        all.logins.extend(asked.logins.clone());
        for image in all.containers.iter_mut().map(|container| &mut container.image) {
            if let Some(digest) = digests.get(&image.name) {
                image.digest.clone_from(digest);
            }
        }
        set_containers(&mut revision.spec, &all)?;
        history::keep_count(&self.session, &history, &mut revision.spec).await?;
        history::find_packers(&self.session, &mut revision.spec, &history).await?;
        trial::prefer_standby(&mut revision, &self.instances_of(service).await?);

        let mut started = self.run(&Run::of_revision(revision, "pull".to_owned())).await;
        let tags = Vec::from_iter(digests.keys().map(String::as_str)).join(", ");
        match &mut started {
            Err(Error::NotRunning { message, .. }) => {
                *message = format!("the registry has a new {tags}, and {message}");
            }
            Err(Error::Reverted { why, .. }) => *why = format!("{why} (with the newest {tags})"),
            _ => {}
        }
        started
    }
}
