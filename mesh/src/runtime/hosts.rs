//! Services that run inside this program, as futures instead of processes.
//!
//! The node treats them like other services: it gives them a lease, captures their state folder, and starts them from a
//! copy. But they cannot be killed from outside: a future can only be dropped between two of its steps. So the service is
//! asked to end some time before its lease ends, and is dropped a little later. If one of its steps still runs when the
//! lease ends, the whole program is aborted. Nothing less keeps a second copy from running beside it.
//!
//! ```text
//! registry ([`Hosts`])  what this program can host, by name; how each begins
//! [`Live`]              one that runs: its future, its lease, its commits
//! thread                `runtime/in_process.rs`: starts it, watches its lease, reports how it ended
//! ```

mod live;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{fmt, fs};

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::spec::{Commit, OnIsolation, Replicate, Restart, ServiceSpec};
use hedgerow_core::trust::record::Name;
use hedgerow_files::embedded::Files;

pub(crate) use self::live::{End, Live, Start};
use super::workers::locked;
use crate::board::home::HOSTED;
use crate::hosted::{Checkpoint, Fault, Hosted, Restored, StateError};

/// How long a program that has just started has time to register its services.
const REGISTER_WAIT: Duration = Duration::from_secs(10);

/// Why this program cannot host a service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HostError {
    #[error("the program on this board is about to end")]
    Closing,
    #[error(
        "the program on this board hosts no service called `{name}`: let it call mesh.service(\"{name}\").host(…) \
         when it starts, or keep the service to boards that do, by labels"
    )]
    Unknown { name: String },
    #[error("it cannot be restored from its snapshot: {0}")]
    Restore(#[source] Fault),
    #[error(
        "its snapshot has version {state}, and the program on this board reads only versions up to {program}: update \
         that program. The snapshot is kept"
    )]
    NewerState { state: u32, program: u32 },
    #[error(
        "its checkpoint has version {state}, but its first snapshot has version {program}: call set_version(…) with the \
         same number in every checkpoint"
    )]
    VersionRose { state: u32, program: u32 },
    #[error("it panicked while it was restored from its snapshot")]
    RestorePanicked,
}

/// What happens if a service does not stop before its lease ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Overrun {
    /// The program is aborted.
    Abort,
    /// The program continues, and the service may too: two copies may run.
    Continue,
    /// The service has stopped answering by itself.
    Harmless,
}

/// The services that this program can host. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Hosts(Arc<Shared>);

struct Shared {
    overrun: Overrun,
    opened: Instant,
    services: Mutex<BTreeMap<String, Arc<Service>>>,
    registered: Condvar,
    running: Mutex<Vec<Weak<Live>>>,
    closing: AtomicBool,
    crashed: AtomicBool,
}

type Restore = dyn Fn(&Restored) -> Result<Arc<dyn Hosted>, Fault> + Send + Sync;

/// Gets the state folder, its file server if the service has the write log, and the epoch.
type Open = dyn Fn(&Path, Option<Files>, u64) -> Result<Arc<dyn Hosted>, Fault> + Send + Sync;

/// One service that this program can host.
pub(crate) struct Service {
    origin: Origin,
    /// The version of the first state, which is the highest one that this program reads.
    pub(crate) version: u32,
    /// Whether the service signals its readiness itself.
    pub(crate) signals_ready: bool,
}

enum Origin {
    /// `first` is the folder with the first state, for a service that has none yet.
    Application { first: PathBuf, restore: Box<Restore> },
    /// A service of Hedgerow itself. It begins with an empty state, and checks its lease before each answer.
    BuiltIn(Box<Open>),
}

impl Hosts {
    pub(crate) fn new(overrun: Overrun) -> Self {
        Self(Arc::new(Shared {
            overrun,
            opened: Instant::now(),
            services: Mutex::default(),
            registered: Condvar::new(),
            running: Mutex::default(),
            closing: AtomicBool::new(false),
            crashed: AtomicBool::new(false),
        }))
    }

    /// A built-in service does nothing wrong after its lease, so it is no reason to abort its host.
    pub(crate) fn overrun(&self, service: &Service) -> Overrun {
        match service.origin {
            Origin::Application { .. } => self.0.overrun,
            Origin::BuiltIn(_) => Overrun::Harmless,
        }
    }

    /// Registers a service, which `restore` makes from its state. Its initial state is a checkpoint of `first`.
    pub(crate) fn register<T: Hosted>(
        &self,
        name: &str,
        home: &Path,
        first: &T,
        signals_ready: bool,
        restore: impl Fn(&Restored) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Result<(), Fault> {
        if self.is_closing() {
            return Err(HostError::Closing.into());
        }
        let folder = home.join(HOSTED).join(name);
        fs::create_dir_all(&folder).map_err(|error| StateError::io(&folder, error))?;
        let mut out = Checkpoint::begin(&folder)?;
        first.checkpoint(&mut out)?;
        let version = out.version();
        out.finish()?;
        let restore = move |from: &Restored| -> Result<Arc<dyn Hosted>, Fault> {
            let service: Arc<dyn Hosted> = Arc::new(restore(from)?);
            Ok(service)
        };
        let origin = Origin::Application { first: folder.join(STATE), restore: Box::new(restore) };
        let service = Service { origin, version, signals_ready };
        let mut services = locked(&self.0.services);
        // A service may hold its `Mesh`, which holds this value. `crash` has cleared the map.
        if self.has_crashed() {
            return Err(HostError::Closing.into());
        }
        services.insert(name.to_owned(), Arc::new(service));
        self.0.registered.notify_all();
        Ok(())
    }

    /// Registers a service of Hedgerow itself. This writes nothing.
    pub(crate) fn register_built_in(
        &self,
        name: &str,
        version: u32,
        open: impl Fn(&Path, Option<Files>, u64) -> Result<Arc<dyn Hosted>, Fault>
        + Send
        + Sync
        + 'static,
    ) {
        let service =
            Service { origin: Origin::BuiltIn(Box::new(open)), version, signals_ready: false };
        locked(&self.0.services).insert(name.to_owned(), Arc::new(service));
    }

    /// The service of that name. Waits for a program that has just started, as long as `keep_waiting` returns true.
    pub(crate) fn find(
        &self,
        name: &str,
        keep_waiting: impl Fn() -> bool,
    ) -> Result<Arc<Service>, HostError> {
        const STEP: Duration = Duration::from_millis(50);
        let mut services = locked(&self.0.services);
        loop {
            if self.is_closing() {
                return Err(HostError::Closing);
            }
            if let Some(service) = services.get(name) {
                return Ok(service.clone());
            }
            if self.0.opened.elapsed() > REGISTER_WAIT || !keep_waiting() {
                return Err(HostError::Unknown { name: name.to_owned() });
            }
            let waited = self.0.registered.wait_timeout(services, STEP);
            services = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Whether this program hosts a service of that name. `None` if the program has just started.
    pub(crate) fn hosts(&self, name: &str) -> Option<bool> {
        let hosts = locked(&self.0.services).contains_key(name);
        (hosts || self.0.opened.elapsed() > REGISTER_WAIT).then_some(hosts)
    }

    /// The service of that name, if this program has registered it.
    pub(crate) fn registered(&self, name: &str) -> Option<Arc<Service>> {
        locked(&self.0.services).get(name).cloned()
    }

    /// Whether no service is started any more.
    pub(crate) fn is_closing(&self) -> bool {
        self.0.closing.load(Ordering::Acquire)
    }

    /// Whether the node is gone.
    pub(crate) fn has_crashed(&self) -> bool {
        self.0.crashed.load(Ordering::Acquire)
    }

    /// Records that a service runs.
    pub(crate) fn track(&self, live: &Arc<Live>) {
        let mut running = locked(&self.0.running);
        running.retain(|one| one.strong_count() > 0);
        running.push(Arc::downgrade(live));
        drop(running);
        if self.has_crashed() {
            live.kill();
        }
    }

    /// The services that run.
    pub(crate) fn running(&self) -> Vec<Arc<Live>> {
        locked(&self.0.running)
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|one| !one.has_ended())
            .collect()
    }

    /// Starts no more services, and asks the running ones to end.
    pub(crate) fn close(&self) {
        self.0.closing.store(true, Ordering::Release);
        self.running().iter().for_each(|live| live.ask_to_stop());
    }

    /// Stops polling all services, since the node is gone.
    pub(crate) fn crash(&self) {
        self.0.closing.store(true, Ordering::Release);
        self.0.crashed.store(true, Ordering::Release);
        // A service may hold its `Mesh`, which holds this value.
        locked(&self.0.services).clear();
        self.running().iter().for_each(|live| live.kill());
    }
}

impl Service {
    /// Whether this program may start from a state of that version.
    pub(crate) fn reads(&self, state: u32) -> Result<(), HostError> {
        match state <= self.version {
            true => Ok(()),
            false => Err(HostError::NewerState { state, program: self.version }),
        }
    }

    /// Makes the service from the state in its folder. If there is none, it begins with the first state.
    pub(crate) fn begin(
        &self,
        folder: &Path,
        server: Option<Files>,
        epoch: u64,
    ) -> Result<Arc<dyn Hosted>, HostError> {
        let found =
            Restored::open(&folder.join(STATE)).map_err(|it| HostError::Restore(it.into()))?;
        self.reads(found.version())?;
        let begin = || -> Result<Arc<dyn Hosted>, Fault> {
            let (first, restore) = match &self.origin {
                Origin::Application { first, restore } => (first, restore),
                Origin::BuiltIn(open) => return open(&folder.join(STATE), server, epoch),
            };
            if found.names().is_empty() {
                let mut out = Checkpoint::begin(folder)?;
                out.set_version(self.version);
                let first = Restored::open(first)?;
                for name in first.names() {
                    out.put(name, &first.read(name)?)?;
                }
                out.finish()?;
            }
            restore(&Restored::open(&folder.join(STATE))?)
        };
        match catch_unwind(AssertUnwindSafe(begin)) {
            Ok(Ok(service)) => Ok(service),
            Ok(Err(error)) => Err(HostError::Restore(error)),
            Err(_) => Err(HostError::RestorePanicked),
        }
    }
}

impl fmt::Debug for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(locked(&self.0.services).keys()).finish()
    }
}

/// The specification of a hosted service without any setting.
pub(crate) fn default_spec(name: Name) -> ServiceSpec {
    ServiceSpec {
        name,
        command: List::capped([Text::capped(crate::hosted::COMMAND)]),
        state: Some(Text::capped(STATE)),
        on_isolation: OnIsolation::Fence,
        ports: List::new(),
        replicate: REPLICATE,
        classes: List::new(),
        labels: List::new(),
        restart: Restart { max: 3, within_ms: 60_000 },
        limits: Default::default(),
        env: List::new(),
        later: Default::default(),
    }
}

/// How a hosted service is copied by default.
pub(crate) const REPLICATE: Replicate =
    Replicate { every_ms: 1000, commit: Commit::Standby, commit_timeout_ms: 5000 };
/// The state folder's name in every service's folder.
pub(crate) const STATE: &str = crate::hosted::FOLDER;
