//! Why a command was not carried out, and what to do instead.

use core::fmt;

use super::{Explain, Terms};
use crate::interface::reason::{
    CommandError, Conflict, Moved, NotRecovered, StayReason, Unanswered,
};
use crate::state::members::REVOCATIONS_MAX;

impl Explain for CommandError {
    #[expect(clippy::too_many_lines, reason = "one sentence for each")]
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms {
            hedgerow,
            ps,
            status,
            nodes,
            undrain,
            forget,
            failover,
            why_of,
            remove,
            start_again,
            no_port,
            ask_for_less,
            file,
            ..
        } = terms;
        match self {
            Self::NotRunning => {
                write!(f, "this board does not take part in the mesh now; {status} says why",)
            }
            Self::NotRoot => write!(
                f,
                "the revocation is not signed with the root key of the mesh; run `{hedgerow} \
                 ticket revoke` on the board that has the root key",
            ),
            Self::RevocationsFull => write!(
                f,
                "this board stores at most {REVOCATIONS_MAX} revocations and cannot store another one: \
                 create a new mesh"
            ),
            Self::Halted(why) | Self::Refused(why) => f.write_str(why),
            Self::NotHere => f.write_str(
                "an order of this kind is carried out only by the board on which it is given",
            ),
            Self::NotRecovered(why) => fmt::Display::fmt(why, f),
            Self::NoObject(name) => write!(
                f,
                "no service or board has the name `{name}`; {ps} and {nodes} list the names"
            ),
            Self::Ambiguous(name, count) => {
                write!(f, "{count} boards match `{name}`; give more of the id")
            }
            Self::NoBoard(node) => {
                write!(f, "no board has the id {node}; {nodes} lists the boards")
            }
            Self::Leaving(name) => write!(
                f,
                "{name} is leaving the mesh, as ordered on that board; this cannot be cancelled \
                 from here"
            ),
            Self::NotDown(name) => write!(
                f,
                "{name} is not down. If it has just died, try again in a moment. If it runs, use `{hedgerow} leave` on it"
            ),
            Self::StillNeeded(board, name) => write!(
                f,
                "`{name}` depends on {board}. Wait for its standby to take over (start it if it is stopped), or use an \
                 older snapshot: `{hedgerow} recover {name} --from BOARD --force`. To remove it: `{hedgerow} rm {name} --force`"
            ),
            Self::TooManyDrained => {
                write!(f, "too many boards are drained; run {undrain} for some of them first",)
            }
            Self::LeavingAlready => f.write_str("this board is already leaving the mesh"),
            Self::Forced => f.write_str("a later order makes this board leave by force"),
            Self::Stays(why, moved) => {
                why.explain(f, terms)?;
                match moved {
                    Moved::Nothing => Ok(()),
                    Moved::Some => write!(
                        f,
                        ". Services that have moved meanwhile stay on their new boards: {ps}",
                    ),
                }
            }
            Self::NotMaster => f.write_str("the board that was asked is not the master; try again"),
            Self::NoMaster => write!(
                f,
                "this board cannot reach a master, so nothing can be changed now; {status} says \
                 why",
            ),
            Self::NotCarriedOut => write!(
                f,
                "the board of the service did not carry out the order in time; {ps} shows whether it did so later",
            ),
            Self::NotMoved(name) => write!(
                f,
                "`{name}` has not moved, because its standby did not get its last snapshot. It starts \
                 again on its board with all its data; {why_of}{name}` there says more",
            ),
            Self::NotPrepared { service, board, why } => write!(
                f,
                "`{service}` runs on unchanged, because {board} cannot start its new version: {why}"
            ),
            Self::Conflict(Conflict::Once) => {
                f.write_str("another change was made at the same time; try again")
            }
            Self::Conflict(Conflict::Again) => {
                write!(f, "other changes keep interfering; look at {ps} and try again",)
            }
            Self::Conflict(Conflict::Moved) => {
                write!(f, "another change was faster; {ps} shows where the service runs now",)
            }
            Self::Unknown(Unanswered::Late) => write!(
                f,
                "no master has answered in time, so the order may or may not be carried out; {ps} \
                 shows the result",
            ),
            Self::Unknown(Unanswered::MasterChanged) => write!(
                f,
                "the master has changed meanwhile, so the order may or may not be carried out; \
                 {ps} shows the result",
            ),
            Self::TableFull => write!(
                f,
                "the table of the mesh is full: remove services, run {undrain} for drained boards, \
                 or wait a minute if many orders were given",
            ),
            Self::Busy => f.write_str("too many orders are waiting; try again in a moment"),
            Self::PortTaken(port, other) => write!(
                f,
                "`{other}` uses port {port}, and a published port is open on every board: choose another \
                 number, or give each of the two services a floating `address` of its own"
            ),
            Self::AddressTaken(address, other) => write!(
                f,
                "`{other}` has the address {address}, and the two services may run on different boards: choose \
                 another address"
            ),
            Self::NoRoom(reasons) if !reasons.contains(" full (") => write!(
                f,
                "no board has capacity for the service: {reasons}. Add a board that fits, or change the conditions in its {file}; \
                 {nodes} lists the boards"
            ),
            Self::NoRoom(reasons) => write!(
                f,
                "no board has capacity for the service: {reasons}. Add a board, stop another service, \
                 or {ask_for_less}"
            ),
            Self::NoRoomThere(name, board, reasons) => write!(
                f,
                "`{name}` stays as it is, because its board {board} is {}. `{hedgerow} failover NAME --to BOARD` \
                 moves a service that runs to another board; or {ask_for_less}",
                reasons.trim_start_matches("1 ")
            ),
            Self::NotMovedThere(name, board, why) => {
                write!(f, "`{name}` has not moved to {board}: {why}")
            }
            Self::NoStandbyWanted(name) => write!(
                f,
                "`{name}` has `spare = 0`, and so no standby. Name a board: `{hedgerow} failover {name} --to BOARD`"
            ),
            Self::NameClash(name) => write!(
                f,
                "`{name}` would be the name of a service, and of an instance of another service: give one of the two \
                 services another name"
            ),
            Self::FirstInstance(name) => write!(
                f,
                "the first instance of `{name}` is removed only with the whole service ({remove}{name}`); `{hedgerow} scale \
                 {name} COUNT` removes the last ones"
            ),
            Self::Told(_, text) => f.write_str(text),
            Self::NoService(name) => {
                write!(f, "no service has the name `{name}`; {ps} lists the services")
            }
            Self::NoPorts(name) => write!(f, "`{name}` runs, but {no_port}"),
            Self::NotServing(name) => {
                write!(f, "`{name}` cannot be reached at the moment; {ps} says why")
            }
            Self::NotRunningNow(name) => {
                write!(f, "`{name}` does not run at the moment; {ps} says why")
            }
            Self::UpdateFirst(name, boards) => write!(
                f,
                "`{name}` uses a key or an order that older boards cannot read: update \
                 Hedgerow on {} first. If a board is gone permanently: {forget}",
                boards.join(", ")
            ),
            Self::NoState(board, state, name) => {
                let state = state.map_or_else(
                    || "snapshot".to_owned(),
                    |id| format!("snapshot {}.{}", id.epoch.0, id.seq),
                );
                write!(
                    f,
                    "{board} has no {state} of `{name}`; `{hedgerow} states {name}` lists the \
                     snapshots that boards have"
                )
            }
            Self::BeingRemoved(name) => write!(
                f,
                "an earlier service `{name}` is still being removed; try again when {ps} does not \
                 list it any more"
            ),
            Self::StateChanged(name, has_state) => write!(
                f,
                "`{name}` exists {} state, and the new {file} changes that: remove the service \
                 first ({remove}{name}`)",
                if *has_state { "without" } else { "with" }
            ),
            Self::Stopped(name) => {
                write!(f, "`{name}` is stopped; {start_again} first")
            }
            Self::NotNeeded(name, active) => write!(
                f,
                "`{name}` runs on {active}, so there is nothing to recover. `{hedgerow} restore` \
                 starts it from an older snapshot, and {failover} moves it to another board"
            ),
            Self::NotReady(name) => {
                write!(f, "no standby of `{name}` is ready to take over; wait until {ps} shows one")
            }
            Self::StandbyUnable(standby, name) => write!(
                f,
                "{standby} is the standby of `{name}` but could not start it, so the service stays \
                 where it is; {why_of}{name}` on {standby} says what is missing there"
            ),
        }
    }
}

impl Explain for StayReason {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { hedgerow, status, undrain, why_of, .. } = terms;
        match self {
            Self::NoMaster => write!(
                f,
                "this board cannot reach a master; {status} says why. `{hedgerow} leave --force` leaves anyway, \
                 but the others may then be unable to change anything",
            ),
            Self::Needed => write!(
                f,
                "this board is needed to decide: it may leave when two other voters are up. Let more boards join, or \
                 run {undrain} for one. With two boards, drain this one first. \
                 To end the mesh, let the others leave first. `{hedgerow} leave --force` leaves anyway",
            ),
            Self::Service(name) => write!(
                f,
                "`{name}` needs this board: no other board is ready to take over; {why_of}{name}` says why. \
                 `{hedgerow} leave --force` leaves anyway, and the mesh loses the data that only this board has"
            ),
            Self::Slow => write!(
                f,
                "this board stays in the mesh, because the others did not manage to replace it in \
                 time. Try again ({status} shows the voters), or run `{hedgerow} leave --force`",
            ),
        }
    }
}

impl fmt::Display for NotRecovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Volatile => {
                "this board forgets its data when it loses power, so it cannot decide for a mesh: \
                 recover on a board with a durable disk"
            }
            Self::MasterKnown => {
                "this board still knows a master, so there is nothing to recover. If that master is gone, try again \
                 in a few seconds"
            }
            Self::NoTable => {
                "this board has never heard from a master, so it does not know what to recover: \
                 recover on another board"
            }
            Self::EnoughLive => {
                "the voters that you did not name as dead are enough to elect a master. Name every voter that is \
                 gone permanently with --dead"
            }
            Self::OtherState => {
                "the order was made for another board, by an older program, or another recovery came \
                 first: give it again on this board, with the same program that runs here"
            }
        })
    }
}
