//! Makes a specification of each kind of description, and imports the images and files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use hedgerow_compose::{Compose, Files, Known, Options, Resolved, not_pasted, read_files};
use hedgerow_core::policy::scaling::built_in;
use hedgerow_core::service::containers::Containers;
use hedgerow_core::service::placement::{Placement, PlacementError};
use hedgerow_core::service::scaling::MANUAL;
use hedgerow_core::service::spec::{ServiceSpec, SpecError};

use crate::orders::imports::large::Large;
use crate::orders::jobs::JobKeys;
use crate::orders::pasted::{ENV, NAMELESS};
use crate::orders::placing::PlacingError;
use crate::orders::preview::UNREAD;
use crate::orders::specs::{containers_in, set_containers};
use crate::orders::{
    Error, FileKind, ImageService, Pasted, Result, Run, ServiceFile, Session, Source, Written,
    builds, compose, containers, history, images, imports, left_behind, networks, paths, resume,
    sharing,
};

/// Reads the description of one [`Run`], and keeps what it finds beside the specification.
pub(in crate::orders) struct Reader<'a> {
    session: &'a Session,
    run: &'a Run,
    pub(super) is_everywhere: bool,
    /// The files, variables and options, for the revision.
    pub(super) written: Written,
    /// The imports that may be too large for an archive. They are not packed yet.
    pub(super) large: Vec<Large>,
}

impl<'a> Reader<'a> {
    pub(in crate::orders) fn new(session: &'a Session, run: &'a Run) -> Self {
        let written = Written { options: run.options.clone(), ..Written::default() };
        Self { session, run, is_everywhere: false, written, large: Vec::new() }
    }

    /// The specification of the source, with the options of the command. A revision stays as it is.
    pub(super) async fn read(&mut self) -> Result<ServiceSpec> {
        let project = self.run.compose_files()?.map(Source::Compose);
        let spec = match project.as_ref().unwrap_or(&self.run.source) {
            Source::Revision(revision) => {
                self.is_everywhere = revision.is_everywhere;
                self.written = revision.written.clone();
                return Ok(revision.spec.clone());
            }
            Source::Image(image) => self.read_image(image).await?,
            Source::Compose(files) => self.read_project(files).await?,
            Source::File(path) if images::is_archive(path) => {
                return Err(Error::Usage(format!(
                    "{0} looks like an image: write `--image {0}`",
                    Path::new(".").join(path).display()
                )));
            }
            Source::File(path) => self.read_service_file(ServiceFile::read(path)?, path).await?,
            Source::Pasted(pasted) => self.read_pasted(pasted).await?,
            Source::Text(text) => {
                let file = ServiceFile::of_text("the generated file".to_owned(), text)?;
                self.read_service_file(file, Path::new("-")).await?
            }
        };
        self.complete(spec).await
    }

    /// The service of one image, as the options of `run` describe it.
    async fn read_image(&mut self, args: &ImageService) -> Result<ServiceSpec> {
        let (schedule, time_zone) = (args.schedule.as_deref(), args.time_zone.as_deref());
        let keys = JobKeys { schedule, time_zone, timeout: args.timeout, reads: None };
        let job = keys.job().map_err(|why| Error::Usage(why.to_string()))?;

        let name = args.name.clone().unwrap_or_else(|| images::short_name(&args.image));
        let mut ports = Vec::new();
        let containers = vec![containers::of_image(&name, args, &mut ports)?];
        let memory = self.run.choices.keep_memory();
        let mut all = Containers { containers, memory, ..Containers::default() };
        self.import(&name, &mut all, Path::new("")).await?;

        let mut spec = containers::specification(&name, &all, &ports)?;
        spec.later.job = job;
        Ok(spec)
    }

    async fn read_service_file(&mut self, file: ServiceFile, path: &Path) -> Result<ServiceSpec> {
        self.is_everywhere = file.is_everywhere;
        if self.is_everywhere {
            self.run.choices.refuse_for_everywhere(&self.run.imports, &self.run.placing)?;
        }
        let mut spec = self.with_images(file.spec, path).await?;

        let name = path.file_name().filter(|name| *name != "-");
        let name = name.map_or_else(|| format!("{}.toml", spec.name).into(), PathBuf::from);
        self.written.add_file(&name, FileKind::Service, file.text);
        self.written.has_secrets = file.secrets.names().next().is_some();
        file.secrets.add_to(&mut spec, path, self.run.pasted(), &mut self.written)?;
        Ok(spec)
    }

    /// Finds the image of a service file. A service without containers stays as it is.
    pub(in crate::orders) async fn with_images(
        &mut self,
        mut spec: ServiceSpec,
        file: &Path,
    ) -> Result<ServiceSpec> {
        if !spec.later.containers.is_empty() {
            let mut all = Containers::parse(&spec.later.containers)?;
            self.import(&spec.name, &mut all, folder_of(file)).await?;
            set_containers(&mut spec, &all)?;
        } else if !self.run.imports.is_empty() {
            let message = "--import fills a volume of a container, and this file has no `image`";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(spec)
    }

    /// Finds the images, whose paths begin in `folder`, and packs the files of `--import`.
    async fn import(&mut self, service: &str, all: &mut Containers, folder: &Path) -> Result<()> {
        images::find(self.session, Some(service), all, folder, self.run.pasted().is_some()).await?;
        imports::add(self.session, all, &[], &self.run.imports, Some(&mut self.large)).await
    }

    /// The service of a compose project.
    pub(in crate::orders) async fn read_project(&mut self, files: &Files) -> Result<ServiceSpec> {
        let Self { session, run, .. } = *self;
        let (compose, resolved, resumable) = self.parse_project(files).await?;

        // All checks come before the downloads and builds, which can take minutes.
        let (mut spec, is_everywhere) = containers::with_settings(session, &compose, run).await?;
        self.is_everywhere = is_everywhere;
        sharing::check(session, run, &spec, (&self.written, &resolved), &resumable).await?;
        let mut all = Containers::parse(&spec.later.containers)?;
        if let Some(pasted) = run.pasted() {
            let deployed = left_behind::containers_of(session, &compose.name);
            pasted.check_paths(files, &compose, &all, deployed).await?;
        } else if !run.is_release {
            // A release needs no such check: each version is in another folder, and the signer has chosen the name.
            imports::claim_name(session, &compose, files.first()).await?;
        }

        // Each of these steps only fills in the digests that the earlier ones have left open.
        let is_pasted = run.pasted().is_some();
        compose::apply(session, run, &spec.name, &mut all).await?;
        builds::find(session, &mut all, &compose, run).await?;
        images::find(session, Some(&spec.name), &mut all, folder_of(files.first()), is_pasted)
            .await?;

        if !is_pasted {
            let large = (!run.is_release && !is_everywhere).then_some(&mut self.large);
            imports::add(session, &mut all, &compose.imports, &run.imports, large).await?;
            if spec.later.job.is_some() {
                imports::explain_results(session, &compose);
            }
        }
        set_containers(&mut spec, &all)?;
        Ok(spec)
    }

    /// Parses the files of a project, and decides about its paths, volumes and networks. Also returns the volumes that
    /// it may resume.
    async fn parse_project(
        &mut self,
        files: &Files,
    ) -> Result<(Compose, Resolved, BTreeSet<String>)> {
        let Self { session, run, .. } = *self;

        // The revision keeps the variables that the files use. A release must be the same everywhere, so it sees none.
        let used = Mutex::new(BTreeMap::new());
        let variable = |name: &str| {
            let of_shell = || run.variable(name).filter(|_| !run.is_release);
            let value = run.pasted().map_or_else(of_shell, |pasted| pasted.variable(name))?;
            used.lock().ok()?.insert(name.to_owned(), value.clone());
            Some(value)
        };
        let resolved = files.resolve(&variable)?;
        let resumable = resume::resumable_volumes(session, &resolved.name, run).await?;
        let read = |options: &Options, known: &Known| {
            let mut known = known.clone();
            known.resumable.clone_from(&resumable);
            read_files(files, &variable, options, &known)
        };
        let options = run.pasted().map(|_| Pasted::options(files, &run.compose));
        let options = options.as_ref().unwrap_or(&run.compose);
        let mut compose = paths::decide_paths(session, options, read).await?;
        let variables = used.lock().map(|all| all.clone()).unwrap_or_default();
        self.written.add_project(files, &compose, variables);

        for warning in &compose.warnings {
            session.warn(&warning.to_string());
        }
        networks::adapt_to_old_boards(session, &mut compose).await?;
        Ok((compose, resolved, resumable))
    }

    async fn read_pasted(&mut self, pasted: &Pasted) -> Result<ServiceSpec> {
        pasted.check_texts()?;
        if !self.run.imports.is_empty() || self.run.build {
            return Err(Error::Usage(not_pasted("`--import` or `--build`")));
        }

        let mut spec = if pasted.is_compose {
            self.read_pasted_project(pasted).await?
        } else {
            let path = pasted.files().first().map(|file| file.path.clone());
            let shown = path.as_deref().unwrap_or(Path::new("service.toml")).display().to_string();
            let file = ServiceFile::of_text(shown, &pasted.file)?;
            pasted.check_name(&file.spec.name)?;
            self.read_service_file(file, &path.unwrap_or("-".into())).await?
        };

        // A text brings no files, so the volumes keep the imports of the revision that it edits.
        if let Some(all) = spec.containers().and_then(|all| pasted.with_imports(all)) {
            set_containers(&mut spec, &all)?;
            let history = history::read(self.session, &spec.name, self.is_everywhere).await?;
            history::find_packers(self.session, &mut spec, &history).await?;
        }
        Ok(spec)
    }

    async fn read_pasted_project(&mut self, pasted: &Pasted) -> Result<ServiceSpec> {
        let files = pasted.project();
        let name = files.outline(&|name| pasted.variable(name))?.name;
        if pasted.name.is_none() && name == NAMELESS {
            let message = "the service needs a name: give one, or write `name:` in the file";
            return Err(Error::Usage(message.to_owned()));
        }
        pasted.check_name(&name)?;

        let spec = self.read_project(&files).await?;
        // A pasted file brings no mounted paths, so it lacks none.
        self.written.missing.clear();

        let is_read = |path: &Path| self.written.files.iter().any(|file| file.path == path);
        let paths = pasted.files().iter().map(|file| &file.path);
        for path in paths.filter(|path| !is_read(path) && *path != Path::new(ENV)) {
            self.session.warn(&format!("nothing names {}, so it has no effect", path.display()));
        }
        for path in pasted.withheld().iter().filter(|path| *path != Path::new(ENV)) {
            let path = path.display();
            self.session.warn(&format!("the mesh has not kept {path}, so it has no effect"));
        }
        Ok(spec)
    }

    /// The steps that are the same for each kind of description.
    async fn complete(&mut self, spec: ServiceSpec) -> Result<ServiceSpec> {
        let Self { session, run, .. } = *self;
        let mut spec = if self.is_everywhere { spec } else { run.choices.apply(spec)? };

        let names = containers_in(&spec).into_iter().map(|container| container.image.name);
        self.written.local_images =
            names.filter(|name| !images::is_from_registry(session, name)).collect();
        if self.is_everywhere {
            // Each member keeps these revisions, and a file of variables may have more than the service uses.
            self.written.withhold_variables();
        }

        if let Some(mut all) = spec.containers().filter(|_| session.is_preview()) {
            self.assume_images(&spec.name, &mut all).await?;
            set_containers(&mut spec, &all)?;
        }

        let policy = spec.later.scaling.as_ref().map(|scaling| &*scaling.policy);
        if let Some(policy) = policy.filter(|name| *name != MANUAL && built_in(name).is_none()) {
            session.warn(&format!(
                "Hedgerow has the policies `reactive`, `predictive` and `manual`. With `{policy}`, the count stays unless the program of the master has that policy"
            ));
        }

        self.place(paths::replace_socket(session, spec, &run.compose.local).await?).await
    }

    /// Gives each image that a preview has not read the digest that its name has in the current order.
    async fn assume_images(&self, service: &str, all: &mut Containers) -> Result<()> {
        let current = left_behind::containers_of(self.session, service).await?.unwrap_or_default();
        let images = all.containers.iter_mut().map(|container| &mut container.image);
        for image in images.filter(|image| image.digest == UNREAD) {
            let same = current.containers.iter().find(|old| old.image.name == image.name);
            image.digest = same.map(|old| old.image.digest.clone()).unwrap_or_default();
            self.session.previews(|preview| preview.unchecked.extend([image.name.clone()]));
        }
        Ok(())
    }

    /// Lets the options of `run` replace the placement of the file.
    async fn place(&self, mut spec: ServiceSpec) -> Result<ServiceSpec> {
        let Self { session, run, .. } = *self;
        let usage = |error: PlacingError| Error::Usage(error.to_string());
        run.placing.apply(&mut spec.later.placement).map_err(usage)?;

        if run.is_release {
            // A trial needs one instance with a standby. Several instances get the release one by one.
            let Placement { count, spare, .. } = spec.later.placement;
            let has_several = count > 1 || session.instances_of(&spec.name).await?.len() > 1;
            spec.later.update_by_move &= !has_several && spare != Some(0);
        }

        // As with its other keys, a compose file runs although its replicas do not fit an option.
        let is_compose = run.compose_files()?.is_some();
        let is_count_of_file = run.placing.replicas.or(run.placing.shards).is_none();
        if is_compose
            && is_count_of_file
            && spec.later.placement.count > 1
            && let Err(SpecError::Placement(
                why @ (PlacementError::ReplicasWithData
                | PlacementError::LongName
                | PlacementError::UpdateByMove),
            )) = spec.check()
        {
            session.warn(&format!("the container runs once: {why}"));
            spec.later.placement.count = 0;
        }

        match spec.check() {
            Err(SpecError::Placement(error)) => Err(usage(error.into())),
            _ => Ok(spec),
        }
    }
}

fn folder_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}
