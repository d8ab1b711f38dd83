//! Notes: signed statements that every board gets. For each subject, the note with the highest number counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::federation::CLUSTER_REPORT_BYTES_MAX;
use crate::release::is_revoked;
use crate::{Id, Release};

/// The maximum number of notes of boards, and the most notes of operators.
pub(crate) const NOTES_MAX: usize = 1024;
/// The largest signed note, bytes.
pub(crate) const NOTE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of bytes of all notes on a gateway, whose federation is not trusted.
const GATEWAY_BYTES_MAX: usize = 4 << 20;

/// Signs and checks with the keys of the mesh.
pub trait Notary: Debug + Send {
    /// Signs as this board.
    fn seal(&self, body: &[u8]) -> Vec<u8>;

    /// The signer and the body. None: the signature is wrong, or the signer is not an operator.
    fn open(&self, signed: &[u8]) -> Option<(Author, Vec<u8>)>;
}

/// The signer of a note.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Author {
    /// This board.
    Board(Id),
    /// An operator of the mesh.
    Operator,
    /// An operator who is revoked or expired. A board keeps the notes that it has, and takes no new one.
    FormerOperator,
}

/// The body of a note, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Note {
    /// It is higher than the number of the note that this one replaces.
    pub number: u64,
    /// The content.
    pub says: Statement,
}

/// The content of a note. A board signs its results, and an operator signs everything else.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Statement {
    /// The state of each package on the board.
    Results(BTreeMap<String, Report>),
    /// The first root of the repository. Only a board without a root takes it.
    Anchor(String),
    /// No further board shall begin with this target in this round. No other note replaces it.
    Pause(String, u32),
    /// An order about the service of this name, which runs everywhere.
    Decree(String, EverywhereOrder),
}

/// `hedgerow run` or `stop` for a service that runs everywhere.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EverywhereOrder {
    /// It takes the place of the releases up to this version.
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
    /// How far the board is.
    pub phase: Phase,
    /// The reason of a failure, for users.
    pub why: String,
    /// Set if its disk or its clock keeps the board from beginning: the version of the timestamp by which it has judged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unable_at: Option<u64>,
}

impl Report {
    /// How far the board is with a release. `of_package` has the releases that fit the board.
    pub(crate) fn phase_of(&self, release: &Release, of_package: &[&Release]) -> Phase {
        let is_later = |version| version > release.version && !is_revoked(version, of_package);
        if (self.version, self.round) == (release.version, release.round) {
            self.phase
        } else if self.committed == release.version {
            Phase::Committed
        } else if is_later(self.committed)
            || is_later(self.version) && of_package.iter().any(|it| it.version == self.version)
        {
            // A board that has skipped this version says nothing about it.
            Phase::Skipped
        } else {
            Phase::Unknown
        }
    }
}

/// How far a board is with a release.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// It gets the content.
    Fetching,
    /// It has the content, and waits for its turn.
    Waiting,
    /// It has begun, and has not committed.
    Installing,
    /// It has committed this version.
    Committed,
    /// It has set this version aside.
    Failed,
    /// It does not install this kind of release, or it has a later version.
    Skipped,
    /// It has said nothing.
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
struct Kept {
    number: u64,
    body: Body,
    digest: u64,
    signed: Vec<u8>,
}

#[derive(Default, Debug)]
pub(crate) struct Notes {
    kept: BTreeMap<Subject, Kept>,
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

    /// Keeps a note whose signature is checked. False: it is outdated, or its author may not say that.
    pub(crate) fn put(&mut self, author: Author, body: &[u8], signed: &[u8]) -> bool {
        let Some((subject, number, body)) = read(author, body) else { return false };
        let digest = Id::of(signed).short();
        let is_similar = |it: &&Subject| it.is_of_board() == subject.is_of_board();
        if !self.has_place(&subject, signed.len()) {
            return false;
        }
        match self.kept.get(&subject) {
            Some(old) if (old.number, old.digest) >= (number, digest) => return false,
            Some(old) => drop(self.digests.remove(&old.digest)),
            None if self.kept.keys().filter(is_similar).count() >= NOTES_MAX => return false,
            None => {}
        }
        self.digests.insert(digest);
        self.kept.insert(subject, Kept { number, body, digest, signed: signed.to_vec() });
        true
    }

    fn has_place(&self, subject: &Subject, bytes: usize) -> bool {
        let others =
            self.kept.iter().filter(|(it, _)| *it != subject).map(|(_, it)| it.signed.len());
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
            if let Some(old) = self.kept.remove(&subject) {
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

    /// Each signed note with its digest, those of operators first.
    pub(crate) fn signed(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.kept.values().map(|it| (it.digest, &it.signed[..]))
    }

    pub(crate) fn of_board(&self, board: Id) -> Option<&Note> {
        self.kept.get(&Subject::Board(board)).and_then(Kept::note)
    }

    pub(crate) fn of_operators(&self) -> impl Iterator<Item = &Note> {
        self.kept.range(..Subject::Board(Id::default())).filter_map(|(_, it)| it.note())
    }

    pub(crate) fn cluster_reports(&self) -> impl Iterator<Item = (Id, &Arc<str>)> {
        self.kept.range(Subject::ClusterReport(Id::default())..).filter_map(|kept| match kept {
            (Subject::ClusterReport(board), Kept { body: Body::ClusterReport(text), .. }) => {
                Some((*board, text))
            }
            _ => None,
        })
    }

    /// The number for a cluster report of this board. None: its last one has this text.
    pub(crate) fn next_cluster_report(&self, board: Id, text: &str) -> Option<u64> {
        match self.kept.get(&Subject::ClusterReport(board)) {
            Some(Kept { body: Body::ClusterReport(last), .. }) if **last == *text => None,
            last => Some(last.map_or(1, |it| it.number.saturating_add(1))),
        }
    }

    pub(crate) fn report(&self, board: Id, name: &str) -> Option<&Report> {
        let Statement::Results(all) = &self.of_board(board)?.says else { return None };
        all.get(name)
    }

    pub(crate) fn is_paused(&self, release: &Release) -> bool {
        self.kept.contains_key(&Subject::Pause(release.target(), release.round))
    }
}

impl Subject {
    fn is_of_board(&self) -> bool {
        matches!(self, Self::Board(_) | Self::ClusterReport(_))
    }
}

impl Kept {
    fn note(&self) -> Option<&Note> {
        match &self.body {
            Body::Note(note) => Some(note),
            Body::ClusterReport(_) => None,
        }
    }
}

/// None: the body is not understood, or its author may not say that.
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
