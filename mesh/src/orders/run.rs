//! `run`: from a file or an image to a service that runs.

use std::path::{Path, PathBuf};

use hedgerow_compose::{Files, Options};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::spec::ServiceSpec;

use super::follow::Goal;
use super::secrets::Secrets;
use super::{
    Choices, Error, Orders, Placing, Progress, Result, ServiceFile, containers, everywhere, images,
    trial,
};

/// What to run, and how.
#[derive(Debug)]
#[non_exhaustive]
pub struct Run {
    /// The description of the service.
    pub source: Source,
    /// Settings that replace those of the description.
    pub choices: Choices,
    /// The same for its placement.
    pub placing: Placing,
    /// `VOLUME=PATH`: the folders with which new volumes begin.
    pub imports: Vec<String>,
    /// Decisions about the paths of a compose file. For every container, `local` can name docker's socket.
    pub compose: Options,
    /// Whether data that the order leaves behind or overwrites is set aside. If not, such an order is refused.
    pub set_aside: bool,
    /// Whether each image with `build` in a compose file is built, also if it exists.
    pub build: bool,
    /// Whether a signed release gives the order. It never removes another service.
    pub(crate) is_release: bool,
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
}

/// The result of an accepted order to run a service.
#[derive(Debug)]
#[non_exhaustive]
pub enum Started {
    /// The service runs. This is its first instance; for a service that runs everywhere, the one on this board.
    Running(Box<InstanceView>),
    /// The service of this name runs everywhere, but this board does not fit.
    OnOtherBoards(String),
    /// This board has not heard of the service of this name yet.
    Pending(String),
}

/// A specification that is ready for its order.
pub(super) enum Prepared {
    Everywhere(ServiceSpec),
    Placed { spec: ServiceSpec, encrypted: Box<ServiceSpec> },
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
            build: false,
            is_release: false,
        }
    }
}

impl Orders {
    /// Orders a service, and waits until it runs.
    ///
    /// # Errors
    /// The description is wrong, this folder has no operator's key, the master refuses, or the service does not run in time.
    pub async fn run(&self, run: &Run) -> Result<Started> {
        match self.prepare(run).await? {
            Prepared::Everywhere(spec) => everywhere::run(self, spec).await,
            Prepared::Placed { spec, encrypted } => {
                let checked = self.check_data(&spec, run).await?;
                checked.finish(self, self.order_and_wait(*encrypted).await).await
            }
        }
    }

    /// Reads the description, and takes in its images and files.
    pub(super) async fn prepare(&self, run: &Run) -> Result<Prepared> {
        let Run { source, choices, imports, .. } = run;
        let memory = choices.keep_memory();
        let (mut secrets, mut file) = (Secrets::default(), None);
        let project = containers::files_of(source)?.map(Source::Compose);
        let spec = match project.as_ref().unwrap_or(source) {
            Source::Image(image) => containers::from_image(self, image, imports, memory).await?,
            Source::Compose(files) => {
                let (spec, is_everywhere) = containers::from_compose(self, files, run).await?;
                if is_everywhere {
                    return Ok(Prepared::Everywhere(self.complete(spec, run).await?));
                }
                spec
            }
            Source::File(path) if images::is_archive(path) => {
                return Err(Error::Usage(format!(
                    "{0} looks like an image: write `--image {0}`",
                    Path::new(".").join(path).display()
                )));
            }
            Source::File(path) => {
                let read = ServiceFile::read(path)?;
                if read.is_everywhere {
                    choices.refuse_for_everywhere(imports, &run.placing)?;
                }
                let spec = containers::with_images(self, read.spec, path, imports).await?;
                if read.is_everywhere {
                    return Ok(Prepared::Everywhere(self.complete(spec, run).await?));
                }
                (secrets, file) = (read.secrets, Some(&**path));
                spec
            }
        };
        let mut spec = self.complete(choices.apply(spec)?, run).await?;
        if let Some(plain) = containers::without_no_copy(&spec) {
            // The volumes of a service that runs so have begun already, and a restart would change nothing.
            let digest = secrets.encrypt(self, plain.clone(), file).await?.digest();
            let found = self.find(&plain.name).await?;
            if found.is_some_and(|it| it.state == "running" && it.spec == Some(digest)) {
                spec = plain;
            }
        }
        let encrypted = secrets.encrypt(self, spec.clone(), file).await?;
        self.board_speaks(encrypted.wire_version(), "read this file").await?;
        Ok(Prepared::Placed { spec, encrypted: Box::new(encrypted) })
    }

    /// The steps that are the same for each kind of description.
    async fn complete(&self, mut spec: ServiceSpec, run: &Run) -> Result<ServiceSpec> {
        if let Some(mut all) = spec.containers().filter(|_| self.is_preview()) {
            self.assume_images(&spec.name, &mut all).await?;
            spec.later.containers = Text::capped(&all.to_json()?);
        }
        self.place(self.replace_socket(spec, &run.compose.local).await?, run).await
    }

    async fn order_and_wait(&self, spec: ServiceSpec) -> Result<Started> {
        let name = spec.name.to_string();
        everywhere::refuse_conflicts(self, &spec, false).await?;
        let (count, before) = (spec.later.placement.instances(), self.instances_of(&name).await?);
        let preparing = self.step(Progress::Began(&format!("{name} is being prepared")));
        trial::order(self, spec.clone()).await?;
        self.note_outline(&spec);
        drop(preparing);
        let going = before.iter().filter(|it| it.ordinal >= count && it.state == "running");
        if let going @ 1.. = going.count() {
            self.report(Progress::Note(&format!(
                "The order sets the number of instances of {name} to {count}, so the others end ({going})."
            )));
        }
        let _step = self.step(Progress::Began(&format!("{name} is ordered")));
        let Some(first) = self.follow(&Goal::of_run(&spec, &before)).await?.into_iter().next()
        else {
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
