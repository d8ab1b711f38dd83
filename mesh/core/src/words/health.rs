//! Sentences about the health of a board.

use super::Terms;
use super::shell::quote;
use crate::interface::findings::BoardFinding;
use crate::interface::health::HealthFault;
use crate::policy::health::recovery_time;
use crate::state::members::{Member, Members};
use crate::state::table::Table;
use crate::trust::health::{Sickness, Warning};
use crate::wire::gossip::Liveness;

/// The findings about the health of a member. For a member that is down, its last report counts.
pub(crate) fn findings(
    member: &Member,
    members: &Members,
    table: Option<&Table>,
    terms: &Terms,
) -> Vec<BoardFinding> {
    let (node, health) = (member.record.node, member.record.health());
    let mut findings = Vec::new();
    let mut warning = health.warning;
    match &health.sickness {
        Some(it) if !it.is_recovering => {
            warning.take_if(|(_, disk)| *disk == it.disk);
            let is_needed = !members.can_write(&node)
                && table.is_some_and(|it| it.voters.contains(&node) && !members.can_change(it));
            findings.push(sick(member, it, is_needed, terms));
        }
        Some(it) if member.standing == Liveness::Up => {
            let text = format!(
                "a fault is over ({}); it gets new work after {} min without a fault",
                fault(it.fault, &it.disk),
                recovery_time(it).as_secs() / 60
            );
            findings.push(BoardFinding::notice("board-recovering", node, text));
        }
        Some(_) | None => {}
    }
    if let Some((warning, name)) = warning {
        let replace = || {
            let drain = format!("`{} drain {}`", terms.hedgerow, quote(&member.record.name));
            format!("it may fail soon: run {drain}, and replace the disk")
        };
        let (text, next) = match warning {
            Warning::Fault(it) => (fault(it, &name), advice(it, terms)),
            Warning::Errors => (format!("{} has had I/O errors", disk(&name)), replace()),
            Warning::Slow => (format!("{} has become very slow", disk(&name)), replace()),
        };
        findings.push(BoardFinding::problem("disk-failing", node, text, next));
    }
    findings
}

/// `is_needed`: the board is a voter, and the others are no majority.
fn sick(member: &Member, sickness: &Sickness, is_needed: bool, terms: &Terms) -> BoardFinding {
    let mut text = fault(sickness.fault, &sickness.disk);
    if member.standing != Liveness::Up {
        text = format!("its last report was that {text}");
    } else if is_needed {
        text.push_str("; too few healthy voters are left, so services cannot move");
    }
    BoardFinding::problem("board-sick", member.record.node, text, advice(sickness.fault, terms))
}

fn fault(fault: HealthFault, name: &str) -> String {
    let what = match fault {
        HealthFault::Stalled => "has stalled",
        HealthFault::ReadOnly => "is read-only",
        HealthFault::Errors => "fails with I/O errors",
        HealthFault::Full => "is full",
        HealthFault::Memory => return "it is out of memory".to_owned(),
    };
    format!("{} {what}", disk(name))
}

fn advice(fault: HealthFault, terms: &Terms) -> String {
    let hedgerow = terms.hedgerow;
    match fault {
        HealthFault::Stalled | HealthFault::ReadOnly | HealthFault::Errors => {
            "read `dmesg` on that board, check its power supply, and replace the card or disk"
                .to_owned()
        }
        HealthFault::Full => {
            format!(
                "free some space: `{hedgerow} prune` on that board removes unused images and data"
            )
        }
        HealthFault::Memory => format!("`{hedgerow} stats` shows which service uses the memory"),
    }
}

/// The name comes from another board, and is printed on a terminal.
fn disk(name: &str) -> String {
    format!("its disk {}", name.replace(char::is_control, ""))
}
