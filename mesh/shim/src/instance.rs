//! `instance.json`: what a shim must know about its one instance, and the paths of its files.
//!
//! The agent writes it before it starts the shim, and the shim reads it once. Parsing checks all ranges, so
//! no other code checks them again. It contains no lease: deadlines come only over the socket, so that a
//! leftover file can never start a service.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow_core::service::address::FloatingAddress;
use hedgerow_core::service::health::Health;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::file_server::WriteLog;
use super::owner::Owner;

/// The name of the file that a shim keeps locked as long as it runs.
pub(super) const LOCK: &str = "shim.lock";

/// The prefix of the variables that tell a job about its run. The agent sets them.
pub const JOB_VARIABLES: &str = "HEDGEROW_JOB_";
/// The variables with metrics of the board. The agent sets those that the command of a service names.
pub const BOARD_VARIABLES: [&str; 3] =
    ["HEDGEROW_ADDRESS", "HEDGEROW_SLOTS", "HEDGEROW_MEMORY_MIB"];

/// What a shim runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// The service's name: 1 to [`NAME_BYTES_MAX`] of `a-z 0-9 - _ .`, starting with a letter or digit.
    pub service: String,
    /// Which of the service's instances this is, from 0.
    pub ordinal: u16,
    /// The epoch under which it runs; part of the lease file and of every commit.
    pub epoch: u64,
    /// The agent's name for this specification. It is kept for the next agent, and the shim does not use it.
    #[serde(default)]
    pub spec: String,
    /// The text form of this board's node id.
    pub node: String,
    /// The program and its arguments. `${NAME}` stands for a variable of the service's environment.
    pub command: Vec<String>,
    /// Further environment variables. They may not begin with `HEDGEROW_` or `PORT_`, apart from [`JOB_VARIABLES`] and
    /// [`BOARD_VARIABLES`].
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The folder it runs in, which holds its state. Absolute; must exist.
    pub folder: PathBuf,
    /// The kill bound D, which is the time that a kill may take: 1 to [`KILL_BOUND_MS_MAX`] milliseconds.
    pub kill_bound_ms: u32,
    /// What happens when the lease runs out.
    #[serde(default)]
    pub mode: Mode,
    /// Resource limits.
    #[serde(default)]
    pub limits: Limits,
    /// Its ports by name. All are chosen already: 0 is not allowed here, see [`super::process::free_ports`].
    #[serde(default)]
    pub ports: BTreeMap<String, u16>,
    /// Whether to use a PID namespace if the board allows one. Leave it on. Off is for a service that must
    /// see the host's process ids; it is then not contained, unless a cgroup is writable.
    #[serde(default = "yes")]
    pub isolate_pids: bool,
}

/// The folder in which an agent keeps its keys, states and sockets. Its services see only their own part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFolder {
    /// The path of the folder.
    pub path: PathBuf,
    /// The names of the agent's own folders in it. All other folders in it are the user's.
    pub own: Vec<String>,
}

/// The whole content of `instance.json`.
#[derive(Serialize)]
struct InstanceFile<'a> {
    #[serde(flatten)]
    instance: &'a Instance,
    #[serde(flatten)]
    extras: &'a Extras,
}

/// The extra settings that `instance.json` has in addition to the instance. An agent of release 0.1.0 writes none of
/// them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Extras {
    /// The folder that is to be hidden from the service.
    #[serde(default)]
    pub(crate) data: Option<DataFolder>,
    /// The user that the service runs as, if its file names one.
    #[serde(default)]
    pub(crate) owner: Option<Owner>,
    #[serde(default)]
    pub(super) disk: Option<PathBuf>,
    /// The floating IP addresses that this board has while the service runs.
    #[serde(default)]
    pub(crate) addresses: Vec<FloatingAddress>,
    /// The health check, for this agent and for a later one that adopts the service. The shim does not use it.
    #[serde(default)]
    pub health: Health,
    /// The containers that prefix their output lines with their names. Each gets its own log.
    #[serde(default)]
    pub(crate) containers: Vec<String>,
    /// With this, a file server is mounted over the state folder.
    #[serde(default)]
    pub(crate) log: Option<WriteLog>,
    /// Whether the end of the lease pauses the service, where that is possible.
    #[serde(default)]
    pub(crate) pauses: bool,
}

#[doc(hidden)]
pub use self::Extras as Beside;

/// `on_isolation`: what happens when the lease runs out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Kill the service.
    #[default]
    Fence,
    /// Report `Isolated` and let it run. For stateless services.
    KeepRunning,
}

/// Limits that a cgroup enforces, if one with these controllers is writable. `Status` says whether it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes of memory (`memory.max`).
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// Processes and threads (`pids.max`).
    #[serde(default)]
    pub pids: Option<u32>,
}

/// Why an instance was refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InstanceError {
    /// The file could not be read or written.
    #[error("{path}: {source}; the agent writes this file before it starts a shim")]
    Io {
        /// Which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file is not an instance.
    #[error("{path} is not a valid instance ({source}); was it written by another version?")]
    Json {
        /// Which file.
        path: PathBuf,
        /// The error of the parser.
        source: serde_json::Error,
    },
    /// A field is out of range.
    #[error("instance {service}: {field} {problem}")]
    Field {
        /// The name of the service.
        service: String,
        /// Which field.
        field: &'static str,
        /// What is wrong, and what would be right.
        problem: String,
    },
    /// A socket path would be longer than Unix allows.
    #[error(
        "its sockets need a folder whose path has at most {DIR_BYTES_MAX} bytes: choose a shorter data folder, or mount a tmpfs at /run; this one is {0}"
    )]
    PathTooLong(PathBuf),
}

impl Instance {
    /// Reads and checks `instance.json` of this folder.
    ///
    /// # Errors
    /// If it is missing, malformed or out of range.
    pub fn load(files: &Files) -> Result<Self, InstanceError> {
        let instance: Self = read(files)?;
        instance.check()?;
        Ok(instance)
    }

    /// Validates the instance and writes it as `instance.json`. After a failure the old file is unchanged.
    ///
    /// # Errors
    /// If it is out of range or the folder cannot be written.
    pub fn save(&self, files: &Files) -> Result<(), InstanceError> {
        self.save_with(files, Extras::default())
    }

    /// Records another specification for a running instance, for an agent that adopts it later.
    ///
    /// # Errors
    /// If `instance.json` cannot be read or written.
    #[doc(hidden)]
    pub fn change_spec(files: &Files, spec: String) -> Result<Self, InstanceError> {
        let instance = Self { spec, ..Self::load(files)? };
        instance.save_with(files, Extras::load(files)?).map(|()| instance)
    }

    /// As [`Self::save`], with the extra settings for the shim.
    pub(crate) fn save_with(&self, files: &Files, extras: Extras) -> Result<(), InstanceError> {
        self.check()?;
        let path = files.instance();
        let extras = &Extras { disk: files.disk.clone(), ..extras };
        let json = serde_json::to_vec_pretty(&InstanceFile { instance: self, extras })
            .map_err(|source| InstanceError::Json { path: path.clone(), source })?;
        replace(&path, &json).map_err(|source| InstanceError::Io { path, source })
    }

    /// The kill bound D in nanoseconds.
    pub fn kill_bound_ns(&self) -> u64 {
        u64::from(self.kill_bound_ms) * 1_000_000
    }

    /// The environment of the service. Only [`PASSED_ON`] is inherited from the agent.
    ///
    /// `HEDGEROW_SERVICE`, `_ORDINAL`, `_EPOCH`, `_NODE`, `_LEASE_FILE`, `_CONTROL`, and
    /// `PORT_<NAME>` in capitals with `-` as `_`.
    pub fn environment(&self, files: &Files) -> BTreeMap<String, String> {
        let mut all: BTreeMap<String, String> = PASSED_ON
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?)))
            .collect();
        all.extend(self.env.clone());
        for (name, port) in &self.ports {
            let name = name.to_ascii_uppercase().replace('-', "_");
            all.insert(format!("PORT_{name}"), port.to_string());
        }
        let path = |path: PathBuf| path.to_string_lossy().into_owned();
        for (name, value) in [
            ("SERVICE", self.service.clone()),
            ("ORDINAL", self.ordinal.to_string()),
            ("EPOCH", self.epoch.to_string()),
            ("NODE", self.node.clone()),
            ("LEASE_FILE", path(files.lease())),
            ("CONTROL", path(files.control())),
        ] {
            all.insert(format!("HEDGEROW_{name}"), value);
        }
        all
    }

    /// The environment of the service if it runs as this user.
    pub(super) fn environment_of(
        &self,
        files: &Files,
        owner: Option<&Owner>,
    ) -> BTreeMap<String, String> {
        let mut all = self.environment(files);
        for (name, value) in owner.iter().flat_map(|owner| owner.environment()) {
            // A value from the service file has priority.
            if !self.env.contains_key(name) {
                all.insert(name.to_owned(), value);
            }
        }
        all
    }

    /// The command with every `${NAME}` replaced from `environment`.
    ///
    /// # Errors
    /// If it names a variable that does not exist. So a typo is found here and not by the service.
    pub fn argv(
        &self,
        environment: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, InstanceError> {
        let argv: Vec<String> = self
            .command
            .iter()
            .map(|word| self.expand(word, environment))
            .collect::<Result<_, _>>()?;
        if argv.iter().map(String::len).sum::<usize>() > COMMAND_BYTES_MAX {
            return Err(
                self.field_error("command", format!("expands to over {COMMAND_BYTES_MAX} bytes"))
            );
        }
        Ok(argv)
    }

    fn expand(
        &self,
        word: &str,
        environment: &BTreeMap<String, String>,
    ) -> Result<String, InstanceError> {
        let mut out = String::with_capacity(word.len());
        let mut rest = word;
        while let Some((before, tail)) = rest.split_once("${") {
            let Some((name, after)) = tail.split_once('}') else { break };
            let Some(value) = environment.get(name) else {
                return Err(
                    self.field_error("command", format!("names ${{{name}}}, which is not set"))
                );
            };
            out.push_str(before);
            out.push_str(value);
            rest = after;
        }
        out.push_str(rest);
        Ok(out)
    }

    fn check(&self) -> Result<(), InstanceError> {
        if !is_valid_name(&self.service) {
            return Err(self.field_error(
                "service",
                format!("must be 1 to {NAME_BYTES_MAX} of a-z 0-9 - _ ."),
            ));
        }
        if self.command.first().is_none_or(String::is_empty) {
            return Err(self.field_error("command", "is empty; name a program".to_owned()));
        }
        let bytes: usize = self.command.iter().map(String::len).sum::<usize>()
            + self.env.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        if bytes > COMMAND_BYTES_MAX {
            return Err(
                self.field_error("command", format!("and env exceed {COMMAND_BYTES_MAX} bytes"))
            );
        }
        let reserved = |key: &str| {
            key.starts_with("HEDGEROW_")
                && !key.starts_with(JOB_VARIABLES)
                && !BOARD_VARIABLES.contains(&key)
                || key.starts_with("PORT_")
        };
        if let Some(key) =
            self.env.keys().find(|key| reserved(key) || key.contains('=') || key.is_empty())
        {
            return Err(
                self.field_error("env", format!("may not set {key:?}: the name is reserved"))
            );
        }
        let strings = self.command.iter().chain(self.env.keys()).chain(self.env.values());
        if strings.into_iter().any(|text| text.contains('\0')) {
            return Err(self.field_error("command", "or env contains a NUL byte".to_owned()));
        }
        if !self.folder.is_absolute() {
            return Err(self.field_error("folder", "must be an absolute path".to_owned()));
        }
        if !(1..=KILL_BOUND_MS_MAX).contains(&self.kill_bound_ms) {
            return Err(
                self.field_error("kill_bound_ms", format!("must be 1 to {KILL_BOUND_MS_MAX}"))
            );
        }
        if self.ports.len() > PORTS_MAX || !self.ports.keys().all(|name| is_valid_name(name)) {
            return Err(
                self.field_error("ports", format!("must be at most {PORTS_MAX}, plainly named"))
            );
        }
        if self.ports.values().any(|port| *port == 0) {
            return Err(
                self.field_error("ports", "must be chosen: 0 is replaced before this".to_owned())
            );
        }
        Ok(())
    }

    fn field_error(&self, field: &'static str, problem: String) -> InstanceError {
        InstanceError::Field { service: self.service.clone(), field, problem }
    }
}

impl Extras {
    /// Reads `instance.json`.
    pub fn load(files: &Files) -> Result<Self, InstanceError> {
        read(files)
    }
}

/// The paths of the files of one instance.
///
/// The files are in two folders. The first one should be on tmpfs. The second one is for the output and the exit
/// status, which must survive a reboot. Both can be the same folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    dir: PathBuf,
    disk: Option<PathBuf>,
}

impl Files {
    /// Name of the instance file.
    pub const INSTANCE: &str = "instance.json";
    /// Name of the file with the newest output.
    pub const LOG: &str = "service.log";

    /// The files of an instance that has all of them in the folder `dir`.
    ///
    /// # Errors
    /// If its socket paths would be too long.
    pub fn new(dir: &Path) -> Result<Self, InstanceError> {
        let dir = std::path::absolute(dir)
            .map_err(|source| InstanceError::Io { path: dir.to_owned(), source })?;
        if dir.as_os_str().len() > DIR_BYTES_MAX {
            return Err(InstanceError::PathTooLong(dir));
        }
        Ok(Self { dir, disk: None })
    }

    /// The files of the instance that runs or has run in the folder `dir`, as its `instance.json` says.
    ///
    /// # Errors
    /// As [`Files::new`]. If there is no valid `instance.json`, all files are in `dir`.
    pub fn find(dir: &Path) -> Result<Self, InstanceError> {
        let files = Self::new(dir)?;
        let disk = read::<Extras>(&files).ok().and_then(|extras| extras.disk);
        Ok(Self { disk, ..files })
    }

    /// The same files, with the output and the exit status in this folder.
    #[must_use]
    pub fn with_disk(self, disk: PathBuf) -> Self {
        Self { disk: Some(disk), ..self }
    }

    /// Removes what only a running shim needs.
    pub(crate) fn remove_runtime_files(&self) {
        let all = [self.instance(), self.socket(), self.control(), self.lease(), self.lock()];
        for path in all {
            let _ = fs::remove_file(path);
        }
    }

    /// The folder with the sockets, mode 0700.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The folder with the output and the exit status.
    pub fn disk(&self) -> &Path {
        self.disk.as_deref().unwrap_or(&self.dir)
    }

    /// The instance to run; written by the agent.
    pub fn instance(&self) -> PathBuf {
        self.dir.join(Self::INSTANCE)
    }

    /// How the instance ended, see [`super::wire::Exit`]. Removed when the next run starts.
    pub fn exit(&self) -> PathBuf {
        self.disk().join("exit.json")
    }

    /// The shim's socket for agents.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("shim.sock")
    }

    /// The shim's socket for the service (`HEDGEROW_CONTROL`).
    pub fn control(&self) -> PathBuf {
        self.dir.join("control.sock")
    }

    /// The lease file (`HEDGEROW_LEASE_FILE`).
    pub fn lease(&self) -> PathBuf {
        self.dir.join("lease")
    }

    /// Locked by the running shim, so that there is one shim per folder.
    pub fn lock(&self) -> PathBuf {
        self.dir.join(LOCK)
    }

    /// The service's output. Older output is in `service.log.1` and so on.
    pub fn log(&self) -> PathBuf {
        self.disk().join(Self::LOG)
    }

    /// The error log of the shim itself; a few lines per run.
    pub fn complaints(&self) -> PathBuf {
        self.dir.join("shim.log")
    }

    /// The path of the instance's cgroup, while it has one.
    pub fn cgroup(&self) -> PathBuf {
        self.dir.join("cgroup")
    }
}

fn read<T: DeserializeOwned>(files: &Files) -> Result<T, InstanceError> {
    let path = files.instance();
    let text =
        fs::read(&path).map_err(|source| InstanceError::Io { path: path.clone(), source })?;
    serde_json::from_slice(&text).map_err(|source| InstanceError::Json { path, source })
}

/// Replaces `path` by `bytes`: a reader sees the old file or the new one.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(temporary, path)
}

fn is_valid_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    name.len() <= NAME_BYTES_MAX
        && name.bytes().next().is_some_and(plain)
        && name.bytes().all(|byte| plain(byte) || b"-_.".contains(&byte))
}

fn yes() -> bool {
    true
}

/// Longest name of a service or a port.
pub const NAME_BYTES_MAX: usize = 64;
/// Largest kill bound: a minute.
pub const KILL_BOUND_MS_MAX: u32 = 60_000;
/// The maximum number of ports of one instance.
pub const PORTS_MAX: usize = 64;
/// The maximum size of command and environment together.
pub const COMMAND_BYTES_MAX: usize = 72 * 1024;
/// Longest instance folder: Unix socket paths have 108 bytes, `/control.sock` and a NUL take 14.
pub const DIR_BYTES_MAX: usize = 94;
/// The variables that the service inherits from the shim's environment.
pub const PASSED_ON: [&str; 5] = ["HOME", "LANG", "PATH", "TZ", "USER"];

#[cfg(test)]
mod tests {
    use super::*;

    fn plain() -> Instance {
        Instance {
            service: "sensor-api".to_owned(),
            ordinal: 1,
            epoch: 7,
            node: "node".to_owned(),
            command: vec!["./run".to_owned(), "--port=${PORT_HTTP_ALT}".to_owned()],
            env: BTreeMap::new(),
            folder: PathBuf::from("/tmp"),
            kill_bound_ms: 200,
            mode: Mode::Fence,
            limits: Limits::default(),
            ports: BTreeMap::from([("http-alt".to_owned(), 8080)]),
            spec: String::new(),
            isolate_pids: true,
        }
    }

    #[test]
    fn a_service_learns_who_it_is_and_its_ports() {
        let instance = plain();
        let environment = instance.environment(&Files::new(Path::new("/run/x")).unwrap());
        assert_eq!(environment["HEDGEROW_EPOCH"], "7");
        assert_eq!(environment["HEDGEROW_CONTROL"], "/run/x/control.sock");
        assert_eq!(instance.argv(&environment).unwrap(), ["./run", "--port=8080"]);
    }

    #[test]
    fn a_variable_that_is_not_set_is_named_in_the_error() {
        let mut instance = plain();
        instance.command.push("${PORT_HTTPS}".to_owned());
        let environment = instance.environment(&Files::new(Path::new("/run/x")).unwrap());
        let error = instance.argv(&environment).unwrap_err().to_string();
        assert!(error.contains("${PORT_HTTPS}"), "{error}");
    }

    #[test]
    fn what_is_out_of_range_is_refused() {
        let refuse = |change: fn(&mut Instance)| {
            let mut instance = plain();
            change(&mut instance);
            assert!(instance.check().is_err(), "{instance:?}");
        };
        assert!(plain().check().is_ok());
        refuse(|it| it.service = "../etc".to_owned());
        refuse(|it| it.service = "x".repeat(NAME_BYTES_MAX + 1));
        refuse(|it| it.command.clear());
        refuse(|it| it.kill_bound_ms = 0);
        refuse(|it| it.folder = PathBuf::from("state"));
        refuse(|it| it.ports = BTreeMap::from([("http".to_owned(), 0)]));
        refuse(|it| it.env = BTreeMap::from([("HEDGEROW_EPOCH".to_owned(), "9".to_owned())]));
        refuse(|it| it.command.push("a\0b".to_owned()));
        assert!(Files::new(Path::new(&format!("/{}", "d".repeat(DIR_BYTES_MAX)))).is_err());
    }
}
