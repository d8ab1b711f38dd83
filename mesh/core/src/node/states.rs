//! The answer to `hedgerow states`: which states of a service exist, and on which boards.
//!
//! This node asks the boards of the service, and all other boards to which it has a link, because any of them may be a
//! former standby. The node replies when all these boards have answered, or after a timeout.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::Node;
use crate::base::bounded::List;
use crate::base::id::{NodeId, OpId};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Reply, StateView, StatesView};
use crate::interface::reason::CommandError;
use crate::interface::views::BoardRole;
use crate::service::order::Instance;
use crate::state::holdings::Holdings;
use crate::state::table::CheckpointId;
use crate::trust::record::Name;
use crate::wire::copies::{AskStates, KeptState, States};

/// How long the boards of the service may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other boards may take.
const OTHERS_TIMEOUT: Duration = Duration::from_millis(500);
/// A board without an answer is asked again after this time. Perhaps there was no link yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The most requests of operators that can be pending at the same time.
const OPEN_MAX: usize = 16;

/// The open questions.
#[derive(Debug, Default)]
pub(super) struct Questions {
    last: u64,
    open: BTreeMap<u64, Question>,
}

#[derive(Debug)]
struct Question {
    command: OpId,
    instance: Instance,
    /// Boards that were asked and have not answered.
    asked: BTreeSet<NodeId>,
    found: BTreeMap<NodeId, Vec<KeptState>>,
    ask_at: Time,
    others_until: Time,
    until: Time,
}

impl Node {
    /// The state in this board's store from which an instance would start now.
    pub fn newest_state(&self, instance: &Instance) -> Option<CheckpointId> {
        self.holdings.start_of(self.directory.newest()?.table.row(instance)?)
    }

    /// The instances that cannot start here before a state that an operator has uploaded is in the store. The driver
    /// fetches the state, and reports [`Input::Fetched`](crate::interface::io::Input::Fetched).
    pub fn awaited_states(&self) -> impl Iterator<Item = (&Instance, CheckpointId)> {
        let waiting = self.failover.assignments().filter(|(_, it)| {
            let row = &it.row;
            let is_due = row.base.is_given() && it.is_unused() && !row.removing;
            is_due && self.holdings.start_of(row).is_none()
        });
        waiting.map(|(instance, it)| (instance, it.row.base))
    }

    pub(super) fn capture_for(
        &mut self,
        now: Time,
        op: OpId,
        instance: &Instance,
        out: &mut Effects,
    ) {
        let here = self.failover.assignments().find(|(it, _)| *it == instance).map(|(_, it)| it);
        if here.is_some_and(|it| it.is_unused()) {
            return out.push(Effect::Reply { op, reply: Reply::Done });
        }
        let is_at_rest = here.is_some_and(|it| {
            // A service whose memory is captured resumes from its last copy, which contains that memory.
            let has_memory = || self.specs.get(&it.row.spec)?.containers().map(|all| all.memory);
            it.is_at_rest() && (it.row.retiring || has_memory() != Some(true))
        });
        let is_stopped = here.is_some_and(|it| it.row.retiring && !it.is_released());
        let (parts, mut ctx) = self.ctx(now, out);
        parts.copies.capture_for(&mut ctx, instance, op, (is_at_rest, is_stopped));
    }

    pub(super) fn on_disk_nearly_full(
        &mut self,
        now: Time,
        of: Option<&Instance>,
        out: &mut Effects,
    ) {
        let (parts, mut ctx) = self.ctx(now, out);
        parts.copies.evict_history(&mut ctx, of);
        parts.failover.check_abilities_soon(now);
    }

    /// Whether the store of this board has this state.
    #[doc(hidden)]
    pub fn holds_state(&self, instance: &Instance, state: CheckpointId) -> bool {
        self.holdings.own(instance).any(|id| id == state)
    }

    pub(super) fn on_history_too_large(
        &mut self,
        now: Time,
        instance: &Instance,
        excess_percent: u8,
        out: &mut Effects,
    ) {
        let (parts, mut ctx) = self.ctx(now, out);
        parts.copies.trim_default_history(&mut ctx, instance, excess_percent);
    }

    pub(super) fn on_data_elsewhere(
        &mut self,
        now: Time,
        instance: &Instance,
        is_elsewhere: bool,
        out: &mut Effects,
    ) {
        let (parts, ctx) = self.ctx(now, out);
        parts.failover.on_data_elsewhere(&ctx, instance, is_elsewhere);
    }

    pub(super) fn list_states(
        &mut self,
        now: Time,
        command: OpId,
        service: Name,
        out: &mut Effects,
    ) {
        let instance = self.directory.instance_named(&service);
        let here = stored_states(&self.holdings, &instance);
        let holders = self.rows().get(&instance).map(|row| self.holders(row));
        let error = match &holders {
            None if here.is_empty() => CommandError::NoService(instance.service.to_string()),
            _ if self.questions.open.len() >= OPEN_MAX => CommandError::Busy,
            _ => {
                let me = self.me.id();
                let mut asked: BTreeSet<NodeId> = self.links.usable().copied().collect();
                asked.extend(holders.into_iter().flatten().filter(|node| *node != me));
                let found = BTreeMap::from([(me, here)]);
                self.questions.last += 1;
                let question = Question {
                    command,
                    instance,
                    asked,
                    found,
                    ask_at: now,
                    others_until: now + OTHERS_TIMEOUT,
                    until: now + ANSWER_TIMEOUT,
                };
                self.questions.open.insert(self.questions.last, question);
                return self.run_questions(now, out);
            }
        };
        out.push(Effect::Reply { op: command, reply: error.into() });
    }

    pub(super) fn questions_timeout(&self) -> Option<Timeout> {
        let at = self.questions.open.values().map(|question| question.ask_at).min()?;
        Some(Timeout { at, reason: "states" })
    }

    /// Asks again, and answers the commands that need not wait any longer.
    pub(super) fn run_questions(&mut self, now: Time, out: &mut Effects) {
        let rows = self.rows();
        let mut done = Vec::new();
        let mut messages = Vec::new();
        for (number, question) in &self.questions.open {
            let holders =
                rows.get(&question.instance).map(|row| self.holders(row)).unwrap_or_default();
            let counts = |node| now < question.others_until || holders.contains(node);
            let waits = question.asked.iter().any(|node| counts(node) && self.members.is_up(node));
            if !waits || now >= question.until {
                done.push(*number);
            } else if now >= question.ask_at {
                messages.push((*number, question.instance.clone(), question.asked.clone()));
            }
        }
        for (question, instance, asked) in messages {
            let (_, mut ctx) = self.ctx(now, out);
            for node in asked {
                ctx.links.want_until(node, now + ANSWER_TIMEOUT, now);
                ctx.send(node, AskStates { instance: instance.clone(), question });
            }
            if let Some(open) = self.questions.open.get_mut(&question) {
                open.ask_at = now + RETRY_INTERVAL;
            }
        }
        for number in done {
            if let Some(question) = self.questions.open.remove(&number) {
                let reply = Reply::States(self.states_view(&question));
                out.push(Effect::Reply { op: question.command, reply });
            }
        }
    }

    /// Another board asks which states it could get from here.
    pub(super) fn on_ask_states(
        &mut self,
        now: Time,
        from: NodeId,
        asked: &AskStates,
        out: &mut Effects,
    ) {
        let states = List::capped(stored_states(&self.holdings, &asked.instance));
        let (_, mut ctx) = self.ctx(now, out);
        ctx.send(from, States { question: asked.question, states });
    }

    pub(super) fn on_states(
        &mut self,
        now: Time,
        from: NodeId,
        response: States,
        out: &mut Effects,
    ) {
        if let Some(question) = self.questions.open.get_mut(&response.question)
            && question.asked.remove(&from)
        {
            question.found.insert(from, response.states.into_vec());
            self.run_questions(now, out);
        }
    }

    fn states_view(&self, question: &Question) -> StatesView {
        let rows = self.rows();
        let row = rows.get(&question.instance);
        let role = |node: &NodeId| match row {
            Some(row) if row.active == *node => BoardRole::Active,
            Some(row) if row.standby == Some(*node) => BoardRole::Standby,
            _ => BoardRole::Other,
        };
        let all = question.found.iter();
        let mut all: Vec<(&NodeId, &KeptState)> =
            all.flat_map(|(node, states)| states.iter().map(move |state| (node, state))).collect();
        let rank = |node| {
            [BoardRole::Active, BoardRole::Standby].iter().position(|first| *first == role(node))
        };
        all.sort_by_key(|(node, state)| (core::cmp::Reverse(state.id), rank(node).unwrap_or(2)));
        let states = all.into_iter().map(|(node, state)| StateView {
            state: format!("{}.{}", state.id.epoch.0, state.id.seq),
            at: Some(state.at).filter(|at| *at > 0),
            node: *node,
            board: self.name_of(node),
            role: role(node).name().to_owned(),
            pinned: state.pinned,
        });
        let holders = row.map(|row| self.holders(row)).unwrap_or_default();
        let silent = holders.iter().filter(|node| question.asked.contains(node));
        StatesView {
            service: question.instance.service.to_string(),
            states: states.collect(),
            silent: silent.map(|node| self.name_of(node)).collect(),
        }
    }
}

/// The states in this board's store, newest first.
fn stored_states(holdings: &Holdings, instance: &Instance) -> Vec<KeptState> {
    let pinned: Vec<_> = holdings.pinned(instance).collect();
    let states = holdings.dated(instance).rev();
    states.map(|(id, at)| KeptState { id, at, pinned: pinned.contains(&id) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::Text;
    use crate::base::id::Epoch;
    use crate::interface::io::{Command, Input};
    use crate::node::handshake::tests::{connect, node, receive};
    use crate::parts::call_context::samples::{at, board};
    use crate::state::directory::Announcement;
    use crate::state::table::Table;
    use crate::state::table::samples::row;
    use crate::wire::Message;

    fn handle(node: &mut Node, ms: u64, input: Input) -> Vec<Effect> {
        let mut out = Effects::default();
        node.handle_input(at(ms), input, &mut out);
        out.drain().collect()
    }

    fn answer(effects: &[Effect]) -> Option<&StatesView> {
        effects.iter().find_map(|effect| match effect {
            Effect::Reply { reply: Reply::States(view), .. } => Some(view),
            _ => None,
        })
    }

    #[test]
    fn the_states_of_all_boards_are_listed_and_a_silent_board_is_named() {
        let (mut node, voter) = node();
        let [active, standby] = [2, 3].map(|number| board(number, |_| ()));
        for party in [&active, &standby] {
            connect(&mut node, party, 10);
            receive(&mut node, 11, party.id(), party.hello(false).into());
        }
        let mut table =
            Table { rows: vec![row("kv", active.id(), Some(standby.id()))], ..Table::default() };
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master: voter.id(), table }));
        let id = |seq| CheckpointId { epoch: Epoch(3), seq };
        let instance = Instance { service: Text::capped("kv"), ordinal: 0 };
        node.holdings.put(&instance, id(4));
        let asks = |node: &mut Node, ms| {
            let command = Command::States(instance.service.clone());
            let effects = handle(node, ms, Input::Command { op: OpId(ms), command });
            let asked = effects.iter().filter_map(|effect| match effect {
                Effect::Send { to, message: Message::AskStates(ask) } => Some((*to, ask.question)),
                _ => None,
            });
            asked.collect::<BTreeMap<_, _>>()
        };
        let response = |question, seq, pinned| {
            let states = List::capped([KeptState { id: id(seq), at: 1_000 + seq, pinned }]);
            Message::from(States { question, states })
        };

        let asked = asks(&mut node, 100);
        assert!(asked.contains_key(&voter.id()), "it may have been the standby once");
        let question = asked[&active.id()];
        assert!(
            answer(&receive(&mut node, 110, active.id(), response(question, 9, false))).is_none()
        );
        let effects = receive(&mut node, 120, standby.id(), response(question, 7, true));
        assert!(answer(&effects).is_none(), "another board may have states, too");
        let mut out = Effects::default();
        node.run_questions(at(600), &mut out);
        let effects: Vec<Effect> = out.drain().collect();
        let view = answer(&effects).expect("both boards of the service have answered");
        let seen: Vec<_> = view.states.iter().map(|s| (&*s.state, &*s.role, s.at)).collect();
        let expected = [
            ("3.9", "active", Some(1_009)),
            ("3.7", "standby", Some(1_007)),
            ("3.4", "other", None),
        ];
        assert_eq!(seen, expected);
        assert!(view.silent.is_empty() && view.states[1].pinned);

        let question = asks(&mut node, 700)[&active.id()];
        receive(&mut node, 710, active.id(), response(question, 9, false));
        let mut out = Effects::default();
        node.run_questions(at(2_699), &mut out);
        assert!(answer(out.as_slice()).is_none());
        node.run_questions(at(2_700), &mut out);
        let effects: Vec<Effect> = out.drain().collect();
        assert_eq!(answer(&effects).unwrap().silent, [node.name_of(&standby.id())]);
        // A late answer to a closed question is ignored.
        assert!(
            answer(&receive(&mut node, 2_800, standby.id(), response(question, 7, true))).is_none()
        );
    }
}
