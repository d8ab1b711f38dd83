//! The meshes of which this computer is a client, and the choice between them.
//!
//! Each mesh has a folder below the data folder, which the services of a local board cannot see. A data folder that
//! `--home` names may itself be the folder of a client.

use std::path::{Path, PathBuf};
use std::{env, fs};

use hedgerow::client::{ConnectOptions, Profile};
use hedgerow::net::Home;

use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;
use crate::base::names::ShortName;

/// The heading in `--help` of the options that every command has.
pub(crate) const GLOBAL: &str = "Options of every command";
/// The name after `--mesh` that means the federation itself.
pub(crate) const MESH: &str = "federation";
/// The folder with one folder for each mesh. Its name begins with [`hedgerow_sys::files::RESERVED`].
pub(crate) const FOLDER: &str = ".hedgerow-meshes";
/// The file in `FOLDER` that holds the name of the default mesh.
const DEFAULT: &str = ".default";

/// The options of every command that are for clients.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Choice {
    /// The mesh or cluster, if this computer is a client of several. `mesh ls` lists them.
    #[arg(long = "mesh", global = true, help_heading = GLOBAL, env = "HEDGEROW_MESH", value_name = "NAME")]
    chosen_mesh: Option<ShortName>,
    /// The board through which a client connects [default: the last one, or the first that answers].
    #[arg(long, global = true, help_heading = GLOBAL, value_name = "BOARD")]
    via: Option<String>,
}

/// The meshes in one data folder.
#[derive(Clone, Debug)]
pub(crate) struct Meshes {
    /// The data folder.
    pub(crate) base: PathBuf,
    /// Whether the user has named that folder.
    is_given: bool,
    choice: Choice,
}

impl Meshes {
    pub(crate) fn new(base: PathBuf, is_given: bool, choice: Choice) -> Self {
        Self { base, is_given, choice }
    }

    /// The name after `--mesh`, unless the environment has it.
    pub(crate) fn typed(&self) -> Option<String> {
        self.chosen().filter(|name| env::var("HEDGEROW_MESH").ok().as_ref() != Some(name))
    }

    /// The board after `--via`.
    pub(crate) fn via(&self) -> Option<String> {
        self.choice.via.clone()
    }

    /// The folder of the federation, if this computer is a gateway or a client of one.
    pub(crate) fn federation(&self) -> Option<PathBuf> {
        Some(self.base.join(hedgerow::federation::FOLDER)).filter(|it| it.exists())
    }

    /// Each name with its folder.
    pub(crate) fn all(&self) -> Vec<(String, PathBuf)> {
        let entries = fs::read_dir(self.base.join(FOLDER)).into_iter().flatten().flatten();
        let named = entries.map(|it| (it.file_name().to_string_lossy().into_owned(), it.path()));
        let mut all: Vec<_> = named.filter(|(_, folder)| Profile::is_in(folder)).collect();
        all.sort();
        if Profile::is_in(&self.base) {
            let name = Profile::read(&self.base).map(|it| name_of(&it.mesh_name));
            all.insert(0, (name.unwrap_or_else(|_| "?".to_owned()), self.base.clone()));
        }
        all
    }

    /// The name and the folder for a client of the mesh with this name.
    ///
    /// # Errors
    /// The name after `--mesh` is not a valid folder name.
    pub(crate) fn folder_for(&self, mesh_name: &str) -> Outcome<(String, PathBuf)> {
        let name = self.chosen().unwrap_or_else(|| name_of(mesh_name));
        if name.starts_with('.') {
            return Err(usage("bad-name", "the name of a mesh does not begin with a dot"));
        }
        let all = self.all();
        let is_free = self.is_given && self.chosen().is_none() && !self.has_board();
        let new = match is_free && all.is_empty() && !folder::is_awaited(&self.base) {
            true => self.base.clone(),
            false => self.base.join(FOLDER).join(&name),
        };
        Ok(all.into_iter().find(|(known, _)| *known == name).unwrap_or((name, new)))
    }

    /// The folder that a command without `--mesh` means. None: the data folder itself.
    ///
    /// # Errors
    /// There are several meshes, and none is the default.
    pub(crate) fn default_folder(&self) -> Outcome<Option<PathBuf>> {
        // Scripts and remote commands name the folder of a board, and mean that board.
        if self.is_given && self.has_board() {
            return Ok(None);
        }
        let (mut all, default) = (self.all(), fs::read_to_string(self.default_file()).ok());
        all.retain(|(name, _)| default.as_ref().is_none_or(|it| it == name));
        match &all[..] {
            _ if default.is_none() && self.has_board() => Ok(None),
            [] if default.is_none() => Ok(None),
            [(_, folder)] => Ok(Some(folder.clone())),
            _ => {
                let message = format!(
                    "this computer is a client of {}: choose with --mesh NAME, or set a default \
                     with `hedgerow mesh use NAME`",
                    self.names()
                );
                Err(usage("several-meshes", &message))
            }
        }
    }

    /// Whether the data folder belongs to a board.
    fn has_board(&self) -> bool {
        let home = Home::at(&self.base);
        home.journal().exists() || self.base.join("ticket").exists()
    }

    /// The mesh that `--mesh` or the environment names.
    pub(crate) fn chosen(&self) -> Option<String> {
        self.choice.chosen_mesh.as_ref().map(ToString::to_string)
    }

    /// The folder of the chosen client, or else of the default one. None: the data folder itself.
    pub(crate) fn client(&self) -> Outcome<Option<PathBuf>> {
        let folder = match self.chosen() {
            Some(name) => Some(self.folder_of(&name)?),
            None => self.default_folder()?,
        };
        if folder.is_none() && self.choice.via.is_some() {
            return Err(usage("no-client", "--via is for clients: see `hedgerow join --client`"));
        }
        Ok(folder)
    }

    pub(crate) fn folder_of(&self, name: &str) -> Outcome<PathBuf> {
        let found = self.all().into_iter().find(|(known, _)| known == name);
        let federation = || self.federation().filter(|_| name == MESH);
        found.map(|(_, folder)| folder).or_else(federation).ok_or_else(|| {
            let message = format!(
                "this computer is not a client of a mesh `{name}` (its meshes: {}). `hedgerow join --client \
                 TICKET` adds one, with the ticket of an operator of that mesh",
                self.names()
            );
            Failure::new(Exit::NotFound, "no-such-mesh", message)
        })
    }

    fn names(&self) -> String {
        let names: Vec<String> = self.all().into_iter().map(|(name, _)| name).collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    }

    pub(crate) fn default_file(&self) -> PathBuf {
        self.base.join(FOLDER).join(DEFAULT)
    }
}

/// The connection options from the environment.
pub(crate) fn connect_options() -> ConnectOptions {
    let mut connect_options = ConnectOptions::default();
    connect_options.no_mdns = env::var("HEDGEROW_NO_MDNS").is_ok_and(|it| it == "true");
    connect_options
}

/// Converts the name of a mesh to a folder name. A ticket may have any text as the name of its mesh.
fn name_of(mesh_name: &str) -> String {
    let name = ShortName::sanitize(mesh_name).to_string();
    if name.starts_with('.') { format!("mesh{name}") } else { name }
}

pub(crate) fn usage(code: &'static str, message: &str) -> Failure {
    Failure::new(Exit::Usage, code, message)
}

/// Whether `folder` is one that this module has made, so that it holds nothing else.
pub(crate) fn is_own(folder: &Path) -> bool {
    folder.parent().is_some_and(|parent| parent.ends_with(FOLDER))
}
