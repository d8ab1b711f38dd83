//! `run`, its dry run, and the description of a released service.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use hedgerow_core::interface::views::ServiceState;
use hedgerow_sys::files::write_durably;

use crate::orders::run::prepare::Order;
use crate::orders::run::read::Reader;
use crate::orders::states::upload::Uploads;
use crate::orders::{
    Error, Orders, Preview, Progress, Result, Run, ServiceFile, Session, Source, Started,
    everywhere, left_behind, paths, run, trial,
};

impl Orders {
    /// Orders a service, and waits until it runs. For a job that runs once, it waits for the result.
    ///
    /// # Errors
    /// The description is wrong, this folder has no operator's key, the master refuses, or the service does not run in time.
    pub async fn run(&self, run: &Run) -> Result<Started> {
        run::run(&self.session, run, &Uploads::default()).await
    }

    /// Finds out what [`Orders::run`] would do. It asks boards and registries, but changes, stores, pulls and builds nothing. The
    /// checks of the master, such as that for a free port, are not among its steps.
    ///
    /// # Errors
    /// The description is wrong, or the board does not answer. Later obstacles are in [`Preview::refused`].
    pub async fn preview(&self, run: &Run) -> Result<Preview> {
        let found = Arc::new(Mutex::new(Preview::default()));
        let dry = self.dry_session(&found);

        let mut order = Order::prepare(&dry, run, true).await?;
        let is_everywhere = order.is_everywhere;
        let digest = if is_everywhere {
            order.spec = everywhere::for_all_members(&dry, order.spec).await?;
            order.spec.digest()
        } else {
            let encrypted = order.encrypt().await?;
            let checked = left_behind::check_data(&dry, &order.spec, run).await;
            checked.map(drop).or_else(|error| dry.refuse(error))?;
            trial::report_moved_tags(&dry, run, &order.spec, &order.draft);
            encrypted.digest()
        };
        let Order { spec, draft, .. } = order;
        run::warn_of_schedule(&dry, &spec);
        let conflicts = everywhere::refuse_conflicts(&dry, &spec, is_everywhere).await;
        conflicts.or_else(|error| dry.refuse(error))?;

        let current = self.find(&spec.name).await?;
        let has = u16::try_from(self.instances_of(&spec.name).await?.len()).unwrap_or(u16::MAX);
        // A service that scales keeps the instances that it has.
        let kept = if spec.later.scaling.is_some() { has } else { 0 };
        let count = spec.later.placement.instances().max(kept);
        let has_count = is_everywhere || has == count;

        let mut preview =
            std::mem::take(&mut *found.lock().unwrap_or_else(PoisonError::into_inner));
        preview.stopped =
            current.as_ref().is_some_and(|view| view.service_state() == ServiceState::Stopped);
        preview.change = match current.map(|view| view.spec) {
            None => "new",
            Some(None) => "unknown",
            Some(Some(running)) if running == digest && has_count => "unchanged",
            Some(Some(_)) => "changed",
        };
        preview.instances = (!is_everywhere).then_some(count);
        preview.describe(&spec);
        preview.revision = Some(draft.revision(spec, digest, is_everywhere));
        Ok(preview)
    }

    /// A session that writes its warnings, and what it would change, into `preview`.
    fn dry_session(&self, preview: &Arc<Mutex<Preview>>) -> Session {
        let warned = Arc::clone(preview);
        let shown = Arc::clone(&self.session.progress);
        let progress = Arc::new(move |progress: Progress<'_>| match progress {
            Progress::Warning(text) => {
                warned.lock().unwrap_or_else(PoisonError::into_inner).warnings.push(text.into());
            }
            Progress::Note(_) => {}
            step => shown(step),
        });
        let preview = Some(Arc::clone(preview));
        Session { progress, preview, is_member: false, ..self.session.clone() }
    }

    /// Writes the specification of a released service to the file `to`, as JSON. The board imports its images.
    ///
    /// # Errors
    /// The file is wrong, an image is not found, or another service has the name or a published port.
    pub async fn describe(&self, file: &Path, to: &Path) -> Result<()> {
        let run = Run::of_release(file)?;
        let mut reader = Reader::new(&self.session, &run);
        let spec = match &run.source {
            Source::Compose(files) => reader.read_project(files).await?,
            _ => reader.with_images(ServiceFile::read(file)?.spec, file).await?,
        };
        let spec = paths::replace_socket(&self.session, spec, &[]).await?;

        everywhere::refuse_conflicts(&self.session, &spec, true).await?;
        write_durably(to, serde_json::json!(spec).to_string().as_bytes())
            .map_err(|error| Error::file("write", to, error))
    }
}
