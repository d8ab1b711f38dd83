//! The health checks of the services that are processes.
//!
//! A task probes the service repeatedly. It tells the thread of the service when the first probe succeeds, and when the
//! service does not work any more. Nothing else waits for the probes. While the service is paused for a capture, the
//! timeout of a probe is paused too. While it has no lease, it is not probed.

mod http;

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc as sync};
use std::time::Duration;

use hedgerow_core::service::health::{Check, Health, LocalPort};
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use self::http::HttpError;
use super::shims::Ports;

/// Until the first success, a service is probed at least this often: clients may wait for it.
const FIRST_EVERY: Duration = Duration::from_millis(500);
/// The steps in which the time for an answer is counted.
const STEP: Duration = Duration::from_millis(100);

/// Why a service has not passed one check.
#[derive(Debug, thiserror::Error)]
enum HealthError {
    #[error("port {port} does not accept connections: {source}")]
    Refused { port: u16, source: io::Error },
    #[error("port {port} did not answer within {longest:?}")]
    PortTimeout { port: u16, longest: Duration },
    #[error("http://127.0.0.1:{port}{path}: {source}")]
    Http { port: u16, path: String, source: HttpError },
    #[error("this service cannot run a command")]
    NoCommand,
    #[error("cannot run the command: {0}")]
    Spawn(#[source] io::Error),
    #[error("the command did not end within {0:?}")]
    CommandTimeout(Duration),
    /// The process that has run the command prints the error.
    #[error("{stdout}")]
    CommandFailed { stdout: String },
}

/// What the task has found out.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The service works. This result is sent once.
    Works,
    /// The service does not work: the last error. This is the last verdict.
    Fails(String),
}

/// How the checks reach a service.
pub(super) struct Target {
    /// The ports on which it listens.
    pub(super) ports: Ports,
    /// Gives the addresses on which it may listen.
    pub(super) hosts: Box<dyn Fn() -> Vec<IpAddr> + Send + Sync>,
    /// The program and arguments that run its health command, and print the error.
    pub(super) command: Vec<OsString>,
}

impl Target {
    /// A service in the network of this board. It may listen on one kind of address only.
    pub(super) fn on_board(ports: Ports) -> Self {
        let hosts = || vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        Self { ports, hosts: Box::new(hosts), command: Vec::new() }
    }
}

/// The checks of one run of a service. They end when this is dropped.
#[derive(Debug)]
pub(super) struct Checks {
    verdicts: sync::Receiver<Verdict>,
    task: AbortHandle,
    is_paused: watch::Sender<bool>,
}

/// The state of the task that probes.
struct Task {
    health: Health,
    target: Target,
    /// The port that is probed. None: the check is a command.
    port: Option<u16>,
    is_frozen: Arc<AtomicBool>,
    verdicts: sync::SyncSender<Verdict>,
    /// Wakes the thread of the service.
    wake: Arc<OwnedFd>,
}

impl Checks {
    /// Begins to check a service. `None`: it has no health check. `is_frozen` is true
    /// while the service is frozen.
    pub(super) fn start(
        runtime: &Handle,
        health: &Health,
        target: Target,
        is_frozen: Arc<AtomicBool>,
        wake: Arc<OwnedFd>,
    ) -> Option<Self> {
        let port = match &health.check {
            Check::None => return None,
            Check::Command(_) => None,
            Check::Tcp(port) | Check::Http { port, .. } => Some(match port {
                LocalPort::Number(number) => *number,
                // The specification was checked: there is such a port.
                LocalPort::Named(name) => target.ports.iter().find(|(own, _)| own == name)?.1,
            }),
        };
        // There are two verdicts at most.
        let (sender, verdicts) = sync::sync_channel(2);
        let task = Task { health: health.clone(), target, port, is_frozen, verdicts: sender, wake };
        let (is_paused, pauses) = watch::channel(false);
        Some(Self {
            verdicts,
            is_paused,
            task: runtime.spawn_boxed(task.run(pauses)).abort_handle(),
        })
    }

    /// The service is paused for lack of a lease, or continues.
    pub(super) fn set_paused(&self, is_paused: bool) {
        self.is_paused.send_replace(is_paused);
    }

    /// The next verdict, if there is a new one.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        self.verdicts.try_recv().ok()
    }
}

impl Drop for Checks {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Task {
    async fn run(self, mut is_paused: watch::Receiver<bool>) {
        let every = Duration::from_millis(self.health.every_ms.into());
        let grace = Duration::from_millis(self.health.grace_ms.into());
        let (mut began, mut worked, mut failures) = (Instant::now(), false, 0);
        loop {
            let starts = !worked && began.elapsed() < grace;
            sleep(if starts { every.min(FIRST_EVERY) } else { every }).await;
            let counts = worked || began.elapsed() >= grace;
            let result = tokio::select! {
                biased;
                Ok(()) = is_paused.changed() => None,
                result = self.probe() => Some(result),
            };
            let Some(result) = result else {
                let since = Instant::now();
                let _ = is_paused.wait_for(|is_paused| !is_paused).await;
                began += since.elapsed();
                continue;
            };
            match result {
                Ok(()) => {
                    failures = 0;
                    if !worked {
                        worked = true;
                        self.report(Verdict::Works);
                    }
                }
                Err(_) if !counts => {}
                Err(why) => {
                    failures += 1;
                    if failures >= self.health.fail_after {
                        return self.report(Verdict::Fails(why.to_string()));
                    }
                }
            }
        }
    }

    fn report(&self, verdict: Verdict) {
        // An error means that the service has ended.
        let _ = self.verdicts.try_send(verdict);
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }

    /// Probes the service once, with a timeout.
    async fn probe(&self) -> Result<(), HealthError> {
        let longest = Duration::from_millis(self.health.timeout_ms.into());
        let mut left = longest;
        let mut answer = pin!(self.answer());
        loop {
            let step = left.min(STEP);
            tokio::select! {
                answer = &mut answer => return answer,
                () = sleep(step) => {}
            }
            if !self.is_frozen.load(Ordering::Acquire) {
                left -= step;
            }
            if left.is_zero() {
                return Err(match self.port {
                    Some(port) => HealthError::PortTimeout { port, longest },
                    None => HealthError::CommandTimeout(longest),
                });
            }
        }
    }

    async fn answer(&self) -> Result<(), HealthError> {
        let Some(port) = self.port else { return run(&self.target.command).await };
        let refused = |source| HealthError::Refused { port, source };
        let stream = connect((self.target.hosts)(), port).await.map_err(refused)?;
        let Check::Http { path, .. } = &self.health.check else { return Ok(()) };
        let answer = http::get(stream, port, path).await;
        answer.map_err(|source| HealthError::Http { port, path: path.to_string(), source })
    }
}

/// Runs the health command. If this future is dropped, the standard input is closed, which kills the command.
async fn run(command: &[OsString]) -> Result<(), HealthError> {
    let (program, words) = command.split_first().ok_or(HealthError::NoCommand)?;
    let mut command = tokio::process::Command::new(program);
    command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(HealthError::Spawn)?;
    let _open = child.stdin.take();
    let output = child.wait_with_output().await.map_err(HealthError::Spawn)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(HealthError::CommandFailed {
            stdout: String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        }),
    }
}

/// Connects to the first host that accepts. The error is that of the first host.
async fn connect(hosts: Vec<IpAddr>, port: u16) -> io::Result<TcpStream> {
    let mut first = None;
    for host in hosts {
        match TcpStream::connect((host, port)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => first = first.or(Some(error)),
        }
    }
    Err(first.unwrap_or_else(|| io::ErrorKind::NetworkDown.into()))
}

#[cfg(test)]
mod tests;
