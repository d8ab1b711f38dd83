//! The messages between agent and shim over `shim.sock`.
//!
//! A frame is a `u32` little-endian length, at most [`FRAME_BYTES_MAX`], and that many bytes of JSON. The
//! agent sends [`Call`]s. The shim answers each with one [`Message::Reply`] that has the call's id, in any
//! order; an `Extend` with the id 0 gets one only if it is refused. It sends [`Message::Notice`]s to agents that subscribed.
//!
//! **Versions.** A shim outlives agents, so a new agent meets old shims. `Hello` must come first. The shim
//! answers with the version that it will speak, which is at most the one offered. Within a version, fields
//! are only added. Unknown fields are skipped, and an unknown notice reads as [`Notice::Unknown`].
//!
//! It is JSON because there are only a few messages a second, and a person may want to read them. With
//! `socat` and this page, you can operate a shim by hand.

use serde::{Deserialize, Serialize};

use super::instance::Limits;

/// The protocol version of this build.
pub const VERSION: u16 = 1;
/// The oldest supported protocol version.
pub const VERSION_OLDEST: u16 = 1;
/// The longest frame body, in both directions.
pub const FRAME_BYTES_MAX: usize = 16 * 1024;

/// The id of an `Extend` that needs no reply unless it is refused. A shim of release 0.3.0 replies anyway.
pub(crate) const UNANSWERED: u64 = 0;

/// A numbered request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// Chosen by the agent; comes back in the reply.
    pub id: u64,
    /// The request.
    pub request: Request,
}

/// The requests of an agent. Instants are lease-clock nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Request {
    /// The first request of a connection.
    Hello {
        /// The newest version the agent speaks.
        version: u16,
    },
    /// Create the service's process and hold it, check the deadline, then let the process run. Once per shim.
    /// The answer is `Started` when it runs, or a refusal.
    Start {
        /// From this instant on no instruction of the service may run.
        until: u64,
    },
    /// Move the deadline. An earlier one than the present one changes nothing.
    Extend {
        /// As for `Start`.
        until: u64,
    },
    /// Stop all processes of the service. The answer comes when all are stopped. The deadline stays in force.
    Freeze,
    /// Let the processes continue, unless they are paused for lack of a lease.
    Thaw,
    /// Send `SIGTERM` to the service's process group, and `Kill` if it is still there after the grace. The
    /// answer comes at once; `Exited` follows.
    Stop {
        /// Milliseconds, at most [`STOP_GRACE_MS_MAX`].
        grace_ms: u32,
    },
    /// Send `SIGKILL` to all processes. The answer comes at once; `Killed` and `Exited` follow.
    Kill,
    /// Ask for [`Status`].
    Status,
    /// Receive notices. The answer is the [`Status`]; then waiting commits are requested again.
    Subscribe,
    /// Answer a [`Notice::CommitRequested`].
    Committed {
        /// The id of the commit.
        id: u64,
        /// The result of the commit.
        result: CommitResult,
    },
    /// The process that manages the floating IP addresses reports why one of them does not work. Forwarded as
    /// [`Notice::AddressFault`].
    AddressFault {
        /// A message for users. Empty if all addresses work.
        why: String,
    },
    /// An agent still hopes for a lease. After [`Notice::Paused`], the service is killed unless this comes every few seconds.
    KeepPaused,
}

/// The result of a `commit`, as the service gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum CommitResult {
    /// The ready standby holds the state.
    Ok {
        /// The checkpoint's number in this epoch.
        checkpoint: u64,
    },
    /// There is no standby, and the service asked not to wait for one.
    Unprotected,
    /// This epoch may not commit any more.
    Fenced,
    /// The state may or may not have been kept: there was a timeout, or the service was fenced meanwhile.
    Unknown,
}

/// A message from the shim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// The answer to one call.
    Reply {
        /// The call's id.
        id: u64,
        /// The answer.
        reply: Reply,
    },
    /// Something happened.
    Notice(Notice),
}

/// The answer to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reply {
    /// The request was executed, or is being executed.
    Ok,
    /// To `Hello`.
    Welcome {
        /// The version this connection speaks.
        version: u16,
    },
    /// To `Start`: it runs.
    Started {
        /// The service's process id, as seen on the board.
        pid: u32,
    },
    /// To `Extend`: the deadline now in force.
    Extended {
        /// Lease-clock nanoseconds.
        until: u64,
    },
    /// To `Status` and `Subscribe`.
    Status(Box<Status>),
    /// The request was not executed.
    Refused(Refusal),
}

/// Why a request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "why", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Refusal {
    /// Too late: `until - D` has passed, where D is the kill bound (the time that a kill may take). The service was not
    /// run, or is being killed.
    #[error("the deadline passed {by_ns} ns ago: get a new grant; this epoch may be over")]
    DeadlinePassed {
        /// How late, against `until - D`.
        by_ns: u64,
    },
    /// The deadline is further away than a lease can be.
    #[error("the deadline is further than {max_ns} ns away: is it of this boot's lease clock?")]
    TooFar {
        /// The limit, see [`LEASE_NS_MAX`].
        max_ns: u64,
    },
    /// `Start` was called earlier. A restart needs a new shim.
    #[error("this shim has started its service already: start another shim")]
    StartedBefore,
    /// No service is running.
    #[error("the service is not running; its exit.json tells how it ended")]
    NotRunning,
    /// The service could not be started.
    #[error("{what}; fix that on the board that runs the service, or in the service file")]
    CannotStart {
        /// What was tried and the error of the operating system.
        what: String,
    },
    /// Some process did not stop. All processes continue.
    #[error("not everything froze within {waited_ms} ms; it runs again: try later")]
    NotFrozen {
        /// How long it was waited for.
        waited_ms: u32,
    },
    /// No such commit waits: it was answered already, or the service is gone.
    #[error("no commit {id} waits here")]
    NoSuchCommit {
        /// The id given.
        id: u64,
    },
    /// The agent speaks only versions that this shim does not.
    #[error("this shim speaks versions {oldest} to {newest}")]
    Version {
        /// The oldest.
        oldest: u16,
        /// The newest.
        newest: u16,
    },
    /// The connection did not begin with `Hello`.
    #[error("say hello first")]
    HelloFirst,
    /// The frame is not a request of this version.
    #[error("not a request: {what}")]
    Malformed {
        /// The error of the parser.
        what: String,
    },
}

/// A notice. Instants are lease-clock nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Notice {
    /// The service runs.
    Started {
        /// Its process id, as seen on the board.
        pid: u32,
    },
    /// No process of the service runs any more, and the shim is about to end.
    Exited(Exit),
    /// The shim was woken late by more than half the kill bound. This board stalls: it needs longer leases.
    Late {
        /// By how much.
        by_ns: u64,
    },
    /// At `until`, the kill was not confirmed. Sent once, when this is noticed.
    BoundBroken {
        /// How long after `until` it was noticed.
        by_ns: u64,
    },
    /// The lease has ended, and the kill has begun.
    Fenced {
        /// The deadline that ran out.
        until: u64,
    },
    /// The lease has ended, and the service continues, as `keep-running` says.
    Isolated {
        /// The deadline that ran out.
        until: u64,
    },
    /// The service asks to commit; answer with `Committed`.
    CommitRequested {
        /// Rises from 1 in each shim.
        id: u64,
    },
    /// The kill is confirmed: all processes are dead.
    Killed {
        /// How long it took, from the first signal.
        took_ns: u64,
    },
    /// The fault status of the floating IP addresses has changed.
    AddressFault {
        /// Why an address does not work, as a message for users. Empty if all addresses work.
        why: String,
    },
    /// The lease has ended, and the service is frozen. `Extend` continues it, and `Stop` kills it. Repeated for a new subscriber.
    Paused,
    /// The paused service has a lease again.
    Continued,
    /// A notice of a newer shim.
    #[serde(other)]
    Unknown,
}

/// How an instance ended; also the content of `exit.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit code or signal of the service's first process.
    pub how: Termination,
    /// The reason of the end.
    pub cause: Cause,
    /// When everything was confirmed dead, lease clock.
    pub at_ns: u64,
    /// The same by the time of day, milliseconds since 1970.
    pub at_unix_ms: u64,
    /// The boot that `at_ns` belongs to.
    pub boot_id: String,
    /// The epoch it ran under.
    pub epoch: u64,
    /// The service's process id, if it had one.
    pub pid: Option<u32>,
    /// By how much the kill bound was broken, if it was: from `until` to the confirmation.
    pub bound_broken_ns: Option<u64>,
}

/// How the service's process ended: with an exit code, by a signal, or without ever starting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Termination {
    /// It returned this code.
    Code(i32),
    /// It died of this signal.
    Signal(i32),
    /// It never ran.
    NotStarted(String),
}

#[doc(hidden)]
pub use self::Termination as How;

/// The reason why an instance ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// It ended by itself, or something outside killed it.
    Itself,
    /// The lease expired.
    Fenced,
    /// `Stop`.
    Stopped,
    /// `Kill`.
    Killed,
    /// It could not be started.
    CannotStart,
}

/// The state of a shim and its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The service's name.
    pub service: String,
    /// Which instance.
    pub ordinal: u16,
    /// Its epoch.
    pub epoch: u64,
    /// The phase of the instance.
    pub phase: Phase,
    /// The service's process id, as seen on the board, once it exists.
    pub pid: Option<u32>,
    /// The shim's process id.
    pub shim_pid: u32,
    /// The deadline in force.
    pub until: Option<u64>,
    /// Whether the deadline ran out and the service continues, as `keep-running` says.
    pub isolated: bool,
    /// Whether it is frozen.
    pub frozen: bool,
    /// How the service's processes are contained.
    pub containment: Containment,
    /// The configured limits. An older shim does not report them.
    #[serde(default)]
    pub limits: Limits,
    /// The longest delay of any wake-up of the shim, nanoseconds.
    pub woken_late_max_ns: u64,
    /// Commits that wait for an answer.
    pub commits_waiting: u32,
    /// Output lines that could not be written.
    pub log_lines_lost: u64,
    /// Why a floating IP address does not work. Empty if all addresses work, or if there is none.
    #[serde(default)]
    pub address_fault: String,
}

impl Status {
    /// If a limit of the service is not enforced: a message for users that says which limit, why, and what to do.
    pub fn unlimited(&self) -> Option<&'static str> {
        // Nothing is known until the service runs.
        self.pid?;
        let memory = self.limits.memory_bytes.is_some() && !self.containment.memory_limited;
        let pids = self.limits.pids.is_some() && !self.containment.pids_limited;
        match (memory, pids) {
            (false, false) => None,
            (true, false) => Some(
                "its limit of memory is not enforced, because it got no cgroup with the controller \
                 `memory`: `hedgerow doctor` on its board shows how to fix that",
            ),
            (false, true) => Some(
                "its limit of processes is not enforced, because it got no cgroup with the controller \
                 `pids`: `hedgerow doctor` on its board shows how to fix that",
            ),
            (true, true) => Some(
                "its limits are not enforced, because it got no cgroup with the controllers `memory` \
                 and `pids`: `hedgerow doctor` on its board shows how to fix that",
            ),
        }
    }
}

/// The phase of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// No `Start` yet.
    Waiting,
    /// Its process is being created, or exists and is held.
    Starting,
    /// It runs, or is frozen.
    Running,
    /// It has been sent `SIGTERM`.
    Stopping,
    /// It is being killed.
    Killing,
}

/// How the processes of a service are contained on this board.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Containment {
    /// A PID namespace: all processes die with its init, and the init with the shim.
    pub pid_namespace: bool,
    /// A user namespace was necessary, because the shim is not root.
    pub user_namespace: bool,
    /// Inside, `/proc` shows the namespace's own processes.
    pub own_proc: bool,
    /// The agent's data folder is hidden, except for the service's own part. `None` if the service was started
    /// by a release that does not hide it.
    #[serde(default)]
    pub data_hidden: Option<bool>,
    /// A cgroup (version 2): all processes are frozen and killed at once.
    pub cgroup: bool,
    /// The memory limit is enforced.
    pub memory_limited: bool,
    /// The process limit is enforced.
    pub pids_limited: bool,
}

impl Containment {
    /// Whether daemonised descendants cannot escape. If not, `status` and `why` must say
    /// "descendants uncontained".
    pub fn holds_descendants(&self) -> bool {
        self.pid_namespace || self.cgroup
    }

    /// If the service can read the keys and states of its agent: a message for users that says why, and what to do.
    pub fn exposure(&self) -> Option<&'static str> {
        match self.data_hidden {
            Some(true) => None,
            Some(false) => Some(
                "it can read the keys of this board and the data of its other services, because the \
                 system allows no namespaces here: allow them, or run only services that you trust",
            ),
            None => Some(
                "it can read the keys of this board and the data of its other services, because an \
                 older release started it: stop it and run it again",
            ),
        }
    }
}

/// Longest grace of `Stop`: ten minutes.
pub const STOP_GRACE_MS_MAX: u32 = 600_000;
/// The furthest deadline: ten minutes. A lease lasts some seconds. A longer one would be a mistake that
/// removes the protection.
pub const LEASE_NS_MAX: u64 = 600_000_000_000;

#[cfg(test)]
mod tests {
    use super::super::frames::frame;
    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let call = Call { id: 1, request: Request::Extend { until: 5 } };
        let text = r#"{"id":1,"request":{"do":"extend","until":5}}"#;
        assert_eq!(frame(&call), [&44u32.to_le_bytes()[..], text.as_bytes()].concat());
        let notice = Message::Notice(Notice::Late { by_ns: 9 });
        assert_eq!(&frame(&notice)[4..], br#"{"notice":{"event":"late","by_ns":9}}"#);
    }

    #[test]
    fn what_a_newer_shim_adds_does_not_confuse_an_older_agent() {
        let newer = r#"{"notice":{"event":"struck_by_lightning","volts":9}}"#;
        let message: Message = serde_json::from_str(newer).unwrap();
        assert_eq!(message, Message::Notice(Notice::Unknown));
        let wider = r#"{"reply":{"id":2,"reply":{"is":"started","pid":3,"colour":"red"}}}"#;
        let message: Message = serde_json::from_str(wider).unwrap();
        assert_eq!(message, Message::Reply { id: 2, reply: Reply::Started { pid: 3 } });
    }

    #[test]
    fn every_shape_survives_the_round_trip() {
        let exit = Exit {
            how: Termination::Signal(9),
            cause: Cause::Fenced,
            at_ns: u64::MAX,
            at_unix_ms: 2,
            boot_id: "b".to_owned(),
            epoch: 3,
            pid: Some(4),
            bound_broken_ns: None,
        };
        let refused = Refusal::CannotStart { what: "no".to_owned() };
        for message in [
            Message::Notice(Notice::Exited(exit)),
            Message::Reply { id: 1, reply: Reply::Refused(refused) },
            Message::Reply { id: 1, reply: Reply::Ok },
        ] {
            let json = serde_json::to_string(&message).unwrap();
            assert_eq!(serde_json::from_str::<Message>(&json).unwrap(), message, "{json}");
        }
        let result = CommitResult::Ok { checkpoint: 7 };
        let request = Request::Committed { id: 1, result };
        let json = serde_json::to_string(&request).unwrap();
        assert_eq!(serde_json::from_str::<Request>(&json).unwrap(), request, "{json}");
    }
}
