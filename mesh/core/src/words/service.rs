//! Why a service is not both running and protected.

use core::fmt;

use super::{Explain, Terms};
use crate::base::id::NodeId;
use crate::interface::capacity::{
    DRILL_FAILED, NO_OTHER_BOARD, STANDBY_REBOOTS, TOO_MANY_FAILED_DRILLS,
};
use crate::interface::reason::{CommitBlocker, ServiceReason};
use crate::policy::protection::DATA_ELSEWHERE;
use crate::policy::protection::Protection;
use crate::service::exit::PAUSED;
use crate::state::table::Row;

/// Why a board may be unable to read the data of an instance.
pub(crate) fn unreadable(protection: Protection<'_>, row: &Row, node: &NodeId) -> String {
    let board = protection.members.get(node).map_or("its standby", |it| &*it.record.name);
    if protection.has_failed_drill(row, node) {
        if protection.is_drill_unknown(row, node) {
            return TOO_MANY_FAILED_DRILLS.to_owned();
        }
        return format!(
            "its copy on {board} has failed its drill. If it needs its network to start or to pass its check, \
             repeat its `run` with `--drill off`"
        );
    }
    let advice = match protection.specs.get(&row.spec) {
        Some(spec) if spec.later.job.is_some() => "A job has no drills",
        _ if row.standby != Some(*node) => "Only the standby holds drills",
        Some(spec) if spec.drill_every().is_some() => "The first drill begins after a minute",
        _ => "To turn drills on, repeat its `run` with `--drill 24h`",
    };
    let (from, to) = (protection.arch(&row.active), protection.arch(node));
    format!(
        "{board} has another kind of processor, {to}, and no drill has shown that it can read data from {from}. {advice}"
    )
}

impl Explain for ServiceReason {
    #[expect(clippy::too_many_lines, reason = "one sentence for each")]
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { hedgerow, status, undrain, why_of, start_again, .. } = terms;
        match self {
            Self::Removing(active) => write!(
                f,
                "waiting until {active} reports that the service has stopped. If that board and \
                 its standby are gone permanently: `{hedgerow} rm --force`"
            ),
            Self::JobWentWrong { name, job, also } => {
                match (job.next.filter(|_| job.is_overdue), &job.last) {
                    (Some(due), _) if job.running.is_some() => write!(
                        f,
                        "it was due at {} UTC, but the run before has not ended; `{hedgerow} restart {name}` ends that run, and \
                         `timeout` limits each run",
                        super::plain::date(due)
                    )?,
                    (Some(due), _) => write!(f, "it was due at {} UTC, and has not run", super::plain::date(due))?,
                    (None, Some(last)) => write!(f, "{last}; `{hedgerow} start {name}` runs it now")?,
                    (None, None) => {}
                }
                also.iter().try_for_each(|also| write!(f, "; {}", also.in_terms(terms)))
            }
            Self::Moving => f.write_str(
                "it moves to its standby: it ends here, and the standby gets its last snapshot",
            ),
            Self::DownWithoutData(active) => write!(
                f,
                "its board {active} is down; it has no data, so any board with capacity starts it \
                 within half a minute"
            ),
            Self::NeedsMaster => write!(
                f,
                "its board reaches no master; it has no data, so a master may have started it on \
                 another board: {status}"
            ),
            Self::AwaitsVersion => f.write_str(
                "it runs an earlier version, and gets the new one when all instances that have the new one serve",
            ),
            Self::FinishesClients => f.write_str("it gets no new clients, and stops when its clients are done"),
            Self::Stopping => f.write_str("its board has the order to stop it"),
            Self::Stopped { only_on } => {
                write!(f, "stopped by an operator; {start_again} to start it")?;
                match only_on {
                    None => Ok(()),
                    Some(active) => write!(f, "; only {active} holds its data now"),
                }
            }
            Self::DownUndecided(active) => write!(
                f,
                "its board {active} is down, and too few voters are up to let another board take \
                 over: {status}"
            ),
            Self::DownTakenOver(active) => write!(
                f,
                "its board {active} is down; its standby takes over in a moment"
            ),
            Self::DownUnable { active, service } => write!(
                f,
                "its board {active} is down, and its standby could not start it: \
                 {why_of}{service}` on the standby says what is missing"
            ),
            Self::Down(active) => write!(
                f,
                "its board {active} is down, and no other board that is up may take over; the \
                 service runs again when {active} returns. `{hedgerow} recover` can use an older copy, if a board has one"
            ),
            Self::StateLost(active) => {
                write!(f, "its data on {active} is lost; its standby takes over, if there is one with a usable copy. Otherwise restore a backup")
            }
            Self::StateMissing { active, why } => {
                write!(f, "{active} does not have its data, so its standby takes over: {why}")
            }
Self::StartsAgain { exit, .. } if exit == PAUSED => {
write!(f, "{exit} until its board reaches the standby or a master")
}
            Self::StartsAgain { exit, logs } => {
                write!(f, "{exit}; its board starts it again")?;
                match logs {
                    None => Ok(()),
                    Some((service, active)) => {
                        write!(f, "; `{hedgerow} logs {service}` on {active} shows its output")
                    }
                }
            }
            Self::Remembered => f.write_str(
                "since this board started, no master has told it what runs: this is what it remembers",
            ),
            Self::Starting => f.write_str("its board is starting it"),
            Self::ContainersFail { failing, logs: (service, active), also } => {
                write!(f, "{failing}; `{hedgerow} logs {service}` on {active} shows the output")?;
                also.iter().try_for_each(|also| write!(f, "; {}", also.in_terms(terms)))
            }
            Self::NotCopied { active, why } if why == DATA_ELSEWHERE => {
                write!(f, "some of {why}, and would be lost with {active}")
            }
            Self::NotCopied { active, why } => write!(
                f,
                "{active} cannot copy its data, so what the service writes now would be lost with \
                 that board: {why}"
            ),
            Self::CommitWaits { seconds, blocked } => {
                let blocked = blocked.in_terms(terms);
                write!(f, "a commit has been waiting for another board for {seconds} s: {blocked}")
            }
            Self::Isolated => f.write_str(
                "isolated: neither its standby nor a master answers; it outlasts its lease only if its \
                 service file says keep-running",
            ),
            Self::OperatorRevoked => write!(
                f,
                "the operator who deployed it was revoked later, so it runs on: check its service \
                 file and give it to `{hedgerow} run` again",
            ),
            Self::NoRoomForStandby(reasons) if reasons == NO_OTHER_BOARD => write!(f, "unprotected: {reasons} to be its standby"),
            Self::NoRoomForStandby(why) if why == TOO_MANY_FAILED_DRILLS => write!(f, "unprotected: {why}"),
            Self::NoRoomForStandby(why) if why == DRILL_FAILED => write!(
                f,
                "unprotected: {why}. The output is in run/drill in the data folder there. Drills are repeated while \
                 the service runs. If it needs its network to start, repeat its `run` with `--drill off`"
            ),
            Self::NoRoomForStandby(reasons) if reasons.contains("node.hostname ==") => write!(
                f,
                "unprotected: no other board has capacity to be its standby ({reasons}); if it must stay on its \
                 board, write `spare = 0` in its file"
            ),
            Self::NoRoomForStandby(reasons) => write!(
                f,
                "unprotected: no other board has capacity to be its standby ({reasons}); add a board, \
                 or stop another service"
            ),
            Self::NoStandby => f.write_str("unprotected: it has no standby yet"),
            Self::StandbyReplaced => f.write_str("its standby is being replaced"),
            Self::StandbyUnable { standby, service } => write!(
                f,
                "its standby {standby} could not start it. Usually disk space, a program, a mounted path or a \
                 device is missing on {standby}. For details, use {why_of}{service}` on {standby}"
            ),
            Self::CopiedSeldom(seconds) => write!(
                f,
                "its data is copied only every {seconds} s, because it is paused while its \
                 large files are read. To avoid that, use the write log"
            ),
            Self::StandbyAway => f.write_str(
                "unprotected: its standby is not up; another board replaces it if it stays away",
            ),
            Self::StandbyAwayNoRoom(why) if why == STANDBY_REBOOTS => write!(f, "unprotected while {why}"),
            Self::StandbyAwayNoRoom(why) if why == NO_OTHER_BOARD => f.write_str("unprotected until its standby is up again"),
            Self::StandbyAwayNoRoom(reasons) => write!(
                f,
                "unprotected: its standby is not up, and no other board has capacity to replace it ({reasons}); add a \
                 board, or stop another service"
            ),
            Self::StandbyStuck { standby, reasons } => write!(
                f,
                "its standby {standby} is drained or leaving, and no other board has capacity to \
                 replace it ({reasons}): add a board, run {undrain} for one, or stop another \
                 service"
            ),
            Self::OlderStatesGone => f.write_str(
                "the disk of this board is nearly full, so it removed older snapshots that `keep_states` \
                 asks for: free some space",
            ),
            Self::Unchecked { before: None } => {
                f.write_str("clients wait until it passes its health check")
            }
            Self::Unchecked { before: Some(before) } => {
                write!(f, "{before}; it was started again, and clients wait until it passes")
            }
            Self::StandbyFetching => f.write_str("its standby is fetching the images or the secrets"),
            Self::StandbyFilling => f.write_str("its standby does not hold all its data yet"),
        }
    }
}

impl Explain for CommitBlocker {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { undrain, .. } = terms;
        match self {
            Self::NoStandby => f.write_str("the service has no standby"),
            Self::StandbyAway(standby) => write!(f, "its standby {standby} is not up"),
            Self::NotConfirmed(standby) => {
                write!(f, "its standby {standby} has not confirmed the data")
            }
            Self::DiskFull(standby) => write!(
                f,
                "the disk of its standby {standby} is full or fails; another board is given the \
                 data to replace it"
            ),
            Self::DiskFullNoRoom { standby, reasons } => write!(
                f,
                "the disk of its standby {standby} is full or fails, and no other board has capacity \
                 to replace it ({reasons}): free some space on {standby}, add a board, or run {undrain} \
                 for one"
            ),
        }
    }
}
