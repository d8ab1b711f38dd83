//! Tells what happens in the mesh. It asks the board that has run longest, and reports what has changed in the answer.

use std::collections::BTreeMap;
use std::time::Instant;

use hedgerow::control::schema::{BoardState, InstanceView, ServiceState, Status};
use serde_json::json;
use tokio::task::JoinSet;

use crate::base::context::print;
use crate::base::exit::Outcome;
use crate::tools::demo::caller::Audit;
use crate::tools::demo::service::NAME;
use crate::tools::demo::session::Play;

/// How many of the newest writes are read back after a power cut.
const LOOK_BACK: usize = 1000;

pub(super) struct Narrator {
    is_json: bool,
    /// When each board was last unplugged or plugged in.
    switched: Vec<Instant>,
    /// The last answer.
    status: Option<Status>,
    /// `up`, `down` or `left` for each board.
    boards: BTreeMap<String, BoardState>,
    master: Option<String>,
    /// The board and the epoch of each instance, when it last ran.
    places: BTreeMap<String, (String, u64)>,
    /// The ready standby of kv.
    standby: Option<String>,
    /// After a power cut: the number of acknowledged writes that shows that kv works.
    audit_at: Option<usize>,
    audit: JoinSet<Outcome<Audit>>,
}

/// A kind of event for programs, and a sentence.
type News = (&'static str, String);

impl Narrator {
    /// Starts with what the boards report now.
    pub(super) async fn new(play: &Play, is_json: bool) -> Self {
        let mut new = Self {
            is_json,
            switched: vec![Instant::now(); play.stage.boards.len()],
            status: None,
            boards: BTreeMap::new(),
            master: None,
            places: BTreeMap::new(),
            standby: None,
            audit_at: None,
            audit: JoinSet::new(),
        };
        new.ask(play).await;
        new
    }

    /// Tells that a board was unplugged, and returns the text.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn unplugged(&mut self, play: &Play, at: usize) -> Outcome<String> {
        self.switched[at] = Instant::now();
        // The answer to one write may be on its way.
        self.audit_at = Some(play.caller.ledger().len() + 2);
        self.audit = JoinSet::new();
        let name = &play.stage.boards[at].name;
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
        let off = voters.iter().filter(|voter| is_off(play, voter).is_some());
        let off: Vec<&str> = off.map(String::as_str).collect();
        if 2 * off.len() > voters.len() {
            text += &format!(
                " Most voters are off now ({}), so the mesh has no master and cannot move services. Plug them in again.",
                off.join(", ")
            );
        }
        self.tell(play, ("unplugged", text.clone()))?;
        Ok(text)
    }

    /// The same for a board that was plugged in.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) fn plugged(&mut self, play: &Play, at: usize) -> Outcome<String> {
        self.switched[at] = Instant::now();
        let text = format!("{} is plugged in and starts.", play.stage.boards[at].name);
        self.tell(play, ("plugged", text.clone()))?;
        Ok(text)
    }

    /// Tells what has changed since the last call.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub(super) async fn look(&mut self, play: &mut Play) -> Outcome {
        let mut news = Vec::new();
        for (board, switched) in play.stage.boards.iter_mut().zip(&mut self.switched) {
            if let Some(status) = board.ended() {
                *switched = Instant::now();
                let again = format!("`hedgerow demo plug {}` starts it again", board.name);
                let what = format!("its agent has ended ({status}); {again}.");
                news.push(("ended", board.broken(&what).message));
            }
        }
        news.extend(self.ask(play).await);
        news.extend(self.check_writes(play));
        news.into_iter().try_for_each(|news| self.tell(play, news))
    }

    async fn ask(&mut self, play: &Play) -> Vec<News> {
        let running = play.stage.boards.iter().zip(&self.switched).filter(|(it, _)| it.runs());
        let Some((oldest, _)) = running.min_by_key(|(_, since)| **since) else { return Vec::new() };
        let Some(status) = oldest.status().await else { return Vec::new() };
        let mut news = self.about_boards(play, &status);
        self.places.retain(|name, _| status.workloads.iter().any(|it| it.instance == *name));
        for instance in &status.workloads {
            news.extend(self.about_instance(play, instance));
        }
        self.status = Some(status);
        news
    }

    fn about_boards(&mut self, play: &Play, status: &Status) -> Vec<News> {
        let mut news = Vec::new();
        for node in status.nodes.iter().filter(|it| it.board_state() != BoardState::Suspect) {
            let (name, state) = (&node.name, node.board_state());
            // A board that has just started may not know yet who is off.
            if state == BoardState::Up && is_off(play, name).is_some() {
                continue;
            }
            if self.boards.insert(name.clone(), state) == Some(state) {
                continue;
            }
            news.push(match state {
                BoardState::Up => ("up", format!("{name} is up again.")),
                BoardState::Down => {
                    ("down", format!("{name} is declared down{}.", self.after(play, name)))
                }
                _ => ("left", format!("{name} is no longer in use: {}.", state.name())),
            });
        }
        if let Some(master) = &status.master
            && self.master.replace(master.name.clone()).as_ref() != Some(&master.name)
        {
            news.push(("master", format!("{} is elected master.", master.name)));
        }
        news
    }

    fn about_instance(&mut self, play: &Play, instance: &InstanceView) -> Vec<News> {
        let InstanceView { instance: name, active, epoch, .. } = instance;
        let is_up = matches!(instance.service_state(), ServiceState::Running | ServiceState::Idle);
        let mut news = Vec::new();
        let is_older = self.places.get(name).is_some_and(|(_, known)| known > epoch);
        if !is_up || is_off(play, active).is_some() || is_older {
            return news;
        }
        let before = self.places.insert(name.clone(), (active.clone(), *epoch));
        if let Some((old, _)) = before.filter(|(old, _)| old != active) {
            news.push((
                "moved",
                format!("{name} continues on {active}{}.", self.after(play, &old)),
            ));
        }
        if name == NAME {
            let standby =
                instance.standby.clone().filter(|it| instance.ready && is_off(play, it).is_none());
            if let Some(new) = standby.as_ref().filter(|_| standby != self.standby) {
                news.push((
                    "protected",
                    format!("{name} is protected: {new} has a copy of its data."),
                ));
            }
            self.standby = standby;
        }
        news
    }

    /// Reads the newest writes back, once kv works again after a power cut.
    fn check_writes(&mut self, play: &mut Play) -> Option<News> {
        let written = play.caller.ledger().len();
        if self.audit_at.take_if(|at| written >= *at).is_some() {
            let mut acks = play.caller.ledger().since(written.saturating_sub(LOOK_BACK));
            acks.retain(|ack| !play.lost.contains(&(ack.connection, ack.count)));
            self.audit.spawn(play.caller.audit(acks, play.stage.bounds.fill()));
        }
        let Audit { all, lost } = match self.audit.try_join_next()?.ok()? {
            Ok(audit) => audit,
            Err(failure) => return Some(("unchecked", format!("{NAME}: {}.", failure.message))),
        };
        play.lost.extend(lost.iter().map(|ack| (ack.connection, ack.count)));
        Some(match lost.len() {
            0 => (
                "kept",
                format!("No write is lost: {NAME} has all of the demo's last {all} writes."),
            ),
            lost => ("lost", format!("{NAME} has lost {lost} of the demo's last {all} writes.")),
        })
    }

    /// The time since the power cut of a board, as the end of a sentence. Empty if the board runs.
    fn after(&self, play: &Play, board: &str) -> String {
        let seconds = is_off(play, board).map(|at| self.switched[at].elapsed().as_secs_f64());
        seconds.map(|seconds| format!(" after {seconds:.1} s")).unwrap_or_default()
    }

    fn tell(&self, play: &Play, (event, text): News) -> Outcome {
        match self.is_json {
            true => print(&json!({ "event": event, "text": text }).to_string()),
            false => play.timeline.now(&text),
        }
    }
}

/// The number of the board with this name, if it does not run.
fn is_off(play: &Play, name: &str) -> Option<usize> {
    play.stage.named(name).filter(|at| !play.stage.boards[*at].runs())
}
