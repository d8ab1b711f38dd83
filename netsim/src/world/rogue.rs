//! Processes that send what no correct process sends: nonsense, incomplete messages, repeated or old
//! messages, false incarnations, and services that they do not run.
//!
//! The sender is a member with an authenticated connection. So the only requirement is that no other board
//! comes to harm: no panic, no broken promise, and a sender of nonsense may come back. Voters are trusted not
//! to lie about authority (they crash, they are not Byzantine); other members are not. All invariants also
//! apply to the sender, because its own node is correct and does not know what was sent in its name.

use hedgerow_core::base::bounded::{Blob, List, Text};
use hedgerow_core::base::id::{Epoch, Incarnation};
use hedgerow_core::base::signed::Signed;
use hedgerow_core::service::order::{Action, Endpoint, Serving};
use hedgerow_core::state::directory::Announcement;
use hedgerow_core::state::table::Row;
use hedgerow_core::state::voters::SignedTable;
use hedgerow_core::trust::record::NodeRecord;
use hedgerow_core::wire;
use hedgerow_core::wire::authority::App;
use hedgerow_core::wire::failover::Pass;
use hedgerow_core::wire::gossip::{FACTS_MAX, Fact, Facts, News};
use hedgerow_core::wire::{FRAME_BYTES_MAX, Message};

use super::World;
use super::task::Task;
use crate::board::Board;
use crate::faults::Fault;
use crate::net::Load;
use crate::queue::{BoardIndex, ConnIndex};
use crate::seed::{Purpose, Stream};
use crate::time::{MILLI, Nanos, SECOND};

/// The longest nonsense message, bytes.
const GARBAGE_MAX: u64 = 2000;
/// A count of 2⁶⁴ − 1, as bincode writes it.
const ENDLESS: [u8; 9] = [253, 255, 255, 255, 255, 255, 255, 255, 255];
/// Kinds of message and fields from this number on are unknown to this version.
pub(super) const LATER_KIND: u16 = 40_000;
/// Number of unknown messages that are sent.
const LATER_KINDS: u16 = 5;
/// The interval between two waves of a flood.
const FLOOD_EVERY: Nanos = 20 * MILLI;
/// A flood pauses while more messages than this wait to be read. Real queues are limited too, and drop the rest. So the
/// end of a cut or a pause does not deliver the whole flood at once.
const FLOOD_WAITS_MAX: usize = 256;
/// The distance to a false incarnation: half of the step that a board accepts for itself.
const FAR_INCARNATION: u64 = 1 << 31;

impl World {
    /// Sends the messages of the fault. Returns true if they were sent.
    pub(super) fn send_bad_messages(&mut self, number: u32, fault: &Fault) -> bool {
        match fault {
            Fault::Garbage { node, to } => {
                let mut rng = Stream::new(self.plan.seed, Purpose::Garbage, u64::from(number), 0);
                let length = rng.between(1, GARBAGE_MAX) as usize;
                let mut frame: Vec<u8> = (0..length).map(|_| rng.bits() as u8).collect();
                if rng.percent(70)
                    && let Some(last) = self.net.recent(*node, *to).last()
                {
                    // The message begins like one of a known kind.
                    let head = last.len().min(2).min(frame.len());
                    frame[..head].copy_from_slice(&last[..head]);
                }
                self.send_raw(*node, *to, vec![frame])
            }
            Fault::Oversize { node, to } => {
                let mut rng = Stream::new(self.plan.seed, Purpose::Garbage, u64::from(number), 3);
                let facts = Message::from(Facts { facts: List::default() });
                let mut frame = facts.kind().to_le_bytes().to_vec();
                match rng.percent(50) {
                    true => frame.resize(2 * FRAME_BYTES_MAX, 0),
                    false => frame.extend(ENDLESS),
                }
                self.send_raw(*node, *to, vec![frame])
            }
            Fault::Truncated { node, to } => {
                let mut rng = Stream::new(self.plan.seed, Purpose::Garbage, u64::from(number), 1);
                let mut frames = self.net.recent(*node, *to);
                let Some(mut last) = frames.pop().filter(|frame| frame.len() > 2) else {
                    return false;
                };
                last.truncate(rng.between(1, last.len() as u64 - 1) as usize);
                self.send_raw(*node, *to, vec![last])
            }
            Fault::Replay { node, to } => self.send_raw(*node, *to, self.net.recent(*node, *to)),
            Fault::StaleTerm { node, to } => self.send_raw(*node, *to, self.net.old(*node, *to)),
            Fault::RepeatedOrder { node, to } => {
                let frame = self.repeated_order();
                frame.is_some() && self.send_raw(*node, *to, frame.into_iter().collect())
            }
            Fault::FalseIncarnation { node, to } => {
                self.send_raw(*node, *to, self.false_incarnations(*node, *to))
            }
            Fault::FalseServing { node, to } => {
                self.send_raw(*node, *to, self.false_servings(*node))
            }
            Fault::FalseTable { node, to } => self.send_raw(*node, *to, self.false_tables(*node)),
            Fault::VersionSkew { node, to } => {
                let mut rng = Stream::new(self.plan.seed, Purpose::Garbage, u64::from(number), 2);
                let mut frames = self.later_versions_record(*node, *to);
                frames.extend((0..LATER_KINDS).map(|nth| {
                    let body = (0..rng.between(0, GARBAGE_MAX)).map(|_| rng.bits() as u8);
                    (LATER_KIND + nth)
                        .to_le_bytes()
                        .into_iter()
                        .chain(body.collect::<Vec<_>>())
                        .collect()
                }));
                self.send_raw(*node, *to, frames)
            }
            Fault::Flood { .. } => {
                self.later(self.now, Task::Flood(number, 0));
                false
            }
            _ => false,
        }
    }

    /// Sends the next wave of a flood.
    pub(super) fn flood(&mut self, number: u32, sent_count: u64) {
        let Fault::Flood { node, to, per_second } = self.plan.schedule[number as usize].fault
        else {
            return;
        };
        if !self.active.contains(&number) {
            return;
        }
        let full = self.connection(node, to).is_none_or(|(conn, end)| {
            self.net.waiting(conn, end) + self.boards[usize::from(to)].inbox.len() > FLOOD_WAITS_MAX
        });
        let frames = if full { Vec::new() } else { self.net.recent(node, to) };
        let due = (per_second * FLOOD_EVERY).div_ceil(SECOND);
        let wave = (sent_count..sent_count + due)
            .filter_map(|nth| frames.get(nth as usize % frames.len().max(1)));
        let wave: Vec<Vec<u8>> = wave.cloned().collect();
        if !wave.is_empty() && !self.net.paused[usize::from(node)] && self.send_raw(node, to, wave)
        {
            self.effective.insert(number);
        }
        self.later(self.now + FLOOD_EVERY, Task::Flood(number, sent_count + due));
    }

    /// The operator's last order, as a master would pass it on for the present epoch of the service.
    fn repeated_order(&self) -> Option<Vec<u8>> {
        let order = self.last_order.clone()?;
        let service = match order.order.peek().ok()?.action {
            Action::Move(service) | Action::Checkpoint(service) => service,
            Action::Restore { service, .. } | Action::Recover { service, .. } => service,
            _ => return None,
        };
        let epoch = self.newest_table()?.row(&self.plan.instance(&service))?.epoch;
        wire::encode(&Pass { seq: 1, order, epoch }.into()).ok()
    }

    /// Messages that report every board as unreachable, in a much higher incarnation or in the highest possible one.
    /// They also claim an incarnation for the sender which it never had. The sender's node receives that claim sooner
    /// or later, and must take a higher incarnation.
    fn false_incarnations(&self, node: BoardIndex, to: BoardIndex) -> Vec<Vec<u8>> {
        let state = &self.boards[usize::from(node)];
        let me = state.id;
        let others = self.boards.iter().filter(|board| board.id != me).map(|board| board.id);
        let mut facts: Vec<Fact> = others
            .flat_map(|subject| {
                let alert =
                    |number| Fact::Alert { subject, incarnation: Incarnation(number), by: me };
                let down = Fact::Down { subject, incarnation: Incarnation(u64::MAX) };
                [alert(FAR_INCARNATION), alert(u64::MAX), down]
            })
            .collect();
        if let Some(mut record) = self.own_record(node, to) {
            record.incarnation = Incarnation(record.incarnation.0 + FAR_INCARNATION);
            facts.extend(
                Signed::seal(&record, &state.keypair).ok().map(|it| Fact::Alive(Box::new(it))),
            );
        }
        frames_of(&facts)
    }

    /// Messages that claim that this board runs every service.
    fn false_servings(&self, node: BoardIndex) -> Vec<Vec<u8>> {
        let Board { id, keypair, .. } = &self.boards[usize::from(node)];
        let rows = self.newest_table().map_or(&[][..], |table| &table.rows);
        let epochs = |row: &Row| [row.epoch, Epoch(u64::MAX)].map(|epoch| (row.clone(), epoch));
        let endpoint =
            Endpoint { name: Text::capped("http"), address: Text::capped("192.0.2.66:80") };
        let facts = rows.iter().flat_map(epochs).filter_map(|(row, epoch)| {
            let serving = Serving {
                instance: row.instance(),
                epoch,
                life: Incarnation(u64::MAX),
                stamp: u64::MAX,
                node: *id,
                runs: true,
                spec: row.spec,
                why: Text::default(),
                endpoints: List::capped([endpoint.clone()]),
                later: Default::default(),
            };
            Some(Fact::Serving(Box::new(Signed::seal(&serving, keypair).ok()?)))
        });
        let facts: Vec<Fact> = facts.collect();
        frames_of(&facts)
    }

    /// A newer placement table that makes this board the standby of every service: announced without signatures, with
    /// the signature of this board alone, and as the heartbeat of a new master.
    fn false_tables(&self, node: BoardIndex) -> Vec<Vec<u8>> {
        let Board { id, keypair, .. } = &self.boards[usize::from(node)];
        let Some(mut table) = self.newest_table().cloned() else { return Vec::new() };
        table.version.term.0 += 1;
        table.version.number += 1;
        for row in table.rows.iter_mut().filter(|row| row.active != *id) {
            row.standby = Some(*id);
            row.revision += 1;
        }
        let announcement = Announcement { master: *id, table: table.clone() };
        let mut signed = SignedTable { open: false, ..announcement.clone().into() };
        signed.by = List::capped([(*id, signed.what().sign(keypair))]);
        let false_facts = [Fact::Table(Box::new(signed)), Fact::Chosen(Box::new(announcement))];
        let false_facts =
            false_facts.map(|fact| News::from(Facts { facts: List::capped([fact]) }).into());
        let heartbeat = App {
            generation: table.version.generation,
            term: table.version.term,
            sent: 1,
            lease_ms: 1_000,
            committed: table.version,
            table: Some(Box::new(table)),
        };
        let messages = false_facts.into_iter().chain([Message::from(heartbeat)]);
        messages.filter_map(|message| wire::encode(&message).ok()).collect()
    }

    /// A new record of a board, with a field that this version does not know.
    fn later_versions_record(&self, node: BoardIndex, to: BoardIndex) -> Vec<Vec<u8>> {
        let Some(mut record) = self.own_record(node, to) else { return Vec::new() };
        record.incarnation = Incarnation(record.incarnation.0 + 1);
        record.extensions = List::capped([(LATER_KIND, Blob::default())]);
        let Ok(signed) = Signed::seal(&record, &self.boards[usize::from(node)].keypair) else {
            return Vec::new();
        };
        let facts = Facts { facts: List::capped([Fact::Alive(Box::new(signed))]) };
        wire::encode(&facts.into()).into_iter().collect()
    }

    /// The record that a board sent when it last met another one.
    fn own_record(&self, node: BoardIndex, to: BoardIndex) -> Option<NodeRecord> {
        match wire::decode(self.net.hello(node, to)?) {
            Ok(Message::Hello(hello)) => hello.record.peek().ok(),
            _ => None,
        }
    }

    fn send_raw(&mut self, from: BoardIndex, to: BoardIndex, frames: Vec<Vec<u8>>) -> bool {
        // A sleeping board sends nothing. If it claimed to be awake, the mesh would be right to power-cycle it.
        let connection = self.connection(from, to).filter(|_| !self.sleeps(from));
        let Some((conn, end)) = connection else { return false };
        let has_any = !frames.is_empty();
        for frame in frames {
            self.net.send(self.now, conn, end, Load::Frame(frame), &mut self.queue);
        }
        has_any
    }

    /// The connection that one board uses to talk to another.
    fn connection(&self, from: BoardIndex, to: BoardIndex) -> Option<(ConnIndex, u8)> {
        let other = self.boards[usize::from(to)].id;
        let peer = self.boards[usize::from(from)].peers.get(&other)?;
        peer.conns.first().copied().filter(|_| peer.admitted && !peer.leaving)
    }
}

/// The encoded gossip messages with these facts.
fn frames_of(facts: &[Fact]) -> Vec<Vec<u8>> {
    let messages = facts.chunks(FACTS_MAX).map(|some| Facts { facts: List::capped(some.to_vec()) });
    messages.filter_map(|facts| wire::encode(&facts.into()).ok()).collect()
}
