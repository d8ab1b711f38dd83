//! The data that every command needs: the data folder, the output format, and the client for the daemon.

pub(crate) mod progress;

use std::env;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow::client::{ConnectOptions, Gateway, Profile};
use hedgerow::orders::{Orders, Progress};
use hedgerow_core::words::shell::quoted;
use rustix::fs::{Access, access};
use rustix::process::geteuid;
use serde::Serialize;

use crate::base::client::{Client, detour};
use crate::base::exit::{Failure, Outcome};
use crate::base::meshes::{self, Meshes};
use crate::base::output::OrderResult;
use crate::base::text::{self, print_stderr};

/// The data folder of a board that runs as root.
pub(crate) const SYSTEM_HOME: &str = "/var/lib/hedgerow";

/// The data that every command needs.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// The data folder: that of a board, or that of a client.
    pub(crate) home: PathBuf,
    /// The meshes of this computer.
    pub(crate) meshes: Meshes,
    /// The connection to the mesh, if `home` is the folder of a client.
    pub(crate) gateway: Option<Arc<Gateway>>,
    /// The connection to the federation, if this computer is a client of one.
    to_federation: Arc<Gateway>,
    /// Whether to print JSON.
    pub(crate) json: bool,
    /// How often `--verbose` was given.
    pub(crate) verbose: u8,
    /// Whether suggested commands need `--home`.
    suggest_home: bool,
    /// Whether results are left out, because the standard output belongs to another program.
    is_silent: bool,
    /// Set if the work is done for a request from the network.
    caller: Option<Caller>,
}

/// Gets the progress and the remarks that a command would print.
#[derive(Clone)]
struct Caller(Arc<dyn Fn(Progress<'_>) + Send + Sync>);

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Caller")
    }
}

impl Context {
    /// `client` is the folder of the client that the command uses. None: the command uses the data folder itself.
    pub(crate) fn new(meshes: Meshes, client: Option<PathBuf>, json: bool, verbose: u8) -> Self {
        let (home, via) = (meshes.base.clone(), meshes.via());
        let from_env = env::var_os("HEDGEROW_HOME").is_some_and(|given| Path::new(&given) == home);
        let suggest_home = !from_env && default_home().as_ref() != Some(&home);
        let to_federation =
            Gateway::new(home.join(hedgerow::federation::FOLDER), meshes::connect_options());
        let to_federation = Arc::new(to_federation);
        let (gateway, caller) = (None, None);
        let own = Self {
            home,
            meshes,
            gateway,
            to_federation,
            json,
            verbose,
            suggest_home,
            is_silent: false,
            caller,
        };
        match client {
            Some(folder) => own.with_folder(folder, via),
            None => own,
        }
    }

    /// The context for another folder of this computer: that of a client, of a board, or of the federation.
    pub(crate) fn in_folder(&self, folder: PathBuf) -> Self {
        self.with_folder(folder, None)
    }

    fn with_folder(&self, home: PathBuf, via: Option<String>) -> Self {
        let is_federation = home == self.to_federation.home();
        let gateway = Profile::is_in(&home).then(|| {
            if is_federation && via.is_none() {
                return self.to_federation.clone();
            }
            let mut connect_options =
                if is_federation { meshes::connect_options() } else { self.connect_options() };
            connect_options.via = via;
            Arc::new(Gateway::new(home.clone(), connect_options))
        });
        Self { home, gateway, ..self.clone() }
    }

    /// The context for commands to the federation itself. None: this computer is in no federation.
    pub(crate) fn federation(&self) -> Option<Self> {
        self.meshes.federation().map(|folder| self.in_folder(folder))
    }

    /// How a client of this computer looks for the boards of a mesh.
    pub(crate) fn connect_options(&self) -> ConnectOptions {
        let mut connect_options = meshes::connect_options();
        connect_options.detour = self.federation().map(|it| detour::detour(it.client()));
        connect_options
    }

    /// The context for a request from the network. Progress and notes go to `on_progress`.
    pub(crate) fn for_caller(
        &self,
        on_progress: impl Fn(Progress<'_>) + Send + Sync + 'static,
    ) -> Self {
        Self { json: true, caller: Some(Caller(Arc::new(on_progress))), ..self.clone() }
    }

    /// A context that prints remarks, but no results.
    pub(crate) fn silent(&self) -> Self {
        Self { is_silent: true, ..self.clone() }
    }

    /// Whether a user has typed a command, so that the current folder has a meaning.
    pub(crate) fn is_command_line(&self) -> bool {
        self.caller.is_none()
    }

    /// Whether this computer is not a board, so that [`Context::client`] connects to a remote board.
    pub(crate) fn is_client(&self) -> bool {
        self.gateway.is_some()
    }

    /// On a client, prints the name of the board that has answered.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(crate) async fn show_gateway(&self) -> Outcome {
        let Some(gateway) = self.gateway.as_ref().filter(|_| !self.json) else { return Ok(()) };
        print(&format!(
            "This client is connected through the board {}.",
            gateway.board().await?.name
        ))
    }

    /// The command line that runs `what` with this data folder, for messages.
    pub(crate) fn command(&self, what: &str) -> String {
        format!("{} {what}", self.program())
    }

    /// The end of a sentence, with the command `what` instead of `{}`. Empty for a caller of the API, who types no commands.
    pub(crate) fn hint(&self, text: &str, what: &str) -> String {
        if self.is_command_line() { text.replace("{}", &self.command(what)) } else { String::new() }
    }

    fn program(&self) -> String {
        let program = match self.suggest_home {
            true => format!("hedgerow --home {}", quoted(&self.meshes.base)),
            false => "hedgerow".to_owned(),
        };
        match self.meshes.typed() {
            Some(name) => format!("{program} --mesh {name}"),
            None => program,
        }
    }

    /// Gives orders through the daemon of this folder, and shows their progress.
    pub(crate) fn orders(&self) -> Orders {
        let (home, board) = (self.home.clone(), Arc::new(self.client()));
        let orders = match self.caller.clone() {
            Some(Caller(on_progress)) => {
                Orders::new(home, board, move |progress| on_progress(progress))
            }
            None => Orders::new(home, board, progress::printer(self.clone())),
        };
        orders.suggesting(self.program())
    }

    /// The client for the daemon of this folder.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.home.clone(), self.command("up")).through(self.gateway.clone())
    }

    /// Prints an answer: `value` as JSON, or the text that `to_text` makes of it.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(crate) fn show<T: Serialize>(
        &self,
        value: &T,
        to_text: impl FnOnce(&T) -> String,
    ) -> Outcome {
        if self.is_silent {
            return Ok(());
        }
        if !self.json {
            return print(&to_text(value));
        }
        let text = serde_json::to_string_pretty(value)
            .map_err(|error| Failure::failed(format!("cannot print as JSON: {error}")))?;
        print(&text)
    }

    /// Prints the result of an order.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(crate) fn show_result<T: Serialize>(&self, result: &OrderResult<T>) -> Outcome {
        self.show(&result.value, |_| text::wrap(&result.sentence, 2))
    }

    /// Tells the caller of the API that something may not work as expected.
    pub(crate) fn warn(&self, warning: &str) {
        self.caller.iter().for_each(|Caller(on_progress)| on_progress(Progress::Warning(warning)));
    }

    /// Prints a remark for people to standard error. Not with JSON output.
    pub(crate) fn note(&self, sentence: &str) {
        if let Some(Caller(on_progress)) = &self.caller {
            on_progress(Progress::Note(sentence));
        } else if !self.json {
            print_stderr(&text::wrap(sentence, 2));
        }
    }
}

/// Prints to standard output and adds a line break if there is none.
///
/// # Errors
/// Standard output cannot be written. A reader that went away is no error.
pub(crate) fn print(text: &str) -> Outcome {
    let text = text::for_terminal(text);
    let mut out = io::stdout().lock();
    let newline = if text.ends_with('\n') { "" } else { "\n" };
    let written = write!(out, "{text}{newline}").and_then(|()| out.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::reader_gone(),
        _ => Failure::failed(format!("cannot write to standard output: {error}")),
    })
}

/// The data folder if the user names none.
pub(crate) fn default_home() -> Option<PathBuf> {
    let system = Path::new(SYSTEM_HOME);
    let nearest = if system.exists() { system } else { Path::new("/var/lib") };
    if geteuid().is_root() && access(nearest, Access::WRITE_OK).is_ok() {
        return Some(system.to_owned());
    }
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let data = set("XDG_DATA_HOME").or_else(|| set("HOME").map(|home| home.join(".local/share")));
    data.map(|data| data.join("hedgerow"))
}
