//! The machine contract: how the driver and the simulator run the pure core.
//!
//! The core does no input or output. It has no clock, socket, file or random source of its own. Its driver
//! calls [`Node::handle_input`] for everything that happens, calls [`Node::handle_timeout`] when
//! [`Node::poll_timeout`] is due, and carries out the [`Effects`] in order.
//!
//! 1. The state depends only on the start values and the calls. `now` never goes back.
//! 2. A call of `handle_timeout` that comes too early does nothing. Afterwards `poll_timeout` is later than
//!    `now`.
//! 3. No message of a peer can cause a panic. Misbehaviour of a peer is an [`Event`], never a `Result`.
//! 4. Each call does a limited amount of work and has a limited number of effects. Every collection that
//!    peers fill has a named limit.
//! 5. No promise leaves for a peer before its record is durable (`Persisted`). A failed fsync stops the node.
//! 6. All randomness comes from one seed (ChaCha8). Nothing depends on the order of a `HashMap`, and there
//!    are no floats.
//! 7. `Node` has no type parameters.
//! 8. The contents of states never pass through `Node`. It only decides which board fetches what.
//!
//! [`Node::handle_input`]: crate::node::Node::handle_input
//! [`Node::handle_timeout`]: crate::node::Node::handle_timeout
//! [`Node::poll_timeout`]: crate::node::Node::poll_timeout
//! [`Effects`]: crate::interface::effects::Effects
//! [`Event`]: crate::interface::io::Event

use core::fmt;
use core::ops::{Add, Sub};
use core::time::Duration;

/// A moment on this board's lease clock, in nanoseconds since an arbitrary start.
///
/// The clock is `CLOCK_MONOTONIC_RAW + (CLOCK_BOOTTIME - CLOCK_MONOTONIC)`, and never goes back. It runs at
/// the rate of the crystal, since NTP may slew `CLOCK_BOOTTIME` by several percent, and it counts the time in
/// suspend. It does not tell the time of day. Another board may send a value back, but never interprets it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Time(pub u64);

impl Time {
    /// Later than any deadline: more than five centuries away.
    pub const NEVER: Self = Self(u64::MAX);

    /// The time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(nanos))
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::NEVER {
            return f.write_str("never");
        }
        write!(f, "{}.{:09}s", self.0 / 1_000_000_000, self.0 % 1_000_000_000)
    }
}

/// When the node wants to be called next, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timeout {
    /// Call `handle_timeout` at this time or soon after it.
    pub at: Time,
    /// The work that is due then, for people.
    pub reason: &'static str,
}

impl Timeout {
    /// The earlier of two optional timeouts.
    pub fn earlier(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        match (a, b) {
            (Some(a), Some(b)) => Some(if b.at < a.at { b } else { a }),
            (a, b) => a.or(b),
        }
    }
}
