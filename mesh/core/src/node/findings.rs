//! The list of all [`BoardFinding`]s. A new kind needs only a line here.

use super::Node;
use crate::interface::findings::BoardFinding;
use crate::words::{self, Terms};

impl Node {
    /// What this node knows to be wrong with the boards of its mesh, itself included.
    pub fn board_findings(&self, terms: &Terms) -> Vec<BoardFinding> {
        let table = self.directory.newest().map(|newest| &newest.table);
        let mut findings = self.clone_findings(terms);
        for (node, member) in self.members.iter().filter(|(it, _)| !self.members.has_left(it)) {
            findings.extend(self.reboot_finding(node));
            if member.record.board.is_witness() {
                let text = match table.map(|it| it.voters.contains(node)) {
                    None => "a witness: it runs nothing",
                    Some(true) => "a witness: it has a vote, and runs nothing",
                    Some(false) => "a witness: it has no vote now, and runs nothing",
                };
                findings.push(BoardFinding::notice(BoardFinding::WITNESS, *node, text.to_owned()));
            }
            // Operators drain a board in order to switch it off.
            if !self.members.is_up(node) && table.is_some_and(|it| it.is_drained(node)) {
                continue;
            }
            findings.extend(words::health::findings(member, &self.members, table, terms));
        }
        findings.extend(self.abdication_finding(terms));
        findings.extend(self.carrier_finding());
        findings.extend(self.setback_findings(terms));
        findings
    }
}
