//! Sentences about sleeping, waking and cycling a board.

use core::fmt;

use super::plain::clean;
use crate::base::id::NodeId;
use crate::interface::power::PowerView;
use crate::policy::power::Indispensable;
use crate::state::power::{Cause, PowerPhase, PowerRecord};

impl PowerRecord {
    /// The decision for people. The sentence follows the name of the board.
    pub(crate) fn view(&self, name: &dyn Fn(&NodeId) -> String) -> PowerView {
        let Self { phase, cause, tries, revision, .. } = self;
        let by = self.by.map(|(by, _)| format!(" by {}", name(&by))).unwrap_or_default();
        let again = if *tries > 1 { format!(" (try {tries})") } else { String::new() };
        let fault = &self.fault;
        let mut why = match phase {
            PowerPhase::Awake if *tries == 0 && !fault.is_empty() => "stays awake".to_owned(),
            PowerPhase::Awake if matches!(cause, Cause::Down(_)) => "is back".to_owned(),
            PowerPhase::Awake => format!("is awake: {cause}"),
            PowerPhase::Clearing => format!("gives its roles away to sleep: {cause}"),
            PowerPhase::Suspending => format!("goes to sleep: {cause}"),
            PowerPhase::Asleep => format!("sleeps: {cause}"),
            PowerPhase::Waking => format!("is being woken{by}{again}: {cause}"),
            PowerPhase::Cycling => format!("is being power-cycled{by}{again}: {cause}"),
            PowerPhase::Lost => "has not come back".to_owned(),
        };
        if !fault.is_empty() {
            why = format!("{why}; {fault}");
        }
        let why = clean(&why);
        PowerView { phase: *phase, revision: *revision, failed: !fault.is_empty(), why }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ordered => f.write_str("an operator has ordered that"),
            Self::Idle { percent, seconds } => {
                write!(f, "it ran no instance for {seconds} s, at {percent} % CPU or less")
            }
            Self::Voters(awake) => write!(f, "only {awake} of the 3 boards to vote were awake"),
            Self::Standby(instance) => write!(f, "no other board could stand by for {instance}"),
            Self::Crowded(instance, others) => {
                write!(f, "{instance} had to share a board with {others} more of its service")
            }
            Self::Capacity(service) => write!(f, "no other board had capacity for {service}"),
            Self::Named(instance) => write!(f, "{instance} needs this board"),
            Self::Down(seconds) => write!(f, "it was down for {seconds} s"),
            Self::Policy(policy, why) => write!(f, "{why} (policy `{policy}`)"),
            Self::Unasked => f.write_str("its power has changed without a decision of the mesh"),
        }
    }
}

impl fmt::Display for Indispensable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoHook => f.write_str("its hedgerow.toml has no `suspend` under `[power]`"),
            Self::OnlyByOrder => f.write_str("its `sleep_after` is \"off\""),
            Self::Runs(instance) => write!(f, "it runs {instance}"),
            Self::Busy { percent, seconds } => {
                write!(f, "its CPU has not stayed at or below {percent} % (`idle_cpu`) for {seconds} s")
            }
            Self::NoWaker => f.write_str(
                "no other board could wake it. Give it `wake_on_lan`, or give another board an `on` hook for it",
            ),
            Self::OneWaker => f.write_str("only one other board could wake it. Give a second board an `on` hook for it"),
            Self::LastWaker(other) => write!(f, "too few other boards could wake {other}"),
            Self::Relay => f.write_str("boards in other networks need it as their relay"),
            Self::Voters(others) => write!(
                f,
                "only {others} other boards could vote, and the mesh needs 3 to survive a death"
            ),
            Self::Instance(instance) => {
                write!(f, "{instance} would lack a board of its own or a standby")
            }
        }
    }
}
