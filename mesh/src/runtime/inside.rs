//! Work inside a service: a further program (`exec`), or a copy of files (`cp`).
//!
//! The agent does neither itself. It starts a [`helper`] that [becomes a part of the service](hedgerow_shim::enter). So the
//! work has the rights and the limits of the service, is paused while the state is captured, and ends with the lease.
//!
//! ```text
//! agent ── Work ──▶ helper ──▶ the program, or runc
//!       ◀── Started, with the input or the terminal
//!       ── a signal ──▶
//!       ◀── Ended
//! ```
//!
//! They speak over a socket, which is the standard input of the helper. The output goes through two pipes.

mod data;
mod details;
pub(crate) mod helper;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Component, Path, PathBuf};
use std::process::Stdio;

use hedgerow_containers::NAME_LABEL;
use hedgerow_containers::plan::Plan;
use hedgerow_copies::aside::Aside;
use hedgerow_copies::folder::links;
use hedgerow_copies::queue::Queue;
use hedgerow_core::service::containers::{Container, Source, VOLUMES};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_network::publish::supervisor_socket::SupervisorSocket;
use hedgerow_shim::enter::{ENTERS, INSIDE, Setting};
use hedgerow_shim::instance::Files;
use hedgerow_shim::owner::Owner;
use hedgerow_sys::beneath::Resolution;
use hedgerow_sys::database;
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};

pub use self::details::{CopyDetails, DataEntry, DataListing, ExecDetails};
use super::Workloads;
use super::everywhere::Ordinal;

/// A service on this board.
#[derive(Debug)]
pub(crate) struct Site {
    name: String,
    folder: PathBuf,
    /// Its order without the secrets, if this board has it.
    spec: Option<ServiceSpec>,
    /// The files and the process id of its shim, while it runs.
    shim: Option<(Files, Pid)>,
    /// The executable that runs shims.
    program: PathBuf,
    /// Its store, while it does not run.
    store: Option<Queue>,
}

/// What a helper does.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    Exec(ExecDetails, Host),
    Get(CopyDetails, Root),
    Put(CopyDetails, Root),
}

/// Where a program runs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Host {
    /// The folder of the service, and the name of the container.
    Container(PathBuf, String),
    Process {
        folder: PathBuf,
        env: BTreeMap<String, String>,
        owner: Option<Owner>,
    },
}

/// Where the path of a copy is resolved.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Root {
    /// The folder of the service, and the name of the container. Used if that container runs.
    container: Option<(PathBuf, String)>,
    /// Used otherwise: a folder of the board without links in its path, and the path inside that folder.
    folder: Result<(PathBuf, String), Refusal>,
    /// The user who reads and writes, if it is not that of the agent.
    owner: Option<Owner>,
}

/// A message from a helper to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelperMessage {
    /// The input or the terminal comes with this frame, if there is one.
    Started,
    /// The exit code; 128 + N after signal N.
    Ended(u8),
    Failed(Refusal),
}

/// Why the work was not done.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refusal {
    pub(crate) kind: RefusalKind,
    pub(crate) message: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum RefusalKind {
    NotRunning,
    NotFound,
    Ambiguous,
    NoProgram,
    CannotStart,
    ReadOnly,
    Changed,
    Failed,
    OpenForWriting,
}

impl RefusalKind {
    pub(crate) fn because(self, why: impl ToString) -> Refusal {
        Refusal { kind: self, message: why.to_string() }
    }

    /// The reason for programs.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::NotRunning => "not-running",
            Self::NotFound => "not-found",
            Self::Ambiguous => "ambiguous",
            Self::NoProgram => "no-program",
            Self::CannotStart => "cannot-start",
            Self::ReadOnly => "read-only",
            Self::Changed => "changed-meanwhile",
            Self::Failed => "failed",
            Self::OpenForWriting => "open-for-writing",
        }
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        RefusalKind::Failed.because(error)
    }
}

impl Workloads {
    /// An instance on this board. `spec` is its order in the placement table.
    pub(crate) fn site(&self, instance: &Instance, spec: Option<ServiceSpec>) -> Site {
        let launcher = &self.backends.shims.launcher;
        let everywhere =
            Ordinal::ALL.map(|it| (it.instance(&instance.service), &self.everywhere.workers));
        let shim = [(instance.clone(), &self.workers)]
            .into_iter()
            .chain(everywhere)
            .find_map(|(it, all)| launcher.files(&it.service, it.ordinal).ok().zip(all.shim(&it)));
        let (name, folder) = (instance.to_string(), self.folder(instance));
        let store = self.store_workers.known(instance).filter(|_| shim.is_none());
        Site { name, folder, spec, shim, store, program: launcher.program().to_owned() }
    }
}

impl Site {
    /// The work for a program in the service. Blocks.
    pub(crate) fn exec(&self, details: ExecDetails) -> Result<Work, Refusal> {
        let setting = self.setting(None)?.ok_or_else(|| self.not_running())?;
        let host = match self.container(Some(&setting), details.container.as_deref())? {
            Some(container) => Host::Container(setting.folder, container.name),
            None => {
                let other = self.setting(owner_named(details.user.as_deref())?)?;
                let Setting { folder, env, owner, .. } = other.unwrap_or(setting);
                Host::Process { folder, env, owner }
            }
        };
        Ok(Work::Exec(details, host))
    }

    /// The work for a command of the service's own file. It runs in the first container, if there are some. Blocks.
    pub(crate) fn own_command(
        &self,
        words: Vec<String>,
        env: BTreeMap<String, String>,
    ) -> Result<Work, Refusal> {
        let setting = self.setting(None)?.ok_or_else(|| self.not_running())?;
        let ports = setting.env.iter().filter(|(name, _)| name.starts_with("PORT_"));
        let expand = |word: String| {
            ports
                .clone()
                .fold(word, |word, (name, port)| word.replace(&format!("${{{name}}}"), port))
        };
        let mut containers = self.spec.iter().flat_map(ServiceSpec::containers);
        let container = containers.find_map(|all| Some(all.containers.first()?.name.clone()));
        let words = words.into_iter().map(expand).collect();
        self.exec(ExecDetails { container, words, env, ..ExecDetails::default() })
    }

    /// The work for a program on the board itself, with this environment. Blocks.
    pub(crate) fn exec_on_board(
        &mut self,
        details: ExecDetails,
        mut env: BTreeMap<String, String>,
    ) -> Result<Work, Refusal> {
        self.shim = None;
        let owner = owner_named(details.user.as_deref())?;
        let own = owner.iter().flat_map(Owner::environment);
        env.extend(own.map(|(name, value)| (name.to_owned(), value)));
        Ok(Work::Exec(details, Host::Process { folder: "/".into(), env, owner }))
    }

    /// The work for a copy out of the service, or into it. Blocks.
    pub(crate) fn copy(&self, mut details: CopyDetails, writes: bool) -> Result<Work, Refusal> {
        let setting = self.setting(None)?;
        details.is_stopped &= setting.is_none();
        // The folder of a service that is starting, or that runs elsewhere, is about to be replaced.
        let is_stopped = details.is_stopped && self.spec.as_ref().is_some_and(|it| !it.is_hosted());
        // A service in a crash loop hardly ever runs, and its files may show the cause.
        let reads_data = details.data_path.is_some() && !writes;
        if setting.is_none() && !is_stopped && !reads_data {
            return Err(self.not_running());
        }
        let service = setting.as_ref().map_or(&self.folder, |it| &it.folder);
        let owner = || match (&setting, &self.spec) {
            (Some(setting), _) => Ok(setting.owner.clone()),
            (None, Some(it)) => Owner::find(&it.later.user, &it.later.group).map_err(failed),
            (None, None) => Ok(None),
        };
        let root = if let Some(path) = &details.data_path {
            self.in_data(service, path, owner)?
        } else if let Some(it) = self.container(setting.as_ref(), details.container.as_deref())? {
            Root {
                folder: in_volume(service, &it, &details.path, writes),
                container: setting.is_some().then(|| (service.clone(), it.name)),
                owner: None,
            }
        } else {
            let folder = self.in_folder(service, &details.path);
            Root { folder, container: None, owner: owner()? }
        };
        if writes && let Ok((folder, path)) = &root.folder {
            self.before_copy_to(folder.join(path.trim_start_matches('/')), &details)?;
        }
        Ok(if writes { Work::Put(details, root) } else { Work::Get(details, root) })
    }

    /// A stopped service has no file server, which would save what its stored states need of the replaced files.
    fn before_copy_to(&self, mut target: PathBuf, details: &CopyDetails) -> Result<(), Refusal> {
        let Some((store, state)) = self.store.as_ref().zip(links::started_in(&self.folder)) else {
            return Ok(());
        };
        if target.is_dir() {
            target.extend(&details.name);
        }
        let selected = details.selected.as_deref().and_then(|it| first_replaced(&target, it));
        let target = selected.unwrap_or(target);
        let target = Resolution::of(&target).map_or(target, |it| it.real);
        let path = match target.strip_prefix(&state) {
            Ok(inside) => inside.to_owned(),
            Err(_) if state.starts_with(&target) => PathBuf::new(),
            Err(_) => return Ok(()),
        };
        let secured = store.wait(move |worker| {
            worker.storage.before_change(&path)?;
            let mut sidecars =
                database::sidecars(&path).into_iter().filter(|it| state.join(it).exists());
            sidecars.try_for_each(|sidecar| worker.storage.before_own_change(&sidecar))
        });
        let secured = secured.map_err(failed)?;
        secured.map_err(|why| failed(format!("{why}, or copy while the service runs")))
    }

    /// Where the data of the service is set aside.
    pub(crate) fn aside(&self) -> Aside {
        Aside::of(&self.folder)
    }

    /// Starts a helper, which waits for its work. Blocks.
    pub(crate) fn spawn(&self) -> Result<(SupervisorSocket, Child), Refusal> {
        if self.program.as_os_str().is_empty() {
            return Err(failed("the program on this board does not have that command"));
        }
        let mut command = Command::new(&self.program);
        hedgerow_shim::memory::raise_oom_score_of(command.as_std_mut());
        match &self.shim {
            Some((files, shim)) => command.arg(ENTERS).arg(files.dir()).arg(shim.to_string()),
            None => command.arg(INSIDE),
        };
        let (near, far) = UnixStream::pair()?;
        // The service can read the environment of the helper.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.stdin(OwnedFd::from(far)).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok((message_socket(near)?, command.spawn()?))
    }

    /// None: the service does not run.
    fn setting(&self, user: Option<Owner>) -> Result<Option<Setting>, Refusal> {
        let read = self.shim.as_ref().map(|(files, _)| Setting::of(files, user));
        read.transpose().map_err(|_| self.not_running())
    }

    fn not_running(&self) -> Refusal {
        RefusalKind::NotRunning.because(match &self.spec {
            Some(it) if it.is_hosted() => format!("{} runs inside of an application", self.name),
            Some(it) if it.later.job.is_some() => format!(
                "{0} is a job, and is between two runs; `hedgerow export {0} FILE.tar` gets its files",
                self.name
            ),
            _ => format!("{} does not run on this board at the moment", self.name),
        })
    }

    /// The container that is meant. None: the service is a process.
    fn container(
        &self,
        running: Option<&Setting>,
        wanted: Option<&str>,
    ) -> Result<Option<Container>, Refusal> {
        let mut all: Vec<Container> = match running {
            Some(it) if it.has_containers => {
                let plan = Plan::load(&it.folder).map_err(|_| self.not_running())?;
                plan.containers.into_iter().map(|it| it.container).collect()
            }
            Some(_) => Vec::new(),
            None => self
                .spec
                .iter()
                .flat_map(ServiceSpec::containers)
                .flat_map(|it| it.containers)
                .collect(),
        };
        let name = &self.name;
        let names =
            all.iter().map(|it| format!("{name}/{}", it.name)).collect::<Vec<_>>().join(", ");
        match wanted {
            None if all.len() <= 1 => Ok(all.pop()),
            // A project often has the `container_name` of its main container.
            None => all
                .into_iter()
                .find(|it| it.options().labels.get(NAME_LABEL) == Some(name))
                .map(Some)
                .ok_or_else(|| {
                    RefusalKind::Ambiguous.because(format!("name one container: {names}"))
                }),
            Some(_) if all.is_empty() => {
                Err(RefusalKind::NotFound.because(format!("{name} has no containers")))
            }
            Some(wanted) => {
                all.into_iter().find(|it| it.name == wanted).map(Some).ok_or_else(|| {
                    let why = format!("{name} has no container `{wanted}`, but {names}");
                    RefusalKind::NotFound.because(why)
                })
            }
        }
    }

    /// The root for a [`CopyDetails::data_path`]. It is the volume, so no link leads into another one.
    fn in_data(
        &self,
        service: &Path,
        path: &str,
        owner: impl FnOnce() -> Result<Option<Owner>, Refusal>,
    ) -> Result<Root, Refusal> {
        let missing = |what| RefusalKind::NotFound.because(format!("{} has no {what}", self.name));
        let spec = self.spec.as_ref().filter(|it| !it.is_hosted());
        let spec = spec.ok_or_else(|| self.not_running())?;
        let state = spec.state.as_deref().ok_or_else(|| missing("data".to_owned()))?;
        let state = links::resolve(service, state).map_err(failed)?.real;
        if spec.containers().is_none() {
            let folder = Ok((state, format!("/{path}")));
            return Ok(Root { folder, container: None, owner: owner()? });
        }
        let (volume, inside) = path.split_once('/').unwrap_or((path, ""));
        if volume.starts_with('.') {
            return Err(missing(format!("volume `{volume}`")));
        }
        let folder = state.components().chain(Path::new(volume).components()).collect();
        Ok(Root { folder: Ok((folder, format!("/{inside}"))), container: None, owner: None })
    }

    /// A path of a service that is a process. Its state folder may be a link to another disk.
    fn in_folder(&self, service: &Path, path: &str) -> Result<(PathBuf, String), Refusal> {
        let state = self.spec.as_ref().and_then(|it| it.state.as_deref());
        let is_link = |state: &&str| service.join(state).is_symlink();
        match state.filter(is_link).and_then(|state| Some((state, below(path, state)?))) {
            Some((state, inside)) => {
                Ok((links::resolve(service, state).map_err(failed)?.real, inside))
            }
            None => Ok((service.canonicalize()?, path.to_owned())),
        }
    }
}

/// `selected` below `top`, or the file that is in place of a folder above it. None: a link or `..` may lead elsewhere.
fn first_replaced(top: &Path, selected: &str) -> Option<PathBuf> {
    let mut path = top.to_owned();
    for part in Path::new(selected).components() {
        if path.is_file() {
            break;
        }
        let Component::Normal(name) = part else { return None };
        path.push(name);
        if path.is_symlink() {
            return None;
        }
    }
    Some(path)
}

/// A path of a container that does not run. Only its volumes exist then.
fn in_volume(
    service: &Path,
    container: &Container,
    path: &str,
    writes: bool,
) -> Result<(PathBuf, String), Refusal> {
    let holding = container.mounts.iter().filter_map(|it| Some((it, below(path, &it.target)?)));
    let deepest = holding.max_by_key(|(mount, _)| mount.target.len());
    let Some((mount, inside, Source::Volume(source))) =
        deepest.map(|(it, at)| (it, at, &it.source))
    else {
        let volumes = container.mounts.iter().filter(|it| it.source.volume().is_some());
        let volumes = volumes.map(|it| &*it.target).collect::<Vec<_>>().join(", ");
        let why =
            format!("container {} does not run, so only its volumes can be copied", container.name);
        let which = if volumes.is_empty() { "its file names none" } else { &volumes };
        return Err(RefusalKind::NotRunning.because(format!("{why}: {which}")));
    };
    if writes && mount.read_only {
        return Err(RefusalKind::ReadOnly.because(format!("{} is read-only", mount.target)));
    }
    let (volume, part) = source.split_once('/').unwrap_or((source, ""));
    let state = links::resolve(service, VOLUMES).map_err(failed)?.real;
    Ok((state.join(volume), format!("{part}{inside}")))
}

/// The rest of `path` after the folder `top`. The rest is empty or begins with `/`, and keeps a `/` or `/.` at its end.
/// None: `path` is outside of `top`, or leaves `top` through `..`.
fn below(path: &str, top: &str) -> Option<String> {
    let inside = Path::new("/").join(path);
    let inside = inside.strip_prefix(Path::new("/").join(top)).ok()?;
    inside.components().try_fold(0_usize, |depth, part| match part {
        Component::ParentDir => depth.checked_sub(1),
        _ => Some(depth + 1),
    })?;
    let inside = inside.to_str()?;
    let end = ["/.", "/"].into_iter().find(|end| path.ends_with(end)).unwrap_or_default();
    Some(if inside.is_empty() { end.to_owned() } else { format!("/{inside}{end}") })
}

/// The user of the board for `USER` or `USER:GROUP`.
fn owner_named(user: Option<&str>) -> Result<Option<Owner>, Refusal> {
    let user = user.unwrap_or_default();
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    Owner::find(user, group).map_err(|why| RefusalKind::CannotStart.because(why))
}

fn message_socket(socket: UnixStream) -> io::Result<SupervisorSocket> {
    socket.set_nonblocking(true)?;
    SupervisorSocket::new(socket.try_into()?)
}

fn failed(why: impl ToString) -> Refusal {
    RefusalKind::Failed.because(why)
}
