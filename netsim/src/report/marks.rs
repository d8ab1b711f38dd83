//! Which events are marked on the timeline of the report, and how they are described.

use hedgerow_core::interface::io::{Effect, Event};
use hedgerow_core::interface::journal::Record;

use super::faults::describe;
use crate::faults::Fault;
use crate::observe::{Observation, SimEvent};
use crate::queue::BoardIndex;
use crate::service::{Point, ServiceEvent};
use crate::timeline::Words;

/// An event in a row of the timeline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    /// The board. `None`: the whole mesh.
    pub(super) board: Option<BoardIndex>,
    /// The kind, as the page names it.
    pub(super) kind: &'static str,
    /// 3: changes the role of a board. 2: leads to such a change. 1: routine.
    pub(super) weight: u8,
    /// The description in one or two words.
    pub(super) label: String,
    /// The description as a sentence without its subject.
    pub(super) text: String,
}

type Caption = (&'static str, u8, String, String);

/// The mark for an observation, if it gets one.
pub(super) fn mark(names: &Words, seen: &Observation<'_>) -> Option<Mark> {
    let of_mesh = matches!(seen.what, SimEvent::Fault(..) | SimEvent::Healed);
    let (kind, weight, label, text) = match seen.what {
        SimEvent::Boot(boot) if boot.life == 1 => {
            caption("boot", 3, "starts", "starts for the first time")
        }
        SimEvent::Boot(boot) => {
            caption("boot", 3, "restarts", &format!("starts again as process {}", boot.life))
        }
        SimEvent::Gone { how } => caption("gone", 3, how, &format!("its process has ended: {how}")),
        SimEvent::DiskLost => caption("gone", 3, "disk lost", "its disk is lost"),
        SimEvent::SetBack => caption("gone", 3, "set back", "an old journal was put back"),
        SimEvent::Paused(true) => caption("pause", 2, "paused", "its process is paused"),
        SimEvent::Paused(false) => caption("pause", 2, "continues", "its process continues"),
        SimEvent::Fault(fault, true) => fault_begins(fault),
        SimEvent::Fault(fault, false) => {
            caption("fault", 2, "ends", &format!("{} ends", describe(fault)))
        }
        SimEvent::Healed => caption("fault", 3, "healed", "all faults have ended"),
        SimEvent::Service(event) => service(event)?,
        SimEvent::Effect(Effect::Event(event)) => self::event(names, event)?,
        SimEvent::Effect(Effect::Persist { record, .. }) => self::record(names, record)?,
        SimEvent::Effect(Effect::Stop { instance, kill }) => {
            let how = if *kill { "kills" } else { "stops" };
            caption("ends", 2, &format!("{how} {instance}"), &format!("{how} {instance}"))
        }
        _ => return None,
    };
    Some(Mark { board: (!of_mesh).then_some(seen.board), kind, weight, label, text })
}

/// A board has started to believe that it is master.
pub(super) fn on_elected(board: BoardIndex, term: u64) -> Mark {
    let (kind, weight, label, text) =
        caption("master", 3, &format!("master {term}"), &format!("becomes master in term {term}"));
    Mark { board: Some(board), kind, weight, label, text }
}

fn caption(kind: &'static str, weight: u8, label: &str, text: &str) -> Caption {
    (kind, weight, label.to_owned(), text.to_owned())
}

fn fault_begins(fault: &Fault) -> Caption {
    let text = describe(fault);
    let begins = if fault.is_moment() { text.clone() } else { format!("{text} begins") };
    caption("fault", 3, fault.name(), &begins)
}

fn point(point: &Option<Point>) -> String {
    match point {
        Some(Point { run, writes }) => format!("write {writes} of run {run}"),
        None => "nothing".to_owned(),
    }
}

fn service(event: &ServiceEvent) -> Option<Caption> {
    about_runs(event).or_else(|| about_data(event))
}

fn about_runs(event: &ServiceEvent) -> Option<Caption> {
    Some(match event {
        ServiceEvent::Begins { instance, epoch, run, from, .. } => caption(
            "runs",
            3,
            &format!("{instance} runs, e{epoch}"),
            &format!(
                "{instance} starts to run here: epoch {epoch}, run {run}, from {}",
                point(from)
            ),
        ),
        ServiceEvent::Ends { instance, run, left, how } => caption(
            "ends",
            3,
            &format!("{instance} ends"),
            &format!("{instance} ends, {how}: run {run} after write {}", left.writes),
        ),
        ServiceEvent::Sleeps { instance, run } => {
            let text = format!("{instance} is paused, or sleeps with its board: run {run}");
            caption("ends", 3, &format!("{instance} sleeps"), &text)
        }
        ServiceEvent::Wakes { instance, run, epoch } => {
            let text = format!("{instance} wakes up: epoch {epoch}, run {run}");
            caption("runs", 3, &format!("{instance} wakes"), &text)
        }
        ServiceEvent::Isolated { instance, run } => {
            let text = format!(
                "{instance} continues without a lease, as its `on-isolation` says: run {run}"
            );
            caption("runs", 3, &format!("{instance} isolated"), &text)
        }
        ServiceEvent::Connected { instance, run, epoch } => {
            let text = format!("{instance} gets a lease again: epoch {epoch}, run {run}");
            caption("runs", 3, &format!("{instance} leased"), &text)
        }
        ServiceEvent::Works { instance, due, number } => caption(
            "runs",
            2,
            &format!("{instance} #{number}"),
            &format!("run {number} of {instance}, due at {due}"),
        ),
        ServiceEvent::Answered { instance, .. } => {
            let text = format!("the operator has the answer to the order about {instance}");
            caption("order", 2, &format!("{instance} answered"), &text)
        }
        _ => return None,
    })
}

fn about_data(event: &ServiceEvent) -> Option<Caption> {
    Some(match event {
        ServiceEvent::Acknowledged { instance, point: upto }
        | ServiceEvent::Synced { instance, point: upto } => {
            let upto = point(&Some(*upto));
            let text = format!(
                "a client of {instance} gets the answer that everything up to {upto} is kept"
            );
            caption("ack", 1, &format!("{instance} ack"), &text)
        }
        ServiceEvent::Kept { instance, id, point: state } => {
            let (id, state) = (format!("{}/{}", id.epoch.0, id.seq), point(state));
            let text = format!("keeps state {id} of {instance} on its disk: {state}");
            caption("kept", 1, &format!("keeps {id}"), &text)
        }
        ServiceEvent::StateLost => caption("gone", 3, "states lost", "all states on it are lost"),
        ServiceEvent::Anew { instance } => {
            let text = format!("a new service has the name {instance} from now on");
            caption("fault", 2, "new service", &text)
        }
        ServiceEvent::Forgiven { instance, .. } => {
            let text = format!("the operator lets {instance} start here from an older state");
            caption("fault", 2, "forgiven", &text)
        }
        ServiceEvent::Spoilt { instance, id } => {
            let (epoch, seq) = (id.epoch.0, id.seq);
            let text = format!("its copy {epoch}/{seq} of {instance} can no longer be read");
            caption("spoilt", 2, &format!("spoilt {epoch}/{seq}"), &text)
        }
        _ => return None,
    })
}

fn event(names: &Words, event: &Event) -> Option<Caption> {
    about_members(names, event).or_else(|| about_roles(names, event)).or_else(|| about_self(event))
}

fn about_members(names: &Words, event: &Event) -> Option<Caption> {
    Some(match event {
        Event::MemberUp { node, .. } => {
            let who = names.who(node);
            caption("up", 1, &format!("{who} up"), &format!("sees {who} up"))
        }
        Event::MemberDown { node, alerters, .. } => {
            let who = names.who(node);
            let text = format!("declares {who} down ({alerters} lost contact with it)");
            caption("down", 2, &format!("{who} down"), &text)
        }
        Event::MemberLeft { node, .. } => {
            let who = names.who(node);
            caption("down", 2, &format!("{who} left"), &format!("sees that {who} has left"))
        }
        Event::Suspected { node, by } => {
            let (who, by) = (names.who(node), names.who(by));
            let text = format!("hears that {by} has lost contact with {who}");
            caption("suspect", 1, &format!("{who}?"), &text)
        }
        Event::Refuted { node } => {
            let who = names.who(node);
            caption("up", 1, &format!("{who} answers"), &format!("hears from {who} again"))
        }
        Event::MasterIs { node, term, .. } => {
            let who = names.who(node);
            let text = format!("follows {who} as master, term {term}");
            caption("follow", 1, &format!("follows {who}"), &text)
        }
        Event::Admitted { node, .. } => {
            let who = names.who(node);
            caption("up", 1, &format!("admits {who}"), &format!("lets {who} in"))
        }
        Event::Refused { node, reason } => {
            let text = format!("refuses {}: {reason:?}", names.who(node));
            caption("down", 2, "refuses", &text)
        }
        Event::RefusedBy { node, reason, .. } => {
            let text = format!("is refused by {}: {reason:?}", names.who(node));
            caption("down", 2, "refused", &text)
        }
        Event::Misbehaved { node, what } => {
            let text = format!("{} breaks the protocol: {what}", names.who(node));
            caption("down", 3, "misbehaved", &text)
        }
        _ => return None,
    })
}

fn about_roles(names: &Words, event: &Event) -> Option<Caption> {
    Some(match event {
        Event::Takes { instance, epoch } => {
            let text =
                format!("asks to take {instance} over: its active is silent (epoch {epoch})");
            caption("takes", 3, &format!("takes {instance}"), &text)
        }
        Event::Unable { instance, why } => {
            let text = format!("is the standby of {instance} but could not start it: {why}");
            caption("unable", 2, &format!("unable for {instance}"), &text)
        }
        Event::Appointed { instance, epoch } => {
            let text = format!("may run {instance} from now on, epoch {epoch}");
            caption("appointed", 3, &format!("gets {instance} e{epoch}"), &text)
        }
        Event::Protected { instance, standby: Some(standby), .. } => {
            let who = names.who(standby);
            let text = format!("{who} is the ready standby of {instance}");
            caption("protected", 2, &format!("standby {who}"), &text)
        }
        Event::Protected { instance, standby: None, .. } => {
            let text = format!("{instance} has no ready standby");
            caption("protected", 2, "no standby", &text)
        }
        Event::Copied { instance, epoch, seq, by } => {
            let who = names.who(by);
            let text = format!("{who} confirms state {epoch}/{seq} of {instance}");
            caption("kept", 1, &format!("{who} has {epoch}/{seq}"), &text)
        }
        Event::TableChosen { term, number, voters } => {
            let text =
                format!("its table {term}/{number} is chosen: {voters} voters have it on disk");
            caption("table", 2, &format!("table {term}/{number}"), &text)
        }
        Event::VotersChanged { voters } => {
            let text = format!("the voters are {} from now on", voters.join(", "));
            caption("table", 2, "new voters", &text)
        }
        Event::Adopted { instance, epoch } => {
            let text = format!("finds {instance} still running, epoch {epoch}");
            caption("runs", 2, &format!("finds {instance}"), &text)
        }
        Event::SplitRan { instance, old, new, .. } => {
            let text =
                format!("{instance} ran here under epoch {old} while the table had epoch {new}");
            caption("ends", 3, "ran apart", &text)
        }
        Event::Orphaned { instance } => caption(
            "gone",
            3,
            "orphan",
            &format!("the table does not know {instance}, but its state is kept"),
        ),
        Event::CopyFailed { instance, why } => {
            let text = format!("a state of {instance} was not copied: {why}");
            caption("down", 1, "no copy", &text)
        }
        _ => return None,
    })
}

fn about_self(event: &Event) -> Option<Caption> {
    Some(match event {
        Event::Isolated { silent, of, isolated: true } => {
            let text = format!("is isolated: {silent} of {of} are silent");
            caption("isolated", 2, "isolated", &text)
        }
        Event::Isolated { isolated: false, .. } => {
            caption("isolated", 2, "not isolated", "is no longer isolated")
        }
        Event::SteppedDown { term, why } => {
            let text = format!("steps down as master of term {term}: {why}");
            caption("stepped", 3, "steps down", &text)
        }
        Event::Stalled { late_ms, .. } => {
            caption("pause", 2, "stalled", &format!("was called {late_ms} ms too late"))
        }
        Event::RecoveredTwice { .. } => {
            caption("gone", 3, "recovered twice", "follows another recovery of the mesh")
        }
        Event::Left => caption("gone", 3, "leaves", "leaves the mesh"),
        Event::Halted { why } => caption("gone", 3, "halts", &format!("halts: {why}")),
        _ => return None,
    })
}

fn record(names: &Words, record: &Record) -> Option<Caption> {
    Some(match record {
        Record::Term { term, vote: Some(node), .. } => {
            let who = names.who(node);
            let text = format!("writes its vote for {who} in term {}", term.0);
            caption("vote", 2, &format!("votes {who}"), &text)
        }
        Record::Released { instance, to, .. } => {
            let to = names.who(to);
            let text = format!("gives {instance} up in favour of {to}");
            caption("ends", 3, &format!("gives {instance} up"), &text)
        }
        Record::Switching { instance, .. } => {
            let text = format!("replaces the standby of {instance}");
            caption("protected", 2, "switching", &text)
        }
        _ => return None,
    })
}
