//! The facts that `why` lists about a service or a member, one sentence each.

use core::fmt;

use super::{Explain, Terms};
use crate::interface::reason::{Finding, Reason, StandbyFinding};

impl Explain for Finding {
    #[expect(clippy::too_many_lines, reason = "one sentence for each")]
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        match self {
            Self::Service(state, active, why) if active.is_empty() => {
                write!(f, "{state}: {}", why.in_terms(terms))
            }
            Self::Service(state, active, why) => match **why {
                Reason::Nothing => write!(f, "{state} on {active}"),
                _ => write!(f, "{state} on {active}: {}", why.in_terms(terms)),
            },
            Self::About(about) => write!(f, "its service file says: {about}"),
            Self::Scaling(scaling) => write!(f, "{scaling}"),
            Self::Job(job) => write!(f, "{job}"),
            Self::Operator(key, ticket) => {
                write!(f, "deployed by the operator {key}, who has the ticket {ticket}")
            }
            Self::Standby(standby, finding) => write!(f, "{standby} {finding}"),
            Self::BoardUse(used) => write!(f, "{used}"),
            Self::InstanceUse(used) => write!(f, "{used}"),
            Self::Constraint(text, meet, of) => {
                write!(f, "`{text}` holds for {meet} of {of} boards")
            }
            Self::Near(other, true) => write!(f, "it should run near `{other}`"),
            Self::Near(other, false) => {
                write!(f, "it should run near `{other}`, but no service has that name")
            }
            Self::CopyAge(ms) => {
                write!(f, "the newest copy on another board is {ms} ms behind")
            }
            Self::Lease(None | Some(0)) => f.write_str("it has no lease now, so it must not run"),
            Self::Lease(Some(left)) => write!(f, "it has a lease for another {left} ms"),
            Self::Starts(count, exit) => {
                let times = if *count == 1 { "once" } else { "again and again" };
                write!(f, "started {times} under this epoch ({count}); last time {exit}")
            }
            Self::GivenUp => f.write_str(
                "this board has handed the service over to its standby and reports this to the master",
            ),
            Self::Promised(to, left) => {
                write!(f, "this board has promised {to} that no other board runs it for {left} ms")
            }
            Self::Unable(why) => {
                write!(f, "this board is its standby but could not start it: {why}")
            }
            Self::States(states) => {
                // The random name of a snapshot that no board has captured would tell the reader nothing.
                let (given, captured): (Vec<_>, Vec<_>) =
                    states.iter().copied().partition(|(id, _)| id.is_given());
                let shown = captured.into_iter().map(|(id, pinned)| {
                    let note = if pinned { " (kept)" } else { "" };
                    format!("{}.{}{note}", id.epoch.0, id.seq)
                });
                let rest = (!given.is_empty())
                    .then(|| format!("{} from an update, a backup or an import", given.len()));
                let shown = shown.chain(rest);
                write!(f, "snapshots in this board's store: {}", shown.collect::<Vec<_>>().join(", "))
            }
            Self::Row(epoch, revision) => {
                write!(f, "epoch {epoch}, revision {revision} of its row")
            }
            Self::Board(state, seconds, why) => match **why {
                Reason::Nothing => write!(f, "{state} for {seconds} s"),
                _ => write!(f, "{state}: {}", why.in_terms(terms)),
            },
            Self::Answers(view) => {
                write!(f, "it is the board that answers; its view of the mesh: {view}")
            }
            Self::Watched(answered_ms, rtt_us) => {
                write!(f, "this board watches it: heard {answered_ms} ms ago, round trip {rtt_us} µs")
            }
            Self::Power(why) => write!(f, "the last decision about its power: it {why}"),
            Self::Awake(why) => write!(f, "it {why}"),
            Self::NeverHeard => f.write_str("this board watches it but has never had an answer"),
            Self::Unwatched => f.write_str("this board does not watch it; other members do"),
            Self::Connected(at) if at.contains("/p2p") || at.is_empty() => f.write_str("connected"),
            Self::Silent(at) if at.contains("/p2p") || at.is_empty() => {
                f.write_str("the connection is still open, but silent")
            }
            Self::Connected(at) => write!(f, "connected at {at}"),
            Self::Silent(at) => write!(f, "the connection at {at} is still open, but silent"),
            Self::NotConnected(error) => {
                write!(f, "not connected; the last attempt failed: {error}")
            }
            Self::Identity(incarnation, node) => write!(f, "incarnation {incarnation}, id {node}"),
            Self::Addresses(addresses) if addresses.is_empty() => {
                f.write_str("it has announced no address")
            }
            Self::Addresses(addresses) => {
                write!(f, "it says that it can be reached at {}", addresses.join(", "))
            }
        }
    }
}

impl fmt::Display for StandbyFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unable => f.write_str("holds its data, but cannot start it"),
            Self::WouldBeUnable(active) => {
                write!(f, "holds its data, but could not start it if {active} died")
            }
            Self::Away => f.write_str("holds its data, but is not up, so it cannot take over"),
            Self::CarriesOn(active) => write!(f, "holds its data and takes over if {active} dies"),
            Self::Holds => f.write_str("holds its data"),
            Self::Replaced(future_standby) => {
                write!(f, "holds its data; {future_standby} is being given the data to replace it")
            }
            Self::Fetching => f.write_str("holds its data, and is getting its images ready"),
            Self::NotFilled => {
                f.write_str("is the standby, but its copy is incomplete or out of date")
            }
        }
    }
}
