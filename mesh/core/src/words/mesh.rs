//! Sentences about the mesh: its master, its members, and how much of them one board sees.

use core::fmt;

use super::{Explain, Terms};
use crate::interface::reason::{BoardReason, Gap, MasterReason, Outdated, ViewReason};
use crate::interface::views::ViewState;
use crate::node::RecoverError;
use crate::policy::placement::NoCapacity;
use crate::wire::hello::Refusal;
use crate::words::shell::quote;

/// A board that is down for this number of seconds is not merely restarting.
const DOWN_FOR_LONG_SECONDS: u64 = 3600;

impl Explain for MasterReason {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        match self {
            Self::RefusedAsDuplicate => {
                f.write_str("the others refuse this board, so it knows nothing about them")
            }
            Self::TooFewVoters { down, left } => too_few_voters(f, terms, down, left),
            Self::Down => f.write_str("the master is down; the other voters elect a new one"),
            Self::OneLossFromStop { up, voters } => write!(
                f,
                "{up} of the {voters} voters are up: if one more fails, nothing can be changed"
            ),
            Self::DecidesAlone => {
                f.write_str("there is only one voter; with three boards, any of them may die")
            }
            Self::NoVoteHere(others) => match &others[..] {
                [voter] => write!(
                    f,
                    "waiting for {voter}, the only voter: until it is up, nothing can be changed or \
                     started here. After a power cut, it may need some minutes. \
                     If it is switched off or broken, continue without it: `{} recover --dead {} --force`",
                    terms.hedgerow,
                    quote(voter)
                ),
                _ => write!(
                    f,
                    "waiting for the voters, since this board is none of them. It reaches none of {}",
                    others.join(", ")
                ),
            },
        }
    }
}

fn too_few_voters(
    f: &mut fmt::Formatter<'_>,
    Terms { hedgerow, .. }: &Terms,
    down: &[String],
    left: &[String],
) -> fmt::Result {
    let (all_down, all_left) = (down.join(", "), left.join(", "));
    let wait = format!("Wait for {all_down}: after a power cut, a board may need some minutes");
    let (until, gone) = match (down, left) {
        ([], _) => (String::new(), format!("{all_left} left")),
        ([one], []) => (
            format!(" until {one} returns"),
            format!("{wait}. If it is switched off or broken, continue without it"),
        ),
        (_, []) => (
            format!(" until one of {all_down} returns"),
            format!("{wait}. If they are gone permanently"),
        ),
        _ => (
            format!(" until {all_down} returns"),
            format!("{wait}. {all_left} left; if the other is gone permanently, too"),
        ),
    };
    let dead: Vec<String> =
        down.iter().chain(left).map(|name| format!("--dead {}", quote(name))).collect();
    write!(
        f,
        "too few voters are up: nothing can be changed{until}. {gone}: \
         `{hedgerow} recover {} --force`",
        dead.join(" ")
    )
}

impl Explain for ViewReason {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { hedgerow, invite, join_again, .. } = terms;
        match self {
            Self::WaitsForDisk => f.write_str("waiting for the disk"),
            Self::Halted(why) => write!(f, "{why}; restart this board"),
            Self::Left => write!(f, "this board left; {join_again}"),
            Self::RefusedBy(name, refusal) => {
                write!(f, "{name} refused this board: {}", refusal.advice_in(terms))
            }
            Self::Refuses(name, refusal) => {
                write!(f, "this board does not let {name} in: {}", refusal.advice_in(terms))
            }
            Self::NobodyAnswers => f.write_str(
                "no board named in the ticket answers yet; check that one is up and can be reached from here",
            ),
            Self::NobodyJoined => write!(
                f,
                "no other board has joined; make a ticket with {invite} and run `{hedgerow} join \
                 TICKET` on another board",
            ),
            Self::Isolated { silent, of } => write!(
                f,
                "{silent} of the {of} boards that this board watches are silent; check its own network first"
            ),
            Self::AllGone => write!(
                f,
                "no other board answers, or all have left. If they are up with new addresses, run {invite} on one \
                 of them and `{hedgerow} join TICKET` here",
            ),
            Self::Doubts(name) => write!(
                f,
                "{name} tells which board runs what, but the voters that this board knows have not \
                 signed that. If one of the two came from an old image, services may run twice: stop \
                 that one, move its data folder away, and let it join again. Otherwise, if this board was \
                 away for long: `{hedgerow} join TICKET`, then restart it. If not, {name} may be compromised"
            ),
        }
    }
}

impl fmt::Display for Outdated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gaps: Vec<String> = self.gaps.iter().map(Gap::to_string).collect();
        let (names, gaps) = (self.boards.join(", "), gaps.join("; "));
        let run = if self.boards.len() == 1 { "runs" } else { "run" };
        write!(
            f,
            "{names} {run} an older version of Hedgerow. Until all boards are updated: {gaps}"
        )
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Table => "a malicious member can deceive boards about which board runs what",
            Self::Environment => "every member can read the environment of every service",
            Self::Orders => "revoked operators may give orders, and members can repeat orders",
            Self::Admission => "a board that came in with a revoked ticket can stay",
            Self::Serving => {
                "a malicious member can send clients of these boards to the wrong address"
            }
        })
    }
}

impl fmt::Display for ViewState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Starting => "starting",
            Self::Joining => "joining",
            Self::Alone => "alone",
            Self::Whole => "whole",
            Self::Isolated => "isolated",
            Self::Left => "left",
            Self::Halted => "halted",
        })
    }
}

impl Explain for BoardReason {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { undrain, forget, .. } = terms;
        match self {
            Self::Leaving => f.write_str("leaving: its services move to other boards first"),
            Self::Volatile => f.write_str(
                "a reboot deletes its data folder (tmpfs), so it decides nothing and keeps no data",
            ),
            Self::Stalled { worst_ms, preset, carried_ms } => write!(
                f,
                "this board recently stalled for {worst_ms} ms, but its preset `{preset}` allows only {carried_ms} ms, \
                 so services may be stopped without need; choose a slower preset (`sd`, `wan`)"
            ),
            Self::Suspected(by) => write!(f, "no answer to {}", by.join(", ")),
            Self::Down(ago @ DOWN_FOR_LONG_SECONDS..) => {
                write!(
                    f,
                    "no answer; declared down {ago} s ago. If it is gone permanently: {forget}"
                )
            }
            Self::Down(ago) => write!(f, "no answer; declared down {ago} s ago"),
            Self::Left(ago) => write!(f, "left {ago} s ago"),
            Self::Resting(why) => write!(f, "it {why}"),
            Self::Revoked => f.write_str("revoked by the operator"),
            Self::Drained => {
                write!(f, "drained: it hosts and decides nothing until {undrain}")
            }
            Self::StillDecides => f.write_str(
                "it hosts nothing any more, and stays a voter until another board replaces it",
            ),
            Self::DrainedLikeAll { left } => write!(
                f,
                "being drained, but so is every other board that is up: its services ({left}) stay \
                 until one of the boards is undrained or another one joins"
            ),
            Self::Draining { left, stuck } => {
                match left {
                    1 => f.write_str("being drained: one service still runs or stands by there")?,
                    _ => write!(f, "being drained: {left} services still run or stand by there")?,
                }
                match stuck {
                    None => Ok(()),
                    Some((service, reasons)) => write!(
                        f,
                        ", and no other board has capacity for {service} ({reasons}): add a board, run \
                     {undrain} for one, or stop another service"
                    ),
                }
            }
        }
    }
}

impl Refusal {
    /// The sentence that the refused side shows: what happened and what to do next.
    pub fn advice(self) -> &'static str {
        self.advice_in(Terms::COMMANDS)
    }

    /// The same in these terms.
    pub fn advice_in(self, terms: &Terms) -> &'static str {
        match self {
            Self::Garbled => {
                "the first message could not be read; check that both sides run Hedgerow"
            }
            Self::WireVersion => {
                "the board's version of Hedgerow is too old or too new for the mesh or its services; update the older one"
            }
            Self::ForeignMesh => {
                "the board belongs to another mesh; it must join with a ticket of this one"
            }
            Self::ForeignCell => "the board belongs to another cell of the mesh",
            Self::Forged => {
                "the ticket is not signed with the root key of this mesh; ask the operator for a new one"
            }
            Self::Expired => terms.ticket_expired,
            Self::TicketRevoked => terms.ticket_revoked,
            Self::NodeRevoked => "the operator has revoked the board, so it cannot come back",
            Self::UnknownAdmitter => {
                "the member that admitted the board is unknown here; try again when more boards are up, or \
                 join with a new ticket"
            }
            Self::Full => "the mesh has reached its limit of members",
            Self::DuplicateKey => terms.duplicate_key,
        }
    }
}

impl std::error::Error for NoCapacity {}

impl fmt::Display for NoCapacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no board has capacity for the service: {}", self.reasons)
    }
}

impl Explain for RecoverError {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        let Terms { found_or_join, join_again, .. } = terms;
        match self {
            Self::NoMesh => write!(f, "this board belongs to no mesh yet: {found_or_join}"),
            Self::OtherMesh => f.write_str(
                "the ticket is for another mesh than this board. Use another data folder, or move this one away",
            ),
            Self::HasLeft => write!(f, "this board has left its mesh: {join_again}"),
        }
    }
}
