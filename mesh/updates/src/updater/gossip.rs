//! Gossips metadata and signed statements (notes). A board sends its neighbours a summary, and a neighbour requests
//! what it lacks.
//!
//! A mesh that has no repository and no notes sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::{Error, Updater};
use crate::message::{Head, Versions};
use crate::notes::{ClusterReport, NOTE_BYTES_MAX, NOTES_MAX};
use crate::{Author, Id, Statement, decode_files, disk};

const FILE: &str = "notes";
/// At this interval, one neighbour in turn gets the summary again, because messages may be lost.
const REPEAT_MS: u64 = 3_000;
/// The shortest time between two summaries for one neighbour.
const ANNOUNCE_MS: u64 = 200;
/// The time that a neighbour gets to send metadata, before the next one is asked too.
const ASK_MS: u64 = 500;
/// The longest time until the results of other boards are on the disk.
const SAVE_MS: u64 = 5_000;
/// The same limit for all notes on a gateway. Other clusters must not be able to keep the disk busy.
const GATEWAY_SAVE_MS: u64 = 60_000;
/// The maximum number of bytes of notes in one message.
const NOTES_BYTES_MAX: usize = 1 << 20;
const FORMER_OPERATOR: &str = "this board refuses an order of an operator who is expired or revoked: \
                               a present operator must repeat `update push`, `update pause`, `run` or `stop`";

type Summary = (Versions, u64);

#[derive(Default, Debug)]
pub(super) struct Gossip {
    announced: BTreeMap<Id, Summary>,
    /// The neighbours that have announced different metadata.
    ahead: BTreeMap<Id, Versions>,
    /// The neighbours whose metadata is awaited.
    asked: BTreeSet<Id>,
    last_asked: Id,
    last_repeated: Id,
    ask_ms: u64,
    announce_ms: u64,
    repeat_ms: u64,
    save_ms: u64,
    saved: u64,
    /// Whether this board has compared its notes with a neighbour since its start.
    pub(super) has_compared: bool,
}

impl Updater {
    /// Accepts the signed note of an operator, and stores it durably.
    ///
    /// # Errors
    /// The note is refused, or cannot be stored.
    pub fn order(&mut self, signed: &[u8]) -> Result<(), Error> {
        match self.notes.knows(signed) || self.accept_note(signed) {
            true => Ok(self.save_notes()?),
            false => Err(Error::Note),
        }
    }

    /// Sends this text to all members, as a replacement for the last report. An unchanged text is not sent again.
    pub fn post_cluster_report(&mut self, text: &str) {
        // If this board has lost a report with a higher number, gossip brings that report back, and the next call
        // replaces it.
        if let Some(number) = self.notes.next_cluster_report(self.me, text) {
            let body = serde_json::json!(ClusterReport { number, cluster_report: text.to_owned() });
            self.accept_note(&self.notary.seal(body.to_string().as_bytes()));
        }
    }

    /// The old name of [`Self::post_cluster_report`], kept for compatibility.
    #[doc(hidden)]
    pub fn post_bulletin(&mut self, text: &str) {
        self.post_cluster_report(text)
    }

    pub(super) fn gossip(&mut self) {
        let (now_ms, summary) = (self.now.ms, self.summary());
        let Self { gossip, fleet, .. } = self;
        gossip.announced.retain(|peer, _| fleet.links.contains_key(peer));
        if now_ms >= gossip.repeat_ms {
            gossip.repeat_ms = now_ms + REPEAT_MS;
            pop_next(&mut gossip.announced, &mut gossip.last_repeated);
        }
        let is_due = |peer: &Id| gossip.announced.get(peer).copied().unwrap_or_default() != summary;
        let due: Vec<Id> = fleet.links.keys().copied().filter(is_due).collect();
        if !due.is_empty() {
            if now_ms >= gossip.announce_ms {
                gossip.announce_ms = now_ms + ANNOUNCE_MS;
                due.into_iter().for_each(|peer| self.send_summary(peer, true));
            }
            self.tick_soon();
        }
        self.ask_for_metadata();
    }

    pub(super) fn on_summary(&mut self, from: Id, theirs: Summary, asks: bool) {
        let mine = self.summary();
        if asks && theirs != mine {
            self.send_summary(from, false);
        }
        if theirs.1 == mine.1 {
            self.gossip.has_compared = true;
        } else {
            let known: Vec<u8> =
                self.notes.digests().iter().flat_map(|it| it.to_le_bytes()).collect();
            self.send(from, Head::WantNotes, &known);
        }
        self.gossip.ahead.insert(from, theirs.0);
        self.ask_for_metadata();
    }

    pub(super) fn on_metadata(&mut self, from: Id, body: &[u8]) {
        // Only requested metadata is accepted, because signature checks are expensive. Old files cause no ban: a newer
        // answer from another board may have arrived first.
        if self.gossip.asked.remove(&from)
            && let Err(error) = self.accept(&decode_files(body))
        {
            self.warn(format!("from {}: {error}", self.name_of(from)));
        }
    }

    pub(super) fn on_want_notes(&mut self, from: Id, body: &[u8]) {
        let known = body.as_chunks().0.iter().take(2 * NOTES_MAX);
        let known: BTreeSet<u64> = known.map(|it| u64::from_le_bytes(*it)).collect();
        let mut bytes = 0;
        let missing =
            self.notes.signed().filter(|(digest, _)| !known.contains(digest)).map(|it| it.1);
        let body = disk::join(missing.take_while(|signed| {
            bytes += signed.len();
            bytes <= NOTES_BYTES_MAX
        }));
        self.send(from, Head::Notes, &body);
    }

    pub(super) fn on_notes(&mut self, body: &[u8]) -> io::Result<()> {
        for signed in disk::split(body).take(2 * NOTES_MAX) {
            self.accept_note(signed);
        }
        self.gossip.has_compared = true;
        self.save_notes()
    }

    /// Verifies and stores a note. Returns whether the note is new and accepted.
    pub(super) fn accept_note(&mut self, signed: &[u8]) -> bool {
        if signed.len() > NOTE_BYTES_MAX || self.notes.knows(signed) {
            return false;
        }
        let Some((author, body)) = self.notary.open(signed) else { return false };
        if author == Author::FormerOperator {
            self.warn(FORMER_OPERATOR.to_owned());
        }
        let is_non_member =
            matches!(author, Author::Board(board) if !self.fleet.members.contains_key(&board));
        if is_non_member || !self.notes.put(author, &body, signed) {
            return false;
        }
        if author == Author::Operator {
            if !self.notes.is_gateway || self.metadata.versions().root == 0 {
                self.gossip.save_ms = 0;
            }
            self.apply_anchor();
        }
        self.tick_soon();
        true
    }

    pub(super) fn load_notes(&mut self) -> io::Result<()> {
        for signed in disk::split(&disk::read(&*self.disk, FILE)?.unwrap_or_default()) {
            if let Some((author, body)) = self.notary.open(signed) {
                let author =
                    if author == Author::FormerOperator { Author::Operator } else { author };
                self.notes.put(author, &body, signed);
            }
        }
        self.gossip.saved = self.notes.hash();
        self.apply_anchor();
        Ok(())
    }

    pub(super) fn save_notes(&mut self) -> io::Result<()> {
        if self.gossip.saved != self.notes.hash() && self.now.ms >= self.gossip.save_ms {
            disk::replace(&*self.disk, FILE, &disk::join(self.notes.signed().map(|it| it.1)))?;
            let delay = if self.notes.is_gateway { GATEWAY_SAVE_MS } else { SAVE_MS };
            (self.gossip.saved, self.gossip.save_ms) = (self.notes.hash(), self.now.ms + delay);
        }
        Ok(())
    }

    fn apply_anchor(&mut self) {
        let first = self.notes.of_operators().next().map(|it| &it.says);
        if let Some(Statement::Anchor(root)) = first
            && let Err(error) = self.metadata.anchor(root.as_bytes())
        {
            self.warn(format!("the operator's root: {error}"));
        }
    }

    fn ask_for_metadata(&mut self) {
        let (mine, gossip) = (self.metadata.versions(), &mut self.gossip);
        gossip.ahead.retain(|_, theirs| *theirs != mine && theirs.signed() >= mine.signed());
        if gossip.ahead.is_empty() || mine.root == 0 {
            return;
        }
        // Round robin, so that a neighbour that falsely claims newer metadata cannot keep the others from being asked.
        if self.now.ms >= gossip.ask_ms
            && let Some(peer) = pop_next(&mut gossip.ahead, &mut gossip.last_asked)
        {
            gossip.ask_ms = self.now.ms + ASK_MS;
            self.gossip.asked.insert(peer);
            self.send(peer, Head::WantMetadata { versions: mine }, &[]);
        }
        self.tick_soon();
    }

    fn send_summary(&mut self, peer: Id, asks: bool) {
        let (versions, notes) = self.summary();
        self.gossip.announced.insert(peer, (versions, notes));
        self.send(peer, Head::Summary { versions, notes, asks }, &[]);
    }

    fn summary(&self) -> Summary {
        (self.metadata.versions(), self.notes.hash())
    }
}

/// Round robin: removes and returns the peer after `last`, and updates `last`.
fn pop_next<T>(peers: &mut BTreeMap<Id, T>, last: &mut Id) -> Option<Id> {
    *last = *peers.keys().find(|peer| **peer > *last).or(peers.keys().next())?;
    peers.remove(last).map(|_| *last)
}
