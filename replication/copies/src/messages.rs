//! The messages between two boards on a bulk stream.
//!
//! ```text
//! receiver                              sender
//!   Want{instance, state, states it has} ──▶
//!                                      ◀── Wait, Wait, …             while it packs
//!                                      ◀── Refused{why}              the stream stays usable
//!                                      ◀── Delta{head, all}
//!   Done{chunks that it has} ──▶            unless `all`
//!                                      ◀── Frame{bytes}, its bytes   again and again; or Wait, or Refused
//!   Consumed{bytes} … ──▶                   credit, as it reads, and at the end of each frame
//! ```
//!
//! Then the next `Want` may follow. An older board asks for version 1, and refuses version 2. The answer in version 1 is:
//!
//! ```text
//!                                      ◀── Begin{header_bytes, all}  then the header's bytes
//!   Consumed{bytes} … ──▶
//!   Missing{which segments} ──▶             unless `all`
//!                                      ◀── those segments' bytes, in order, nothing between them
//!   Consumed{bytes} … ──▶
//! ```
//!
//! Version 3 adds states in place. A sender of version 2 takes it for version 2. The receiver pulls such a state:
//!
//! ```text
//!                                      ◀── Root{hash, base}, Frame   the rows that differ from `base`
//!   Pull(Pages or Chunks) … ──▶             several at a time
//!                                      ◀── Frame{bytes}, its bytes   one for each; or Wait, or Refused
//!   Consumed{bytes} …, Working … ──▶
//!   Finished ──▶                            the state is durable
//! ```
//!
//! If both boards set their flag for it, the first frame and the answers to `Pull::Deltas` also have
//! [deltas of files](hedgerow_volume::delta).
//!
//! In version 4, a [link] may be set up before the `Root`. A sender of version 3 takes it for version 3.
//!
//! A message is a u32 LE length and a value in the node's own codec. The bytes of a transfer come raw, since
//! a message or the header says how many there are. Every length is checked before memory is allocated for it.

pub(crate) mod items;
pub(crate) mod link;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::io::{ReadHalf, WriteHalf};
use futures::{AsyncReadExt, AsyncWriteExt};
use hedgerow_core::base::bounded::{Blob, List, Text};
use hedgerow_core::base::codec::{self, CodecError};
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::direct::noise::Suite;
use hedgerow_network::swarm::BulkStream;
use hedgerow_replication::delta::HEAD_BYTES_MAX;
use hedgerow_replication::transfer::SEGMENTS_MAX;
use hedgerow_sys::frame;
use hedgerow_volume::tree::KEY_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// The version of this protocol.
pub(crate) const VERSION: u16 = 4;
/// The last version without a [link].
pub(crate) const VERSION_WITHOUT_LINK: u16 = 3;
/// The last version without states in place.
pub(crate) const VERSION_OF_DELTAS: u16 = 2;
/// The version that sends segments instead of frames.
pub(crate) const VERSION_OF_SEGMENTS: u16 = 1;
/// Released boards that know only that version refuse another one with exactly these words.
pub(crate) const ONLY_SEGMENTS: &str = "this board speaks version 1 of the bulk protocol";
/// How many states a receiver names as possible ancestors.
pub(crate) const HELD_MAX: usize = 16;
/// The longest message, in bytes after the length: the list of missing segments, and some reserve.
const MESSAGE_BYTES_MAX: usize = MISSING_BYTES_MAX + 256;
/// One bit for each segment.
pub(crate) const MISSING_BYTES_MAX: usize = SEGMENTS_MAX / 8;
/// The most [`Pull`]s that wait for their answer. The requests of one round of an import fit.
pub(crate) const PULLS_MAX: usize = 24;
/// The most pages in one [`Pull`], and the most bytes that name them.
pub(crate) const PAGES_MAX: usize = 48;
pub(crate) const PULL_BYTES_MAX: usize = MISSING_BYTES_MAX;
/// The most chunks in one [`Pull`].
pub(crate) const SLOTS_MAX: usize = 256;
/// A peer that is silent for this long during a transfer is gone.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// A message from the board that wants a state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Asks for this state.
    Want(Box<Want>),
    /// This many bytes of this transfer were consumed.
    Consumed(u64),
    /// The segments of the header's list that are to be sent: bit `n % 8` of byte `n / 8`.
    Missing(Blob<MISSING_BYTES_MAX>),
    /// The receiver has this many chunks of this delta from earlier attempts.
    Done(u32),
    /// Asks for a part of a state in place.
    Pull(Pull),
    /// The receiver of a state in place is still at work.
    Working {
        /// False if its disk has not answered since the last such message.
        advances: bool,
        /// How far a long transfer has come.
        progress: Option<Progress>,
    },
    /// The transfer of a state in place is over.
    Finished,
    /// The answer to [`Response::WantsLink`]. None: the receiver cannot listen at that address.
    Offer(Option<(link::Offer, Suite)>),
}

/// A part of a state in place. The answer is a frame with one [item](items) for each element.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Pull {
    /// Pages of the index, by level and key.
    Pages(List<Blob<{ KEY_BYTES_MAX + 1 }>, PAGES_MAX>),
    /// Chunks, by file number and index.
    Chunks(List<(u64, u64), SLOTS_MAX>),
    /// The same, but the answer may have deltas instead of some of these items.
    Deltas(List<(u64, u64), SLOTS_MAX>),
}

/// The part of the chunks that a receiver has, and its estimate for the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub(crate) percent: u8,
    pub(crate) seconds_left: u64,
}

impl std::fmt::Display for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The estimate leaves out the fold, which takes minutes for a million files.
        if self.percent >= 99 && self.seconds_left < 60 {
            return write!(f, "{} %, then the files are put in place", self.percent);
        }
        let minutes = self.seconds_left.div_ceil(60).max(1);
        write!(f, "{} %, about {minutes} min left", self.percent)
    }
}

/// The state that is wanted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Want {
    /// The receiver's [`VERSION`].
    pub(crate) version: u16,
    /// The instance.
    pub(crate) instance: Instance,
    /// The state's name.
    pub(crate) id: CheckpointId,
    /// Complete states that the receiver has, newest last.
    pub(crate) held: List<HeldState, HELD_MAX>,
    /// Whether the receiver has a volume, and can decode deltas of its files. Release 0.1 refuses a longer message, and
    /// serves no instance with a volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) accepts_deltas: bool,
}

/// A state by name and content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeldState {
    /// Its name.
    pub(crate) id: CheckpointId,
    /// The hash of its manifest, or of its root.
    pub(crate) hash: [u8; 32],
}

/// A message from the board that has the state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The state is being packed.
    Wait,
    /// The state is not sent, for this reason.
    Refused(Text<256>),
    /// A transfer of segments begins.
    Begin {
        /// Length of the header that follows.
        header_bytes: u32,
        /// Every segment follows right after the header, so the receiver need not ask.
        all: bool,
    },
    /// The delta begins.
    Delta {
        /// The bytes of its head.
        head: Blob<HEAD_BYTES_MAX>,
        /// The delta has one frame, which follows at once.
        all: bool,
    },
    /// A frame of the delta follows.
    Frame {
        /// Its length.
        bytes: u32,
    },
    /// The state is in place. A frame follows at once.
    Root {
        /// The hash of its root.
        hash: [u8; 32],
        /// The frame has the rows that differ from this state. Without one it is empty.
        base: Option<HeldState>,
        /// Whether deltas may replace rows in the frame, and [`Pull::Deltas`] is allowed.
        has_deltas: bool,
    },
    /// Asks for a [link] at this address of the receiver.
    WantsLink(IpAddr),
    /// The encryption of the link. None: the sender cannot connect to the offered port.
    Linked(Option<Suite>),
}

/// The code of a [`Response::Refused`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RefusalCode {
    /// The peer knows only [`VERSION_OF_SEGMENTS`].
    OnlySegments,
    /// A reason that is only shown.
    Other,
}

impl Response {
    /// The code of a refusal. Released boards send only a text, so this is the one place that reads it.
    pub(crate) fn refusal(&self) -> Option<RefusalCode> {
        match self {
            Self::Refused(why) if &**why == ONLY_SEGMENTS => Some(RefusalCode::OnlySegments),
            Self::Refused(_) => Some(RefusalCode::Other),
            _ => None,
        }
    }
}

/// Why a stream cannot be used any more.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The stream broke, or the peer closed it.
    #[error("the stream broke: {0}")]
    Io(#[from] io::Error),
    /// Nothing was received, or nothing could be sent, for too long.
    #[error("the peer was silent for {SILENCE_TIMEOUT:?}")]
    Silent,
    /// The received bytes break a rule.
    #[error("the peer broke a rule of the bulk protocol: {0}")]
    Garbled(String),
}

impl From<CodecError> for WireError {
    fn from(error: CodecError) -> Self {
        Self::Garbled(error.to_string())
    }
}

/// The receiving half.
pub struct Incoming {
    stream: ReadHalf<BulkStream>,
    /// It replaces the stream, which stays open so that it counts against the limits of its peer.
    link: Option<link::Reader>,
    /// Bytes received since this was last reset.
    pub(crate) bytes: u64,
}

/// The sending half.
pub struct Outgoing {
    stream: WriteHalf<BulkStream>,
    link: Option<link::Writer>,
}

/// Both halves of a stream.
pub fn halves(stream: BulkStream) -> (Incoming, Outgoing) {
    let (reader, writer) = stream.split();
    (Incoming { stream: reader, link: None, bytes: 0 }, Outgoing { stream: writer, link: None })
}

impl Incoming {
    /// Receives the next message; `None` if the stream ends before it begins.
    pub async fn receive<T: DeserializeOwned>(
        &mut self,
        time_limit: Duration,
    ) -> Result<Option<T>, WireError> {
        let mut length = [0; 4];
        match timeout(time_limit, self.read(&mut length)).await {
            Err(_elapsed) => return Err(WireError::Silent),
            Ok(Ok(0)) => return Ok(None),
            Ok(Ok(count)) => self.read_exactly(&mut length[count..]).await?,
            Ok(Err(error)) => return Err(error.into()),
        }
        let length = frame::body_len(length, MESSAGE_BYTES_MAX)
            .map_err(|error| WireError::Garbled(error.to_string()))?;
        let mut body = vec![0; length];
        self.read_exactly(&mut body).await?;
        self.bytes += 4 + length as u64;
        Ok(Some(codec::decode(&body)?))
    }

    /// Receives some raw bytes, at most as many as fit.
    pub async fn read_some(&mut self, into: &mut [u8]) -> Result<usize, WireError> {
        match timeout(SILENCE_TIMEOUT, self.read(into)).await {
            Err(_elapsed) => Err(WireError::Silent),
            Ok(Ok(0)) => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(Ok(count)) => {
                self.bytes += count as u64;
                Ok(count)
            }
            Ok(Err(error)) => Err(error.into()),
        }
    }

    async fn read_exactly(&mut self, mut into: &mut [u8]) -> Result<(), WireError> {
        let fill = async {
            while !into.is_empty() {
                match self.read(into).await? {
                    0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    count => into = &mut std::mem::take(&mut into)[count..],
                }
            }
            Ok(())
        };
        timeout(SILENCE_TIMEOUT, fill).await.unwrap_or(Err(WireError::Silent))
    }

    async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.link {
            Some(link) => link.read_while_open(&mut self.stream, into).await,
            None => self.stream.read(into).await,
        }
    }
}

/// The bytes of a message, with its length.
pub(crate) fn framed<T: Serialize>(message: &T) -> Result<Vec<u8>, WireError> {
    Ok(frame::encode(&codec::encode(message)?))
}

impl Outgoing {
    /// Sends a message.
    pub async fn send<T: Serialize>(&mut self, message: &T) -> Result<(), WireError> {
        self.raw(&framed(message)?).await
    }

    /// Sends raw bytes.
    pub async fn raw(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let write = async {
            if let Some(link) = &mut self.link {
                return link.write_all(bytes).await;
            }
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        match timeout(SILENCE_TIMEOUT, write).await {
            Err(_elapsed) => Err(WireError::Silent),
            Ok(written) => Ok(written?),
        }
    }

    pub(crate) fn has_link(&self) -> bool {
        self.link.is_some()
    }

    /// Closes this half.
    pub async fn close(&mut self) {
        self.link = None;
        // A peer that does not read the end in time sees a reset.
        let _closed_or_gone = timeout(SILENCE_TIMEOUT, self.stream.close()).await;
    }
}
