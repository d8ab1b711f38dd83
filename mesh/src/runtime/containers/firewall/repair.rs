//! Repairs the rules after a change, and removes them when they are no longer needed.

use std::fs::File;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use super::forwarding::{Forwarding, has_veths};
use super::ruleset::{Chain, Generation, Rule, Ruleset};
use super::{FirewallError, legacy, obstacles, others, table};
use crate::board::faults::Fault;

/// The polling interval for settings without a generation number, and the longest delay after an error.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Each user can take the lock, so nothing waits for it longer than this.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// The kernel removes a veth interface a moment after its containers have ended.
const VETH_REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the last check has seen.
#[derive(Default)]
pub(super) struct Repairer {
    generation: Generation,
    seen: Option<Indicators>,
    /// When to check although nothing has changed.
    due: Option<Instant>,
    errors_in_a_row: u32,
    /// The text that was given to `nft`, and what it has listed for that.
    written: Option<(String, Listed)>,
}

/// The indicators that can be read without starting a process.
#[derive(PartialEq)]
struct Indicators {
    generation: Option<u32>,
    forwarding: Forwarding,
    has_legacy: bool,
}

type Listed = (Vec<Chain>, Vec<Rule>);

impl Repairer {
    /// Repairs what has changed, and returns whether containers can connect outwards. None: nothing has changed, or
    /// `is_running` has returned false.
    pub(super) fn check(&mut self, is_running: impl Fn() -> bool) -> Option<Result<(), Fault>> {
        // A change during the repair, also one of our own, causes another check.
        let indicators = self.indicators();
        if self.seen.as_ref() == Some(&indicators)
            && self.due.is_none_or(|due| Instant::now() < due)
        {
            return None;
        }
        let _lock = lock_namespace();
        if !is_running() {
            return None;
        }
        let repaired = self.repair();
        let (pause, seen) = if repaired.is_ok() {
            self.errors_in_a_row = 0;
            (
                (indicators.has_legacy || indicators.generation.is_none()).then_some(RETRY_DELAY),
                indicators,
            )
        } else {
            self.errors_in_a_row = self.errors_in_a_row.saturating_add(1);
            let pause = Duration::from_secs(2_u64.saturating_pow(self.errors_in_a_row - 1));
            (Some(pause.min(RETRY_DELAY)), self.indicators())
        };
        (self.due, self.seen) = (pause.map(|pause| Instant::now() + pause), Some(seen));
        Some(repaired.map_err(Fault::from).and_then(|rules| obstacles::check(&rules, |_| true)))
    }

    fn indicators(&mut self) -> Indicators {
        Indicators {
            generation: self.generation.read(),
            forwarding: Forwarding::read(),
            has_legacy: others::has_legacy_table("filter"),
        }
    }

    /// Returns the rules as they are afterwards.
    fn repair(&mut self) -> Result<Ruleset, FirewallError> {
        // Containers need the table even if `nft` cannot list the others.
        let mut rules = Ruleset::read().unwrap_or_default();
        legacy::inherit_forwarding(&rules)?;
        let forwarding = Forwarding::read();
        let text = table::text(&forwarding);
        let is_right = self.written.as_ref().is_some_and(|(written, listed)| {
            *written == text && *listed == ours(&rules) && rules.has(table::OURS)
        });
        let must_write = !is_right || rules.has(legacy::TABLE);
        if must_write {
            table::replace(&text)?;
        }
        // The table comes first, so that its guard chain is in place before the first packet is forwarded.
        Forwarding::read().turn_on()?;
        if must_write {
            // The error of the listing is the one to report, and the other firewalls need their accept rules anyway.
            rules = Ruleset::read().inspect_err(|_| drop(others::open(None)))?;
            self.written = Some((text, ours(&rules)));
        }
        if others::open(Some(&rules))? { Ruleset::read() } else { Ok(rules) }
    }
}

/// Whether an agent has left rules in this network.
pub(super) fn has_traces() -> bool {
    Forwarding::read().is_ours()
        || Ruleset::read().is_ok_and(|rules| rules.has(table::OURS) || rules.has(legacy::TABLE))
}

/// Removes everything, unless the containers of another agent need it.
pub(super) fn remove() -> Result<(), FirewallError> {
    if !has_traces() || !wait_until(VETH_REMOVAL_TIMEOUT, || !has_veths()) {
        return Ok(());
    }
    let _lock = lock_namespace();
    let rules = Ruleset::read().ok();
    legacy::inherit_forwarding(rules.as_ref().unwrap_or(&Ruleset::default()))?;
    // Forwarding is turned off first: the guard chain must stay as long as packets are forwarded.
    Forwarding::read().turn_off()?;
    table::replace("")?;
    others::close(rules.as_ref())
}

fn ours(rules: &Ruleset) -> Listed {
    (
        rules.chains_of(table::OURS).cloned().collect(),
        rules.rules_of(table::OURS).cloned().collect(),
    )
}

/// Keeps two agents from adding the same rule. They lock the network namespace that they share.
fn lock_namespace() -> Option<File> {
    let network = File::open("/proc/thread-self/ns/net").ok()?;
    wait_until(LOCK_TIMEOUT, || flock(&network, FlockOperation::NonBlockingLockExclusive).is_ok());
    Some(network)
}

fn wait_until(time: Duration, condition: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > time {
            return false;
        }
        sleep(POLL_INTERVAL);
    }
    true
}
