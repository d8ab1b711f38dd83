//! The floating IP addresses of a service. They are assigned to this board as long as the board may run the service.
//!
//! The *keeper* manages the addresses. It is a separate process next to the shim, or a thread for a service that runs
//! inside a program. The shim cannot do this work, because a kernel request about addresses may block, and the shim
//! must never block.
//!
//! An address is removed when the lease ends. Three independent mechanisms ensure that: the shim reports the end of the
//! service, the keeper knows when the lease ends, and the kernel removes the address by itself. For the third
//! mechanism, the keeper gives the address a lifetime that ends with the lease, and renews that lifetime.

mod announce;
mod error;
mod lan;

use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hedgerow_core::service::address::FloatingAddress;
use hedgerow_sys::clock;

use self::error::AddressError;
use self::lan::Link;
use super::client::{ClientError, Connection};
use super::handle::ANSWER_WAIT;
use super::instance::{Extras, Files, InstanceError};
use super::lease::{LeaseError, LeaseFile};
use super::wire::{Notice, Request};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
/// How long a probe waits for a reply from another machine that has the address. On a LAN, a reply takes a few
/// milliseconds.
const PROBE_TIMEOUT_NS: u64 = 100 * MS;
/// The longer timeout that is used after a reply came too late: wireless networks buffer packets for devices that
/// sleep.
const LONG_PROBE_TIMEOUT_NS: u64 = SECOND;
/// The retry delay after another machine has replied. The kernel of the former active may still be removing the
/// address.
const RETRY_TAKEN_NS: u64 = 200 * MS;
/// After this time, the address belongs to another machine permanently.
const TAKEN_AFTER_NS: u64 = 2 * SECOND;
/// The pause after a failure that only a person can fix.
const RETRY_FAULT_NS: u64 = 3 * SECOND;
/// When the address is announced on the LAN, counted from the start. Wireless networks lose such messages.
const ANNOUNCE_AT_NS: [u64; 6] = [0, 100 * MS, 500 * MS, 1500 * MS, 4000 * MS, 8000 * MS];
/// The time between two probes that check whether another machine has taken the address.
const CONFLICT_CHECK_NS: u64 = 10 * SECOND;
/// A keeper whose service does not start ends after this time.
const ABANDONED_NS: u64 = 30 * SECOND;

/// All floating addresses of one service. Dropping it removes them from this board.
#[derive(Debug)]
pub(crate) struct Floating(Vec<AddressState>);

#[derive(Debug)]
struct AddressState {
    address: FloatingAddress,
    stage: Stage,
    /// When there is something to do next.
    next: u64,
    /// Since when another machine has the address.
    taken_since: Option<u64>,
    /// The current timeout of a probe.
    timeout: u64,
    fault: Option<AddressError>,
}

#[derive(Debug)]
enum Stage {
    Unassigned,
    /// A probe was sent, to find out whether another machine has the address.
    Probing(Link),
    Assigned {
        link: Link,
        since: u64,
        renew_at: u64,
        /// The number of announcements so far.
        announced: usize,
        /// When the next probe is due.
        probe_at: u64,
    },
}

impl Floating {
    pub(crate) fn new(addresses: impl IntoIterator<Item = FloatingAddress>) -> Self {
        let state = |address| AddressState {
            address,
            stage: Stage::Unassigned,
            next: 0,
            taken_since: None,
            timeout: PROBE_TIMEOUT_NS,
            fault: None,
        };
        Self(addresses.into_iter().map(state).collect())
    }

    /// Does what is due. The service may run until `valid_until`. Returns when to call this again at the latest.
    pub(crate) fn step(&mut self, now: u64, valid_until: u64) -> u64 {
        for state in &mut self.0 {
            state.step(now, valid_until);
        }
        self.0.iter().map(|state| state.next).fold(valid_until, u64::min)
    }

    /// Probes the addresses early, so that the result is known when the service starts.
    fn probe(&mut self, now: u64) {
        for state in &mut self.0 {
            // A problem is reported when the service runs.
            let _ = state.advance(now, now);
        }
    }

    /// Why an address does not lead to the service. Empty if all addresses work.
    pub(crate) fn fault(&self) -> String {
        let faults = self.0.iter().filter_map(|state| {
            let why = state.fault.as_ref()?;
            Some(format!("{} does not lead to the service: {why}", state.address.ip))
        });
        faults.collect::<Vec<_>>().join("; ")
    }
}

impl Drop for Floating {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(AddressState::release);
    }
}

impl AddressState {
    fn step(&mut self, now: u64, valid_until: u64) {
        if now >= valid_until {
            if matches!(self.stage, Stage::Assigned { .. }) {
                self.release();
            }
            return;
        }
        if now < self.next {
            return;
        }
        if let Err(why) = self.advance(now, valid_until) {
            self.release();
            self.fault = Some(why);
            self.next = now + RETRY_FAULT_NS;
        }
    }

    fn advance(&mut self, now: u64, valid_until: u64) -> Result<(), AddressError> {
        match &self.stage {
            Stage::Unassigned => {
                let link = lan::find(&self.address)?;
                lan::send_probe(&link, self.address.ip)?;
                self.stage = Stage::Probing(link);
                self.next = now + self.timeout;
                Ok(())
            }
            Stage::Probing(link) => {
                let link = link.clone();
                if let Some(owner) = lan::owner(&link, self.address.ip)? {
                    return self.on_taken(now, &owner);
                }
                self.taken_since = None;
                self.fault = None;
                let probe_at = now + CONFLICT_CHECK_NS;
                self.stage =
                    Stage::Assigned { link, since: now, renew_at: 0, announced: 0, probe_at };
                self.renew(now, valid_until)
            }
            Stage::Assigned { .. } => self.renew(now, valid_until),
        }
    }

    fn on_taken(&mut self, now: u64, owner: &str) -> Result<(), AddressError> {
        let since = *self.taken_since.get_or_insert(now);
        if now - since >= TAKEN_AFTER_NS {
            return Err(AddressError::Taken { mac: owner.to_owned() });
        }
        self.release();
        self.next = now + RETRY_TAKEN_NS;
        Ok(())
    }

    /// Renews the lifetime of the address, and announces it.
    fn renew(&mut self, now: u64, valid_until: u64) -> Result<(), AddressError> {
        let Stage::Assigned { link, since, renew_at, announced, probe_at } = &mut self.stage else {
            return Ok(());
        };
        let ip = self.address.ip;
        if now >= *renew_at {
            // A cable may have been pulled while another interface leads to the same LAN.
            let best = lan::find(&self.address)?;
            if best != *link {
                lan::remove(link, ip)?;
                (*link, *since, *announced) = (best, now, 0);
            }
            // The kernel counts whole seconds.
            let seconds = ((valid_until - now) / SECOND).max(1);
            lan::assign(link, ip, u32::try_from(seconds).unwrap_or(u32::MAX))?;
            *renew_at = now + seconds * SECOND / 2;
        }
        // The kernel repeats the probe for a while, so a reply can arrive at any time.
        if let Some(owner) = lan::owner(link, ip)? {
            self.timeout = LONG_PROBE_TIMEOUT_NS;
            return self.on_taken(now, &owner);
        }
        if now >= *probe_at {
            lan::send_probe(link, ip)?;
            *probe_at = now + CONFLICT_CHECK_NS;
        }
        if ANNOUNCE_AT_NS.get(*announced).is_some_and(|after| now >= *since + after) {
            *announced += 1;
            self.fault = announce::send(link, ip).err().map(AddressError::Announce);
        }
        let announce_at = ANNOUNCE_AT_NS.get(*announced).map(|after| *since + after);
        self.next = announce_at.map_or(*renew_at, |at| at.min(*renew_at));
        Ok(())
    }

    /// Takes the address off this board.
    fn release(&mut self) {
        if let Stage::Assigned { link, .. } = &self.stage
            && let Err(why) = lan::remove(link, self.address.ip)
        {
            // The kernel removes the address soon, at the end of its lifetime.
            eprintln!("cannot remove the address {}: {why}", self.address.ip);
        }
        self.stage = Stage::Unassigned;
        self.next = 0;
    }
}

/// The thread that keeps the addresses of a service that runs inside this program. It ends when this is dropped.
#[derive(Debug)]
pub struct Keeper(#[allow(dead_code, reason = "its end stops the thread")] mpsc::Sender<()>);

impl Keeper {
    /// `valid_until` returns the deadline until which the service may run. `report` receives the reason why an address
    /// does not work.
    pub fn start(
        addresses: impl IntoIterator<Item = FloatingAddress>,
        valid_until: impl Fn() -> u64 + Send + 'static,
        report: impl Fn(String) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = mpsc::channel::<()>();
        let mut floating = Floating::new(addresses);
        std::thread::Builder::new().name("hedgerow-lan".to_owned()).spawn(move || {
            let mut last_fault = String::new();
            loop {
                let now = clock::now_ns();
                let next = floating.step(now, valid_until());
                let fault = floating.fault();
                if fault != last_fault {
                    report(fault.clone());
                    last_fault = fault;
                }
                let wait = Duration::from_nanos(next.saturating_sub(now).max(MS));
                if stopped.recv_timeout(wait) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        })?;
        Ok(Self(stop))
    }
}

/// Why the keeper process cannot start.
#[derive(Debug, thiserror::Error)]
enum KeeperError {
    #[error(transparent)]
    Instance(#[from] InstanceError),
    #[error(transparent)]
    Lease(#[from] LeaseError),
}

/// The main function of the keeper process.
pub(crate) fn keeper_main(dir: &Path) -> ExitCode {
    let _ = rustix::thread::set_name(c"hedgerow-lan");
    crate::memory::lock_heap();
    match keep(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the process that keeps the floating address: {error}");
            ExitCode::FAILURE
        }
    }
}

fn keep(dir: &Path) -> Result<(), KeeperError> {
    let files = Files::find(dir)?;
    let extras = Extras::load(&files)?;
    let lease = LeaseFile::open(&files.lease())?;
    let mut floating = Floating::new(extras.addresses);
    let began = clock::now_ns();
    floating.probe(began);
    loop {
        match keep_with(&files, &lease, &mut floating, began) {
            Ok(()) | Err(ClientError::NobodyThere { .. }) => return Ok(()),
            // The shim disconnects if this process could not read for a while.
            Err(error) => eprintln!("the process that keeps the floating address: {error}"),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Keeps the addresses until the service ends or the connection to the shim closes.
fn keep_with(
    files: &Files,
    lease: &LeaseFile,
    floating: &mut Floating,
    began: u64,
) -> Result<(), ClientError> {
    let mut shim = Connection::open(files, ANSWER_WAIT)?;
    shim.call(Request::Subscribe, ANSWER_WAIT)?;
    let (mut ran, mut last_fault) = (false, String::new());
    loop {
        // A lease that cannot be read counts as expired.
        let valid_until = lease.read().map_or(0, |lease| lease.valid_until_ns);
        let now = clock::now_ns();
        let next = floating.step(now, valid_until);
        let fault = floating.fault();
        if fault != last_fault {
            shim.send(Request::AddressFault { why: fault.clone() })?;
            last_fault = fault;
        }
        ran |= valid_until > 0;
        if !ran && now - began > ABANDONED_NS {
            return Ok(());
        }
        let wait = match next.saturating_sub(now) {
            // There is no lease. The shim sends a notice when there is one.
            0 => SECOND,
            wait => wait,
        };
        if let Some(Notice::Exited(_)) = shim.next_notice(Duration::from_nanos(wait))? {
            return Ok(());
        }
    }
}
