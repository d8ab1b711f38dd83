//! Prints what happens in the mesh. It polls the board that has run longest, and reports what has changed.

use std::collections::BTreeMap;
use std::time::Instant;

use hedgerow::control::schema::{BoardState, InstanceView, ServiceState, Status};
use hedgerow_sys::tasks::SpawnTask as _;
use serde_json::json;
use tokio::task::JoinSet;

use crate::base::context::print;
use crate::base::exit::Outcome;
use crate::tools::demo::caller::Audit;
use crate::tools::demo::service::NAME;
use crate::tools::demo::session::Session;

/// How many of the newest writes are read back after a power cut.
const WRITES_CHECKED: usize = 1000;

pub(super) struct Narrator {
    is_json: bool,
    /// When each board was last unplugged or plugged in.
    switched: Vec<Instant>,
    /// The last answer.
    status: Option<Status>,
    /// The last known state of each board.
    boards: BTreeMap<String, BoardState>,
    master: Option<String>,
    /// The board and the epoch of each instance, when it last ran.
    places: BTreeMap<String, (String, u64)>,
    /// The ready standby of kv.
    standby: Option<String>,
    /// After a power cut: the writes are checked when the ledger reaches this length, which shows that kv works again.
    audit_at: Option<usize>,
    audit: JoinSet<Outcome<Audit>>,
}

/// A kind of event for programs, and a sentence.
type Announcement = (&'static str, String);

impl Narrator {
    /// Starts with what the boards report now.
    pub(super) async fn new(session: &Session, is_json: bool) -> Self {
        let mut new = Self {
            is_json,
            switched: vec![Instant::now(); session.testbed.boards.len()],
            status: None,
            boards: BTreeMap::new(),
            master: None,
            places: BTreeMap::new(),
            standby: None,
            audit_at: None,
            audit: JoinSet::new(),
        };
        new.ask(session).await;
        new
    }

    /// Prints that a board was unplugged, and returns the text.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn unplugged(&mut self, session: &Session, at: usize) -> Outcome<String> {
        self.switched[at] = Instant::now();
        // The answer to one write may be in flight.
        self.audit_at = Some(session.caller.ledger().len() + 2);
        self.audit = JoinSet::new();
        let name = &session.testbed.boards[at].name;
        let mut text = format!("{name} is unplugged: all its processes are killed.");
        let here = self.places.iter().filter(|(_, (board, _))| board == name);
        let here: Vec<&str> = here.map(|(instance, _)| instance.as_str()).collect();
        if !here.is_empty() {
            text += &format!(" It ran {}.", here.join(", "));
        }
        if self.master.as_ref() == Some(name) {
            text += " It was the master.";
        }
        let master = self.status.as_ref().and_then(|status| status.master.as_ref());
        let voters = master.map_or(&[][..], |master| &master.voters);
        let off = voters.iter().filter(|voter| is_off(session, voter).is_some());
        let off: Vec<&str> = off.map(String::as_str).collect();
        if 2 * off.len() > voters.len() {
            text += &format!(
                " Most voters are off now ({}), so the mesh has no master and cannot move services. Plug them in again.",
                off.join(", ")
            );
        }
        self.announce(session, ("unplugged", text.clone()))?;
        Ok(text)
    }

    /// Prints that a board was plugged in, and returns the text.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn plugged(&mut self, session: &Session, at: usize) -> Outcome<String> {
        self.switched[at] = Instant::now();
        let text = format!("{} is plugged in and starts.", session.testbed.boards[at].name);
        self.announce(session, ("plugged", text.clone()))?;
        Ok(text)
    }

    /// Prints what has changed since the last call.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) async fn poll(&mut self, session: &mut Session) -> Outcome {
        let mut updates = Vec::new();
        for (board, switched) in session.testbed.boards.iter_mut().zip(&mut self.switched) {
            if let Some(status) = board.ended() {
                *switched = Instant::now();
                let again = format!("`hedgerow demo plug {}` starts it again", board.name);
                let what = format!("its agent has ended ({status}); {again}.");
                updates.push(("ended", board.failure(&what).message));
            }
        }
        updates.extend(self.ask(session).await);
        updates.extend(self.check_writes(session));
        updates.into_iter().try_for_each(|it| self.announce(session, it))
    }

    async fn ask(&mut self, session: &Session) -> Vec<Announcement> {
        let running = session.testbed.boards.iter().zip(&self.switched).filter(|(it, _)| it.runs());
        let Some((oldest, _)) = running.min_by_key(|(_, since)| **since) else { return Vec::new() };
        let Some(status) = oldest.status().await else { return Vec::new() };
        let mut updates = self.about_boards(session, &status);
        self.places.retain(|name, _| status.workloads.iter().any(|it| it.instance == *name));
        for instance in &status.workloads {
            updates.extend(self.about_instance(session, instance));
        }
        self.status = Some(status);
        updates
    }

    fn about_boards(&mut self, session: &Session, status: &Status) -> Vec<Announcement> {
        let mut updates = Vec::new();
        for node in status.nodes.iter().filter(|it| it.board_state() != BoardState::Suspect) {
            let (name, state) = (&node.name, node.board_state());
            // A board that has just started may not know yet who is off.
            if state == BoardState::Up && is_off(session, name).is_some() {
                continue;
            }
            if self.boards.insert(name.clone(), state) == Some(state) {
                continue;
            }
            updates.push(match state {
                BoardState::Up => ("up", format!("{name} is up again.")),
                BoardState::Down => {
                    ("down", format!("{name} is declared down{}.", self.after(session, name)))
                }
                _ => ("left", format!("{name} is no longer in use: {}.", state.name())),
            });
        }
        if let Some(master) = &status.master
            && self.master.replace(master.name.clone()).as_ref() != Some(&master.name)
        {
            updates.push(("master", format!("{} is elected master.", master.name)));
        }
        updates
    }

    fn about_instance(&mut self, session: &Session, instance: &InstanceView) -> Vec<Announcement> {
        let InstanceView { instance: name, active, epoch, .. } = instance;
        let is_up = matches!(instance.service_state(), ServiceState::Running | ServiceState::Idle);
        let mut updates = Vec::new();
        let is_older = self.places.get(name).is_some_and(|(_, known)| known > epoch);
        if !is_up || is_off(session, active).is_some() || is_older {
            return updates;
        }
        let before = self.places.insert(name.clone(), (active.clone(), *epoch));
        if let Some((old, _)) = before.filter(|(old, _)| old != active) {
            updates.push((
                "moved",
                format!("{name} continues on {active}{}.", self.after(session, &old)),
            ));
        }
        if name == NAME {
            let standby = instance
                .standby
                .clone()
                .filter(|it| instance.ready && is_off(session, it).is_none());
            if let Some(new) = standby.as_ref().filter(|_| standby != self.standby) {
                updates.push((
                    "protected",
                    format!("{name} is protected: {new} has a copy of its data."),
                ));
            }
            self.standby = standby;
        }
        updates
    }

    /// Reads the newest writes back, once kv works again after a power cut.
    fn check_writes(&mut self, session: &mut Session) -> Option<Announcement> {
        let written = session.caller.ledger().len();
        if self.audit_at.take_if(|at| written >= *at).is_some() {
            let mut acks = session.caller.ledger().since(written.saturating_sub(WRITES_CHECKED));
            acks.retain(|ack| !session.lost.contains(&(ack.connection, ack.count)));
            self.audit.spawn_boxed(session.caller.audit(acks, session.testbed.timeouts.standby()));
        }
        let Audit { all, lost } = match self.audit.try_join_next()?.ok()? {
            Ok(audit) => audit,
            Err(failure) => return Some(("unchecked", format!("{NAME}: {}.", failure.message))),
        };
        session.lost.extend(lost.iter().map(|ack| (ack.connection, ack.count)));
        Some(match lost.len() {
            0 => (
                "kept",
                format!("No write is lost: {NAME} has all of the demo's last {all} writes."),
            ),
            lost => ("lost", format!("{NAME} has lost {lost} of the demo's last {all} writes.")),
        })
    }

    /// The time since the power cut of a board, as the end of a sentence. Empty if the board runs.
    fn after(&self, session: &Session, board: &str) -> String {
        let seconds = is_off(session, board).map(|at| self.switched[at].elapsed().as_secs_f64());
        seconds.map(|seconds| format!(" after {seconds:.1} s")).unwrap_or_default()
    }

    fn announce(&self, session: &Session, (event, text): Announcement) -> Outcome {
        match self.is_json {
            true => print(&json!({ "event": event, "text": text }).to_string()),
            false => session.timeline.log(&text),
        }
    }
}

/// The number of the board with this name, if it does not run.
fn is_off(session: &Session, name: &str) -> Option<usize> {
    session.testbed.named(name).filter(|at| !session.testbed.boards[*at].runs())
}
