//! Fits a specification to the service as it is now: to its data, its revisions, and the releases of the boards.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::SystemTime;

use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_EXTENSIONS;

use super::read::Reader;
use crate::orders::imports::edits;
use crate::orders::imports::large::{self, Large};
use crate::orders::resume::Resumed;
use crate::orders::revisions::Draft;
use crate::orders::specs::set_containers;
use crate::orders::{
    Error, Result, Run, Session, Source, containers, default_log, history, images, imports, resume,
};

/// An order that is not given yet.
pub(in crate::orders) struct Order<'a> {
    pub(super) session: &'a Session,
    pub(super) run: &'a Run,
    /// The specification, with its secrets in plain text.
    pub(in crate::orders) spec: ServiceSpec,
    pub(in crate::orders) is_everywhere: bool,
    pub(in crate::orders) draft: Draft,
    /// The data of a removed service with which new instances continue.
    pub(super) resumed: Resumed,
    /// The imports that are uploaded before the order.
    pub(super) large: Vec<Large>,
    /// The tags that keep their present image, because their newest one has failed a trial.
    failed_tags: BTreeSet<String>,
}

impl<'a> Order<'a> {
    /// Reads the description, and imports its images and files. `may_resume` is false if the same command has just
    /// resumed data.
    pub(in crate::orders) async fn prepare(
        session: &'a Session,
        run: &'a Run,
        may_resume: bool,
    ) -> Result<Self> {
        let began = SystemTime::now();
        let mut order = Self::read(session, run).await?;

        // The data comes first. It brings the images that have written it, and the search may wait for a removal to end,
        // so that the history is not that of the removed service.
        if may_resume && order.is_described() {
            order.resumed = resume::choose_data(session, &mut order.spec, run).await?;
        }
        order.draft.history = history::read(session, &order.spec.name, order.is_everywhere).await?;

        // After the choice of the data, because a service that is resumed needs none from Docker.
        order.fill_named_volumes().await?;

        // An image may name a volume, and so decides whether the service has data and needs the write log.
        order.keep_images(may_resume)?;
        order.choose_replication().await?;

        // Only a service with the write log can begin with a large import. The edits build on the imports.
        order.choose_large_imports().await?;
        order.add_edits(began).await?;
        Ok(order)
    }

    async fn read(session: &'a Session, run: &'a Run) -> Result<Self> {
        let mut reader = Reader::new(session, run);
        let spec = reader.read().await?;
        let Reader { is_everywhere, written, large, .. } = reader;

        let cause = if run.is_release { "release" } else { "run" };
        let mut draft = Draft { written, cause: cause.to_owned(), ..Draft::default() };
        if let Source::Revision(revision) = &run.source {
            draft.cause.clone_from(&revision.cause);
            draft.adds_trial = revision.adds_trial;
            draft.source = Some((revision.number, revision.previous));
        }
        let (resumed, failed_tags) = (Resumed::default(), BTreeSet::new());
        Ok(Self { session, run, spec, is_everywhere, draft, resumed, large, failed_tags })
    }

    /// Whether the choices about data are open. A revision has made them, and a service that runs everywhere has no data.
    fn is_described(&self) -> bool {
        !self.is_everywhere && !matches!(self.run.source, Source::Revision(_))
    }

    /// A new compose project may begin with the volumes of Docker, and one that exists keeps its imports.
    async fn fill_named_volumes(&mut self) -> Result<()> {
        let Self { session, run, spec, draft, resumed, large, is_everywhere, .. } = self;
        let files = run.compose_files()?.filter(|_| !run.is_release && !*is_everywhere);
        let Some((files, mut all)) = files.zip(spec.containers()) else { return Ok(()) };

        let state = session.find(&spec.name).await?.map(|it| it.service_state());
        if state.is_some_and(|state| state != ServiceState::Removing) {
            let kept = imports::keep(&mut all, draft.history.current(), &draft.written);
            // Only of a read-only volume does each new instance need the import.
            if kept.iter().any(|volume| !all.can_write(volume)) {
                large::check_kept(session, spec, &all, &kept)?;
                set_containers(spec, &all)?;
                return history::find_packers(session, spec, &draft.history).await;
            }
        } else if resumed.is_empty() {
            let adopted = imports::docker::choose(session, run, &files, &all)?;
            imports::add(session, &mut all, &[], &adopted, Some(large)).await?;
        }
        Ok(set_containers(spec, &all)?)
    }

    /// Takes back the new images that the service must not get.
    fn keep_images(&mut self, may_resume: bool) -> Result<()> {
        // The resumed data keeps its images, even if a tag has moved.
        let resumed = self.draft.history.current().filter(|_| !may_resume);
        let old = resumed.and_then(|revision| revision.spec.containers());
        if let Some((mut all, old)) = self.spec.containers().zip(old) {
            for (container, old) in all.containers.iter_mut().zip(old.containers) {
                container.image = old.image;
            }
            set_containers(&mut self.spec, &all)?;
        }

        self.failed_tags =
            images::keep_rollback(self.session, self.run, &mut self.spec, &self.draft.history)?;
        Ok(())
    }

    /// Adds the defaults that all boards of the service must agree on, as far as all can read them.
    async fn choose_replication(&mut self) -> Result<()> {
        if self.is_described() {
            default_log::add_default_log(self.session, &mut self.spec, &self.draft.history).await?;
        }
        if !self.is_everywhere && self.session.wire().await? >= WIRE_EXTENSIONS {
            self.spec.allow_running_alone(self.draft.history.ordered.as_ref());
        }
        // This depends on whether the service has got the log.
        default_log::drop_needless_refusal(self.session, &mut self.spec).await
    }

    async fn choose_large_imports(&mut self) -> Result<()> {
        let Self { session, spec, draft, resumed, large, .. } = self;
        *large =
            large::choose(session, spec, take(large), draft.history.current(), resumed).await?;
        Ok(())
    }

    /// Lets the order bring the edits of mounted folders. Only files on this computer can have new ones. `began` is
    /// a time before they were packed.
    async fn add_edits(&mut self, began: SystemTime) -> Result<()> {
        let Self { session, run, spec, resumed, draft: Draft { history, written, .. }, .. } = self;
        match &run.source {
            Source::Revision(_) => edits::undo_later(spec, history.current()),
            Source::Pasted(pasted) => {
                let kept = pasted.base.iter().flat_map(|base| base.written.listings.clone());
                written.listings =
                    kept.filter(|(volume, _)| written.imports.contains_key(volume)).collect();
                Ok(())
            }
            _ => edits::add(session, run, spec, written, history.current(), (resumed, began)).await,
        }
    }

    /// The error for a deployment that has left out an image which it names. A repeated CI job must fail like the first one.
    /// The editor of the dashboard and a one-off command do not ask for new images.
    pub(super) fn failed_image(&self) -> Option<Error> {
        if self.failed_tags.is_empty() || self.run.pasted().is_some() || self.run.one_off.is_some()
        {
            return None;
        }
        let tags = Vec::from_iter(self.failed_tags.iter().map(String::as_str)).join(", ");
        let (name, program) = (&self.spec.name, &self.session.program);
        let message = format!(
            "the newest {tags} has failed an earlier trial, so {name} runs with its previous image. All other changes are \
             deployed. Push a corrected image, or try this one again with `{program} pull {name}`"
        );
        Some(Error::refused("reverted", message))
    }

    /// Whether resumed data may differ from its mounted folders, so that a second order must bring the edits.
    pub(super) fn may_lack_edits(&self) -> bool {
        !self.resumed.is_empty()
            && self.spec.later.job.is_none()
            && self.draft.written.keeps_folders()
    }

    /// The specification as the master gets it. This is the last change of [`Self::spec`]: another digest restarts the
    /// service, so the current order is kept if it would run the same.
    pub(in crate::orders) async fn encrypt(&mut self) -> Result<ServiceSpec> {
        let session = self.session;
        // A witness gets each order, and may stand in a place that the operator does not control.
        let is_secret = self.draft.written.has_secrets
            || !self.spec.variables().is_empty()
                && session.board.extended_nodes().await?.iter().any(|node| node.witness);

        // If the service already runs without `no_copy`, its volumes exist, and a restart would change nothing.
        if let Some(plain) = containers::without_no_copy(&self.spec) {
            let digest = session.signer().encrypt(plain.clone(), is_secret).await?.digest();
            let view = session.find(&plain.name).await?.filter(|view| view.spec == Some(digest));
            if view.is_some_and(|view| view.service_state() == ServiceState::Running) {
                self.spec = plain;
            }
        }

        let encrypted = match self.unchanged(is_secret).await?.filter(|_| !self.run.drops_trial) {
            Some((plain, encrypted)) => {
                self.draft.adds_trial |=
                    plain.later.update_by_move && !self.spec.later.update_by_move;
                self.spec = plain;
                encrypted
            }
            None => session.signer().encrypt(self.spec.clone(), is_secret).await?,
        };
        session.require_wire(encrypted.wire_version(), "read this file").await?;
        Ok(encrypted)
    }

    /// The current specification, plain and encrypted, if the new one would run the same. A new encryption would restart
    /// the service if the current order was given on another board.
    async fn unchanged(&self, is_secret: bool) -> Result<Option<(ServiceSpec, ServiceSpec)>> {
        let Self { spec, draft: Draft { history, .. }, .. } = self;
        let Some((current, ordered)) = history.current().zip(history.ordered.as_ref()) else {
            return Ok(None);
        };
        // A variable that becomes a secret must leave the plain order.
        if is_secret && ordered.later.secrets.is_none() {
            return Ok(None);
        }

        // Neither the trial that a `pull` has added nor another packer of the same files makes a new version.
        let mut candidate = spec.clone();
        candidate.later.update_by_move |= current.adds_trial && spec.later.placement.count <= 1;
        if let Some((mut all, running)) = spec.containers().zip(current.spec.containers()) {
            let mut up = self.session.board.status().await?.nodes;
            up.retain(|board| board.board_state() == BoardState::Up);
            for (volume, seed) in &mut all.seeds {
                let packer = running.seeds.get(volume).and_then(|seed| seed.packer);
                seed.packer =
                    packer.filter(|id| up.iter().any(|it| it.node == *id)).or(seed.packer);
            }
            set_containers(&mut candidate, &all)?;
        }

        let mut ordered = ordered.clone();
        ordered.later.placement.count = spec.later.placement.count;
        Ok(candidate.is_same_version(&current.spec).then_some((candidate, ordered)))
    }
}
