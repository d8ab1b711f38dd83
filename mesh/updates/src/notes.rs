//! Notes: signed statements that are gossiped to every board. For each subject, the note with the highest number wins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::federation::CLUSTER_REPORT_BYTES_MAX;
use crate::release::is_revoked;
use crate::{Id, Release};

/// The maximum number of notes from boards. The same limit applies to the notes from operators.
pub(crate) const NOTES_MAX: usize = 1024;
/// The largest signed note, bytes.
pub(crate) const NOTE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of bytes of all notes on a gateway, whose federation is not trusted.
const GATEWAY_BYTES_MAX: usize = 4 << 20;

/// Signs and verifies notes with the keys of the mesh.
pub trait Notary: Debug + Send {
    /// Signs as this board.
    fn seal(&self, body: &[u8]) -> Vec<u8>;

    /// The signer and the body. None: the signature is wrong, or the signer is not an operator.
    fn open(&self, signed: &[u8]) -> Option<(Author, Vec<u8>)>;
}

/// The signer of a note.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Author {
    /// The board with this id.
    Board(Id),
    /// An operator of the mesh.
    Operator,
    /// An operator who is revoked or expired. A board keeps the stored notes of that operator, and accepts no new
    /// notes.
    FormerOperator,
}

/// The body of a note, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Note {
    /// The sequence number, which is higher than in the replaced note.
    pub number: u64,
    /// The statement.
    pub says: Statement,
}

/// The content of a note. A board signs its results, and an operator signs everything else.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Statement {
    /// The state of each package on the board.
    Results(BTreeMap<String, Report>),
    /// The first root of the repository (the trust anchor). Only a board without a root accepts it.
    Anchor(String),
    /// No more boards may start to install this target in this round. No other note replaces a pause.
    Pause(String, u32),
    /// An order about the service of this name, which runs everywhere.
    Decree(String, EverywhereOrder),
}

/// `hedgerow run` or `stop` for a service that runs everywhere.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EverywhereOrder {
    /// The order overrides the releases up to this version.
    pub over: u64,
    /// The specification. None: the service does not run.
    pub service: Option<serde_json::Value>,
}

/// The state of one package on one board.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The version that the board has committed. 0: none.
    pub committed: u64,
    /// The version that `phase` is about.
    pub version: u64,
    /// The round of that version.
    pub round: u32,
    /// The board's progress with that version.
    pub phase: Phase,
    /// The reason of a failure, for users.
    pub why: String,
    /// Set if a full disk or expired metadata keeps the board from starting. The value is the version of the board's
    /// timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unable_at: Option<u64>,
}

impl Report {
    /// The board's progress with a release. `of_package` has the releases that fit the board.
    pub(crate) fn phase_of(&self, release: &Release, of_package: &[&Release]) -> Phase {
        let is_later = |version| version > release.version && !is_revoked(version, of_package);
        if (self.version, self.round) == (release.version, release.round) {
            self.phase
        } else if self.committed == release.version {
            Phase::Committed
        } else if is_later(self.committed)
            || is_later(self.version) && of_package.iter().any(|it| it.version == self.version)
        {
            // A board that has skipped this version reports nothing about this version.
            Phase::Skipped
        } else {
            Phase::Unknown
        }
    }
}

/// The progress of a release on one board.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The board is downloading the content.
    Fetching,
    /// The board has the content, and waits for its turn.
    Waiting,
    /// The board has begun the installation, and has not committed it.
    Installing,
    /// The board has committed this version.
    Committed,
    /// This version has failed on the board.
    Failed,
    /// The board does not install this kind of release, or has a later version.
    Skipped,
    /// The board has reported nothing.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Anchor,
    Pause(String, u32),
    EverywhereOrder(String),
    Board(Id),
    ClusterReport(Id),
}

/// The body of a cluster report, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClusterReport {
    pub(crate) number: u64,
    #[serde(rename = "bulletin")]
    pub(crate) cluster_report: String,
}

#[derive(Debug)]
enum Body {
    Note(Note),
    ClusterReport(Arc<str>),
}

#[derive(Debug)]
struct Entry {
    number: u64,
    body: Body,
    digest: u64,
    signed: Vec<u8>,
}

#[derive(Default, Debug)]
pub(crate) struct Notes {
    entries: BTreeMap<Subject, Entry>,
    digests: BTreeSet<u64>,
    /// A gateway keeps only cluster reports and the anchor. A board keeps no cluster report.
    pub(crate) is_gateway: bool,
}

impl Notes {
    pub(crate) fn new(is_gateway: bool) -> Self {
        Self { is_gateway, ..Self::default() }
    }

    pub(crate) fn knows(&self, signed: &[u8]) -> bool {
        self.digests.contains(&Id::of(signed).short())
    }

    /// Stores a note whose signature is verified. False: the note is invalid, outdated, over a limit, or not allowed
    /// for its author.
    pub(crate) fn put(&mut self, author: Author, body: &[u8], signed: &[u8]) -> bool {
        let Some((subject, number, body)) = read(author, body) else { return false };
        let digest = Id::of(signed).short();
        let is_same_kind = |it: &&Subject| it.is_of_board() == subject.is_of_board();
        if !self.may_store(&subject, signed.len()) {
            return false;
        }
        match self.entries.get(&subject) {
            Some(old) if (old.number, old.digest) >= (number, digest) => return false,
            Some(old) => drop(self.digests.remove(&old.digest)),
            None if self.entries.keys().filter(is_same_kind).count() >= NOTES_MAX => return false,
            None => {}
        }
        self.digests.insert(digest);
        self.entries.insert(subject, Entry { number, body, digest, signed: signed.to_vec() });
        true
    }

    fn may_store(&self, subject: &Subject, bytes: usize) -> bool {
        let others =
            self.entries.iter().filter(|(it, _)| *it != subject).map(|(_, it)| it.signed.len());
        match subject {
            Subject::Anchor => true,
            Subject::ClusterReport(_) => {
                self.is_gateway && others.sum::<usize>() + bytes <= GATEWAY_BYTES_MAX
            }
            _ => !self.is_gateway,
        }
    }

    pub(crate) fn forget(&mut self, board: Id) {
        for subject in [Subject::Board(board), Subject::ClusterReport(board)] {
            if let Some(old) = self.entries.remove(&subject) {
                self.digests.remove(&old.digest);
            }
        }
    }

    pub(crate) fn digests(&self) -> &BTreeSet<u64> {
        &self.digests
    }

    pub(crate) fn hash(&self) -> u64 {
        self.digests.iter().fold(0, |sum, digest| sum ^ digest)
    }

    /// Each signed note with its digest. The notes of operators come first.
    pub(crate) fn signed(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.entries.values().map(|it| (it.digest, &it.signed[..]))
    }

    pub(crate) fn of_board(&self, board: Id) -> Option<&Note> {
        self.entries.get(&Subject::Board(board)).and_then(Entry::note)
    }

    pub(crate) fn of_operators(&self) -> impl Iterator<Item = &Note> {
        self.entries.range(..Subject::Board(Id::default())).filter_map(|(_, it)| it.note())
    }

    pub(crate) fn cluster_reports(&self) -> impl Iterator<Item = (Id, &Arc<str>)> {
        self.entries.range(Subject::ClusterReport(Id::default())..).filter_map(
            |entry| match entry {
                (Subject::ClusterReport(board), Entry { body: Body::ClusterReport(text), .. }) => {
                    Some((*board, text))
                }
                _ => None,
            },
        )
    }

    /// The number for the next cluster report of this board. None: the last report has the same text.
    pub(crate) fn next_cluster_report(&self, board: Id, text: &str) -> Option<u64> {
        match self.entries.get(&Subject::ClusterReport(board)) {
            Some(Entry { body: Body::ClusterReport(last), .. }) if **last == *text => None,
            last => Some(last.map_or(1, |it| it.number.saturating_add(1))),
        }
    }

    pub(crate) fn report(&self, board: Id, name: &str) -> Option<&Report> {
        let Statement::Results(all) = &self.of_board(board)?.says else { return None };
        all.get(name)
    }

    pub(crate) fn is_paused(&self, release: &Release) -> bool {
        self.entries.contains_key(&Subject::Pause(release.target(), release.round))
    }
}

impl Subject {
    fn is_of_board(&self) -> bool {
        matches!(self, Self::Board(_) | Self::ClusterReport(_))
    }
}

impl Entry {
    fn note(&self) -> Option<&Note> {
        match &self.body {
            Body::Note(note) => Some(note),
            Body::ClusterReport(_) => None,
        }
    }
}

/// Parses a note. None: the body is unknown, or is not allowed for its author.
fn read(author: Author, body: &[u8]) -> Option<(Subject, u64, Body)> {
    let Ok(note) = serde_json::from_slice::<Note>(body) else {
        let Author::Board(board) = author else { return None };
        let ClusterReport { number, cluster_report } = serde_json::from_slice(body).ok()?;
        return (cluster_report.len() <= CLUSTER_REPORT_BYTES_MAX).then(|| {
            (Subject::ClusterReport(board), number, Body::ClusterReport(cluster_report.into()))
        });
    };
    let subject = match (author, &note.says) {
        (Author::Board(board), Statement::Results(_)) => Subject::Board(board),
        (Author::Operator, Statement::Anchor(_)) => Subject::Anchor,
        (Author::Operator, Statement::Pause(target, round)) => {
            Subject::Pause(target.clone(), *round)
        }
        (Author::Operator, Statement::Decree(name, _)) => Subject::EverywhereOrder(name.clone()),
        _ => return None,
    };
    Some((subject, note.number, Body::Note(note)))
}
