//! `NAME.local`: the board that runs a service answers mDNS queries for the service's name on the LAN. Only services
//! with a published port have a name, because clients need a known port. If there are several instances, the first one
//! has the name.
//!
//! A machine renames itself when another machine answers for its name (RFC 6762, section 9). So a service never takes
//! the name of a board, even if that board is off. And a board probes the LAN before it announces a name. The probe of
//! the mDNS library is not used: after a conflict it would announce `NAME-2.local`, which no client knows.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_core::interface::io::PublishedView;
use hedgerow_sys::tasks::spawn;
use mdns_sd::{HostnameResolutionEvent, IfKind, ServiceDaemon, ServiceInfo};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::publish::Places;

/// How long clients may cache an answer, seconds. The time is short because a dead board cannot withdraw its answers.
const TTL_SECONDS: u32 = 10;
/// The number of queries in one probe.
const PROBE_QUERIES: usize = 3;
/// The timeout of one query. The library sends a query after up to 120 ms.
const QUERY_TIMEOUT: Duration = Duration::from_millis(300);
/// The pause between two probes for a name that is in use.
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// For this long, an answer may come from the service's former board, or from a cache in an access point. After that,
/// probing stops: a probe during a restart of the name's owner would take the name from that owner.
const PROBE_WINDOW: Duration = Duration::from_secs(TTL_SECONDS as u64 + 5);

/// Answers for the names of services until it is dropped.
#[derive(Debug)]
pub struct Names {
    _task: Task,
}

/// The services that do not get their name, and why. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub struct Conflicts(Arc<Mutex<BTreeMap<String, String>>>);

impl Conflicts {
    /// Why this service has no name on the LAN, and what to do. None if this board knows no conflict.
    pub fn of(&self, service: &str) -> Option<String> {
        self.all().get(service).cloned()
    }

    fn record(&self, service: &str, owner: &str) {
        let host = label(service);
        let why = format!(
            "{host}.local does not lead to this service: {owner} has that name. Give the service another name"
        );
        if self.all().insert(service.to_owned(), why.clone()).is_none() {
            tracing::warn!(service, "{why}");
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts the mDNS responder. `hosts` are the addresses on which this board listens for other boards. `boards` returns
/// the names of all boards of the mesh.
pub fn start<F: Future<Output = Vec<String>> + Send>(
    hosts: Vec<IpAddr>,
    mut places: watch::Receiver<Places>,
    boards: impl Fn() -> F + Send + 'static,
    conflicts: Conflicts,
) -> Names {
    let interfaces = match hosts.iter().any(IpAddr::is_unspecified) {
        true => vec![IfKind::All],
        false => hosts.into_iter().map(IfKind::Addr).collect(),
    };
    let responder = Arc::new(Responder { interfaces, daemon: Mutex::default(), conflicts });
    let task = spawn(async move {
        let mut claims: BTreeMap<String, (Claim, Task)> = BTreeMap::new();
        loop {
            let current = places.borrow_and_update().to_vec();
            let boards = if current.is_empty() { Vec::new() } else { boards().await };
            let wanted = wanted(&current, &boards);
            for (service, (claim, mut task)) in std::mem::take(&mut claims) {
                if wanted.get(&service) == Some(&claim) {
                    claims.insert(service, (claim, task));
                } else {
                    // The old task must have cleaned up before the next claim of this service begins.
                    task.0.abort();
                    let _cancelled = (&mut task.0).await;
                }
            }
            for (service, claim) in wanted {
                claims.entry(service.clone()).or_insert_with(|| {
                    let holder = Holder { responder: responder.clone(), service, full_name: None };
                    (claim.clone(), Task(spawn(holder.hold(claim))))
                });
            }
            if places.changed().await.is_err() {
                return;
            }
        }
    });
    Names { _task: Task(task) }
}

/// What this board does about the name of a service.
#[derive(Clone, PartialEq, Eq)]
enum Claim {
    /// The service runs here.
    Here { port_name: String, port: u16 },
    /// A board has the same name. Every board reports this conflict.
    UsedByBoard,
}

fn wanted(places: &[PublishedView], boards: &[String]) -> BTreeMap<String, Claim> {
    let mut wanted = BTreeMap::new();
    let is_on_lan = |place: &PublishedView| place.scope.host.is_none_or(|ip| !ip.is_loopback());
    for place in places.iter().filter(|place| place.ordinal == 0 && is_on_lan(place)) {
        let host = label(&place.service);
        // Avahi uses the first part of a host name such as `pi.lan`.
        let mut short_names = boards.iter().filter_map(|board| board.split('.').next());
        let claim = if short_names.any(|board| board.eq_ignore_ascii_case(&host)) {
            Claim::UsedByBoard
        } else if place.target.as_ref().is_some_and(|target| target.is_here) {
            Claim::Here { port_name: place.name.clone(), port: place.port }
        } else {
            continue;
        };
        wanted.entry(place.service.clone()).or_insert(claim);
    }
    wanted
}

/// The DNS label before `.local`.
fn label(service: &str) -> String {
    service.replace(['_', '.'], "-")
}

/// Holds the name of one service. Dropping it withdraws the name.
struct Holder {
    responder: Arc<Responder>,
    service: String,
    /// The name that is registered with the daemon.
    full_name: Option<String>,
}

impl Holder {
    async fn hold(mut self, claim: Claim) {
        match claim {
            Claim::UsedByBoard => {
                self.responder.conflicts.record(&self.service, "a board of the mesh")
            }
            Claim::Here { port_name, port } => {
                if let Err(error) = self.announce(&port_name, port).await {
                    tracing::warn!(%error, service = self.service, "this service has no name on the LAN");
                }
            }
        }
        pending().await
    }

    async fn announce(&mut self, port_name: &str, port: u16) -> mdns_sd::Result<()> {
        let Self { responder, service, .. } = self;
        let (host, began) = (format!("{}.local.", label(service)), Instant::now());
        while let Some(owner) = responder.probe(&host).await? {
            responder.conflicts.record(service, &format!("the machine at {owner}"));
            if began.elapsed() > PROBE_WINDOW {
                return Ok(());
            }
            sleep(PROBE_PAUSE).await;
        }
        responder.conflicts.all().remove(service);
        // Browsers list `_http`. Other services are found by their own type.
        let kind = if port_name == "http" { "_http" } else { "_hedgerow" };
        let kind = format!("{kind}._tcp.local.");
        let mut info = ServiceInfo::new(&kind, service, &host, "", port, None)?.enable_addr_auto();
        info.set_interfaces(responder.interfaces.clone());
        info.set_host_ttl(TTL_SECONDS)?;
        info.set_other_ttl(TTL_SECONDS)?;
        info.set_requires_probe(false);
        let full_name = info.get_fullname().to_owned();
        responder.daemon()?.0.register(info)?;
        self.full_name = Some(full_name);
        Ok(())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.responder.conflicts.all().remove(&self.service);
        let Some(full_name) = &self.full_name else { return };
        if let Err(error) = self.responder.daemon().and_then(|it| it.0.unregister(full_name)) {
            tracing::warn!(%error, service = self.service, "the name of this service stays on the LAN for some seconds");
        }
    }
}

/// What all names of this board share.
struct Responder {
    interfaces: Vec<IfKind>,
    /// Started for the first name.
    daemon: Mutex<Option<Arc<Daemon>>>,
    conflicts: Conflicts,
}

impl Responder {
    fn daemon(&self) -> mdns_sd::Result<Arc<Daemon>> {
        let mut daemon = self.daemon.lock().unwrap_or_else(PoisonError::into_inner);
        match &*daemon {
            Some(daemon) => Ok(daemon.clone()),
            None => Ok(daemon.insert(Arc::new(Daemon::on(vec![IfKind::All])?)).clone()),
        }
    }

    /// The address of a machine that answers for this host name. None: the name is free.
    async fn probe(&self, host: &str) -> mdns_sd::Result<Option<IpAddr>> {
        // A new daemon has an empty cache, so it has no stale answers of a dead board.
        let daemon = Daemon::on(self.interfaces.clone())?;
        for _ in 0..PROBE_QUERIES {
            let events = daemon.0.resolve_hostname(host, None)?;
            let answer = async {
                while let Ok(event) = events.recv_async().await {
                    if let HostnameResolutionEvent::AddressesFound(_, addresses) = event {
                        return addresses.iter().map(|it| it.to_ip_addr()).min();
                    }
                }
                None
            };
            if let Ok(Some(owner)) = timeout(QUERY_TIMEOUT, answer).await {
                return Ok(Some(owner));
            }
        }
        Ok(None)
    }
}

/// A thread of the library. Dropping it ends the thread.
struct Daemon(ServiceDaemon);

impl Daemon {
    fn on(interfaces: Vec<IfKind>) -> mdns_sd::Result<Self> {
        let daemon = Self(ServiceDaemon::new()?);
        if !matches!(interfaces[..], [IfKind::All]) {
            daemon.0.disable_interface(IfKind::All)?;
            daemon.0.enable_interface(interfaces)?;
        }
        daemon.0.disable_interface(vec![IfKind::LoopbackV4, IfKind::LoopbackV6])?;
        Ok(daemon)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // An error means that its thread has ended already.
        let _ = self.0.shutdown();
    }
}

/// A task that ends when this is dropped.
#[derive(Debug)]
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}
