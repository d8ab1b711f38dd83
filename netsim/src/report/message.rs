//! The messages of a run's last seconds, each with a short text and its arrival.
//!
//! A message is recognised by its frame and its direction. Messages on one connection arrive in order. So if
//! a message has arrived, all earlier ones that have not arrived are lost. Messages that were in transit
//! when the connection ended are lost too.

use std::collections::{BTreeMap, VecDeque};

use hedgerow_core::wire::Message;
use hedgerow_core::wire::copies::{Offer, Stored};
use hedgerow_core::wire::failover::Claimed;

use crate::queue::BoardIndex;
use crate::time::{Nanos, SECOND};
use crate::timeline::Words;

/// How long messages are kept.
const RETENTION: Nanos = 40 * SECOND;
/// The most messages that are kept.
const MESSAGES_MAX: usize = 30_000;

/// A message that was sent.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) from: BoardIndex,
    pub(super) to: BoardIndex,
    pub(super) sent: Nanos,
    /// The time when the other node got it, if it did.
    pub(super) arrived: Option<Nanos>,
    pub(super) text: String,
    pub(super) is_probe: bool,
}

/// The sender and the receiver.
type Direction = (BoardIndex, BoardIndex);

/// The last messages of a run.
#[derive(Default, Debug)]
pub(super) struct Messages {
    kept: VecDeque<Sent>,
    /// The number of dropped messages, which is also the number of the first one that is kept.
    dropped: usize,
    /// The messages that may still arrive, in the order in which they were sent, with their digests.
    in_progress: BTreeMap<Direction, VecDeque<(usize, [u8; 8])>>,
}

impl Messages {
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Sent> {
        self.kept.iter()
    }

    /// The message with this number, if it is kept.
    pub(super) fn get(&self, number: usize) -> Option<&Sent> {
        self.kept.get(number)
    }

    pub(super) fn sent(
        &mut self,
        at: Nanos,
        direction: Direction,
        names: &Words,
        message: &Message,
        frame: &[u8],
    ) {
        let old = |sent: &Sent| sent.sent + RETENTION < at;
        while self.kept.len() >= MESSAGES_MAX || self.kept.front().is_some_and(old) {
            self.drop_first();
        }
        let number = self.dropped + self.kept.len();
        self.in_progress.entry(direction).or_default().push_back((number, digest(frame)));
        let (from, to) = direction;
        let is_probe = matches!(message, Message::Probe(_) | Message::ProbeAck(_));
        let text = text(names, message);
        self.kept.push_back(Sent { from, to, sent: at, arrived: None, text, is_probe });
    }

    pub(super) fn received(&mut self, at: Nanos, direction: Direction, frame: &[u8]) {
        let Some(in_progress) = self.in_progress.get_mut(&direction) else { return };
        let wanted = digest(frame);
        let Some(place) = in_progress.iter().position(|(_, digest)| *digest == wanted) else {
            return;
        };
        let (number, _) = in_progress[place];
        in_progress.drain(..=place);
        let kept = number.checked_sub(self.dropped);
        if let Some(sent) = kept.and_then(|place| self.kept.get_mut(place)) {
            sent.arrived = Some(at);
        }
    }

    /// `to` has no connection to `from` any more, so the messages between them are lost.
    pub(super) fn cut(&mut self, from: BoardIndex, to: BoardIndex) {
        self.in_progress.remove(&(from, to));
    }

    /// The board has a new process. Messages to the previous process never arrive.
    pub(super) fn on_boot(&mut self, board: BoardIndex) {
        self.in_progress.retain(|(_, to), _| *to != board);
    }

    fn drop_first(&mut self) {
        let Some(first) = self.kept.pop_front() else { return };
        self.dropped += 1;
        if let Some(in_progress) = self.in_progress.get_mut(&(first.from, first.to)) {
            in_progress.retain(|(number, _)| *number >= self.dropped);
        }
    }
}

fn digest(frame: &[u8]) -> [u8; 8] {
    let mut digest = [0; 8];
    digest.copy_from_slice(&blake3::hash(frame).as_bytes()[..8]);
    digest
}

/// The name of a message with its important values.
fn text(names: &Words, message: &Message) -> String {
    let yes = |granted: bool| if granted { "yes" } else { "no" };
    let details = match message {
        Message::PreVote(vote) => format!("(would you vote for me?) term {}", vote.term.0),
        Message::PreVoteOk(ok) => format!("{}, term {}", yes(ok.granted), ok.term.0),
        Message::Vote(vote) => format!("(vote for me) term {}", vote.term.0),
        Message::VoteOk(ok) => format!("{}, term {}", yes(ok.granted), ok.term.0),
        Message::App(app) => {
            let table = app.table.as_ref().map(|table| {
                let version = table.version;
                format!(", table {}/{}", version.term.0, version.number)
            });
            let table = table.unwrap_or_default();
            format!("(heartbeat) term {}, {} ms{table}", app.term.0, app.lease_ms)
        }
        Message::AppOk(ok) => {
            let (term, number) = (ok.durable.term.0, ok.durable.number);
            let lease = if ok.sent == 0 { ", no lease" } else { ", confirms a lease" };
            format!("term {}, has table {term}/{number}{lease}", ok.term.0)
        }
        Message::Renew(renew) => format!("{} epoch {}", renew.instance, renew.epoch.0),
        Message::Grant(grant) => {
            format!("{} epoch {}, {} ms", grant.instance, grant.epoch.0, grant.lease_ms)
        }
        Message::Claim(claim) => {
            let what = match claim.claim {
                Claimed::Release { to, .. } => format!("release to {}", names.who(&to)),
                Claimed::Take { from } => format!("take, from {}/{}", from.epoch.0, from.seq),
                Claimed::Begins(id) => format!("would begin with {}/{}", id.epoch.0, id.seq),
                other => format!("{other:?}"),
            };
            format!("{} epoch {}: {what}", claim.instance, claim.epoch.0)
        }
        Message::Offer(Offer { instance, id }) | Message::Stored(Stored { instance, id }) => {
            format!("{instance} state {}/{}", id.epoch.0, id.seq)
        }
        Message::Ask(ask) => format!("is {} alive?", names.who(&ask.subject)),
        Message::Answer(answer) => format!("about {}", names.who(&answer.subject)),
        _ => return message.name().to_owned(),
    };
    format!("{} {details}", message.name())
}

#[cfg(test)]
mod tests {
    use hedgerow_core::wire::gossip::Probe;

    use super::*;

    fn send(messages: &mut Messages, at: Nanos) {
        let message = Message::from(Probe { seq: 1, view: 2 });
        messages.sent(at, (0, 1), &Words::default(), &message, b"the same bytes");
    }

    fn arrivals(messages: &Messages) -> Vec<Option<Nanos>> {
        messages.iter().map(|sent| sent.arrived).collect()
    }

    /// A board sends the same message again after it has connected again. The lost message must not be shown
    /// as a very late one.
    #[test]
    fn a_message_that_was_lost_with_its_connection_never_arrives() {
        let mut messages = Messages::default();
        send(&mut messages, 1);
        messages.cut(0, 1);
        send(&mut messages, 20);
        messages.received(25, (0, 1), b"the same bytes");
        assert_eq!(arrivals(&messages), [None, Some(25)]);

        let mut messages = Messages::default();
        send(&mut messages, 1);
        messages.on_boot(1);
        send(&mut messages, 20);
        messages.received(25, (0, 1), b"the same bytes");
        assert_eq!(arrivals(&messages), [None, Some(25)]);
    }
}
