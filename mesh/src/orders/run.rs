//! `run`: from a file or an image to a service that runs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hedgerow_compose::{Files, Options};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::policy::scaling::built_in;
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_core::service::scaling::MANUAL;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_EXTENSIONS;

use super::follow::Goal;
use super::imports::edits;
use super::imports::large::{self, Large};
use super::jobs::JobKeys;
use super::resume::{Resume, Resumed};
use super::revisions::Draft;
use super::secrets::Secrets;
use super::{
    Choices, Error, FileKind, Orders, Pasted, Placing, Progress, Result, Revision, ServiceFile,
    Written, containers, everywhere, images, memory_limits, trial,
};
use crate::runtime::calendar;

/// What to run, and how.
#[derive(Debug)]
#[non_exhaustive]
pub struct Run {
    /// The description of the service.
    pub source: Source,
    /// Settings that replace those of the description.
    pub choices: Choices,
    /// Placement settings that replace those of the description.
    pub placing: Placing,
    /// `VOLUME=PATH`: the folders with which new volumes begin.
    pub imports: Vec<String>,
    /// Decisions about the paths of a compose file. For every container, `local` can name docker's socket.
    pub compose: Options,
    /// Whether data that the order leaves behind or overwrites is set aside. If not, such an order is refused.
    pub set_aside: bool,
    /// Whether new instances continue with the data of a removed service.
    pub resume: Resume,
    /// Whether each image with `build` in a compose file is built, even if it exists.
    pub build: bool,
    /// The images of a compose file for which no registry is asked if the service has them.
    pub kept_images: BTreeSet<String>,
    /// The containers of a compose file that are prepared, but not started. Boards of release 0.3.1 start them.
    pub stopped: BTreeSet<String>,
    /// The stopped container that `compose run` copies for its command.
    #[doc(hidden)]
    pub one_off: Option<String>,
    /// These settings as options of `hedgerow run`, for the [`Revision`].
    pub options: Vec<String>,
    /// Whether a signed release gives the order. It never removes another service.
    pub(crate) is_release: bool,
    /// Whether to remove the trial that a `pull` has added, even if nothing else changes.
    pub(super) drops_trial: bool,
}

/// The description of a service.
#[derive(Debug)]
#[non_exhaustive]
pub enum Source {
    /// A compose file if its name ends with `.yaml` or `.yml`, else a service file. `-` stands for standard input.
    File(PathBuf),
    /// One container.
    Image(ImageService),
    /// The compose files of one project.
    Compose(Files),
    /// The text of a service file that a program has written.
    Text(String),
    /// Text from the network.
    Pasted(Box<Pasted>),
    /// A revision as it is. The other settings of the [`Run`] do not change it.
    Revision(Box<Revision>),
}

/// A service that is one container. The texts are those of the options of `hedgerow run`.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ImageService {
    /// The name of the image, or the path of an archive or folder.
    pub image: String,
    /// The name of the service. None: the name of the image.
    pub name: Option<String>,
    /// `NAME:PATH`.
    pub volumes: Vec<String>,
    /// `8080` or `8080:80`.
    pub ports: Vec<String>,
    /// `NAME=VALUE`.
    pub env: Vec<String>,
    /// Empty: the command of the image.
    pub command: Vec<String>,
    /// A cron expression or `once`. None: the service is not a job.
    pub schedule: Option<String>,
    /// The time zone of the schedule. None: that of this computer.
    pub time_zone: Option<String>,
    /// The longest time for a run of the job.
    pub timeout: Option<super::Millis>,
}

/// The result of an accepted order to run a service.
#[derive(Debug)]
#[non_exhaustive]
pub enum Started {
    /// The service runs. This is its first instance; for a service that runs everywhere, the one on this board.
    Running(Box<InstanceView>),
    /// The service of this name runs everywhere, but this board does not fit.
    OnOtherBoards(String),
    /// This board has not learned of the service of this name yet.
    Pending(String),
}

/// A specification that is ready for its order.
pub(super) enum Prepared {
    Everywhere(ServiceSpec),
    Placed { spec: ServiceSpec, encrypted: Box<ServiceSpec>, resumed: Resumed, large: Vec<Large> },
}

impl Run {
    /// The service as its description has it.
    pub fn new(source: Source) -> Self {
        Self {
            source,
            choices: Choices::default(),
            placing: Placing::default(),
            imports: Vec::new(),
            compose: Options::default(),
            set_aside: false,
            resume: Resume::default(),
            build: false,
            kept_images: BTreeSet::new(),
            one_off: None,
            stopped: BTreeSet::new(),
            options: Vec::new(),
            is_release: false,
            drops_trial: false,
        }
    }
}

/// Whether the start of a service writes files of its order into its volumes. A job gets them with each run.
fn brings_files(spec: &ServiceSpec) -> bool {
    let has_files =
        spec.containers().is_some_and(|it| !it.seeds.is_empty() || !it.files.is_empty());
    has_files && spec.later.job.is_none()
}

fn keep_images(spec: &mut ServiceSpec, of: &ServiceSpec) -> Result<()> {
    let Some((mut all, old)) = spec.containers().zip(of.containers()) else { return Ok(()) };
    for (container, old) in all.containers.iter_mut().zip(old.containers) {
        container.image = old.image;
    }
    spec.later.containers = Text::capped(&all.to_json()?);
    Ok(())
}

impl Orders {
    /// Orders a service, and waits until it runs. For a job that runs once, it waits for the result.
    ///
    /// # Errors
    /// The description is wrong, this folder has no operator's key, the master refuses, or the service does not run in time.
    pub async fn run(&self, run: &Run) -> Result<Started> {
        let (prepared, draft) = self.prepare(run).await?;
        let may_lack_edits = match &prepared {
            Prepared::Placed { spec, resumed, .. } => {
                !resumed.is_empty() && spec.later.job.is_none() && draft.written.keeps_folders()
            }
            Prepared::Everywhere(_) => false,
        };
        let started = self.give(run, (prepared, draft)).await?;
        if !may_lack_edits {
            return Ok(started);
        }
        // The data of a removed service can be compared with the folders only when an instance has it again.
        self.give(run, self.prepare_with(run, false).await?).await
    }

    async fn give(&self, run: &Run, prepared: (Prepared, Draft)) -> Result<Started> {
        match prepared {
            (Prepared::Everywhere(spec), draft) => {
                memory_limits::warn(self, &spec, true).await;
                everywhere::run(self, spec, draft).await
            }
            (Prepared::Placed { spec, encrypted, resumed, large }, draft) => {
                let orders = self.resuming(&spec, &resumed).await?;
                let orders = orders.importing(&spec.name, &large).await?;
                let checked = self.check_data(&spec, run).await?;
                let trial = trial::choose(self, run, &spec, &draft).await?;
                let record = self.record(draft, (&spec, encrypted.digest()), false);
                let is_once = spec.later.job.as_ref().is_some_and(|job| job.schedule.is_none());
                let before = if is_once { self.find(&spec.name).await? } else { None };
                let ordered = orders.order_and_wait(*encrypted, trial, record).await;
                let started = checked.finish(self, ordered).await?;
                if let Started::Running(view) = &started {
                    edits::confirm(self, &spec, view).await?;
                }
                memory_limits::warn(self, &spec, false).await;
                let schedule = spec.later.job.as_ref().and_then(|it| it.schedule.as_ref());
                if let Some(text) = schedule.and_then(|it| calendar::step_warning(&it.cron)) {
                    self.report(Progress::Warning(&text));
                }
                match started {
                    Started::Running(_) if is_once && !run.is_release => {
                        let before = before.as_ref().and_then(|it| it.job.as_ref());
                        Ok(Started::Running(Box::new(self.finish_once(&spec.name, before).await?)))
                    }
                    started @ Started::Running(_)
                        if brings_files(&spec) && !run.is_release || !resumed.is_empty() =>
                    {
                        self.confirm_start(&spec.name, started).await
                    }
                    started => Ok(started),
                }
            }
        }
    }

    /// Reads the description, imports its images and files, and encrypts it.
    pub(super) async fn prepare(&self, run: &Run) -> Result<(Prepared, Draft)> {
        self.prepare_with(run, true).await
    }

    async fn prepare_with(&self, run: &Run, may_resume: bool) -> Result<(Prepared, Draft)> {
        let (mut spec, is_everywhere, mut written) = self.read(run).await?;
        let is_described = !is_everywhere && !matches!(run.source, Source::Revision(_));
        let resumed = match is_described && may_resume {
            true => self.choose_data(&mut spec, run).await?,
            false => Resumed::default(),
        };
        let history = self.history(&spec.name, is_everywhere).await?;
        if let Some(resumed) = history.current().filter(|_| !may_resume) {
            // The resumed data keeps its images, even if a tag has moved.
            keep_images(&mut spec, &resumed.spec)?;
        }
        self.keep_rollback(run, &mut spec, &history)?;
        if is_described {
            self.add_default_log(&mut spec, &history).await?;
        }
        if !is_everywhere && self.board.status().await?.wire >= WIRE_EXTENSIONS {
            spec.allow_running_alone(history.ordered.as_ref());
        }
        self.drop_needless_refusal(&mut spec).await?;
        let large = std::mem::take(&mut written.large);
        let large = large::choose(self, &mut spec, large, (history.current(), &resumed)).await?;
        match &run.source {
            Source::Revision(_) => edits::undo_later(&mut spec, history.current())?,
            Source::Pasted(pasted) => {
                let base = pasted.base.iter().flat_map(|it| it.written.listings.clone());
                written.listings = base.filter(|it| written.imports.contains_key(&it.0)).collect();
            }
            _ => {
                edits::add(self, run, (&mut spec, &mut written), history.current(), &resumed)
                    .await?
            }
        }
        let mut draft = match &run.source {
            Source::Revision(it) => Draft {
                history,
                written,
                cause: it.cause.clone(),
                adds_trial: it.adds_trial,
                source: Some((it.number, it.previous)),
            },
            _ => {
                let cause = if run.is_release { "release" } else { "run" };
                Draft { history, written, cause: cause.to_owned(), adds_trial: false, source: None }
            }
        };
        if is_everywhere {
            return Ok((Prepared::Everywhere(spec), draft));
        }
        // A witness gets each order, and may stand in a place that the operator does not control.
        let is_secret =
            draft.written.has_secrets || !spec.env.is_empty() && self.has_witness().await?;
        let encrypt = |spec| Secrets::encrypt(self, spec, is_secret);
        if let Some(plain) = containers::without_no_copy(&spec) {
            // If the service already runs without `no_copy`, its volumes exist, and a restart would change nothing.
            let digest = encrypt(plain.clone()).await?.digest();
            let found = self.find(&plain.name).await?;
            if found.is_some_and(|it| {
                it.service_state() == ServiceState::Running && it.spec == Some(digest)
            }) {
                spec = plain;
            }
        }
        let wants_trial = spec.later.update_by_move;
        let unchanged = self.unchanged(&spec, &draft, is_secret).await?;
        let (spec, encrypted) = match unchanged.filter(|_| !run.drops_trial) {
            Some(current) => current,
            None => (spec.clone(), encrypt(spec).await?),
        };
        draft.adds_trial |= spec.later.update_by_move && !wants_trial;
        self.require_wire(encrypted.wire_version(), "read this file").await?;
        Ok((Prepared::Placed { spec, encrypted: Box::new(encrypted), resumed, large }, draft))
    }

    /// The specification of a description, whether the service runs everywhere, and the sources.
    async fn read(&self, run: &Run) -> Result<(ServiceSpec, bool, Written)> {
        let Run { source, choices, imports, .. } = run;
        let memory = choices.keep_memory();
        let mut written = Written { options: run.options.clone(), ..Written::default() };
        let project = containers::files_of(source)?.map(Source::Compose);
        let (spec, is_everywhere) = match project.as_ref().unwrap_or(source) {
            Source::Revision(it) => {
                return Ok((it.spec.clone(), it.is_everywhere, it.written.clone()));
            }
            Source::Image(image) => {
                let (schedule, time_zone) = (image.schedule.as_deref(), image.time_zone.as_deref());
                let keys = JobKeys { schedule, time_zone, timeout: image.timeout, reads: None };
                let job = keys.job().map_err(|why| Error::Usage(why.to_string()))?;
                let mut spec =
                    containers::from_image(self, image, (imports, &mut written), memory).await?;
                spec.later.job = job;
                (spec, false)
            }
            Source::Compose(files) => {
                containers::from_compose(self, files, run, &mut written).await?
            }
            Source::File(path) if images::is_archive(path) => {
                return Err(Error::Usage(format!(
                    "{0} looks like an image: write `--image {0}`",
                    Path::new(".").join(path).display()
                )));
            }
            Source::File(path) => {
                self.of_service_file(ServiceFile::read(path)?, path, run, &mut written).await?
            }
            Source::Pasted(pasted) => self.of_pasted(pasted, run, &mut written).await?,
            Source::Text(text) => {
                let read = ServiceFile::of_text("the generated file".to_owned(), text)?;
                self.of_service_file(read, Path::new("-"), run, &mut written).await?
            }
        };
        let spec = if is_everywhere { spec } else { choices.apply(spec)? };
        let names =
            spec.containers().unwrap_or_default().containers.into_iter().map(|it| it.image.name);
        written.local_images = names.filter(|name| !images::is_from_registry(self, name)).collect();
        if is_everywhere {
            // Each member keeps these revisions, and a file of variables may have more than the service uses.
            written.withhold_variables();
        }
        Ok((self.complete(spec, run).await?, is_everywhere, written))
    }

    pub(super) async fn of_service_file(
        &self,
        read: ServiceFile,
        path: &Path,
        run: &Run,
        written: &mut Written,
    ) -> Result<(ServiceSpec, bool)> {
        let Run { choices, imports, .. } = run;
        if read.is_everywhere {
            choices.refuse_for_everywhere(imports, &run.placing)?;
        }
        let mut spec = containers::with_images(self, read.spec, path, (imports, written)).await?;
        let name = path.file_name().filter(|name| *name != "-");
        let name = name.map_or_else(|| format!("{}.toml", spec.name).into(), PathBuf::from);
        written.add_file(&name, FileKind::Service, read.text);
        written.has_secrets = read.secrets.names().next().is_some();
        read.secrets.add_to(&mut spec, (path, run.pasted()), written)?;
        Ok((spec, read.is_everywhere))
    }

    /// The current specification, plain and encrypted, if `spec` would run the same. A new encryption would restart the
    /// service if the current order was given on another board.
    async fn unchanged(
        &self,
        spec: &ServiceSpec,
        draft: &Draft,
        is_secret: bool,
    ) -> Result<Option<(ServiceSpec, ServiceSpec)>> {
        let (Some(current), Some(ordered)) = (draft.history.current(), &draft.history.ordered)
        else {
            return Ok(None);
        };
        // A variable that becomes a secret must leave the plain order.
        if is_secret && ordered.later.secrets.is_none() {
            return Ok(None);
        }
        let mut candidate = spec.clone();
        candidate.later.update_by_move |= current.adds_trial && spec.later.placement.count <= 1;
        if let (Some(mut all), Some(running)) = (spec.containers(), current.spec.containers()) {
            let nodes = self.board.status().await?.nodes;
            let is_up = |board| {
                nodes.iter().any(|it| it.node == board && it.board_state() == BoardState::Up)
            };
            for (volume, seed) in &mut all.seeds {
                let packer = running.seeds.get(volume).and_then(|it| it.packer);
                seed.packer = packer.filter(|board| is_up(*board)).or(seed.packer);
            }
            candidate.later.containers = Text::capped(&all.to_json()?);
        }
        let mut ordered = ordered.clone();
        ordered.later.placement.count = spec.later.placement.count;
        Ok(candidate.is_same_version(&current.spec).then_some((candidate, ordered)))
    }

    /// The steps that are the same for each kind of description.
    async fn complete(&self, mut spec: ServiceSpec, run: &Run) -> Result<ServiceSpec> {
        if let Some(mut all) = spec.containers().filter(|_| self.is_preview()) {
            self.assume_images(&spec.name, &mut all).await?;
            spec.later.containers = Text::capped(&all.to_json()?);
        }
        let policy = spec.later.scaling.as_ref().map(|it| &it.policy);
        if let Some(policy) = policy.filter(|it| ***it != *MANUAL && built_in(it).is_none()) {
            self.report(Progress::Warning(&format!(
                "Hedgerow has the policies `reactive`, `predictive` and `manual`. With `{policy}`, the count stays unless the program of the master has that policy"
            )));
        }
        self.place(self.replace_socket(spec, &run.compose.local).await?, run).await
    }

    async fn order_and_wait(
        &self,
        spec: ServiceSpec,
        trial: trial::Trial,
        accepted: impl Future<Output = ()>,
    ) -> Result<Started> {
        let name = spec.name.to_string();
        everywhere::refuse_conflicts(self, &spec, false).await?;
        let (count, before) = (spec.later.placement.instances(), self.instances_of(&name).await?);
        let preparing = self.step(Progress::Began(&format!("{name} is being prepared")));
        trial::order(self, spec.clone(), trial, accepted).await?;
        self.save_outline(&spec);
        drop(preparing);
        // A service that scales keeps the instances that it has.
        let count = if spec.later.scaling.is_some() { COUNT_MAX } else { count };
        let surplus = before
            .iter()
            .filter(|it| it.ordinal >= count && it.service_state() == ServiceState::Running);
        if let surplus @ 1.. = surplus.count() {
            self.report(Progress::Note(&format!(
                "The order sets the number of instances of {name} to {count}, so the others end ({surplus})."
            )));
        }
        let _step = self.step(Progress::Began(&format!("{name} is ordered")));
        let followed = self.follow(&Goal::of_run(&spec, &before)).await;
        let followed =
            if before.is_empty() { followed } else { self.with_undo_advice(&spec, followed).await };
        let Some(first) = followed?.into_iter().next() else {
            return Ok(Started::Pending(name));
        };
        match self.await_surplus(&name, count).await {
            Err(error @ Error::Removing { .. }) => {
                self.report(Progress::Warning(&error.to_string()))
            }
            ended => ended?,
        }
        Ok(Started::Running(Box::new(first)))
    }
}
