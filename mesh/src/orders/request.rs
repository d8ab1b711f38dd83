//! What a caller asks of `run`, and what it gets back.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hedgerow_compose::{Files, Options};
use hedgerow_core::interface::io::InstanceView;

use super::{Choices, Millis, Pasted, Placing, Result, Revision};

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
    /// Variables for a compose file, which override those of this process. The revision keeps the ones that are used.
    pub variables: BTreeMap<String, String>,
    /// Whether data that the order leaves behind or overwrites is set aside. If not, such an order is refused.
    pub set_aside: bool,
    /// Whether new instances continue with the data of a removed service.
    pub resume: Resume,
    /// If Docker has volumes for a new compose project, this function gets their description, and says whether to copy
    /// them. It may block. Without an answer, the order is refused. None: a warning says how to get that data.
    #[doc(hidden)]
    pub adopts: Option<fn(&str) -> Option<bool>>,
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
    /// Whether `compose down -v` has dropped the data of the project.
    pub(super) is_emptied: bool,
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
    pub timeout: Option<Millis>,
}

/// Whether new instances continue with the data of a removed service of their name. That data stays set aside, unless
/// a copy of it does not fit on its disk.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub enum Resume {
    /// They begin without it, and a warning says how to get it.
    #[default]
    Warn,
    /// They begin without it.
    Fresh,
    /// They continue with the newest data, if there is any.
    Newest,
    /// They continue with the newest data up to this epoch, which must exist.
    UpTo(u64),
    /// If there is such data, this function gets its description, and says whether to continue with it. It may block.
    /// Without an answer, the order is refused with the code `data-set-aside`.
    Ask(fn(&str) -> Option<bool>),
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

impl Resume {
    /// Whether the user has asked for the data.
    pub(super) fn is_required(self) -> bool {
        matches!(self, Self::Newest | Self::UpTo(_))
    }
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
            variables: BTreeMap::new(),
            set_aside: false,
            resume: Resume::default(),
            adopts: None,
            build: false,
            kept_images: BTreeSet::new(),
            one_off: None,
            stopped: BTreeSet::new(),
            options: Vec::new(),
            is_release: false,
            is_emptied: false,
            drops_trial: false,
        }
    }

    pub(super) fn of_revision(revision: Revision, cause: String) -> Self {
        Self::new(Source::Revision(Box::new(Revision { cause, ..revision })))
    }

    pub(super) fn pasted(&self) -> Option<&Pasted> {
        match &self.source {
            Source::Pasted(pasted) => Some(pasted),
            _ => None,
        }
    }

    /// A variable of the caller.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned().or_else(|| std::env::var(name).ok())
    }

    /// The compose files of the source. None: it is something else.
    ///
    /// # Errors
    /// The `.env` beside the file is wrong.
    pub(super) fn compose_files(&self) -> Result<Option<Files>> {
        Ok(match &self.source {
            Source::Compose(files) => Some(files.clone()),
            Source::File(path) if is_compose(path) => {
                Some(Files::at(path, &|name| self.variable(name))?)
            }
            _ => None,
        })
    }
}

pub(super) fn is_compose(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| ["yaml", "yml"].iter().any(|it| end.eq_ignore_ascii_case(it)))
}
