//! The outbox batches the gossip updates (facts) for each link for a moment, so that one message contains many facts.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use crate::base::bounded::List;
use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::state::voters::SignedTable;
use crate::wire::gossip::{FACTS_MAX, Fact, Facts};

/// Facts that wait for one link. If there are more, the oldest ones are dropped, and the digest repairs that.
pub const QUEUE_MAX: usize = 2048;
/// The shortest time between two messages to one link, for urgent facts too. Otherwise each fact would cost a message.
const URGENT_PAUSE: Duration = Duration::from_millis(10);
/// The most large facts in one message. A `Joined` takes up to 12 KiB, and the message must fit a frame.
const LARGE_MAX: usize = 8;
/// A placement table with more rows than this is large. Only the newest large table is sent over a link, and only after
/// a pause of [`PAUSE_PER_ROW`] for each further row. Otherwise a burst of changes would send each board the whole
/// table hundreds of times.
const SMALL_ROWS_MAX: usize = 64;
const PAUSE_PER_ROW: Duration = Duration::from_millis(1);

/// The facts that wait to be sent.
#[derive(Default, Debug)]
pub struct Outbox {
    links: BTreeMap<NodeId, Queue>,
}

#[derive(Debug)]
struct Queue {
    facts: VecDeque<Fact>,
    flush_at: Time,
    /// No message leaves before this time, however urgent it is.
    free_at: Time,
    /// The large table that waits, and when the next one may leave.
    table: Option<Box<SignedTable>>,
    table_at: Time,
}

impl Queue {
    fn add(&mut self, fact: Fact, now: Time) {
        self.flush_at = if is_urgent(&fact) { self.free_at } else { self.flush_at }.max(now);
        if self.facts.len() == QUEUE_MAX {
            self.facts.pop_front();
        }
        self.facts.push_back(fact);
    }

    /// Lets the large table that waits leave with the other facts.
    fn release_table(&mut self, now: Time) {
        if let Some(signed_table) = self.table.take() {
            let further = signed_table.announcement.table.rows.len() - SMALL_ROWS_MAX;
            self.table_at = now + PAUSE_PER_ROW * u32::try_from(further).unwrap_or(u32::MAX);
            self.add(Fact::Table(signed_table), now);
        }
    }
}

/// Whether other boards wait for this fact: which board runs a service, and where the service can be reached. In a
/// planned move both facts follow directly after other updates.
fn is_urgent(fact: &Fact) -> bool {
    matches!(fact, Fact::Table(_) | Fact::Serving(_))
}

impl Outbox {
    /// Adds a fact for one link. It leaves at once if the link was quiet or the fact is urgent. Otherwise it
    /// leaves with others, `coalesce` after the last message.
    pub fn push(&mut self, to: NodeId, fact: Fact, now: Time) {
        let new = || Queue {
            facts: VecDeque::new(),
            flush_at: now,
            free_at: now,
            table: None,
            table_at: now,
        };
        let queue = self.links.entry(to).or_insert_with(new);
        match fact {
            Fact::Table(signed_table)
                if signed_table.announcement.table.rows.len() > SMALL_ROWS_MAX =>
            {
                let electorate =
                    |signed_table: &SignedTable| signed_table.announcement.table.electorate();
                // A board learns of the next voters from the table that the present ones have signed.
                if queue
                    .table
                    .as_ref()
                    .is_some_and(|old| electorate(old) != electorate(&signed_table))
                {
                    queue.release_table(now);
                }
                queue.table = Some(signed_table);
            }
            fact => queue.add(fact, now),
        }
    }

    /// Forgets a link and the facts that wait for it.
    pub fn drop_link(&mut self, link: &NodeId) {
        self.links.remove(link);
    }

    /// The messages that are due.
    pub fn flush(&mut self, now: Time, coalesce: Duration) -> Vec<(NodeId, Facts)> {
        let mut messages = Vec::new();
        for (link, queue) in &mut self.links {
            if now >= queue.table_at {
                queue.release_table(now);
            }
            if queue.facts.is_empty() || now < queue.flush_at {
                continue;
            }
            let mut large = 0;
            let mut facts = List::<Fact, FACTS_MAX>::new();
            while let Some(fact) = queue.facts.pop_front() {
                // One table takes up to 128 KiB, so no large fact follows it in the same message.
                large += match &fact {
                    Fact::Table(_) | Fact::Chosen(_) | Fact::Recovered(_) | Fact::Forgotten(_) => {
                        LARGE_MAX
                    }
                    Fact::Serving(signed) if signed.is_large() => LARGE_MAX,
                    Fact::Joined(_) => 1,
                    _ => 0,
                };
                let fits = large <= LARGE_MAX;
                match if fits { facts.push(fact) } else { Err(fact) } {
                    Ok(()) => {}
                    Err(fact) => {
                        queue.facts.push_front(fact);
                        break;
                    }
                }
            }
            queue.free_at = now + URGENT_PAUSE;
            let urgent = queue.facts.iter().any(is_urgent);
            queue.flush_at = if urgent { queue.free_at } else { now + coalesce };
            messages.push((*link, Facts { facts }));
        }
        self.links
            .retain(|_, queue| !queue.facts.is_empty() || now < queue.flush_at.max(queue.table_at));
        messages
    }

    /// The time when [`Outbox::flush`] next has something to send.
    pub fn due(&self) -> Option<Time> {
        let facts = self.links.values().filter(|queue| !queue.facts.is_empty()).map(|q| q.flush_at);
        facts
            .chain(self.links.values().filter(|queue| queue.table.is_some()).map(|q| q.table_at))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Incarnation, PublicKey};
    use crate::parts::call_context::samples::at;
    use crate::state::directory::Announcement;

    const COALESCE: Duration = Duration::from_millis(100);
    const LINK: NodeId = PublicKey([1; 32]);

    #[test]
    fn a_link_carries_only_the_newest_large_table_and_only_after_a_pause() {
        let table = |number| {
            let rows =
                vec![crate::state::table::samples::row("kv", LINK, None); SMALL_ROWS_MAX + 500];
            let mut table = crate::state::table::Table { rows, ..Default::default() };
            table.version.number = number;
            Fact::Table(Box::new(Announcement { master: LINK, table }.into()))
        };
        let sent = |number| vec![(LINK, Facts { facts: List::capped([table(number)]) })];
        let mut outbox = Outbox::default();
        outbox.push(LINK, table(1), at(0));
        assert_eq!(outbox.flush(at(0), COALESCE), sent(1));
        outbox.push(LINK, table(2), at(20));
        outbox.push(LINK, table(3), at(40));
        assert_eq!((outbox.flush(at(499), COALESCE), outbox.due()), (Vec::new(), Some(at(500))));
        assert_eq!(outbox.flush(at(500), COALESCE), sent(3));
    }

    #[test]
    fn urgent_gossip_waits_only_for_a_short_pause() {
        let down_fact = || Fact::Down { subject: LINK, incarnation: Incarnation(1) };
        let table_fact = || {
            let table = Default::default();
            Fact::Table(Box::new(Announcement { master: LINK, table }.into()))
        };
        for (fact, due) in [(down_fact(), 100), (table_fact(), 10)] {
            let mut outbox = Outbox::default();
            outbox.push(LINK, down_fact(), at(0));
            assert_eq!(outbox.flush(at(0), COALESCE).len(), 1, "the link was quiet");
            outbox.push(LINK, fact, at(1));
            assert_eq!(outbox.due(), Some(at(due)));
            assert_eq!(outbox.flush(at(due - 1), COALESCE).len(), 0);
            assert_eq!(outbox.flush(at(due), COALESCE).len(), 1);
        }
    }

    #[test]
    fn a_lost_link_drops_its_facts_and_a_full_queue_drops_the_oldest() {
        let down_fact = |n| Fact::Down { subject: LINK, incarnation: Incarnation(n) };
        let mut outbox = Outbox::default();
        outbox.push(LINK, down_fact(0), at(0));
        outbox.drop_link(&LINK);
        assert_eq!((outbox.flush(at(0), COALESCE).len(), outbox.due()), (0, None));
        for n in 0..=QUEUE_MAX as u64 {
            outbox.push(LINK, down_fact(n), at(0));
        }
        let messages = outbox.flush(at(0), COALESCE);
        assert_eq!(messages[0].1.facts[0], down_fact(1));
        assert_eq!(messages[0].1.facts.len(), FACTS_MAX);
        assert_eq!(outbox.due(), Some(at(100)), "the rest follows");
    }

    #[test]
    fn a_message_holds_eight_large_facts_or_one_table() {
        let mut test_board = crate::parts::call_context::samples::TestBoard::new();
        let node = test_board.peer(1);
        let joined = test_board.members.get(&node).expect("a member").joined();
        let joined = || Fact::Joined(Box::new(joined.clone()));
        let table_fact = || {
            let table = Default::default();
            Fact::Table(Box::new(Announcement { master: LINK, table }.into()))
        };
        let sizes = |facts: Vec<Fact>| {
            let mut outbox = Outbox::default();
            facts.into_iter().for_each(|fact| outbox.push(LINK, fact, at(0)));
            let mut sizes = Vec::new();
            for ms in (0..1_000).step_by(100) {
                let messages = outbox.flush(at(ms), COALESCE);
                sizes.extend(messages.iter().map(|(_, facts)| facts.facts.len()));
            }
            sizes
        };
        assert_eq!(sizes((0..20).map(|_| joined()).collect()), [8, 8, 4]);
        let down_fact = || Fact::Down { subject: LINK, incarnation: Incarnation(1) };
        assert_eq!(sizes(vec![down_fact(), table_fact(), joined(), down_fact()]), [2, 2]);
        assert_eq!(sizes(vec![table_fact(), table_fact()]), [1, 1]);
    }

    #[test]
    fn a_quiet_link_is_forgotten() {
        let mut outbox = Outbox::default();
        outbox.push(LINK, Fact::Down { subject: LINK, incarnation: Incarnation(1) }, at(0));
        outbox.flush(at(0), COALESCE);
        outbox.flush(at(99), COALESCE);
        assert_eq!(outbox.links.len(), 1, "the next fact would wait");
        outbox.flush(at(100), COALESCE);
        assert_eq!(outbox.links.len(), 0);
    }
}
