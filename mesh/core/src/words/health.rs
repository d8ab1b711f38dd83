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
            let mut rows = table.into_iter().flat_map(|it| &it.rows);
            let is_active = rows.any(|row| row.active == node && !row.retiring);
            findings.push(sick(member, it, is_needed, is_active, terms));
        }
        Some(it) if member.standing == Liveness::Up => {
            let text = recovering(it.fault, &it.disk, recovery_time(it).as_secs() / 60);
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
fn sick(
    member: &Member,
    sickness: &Sickness,
    is_needed: bool,
    is_active: bool,
    terms: &Terms,
) -> BoardFinding {
    let mut text = fault(sickness.fault, &sickness.disk);
    if member.standing != Liveness::Up {
        text = format!("its last report was that {text}");
    } else if is_needed {
        text.push_str("; too few healthy voters are left, so services cannot move");
    }
    let mut next = advice(sickness.fault, terms);
    if is_active && member.standing == Liveness::Up {
        next.push_str(&advice_for_services(sickness.fault, is_needed, terms));
    }
    BoardFinding::problem("board-sick", member.record.node, text, next)
}

/// Only the active knows why a service stays, so this advice must be safe for each reason.
fn advice_for_services(fault: HealthFault, is_needed: bool, terms: &Terms) -> String {
    let hedgerow = terms.hedgerow;
    let failover = format!("; if a service stays there, try `{hedgerow} failover SERVICE`");
    let last_resort = format!(
        "; if the disk does not work again, copy the data that it still has, switch the board off, \
         and follow `{hedgerow} status` on another board, which may lack the newest writes"
    );
    match fault {
        HealthFault::Full | HealthFault::Memory => failover,
        _ if is_needed => last_resort,
        _ => format!("{failover}{last_resort}"),
    }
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

fn recovering(fault: HealthFault, name: &str, minutes: u64) -> String {
    let disk = disk(name);
    let past = match fault {
        HealthFault::Stalled => format!("{disk} had stalled"),
        HealthFault::ReadOnly => format!("{disk} was read-only"),
        HealthFault::Errors => format!("{disk} had I/O errors"),
        HealthFault::Full => format!("{disk} was full"),
        HealthFault::Memory => "it was out of memory".to_owned(),
    };
    format!(
        "a fault is over ({past}); until {minutes} min pass without a fault, it gets new work only if no healthy board fits"
    )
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_service_that_stays_risks_data_only_on_a_failed_disk() {
        for (fault, is_needed, expected) in [
            (HealthFault::Full, false, [true, false]),
            (HealthFault::ReadOnly, false, [true, true]),
            (HealthFault::Stalled, true, [false, true]),
        ] {
            let text = advice_for_services(fault, is_needed, Terms::COMMANDS);
            assert_eq!(["failover", "switch the board off"].map(|it| text.contains(it)), expected);
        }
    }

    #[test]
    fn a_recovering_board_had_its_fault_and_may_get_work() {
        let text = recovering(HealthFault::ReadOnly, "card", 1);
        assert!(text.contains("card was read-only") && text.ends_with("no healthy board fits"));
    }
}
