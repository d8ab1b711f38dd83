//! Events as sentences for people, with names where they are known.

use super::Terms;
use crate::base::id::NodeId;
use crate::interface::io::Event;
use crate::service::exit::PAUSED;

/// What happened, as a sentence. `name` gives the name of a member, and a short id for a stranger.
pub fn sentence(event: &Event, name: &dyn Fn(&NodeId) -> String) -> String {
    sentence_in(event, name, Terms::COMMANDS)
}

/// As [`sentence`], with advice in these terms.
pub fn sentence_in(event: &Event, name: &dyn Fn(&NodeId) -> String, terms: &Terms) -> String {
    // Text from peers must not contain terminal control characters.
    Names(name, terms).describe(event).chars().filter(|c| !c.is_control()).collect()
}

struct Names<'a>(&'a dyn Fn(&NodeId) -> String, &'a Terms);

const STAYS: &str =
    "this board stopped while it was leaving, so it is still a member; run `hedgerow leave` again";

impl Names<'_> {
    fn of(&self, node: &NodeId) -> String {
        (self.0)(node)
    }

    #[expect(clippy::too_many_lines, reason = "one sentence for each")]
    fn describe(&self, event: &Event) -> String {
        match event {
            Event::Started { node, .. } => format!("this board ({}) started", self.of(node)),
            Event::Admitted { name, .. } => format!("this board let {name} in"),
            Event::Refused { node, reason } => {
                format!("this board did not let {} in: {}", self.of(node), reason.advice_in(self.1))
            }
            Event::RefusedBy { node, reason, .. } => {
                format!("{} did not let this board in: {}", self.of(node), reason.advice_in(self.1))
            }
            Event::MemberUp { name, .. } => format!("{name} is up"),
            Event::Suspected { node, by } => {
                format!("{} does not answer {}", self.of(node), self.of(by))
            }
            Event::Refuted { node } => {
                format!("{} is up after all: it has answered", self.of(node))
            }
            Event::MemberDown { name, alerters: 0, .. } => {
                format!("{name} was declared down by another board")
            }
            Event::MemberDown { name, alerters, .. } => {
                format!(
                    "{name} was declared down: {} lost contact with it",
                    counted(*alerters, "board")
                )
            }
            Event::MemberLeft { name, .. } => format!("{name} left"),
            Event::Isolated { silent, of, isolated: true } => {
                format!(
                    "{silent} of {of} watched boards are silent, so this board declares nobody down"
                )
            }
            Event::Isolated { isolated: false, .. } => {
                "enough watched boards answer again".to_owned()
            }
            Event::Runs { .. }
            | Event::Adopted { .. }
            | Event::Ended { .. }
            | Event::Copied { .. }
            | Event::Fetched { .. }
            | Event::CopyFailed { .. }
            | Event::Takes { .. }
            | Event::Unable { .. }
            | Event::SplitRan { .. }
            | Event::Orphaned { .. }
            | Event::Appointed { .. }
            | Event::Protected { .. } => self.about_instance(event),
            Event::JobEnded { instance, run } => format!("{instance}: {run}"),
            Event::SteppedDown { term, why } => {
                format!("this board stopped being master of term {term}: {why}")
            }
            Event::TableChosen { term, number, .. } => {
                format!("version {number} of the table was chosen in term {term}")
            }
            Event::VotersChanged { voters } => {
                format!("the voters are now {}", voters.join(", "))
            }
            Event::MasterIs { name, term, .. } => format!("{name} is master of term {term}"),
            Event::Revoked { target } => format!("revoked: {target}"),
            Event::Topic { topic, from, body } => {
                format!("{} published {} bytes on {topic}", self.of(from), body.len())
            }
            Event::Misbehaved { node, what } => {
                format!("{} broke a rule of the protocol: {what}", self.of(node))
            }
            Event::Stalled { late_ms, carried_ms } => {
                format!(
                    "this board stalled for {late_ms} ms, but its leases allow only {carried_ms} ms"
                )
            }
            Event::RecoveredTwice { generation } => format!(
                "the mesh was recovered by force in two places (generation {generation}): this board \
                 follows the other place, and changes that were made here since then may be lost"
            ),
            Event::Power { name, power, .. } => format!("{name} {}", power.why),
            Event::Left => "this board left the mesh".to_owned(),
            Event::Stays => STAYS.to_owned(),
            Event::Halted { why } => format!("this board stopped permanently: {why}"),
        }
    }

    /// What happened to an instance, as a sentence.
    fn about_instance(&self, event: &Event) -> String {
        match event {
            Event::Runs { instance, epoch } => format!("{instance} runs here, epoch {epoch}"),
            Event::Adopted { instance, epoch } => {
                format!("{instance} kept running while the agent restarted, epoch {epoch}")
            }
            Event::Ended { instance, why, .. } if why == PAUSED => format!("{instance}: {why}"),
            Event::Ended { instance, why, .. } => format!("{instance} ended here: {why}"),
            Event::Copied { instance, epoch, seq, by } => {
                format!("{} holds snapshot {epoch}.{seq} of {instance}", self.of(by))
            }
            Event::Fetched { instance, epoch, seq, cost } => format!(
                "snapshot {epoch}.{seq} of {instance} was fetched: {} bytes for a snapshot of {}",
                cost.wire_bytes, cost.state_bytes
            ),
            Event::CopyFailed { instance, why } => format!("{instance} was not copied: {why}"),
            Event::Orphaned { instance } => format!(
                "the recovered mesh does not know {instance}. Its newest snapshot is kept here: run its \
                 service file again, then `hedgerow recover {instance} --from BOARD --force` with \
                 the name of this board"
            ),
            Event::SplitRan { instance, old, new, for_ms } => format!(
                "{instance} ran here under epoch {old} for {for_ms} ms while another board had epoch \
                 {new}; the data that it wrote here meanwhile is kept beside its state folder"
            ),
            Event::Takes { instance, epoch } => {
                format!(
                    "this board asks to take over {instance}: the active of epoch {epoch} is silent"
                )
            }
            Event::Unable { instance, why } => {
                format!("this board is the standby of {instance} but could not start it: {why}")
            }
            Event::Appointed { instance, epoch } => {
                format!("this board is now the active of {instance}, epoch {epoch}")
            }
            Event::Protected { instance, standby: Some(standby), .. } => {
                format!("{instance} is protected: {} can take over", self.of(standby))
            }
            Event::Protected { instance, standby: None, .. } => {
                format!("{instance} is not protected: no other board can take over yet")
            }
            _ => String::new(),
        }
    }
}

fn counted(count: u16, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}
