//! The board's firewall rules for containers: they allow outbound connections, and no inbound ones.
//!
//! One thread of the agent maintains the rules, from the first service with containers on. The rules are the same for
//! any number of services and agents, and they outlive the agent. All state is in the kernel, so agents that share a
//! network namespace come to the same result.
//!
//! | module | job |
//! |---|---|
//! | [`repair`] | checks, repairs and removes the rules |
//! | [`table`] | the nftables table `inet hedgerow` |
//! | [`forwarding`] | `net.ipv4.ip_forward`, and who has turned it on |
//! | [`others`] | openings in iptables and firewalld |
//! | [`obstacles`] | chains of other tables that drop the packets of containers |
//! | [`examine`] | the check of `hedgerow doctor` |
//! | [`legacy`] | what release 0.3.0 has left behind |

mod examine;
mod forwarding;
mod legacy;
mod obstacles;
mod others;
mod program;
mod repair;
mod ruleset;
mod table;

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_sys::threads::SpawnThread as _;
use rustix::process::geteuid;

pub use self::examine::examine_forwarding;
use self::repair::Repairer;
use crate::board::faults::Fault;
use crate::board::home::IMAGES;
use crate::runtime::workers::locked;

/// The name prefix of all veth interfaces between the board and containers.
const VETH_PREFIX: &str = "hedge-";
/// The addresses on these veth interfaces.
const ADDRESSES: &str = "198.19.0.0/16";
/// A check starts no process unless something has changed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A firewall program that hangs delays the first container by this time at most.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs commands of nftables as one transaction. Blocks.
pub(in crate::runtime) fn apply(script: &str) -> Result<(), String> {
    program::run("nft", &[script]).map(drop).map_err(|error| error.to_string())
}

/// The handle of the thread that keeps the rules. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Firewall(Arc<(Mutex<State>, Condvar)>);

#[derive(Debug, Default)]
struct State {
    /// Whether the thread runs, and shall continue.
    runs: bool,
    /// Whether the thread shall check at once.
    is_due: bool,
    has_checked: bool,
    fault: Option<Fault>,
    /// The instances that run with a veth interface. A drill may add a name for a second time.
    users: Vec<String>,
}

/// Why the rules are not in place.
#[derive(Debug, thiserror::Error)]
enum FirewallError {
    #[error("`{program}` does not start ({source})")]
    Start { program: &'static str, source: io::Error },
    #[error("`{program}` did not end within {within:?}")]
    Timeout { program: &'static str, within: Duration },
    #[error("`{program}` says: {stderr}")]
    Refused { program: &'static str, stderr: String },
    #[error("the list of rules from `nft` cannot be read ({0})")]
    List(#[from] serde_json::Error),
    #[error("net.ipv4.ip_forward cannot be set ({0})")]
    Forwarding(#[source] io::Error),
}

impl Firewall {
    /// Starts the thread, in the network of the caller. It changes nothing until a service needs the rules, unless an earlier
    /// agent with the data folder `home` has left some.
    pub(crate) fn start(home: &Path) -> Self {
        let this = Self::default();
        if geteuid().is_root() {
            locked(&this.0.0).runs = true;
            let (handle, had_containers) = (this.clone(), had_containers(home));
            let thread = std::thread::Builder::new().name("hedgerow-rules".to_owned());
            if let Err(error) = thread.spawn_boxed(move || handle.maintain(had_containers)) {
                tracing::error!(%error, "cannot keep the firewall rules for containers");
                this.stop();
            }
        }
        this
    }

    /// Ends the thread. The rules stay, as the containers do.
    pub(crate) fn stop(&self) {
        self.change(|state| state.runs = false);
    }

    /// Asks for the rules, and does not wait.
    pub(super) fn want(&self) {
        self.change(|state| state.is_due = true);
    }

    /// Call it after [`Firewall::want`]. Only the first start on a board waits, and a standby has had its rules for long.
    pub(super) fn wait(&self) {
        let (state, changed) = &*self.0;
        let must_wait = |state: &mut State| state.runs && !state.has_checked;
        drop(changed.wait_timeout_while(locked(state), FIRST_CHECK_TIMEOUT, must_wait));
    }

    /// Counts an instance among those that need the rules, while `watch` runs.
    pub(super) fn during<T>(&self, instance: &str, watch: impl FnOnce() -> T) -> T {
        self.want();
        self.change(|state| state.users.push(instance.to_owned()));
        let result = watch();
        self.change(|state| {
            let index = state.users.iter().position(|user| user == instance);
            index.map(|index| state.users.swap_remove(index));
        });
        result
    }

    /// Why the containers of this instance reach no other computer, and what to do.
    pub(crate) fn fault_of(&self, instance: &str) -> Option<String> {
        let state = locked(&self.0.0);
        state
            .fault
            .as_ref()
            .filter(|_| state.users.iter().any(|user| user == instance))
            .map(describe)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut locked(&self.0.0));
        self.0.1.notify_all();
    }

    fn maintain(&self, had_containers: bool) {
        // IP forwarding that an earlier agent has turned on needs its protective rules, also without containers.
        if had_containers && repair::has_traces() {
            self.want();
        }
        let (state, changed) = &*self.0;
        let is_idle = |state: &mut State| state.runs && !state.is_due;
        drop(changed.wait_while(locked(state), is_idle));
        let mut repairer = Repairer::default();
        loop {
            let woken = changed.wait_timeout_while(locked(state), POLL_INTERVAL, is_idle);
            let (mut woken, _) = woken.unwrap_or_else(PoisonError::into_inner);
            if !woken.runs {
                return;
            }
            woken.is_due = false;
            drop(woken);
            if let Some(result) = repairer.check(|| locked(state).runs) {
                self.set_fault(result.err());
            }
        }
    }

    fn set_fault(&self, fault: Option<Fault>) {
        let known = locked(&self.0.0).fault.clone();
        match &fault {
            _ if fault == known => {}
            Some(fault) => tracing::warn!("{}", describe(fault)),
            None => tracing::info!("the firewall lets the packets of containers through again"),
        }
        self.change(|state| (state.fault, state.has_checked) = (fault, true));
    }
}

/// Removes the rules of a board that has left its mesh, and whose services have ended. Blocks.
pub(crate) fn remove(home: &Path) {
    if geteuid().is_root()
        && had_containers(home)
        && let Err(error) = repair::remove()
    {
        tracing::warn!(%error, "cannot remove the firewall rules for containers");
    }
}

/// The folder is made for the first image, and stays.
fn had_containers(home: &Path) -> bool {
    home.join(IMAGES).exists()
}

fn describe(Fault { text, fix, .. }: &Fault) -> String {
    fix.as_ref().map_or_else(|| text.clone(), |fix| format!("{text}: `{fix}`"))
}

impl From<FirewallError> for Fault {
    fn from(error: FirewallError) -> Self {
        let text = format!("containers may reach no other computer, because {error}");
        Self { is_fatal: false, text, fix: None }
    }
}
