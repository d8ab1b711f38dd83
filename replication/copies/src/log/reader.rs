//! Turns the segments of the active into messages for one target.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use hedgerow_replication::CkptId;
use hedgerow_replication::delta::{Effort, Governor};
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_volume::frame;
use rustix::fs::{Mode, OFlags};
use rustix::io::{ReadWriteFlags, preadv2};
use zstd::zstd_safe::{CCtx, compress_bound, get_error_name};

use super::deltas::{Bases, Deltas, Encoded};
use super::messages::{BATCH_BYTES, Records};
use crate::compression::{Cost, Stopwatch, fixed_effort};
use crate::locked;
use crate::messages::{WireError, framed};

/// Fewer bytes are not compressed: that would save one packet at most.
const PACKED_BYTES_MIN: usize = 2 << 10;
/// More bytes are read and compressed on another thread, so that they delay no lease.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Reads the log for one stream.
pub(super) struct Reader {
    packer: Packer,
    fixed_effort: Option<Effort>,
    /// The segment in which the last message has ended.
    open: Option<OpenSegment>,
}

struct OpenSegment {
    id: CkptId,
    on_disk: File,
    in_memory: Option<File>,
}

/// Some records, ready to be sent.
pub(super) struct Message {
    pub(super) head: Records,
    pub(super) body: Vec<u8>,
    /// The position after them.
    pub(super) next: Position,
}

impl Message {
    /// Sets the length in `head`. A body is far shorter than 4 GiB.
    fn new(head: Records, body: Vec<u8>, next: Position) -> Self {
        Self { head: Records { bytes: body.len() as u32, ..head }, body, next }
    }

    /// The bytes for the stream.
    pub(super) fn encode(self, may_delay_sync: bool) -> Result<Vec<u8>, WireError> {
        let mut bytes = framed(&Records { may_delay_sync, ..self.head })?;
        bytes.extend(self.body);
        Ok(bytes)
    }
}

/// The part of a [`Reader`] that works on another thread.
#[derive(Clone)]
struct Packer {
    segments: PathBuf,
    deltas: Arc<Mutex<Deltas>>,
    governor: Arc<Mutex<Governor>>,
}

impl Reader {
    /// The caller tells the `governor` the speed of the link.
    pub(super) fn new(segments: PathBuf, bases: Bases, governor: Arc<Mutex<Governor>>) -> Self {
        let packer =
            Packer { segments, deltas: Arc::new(Mutex::new(Deltas::new(bases))), governor };
        Self { packer, fixed_effort: fixed_effort(), open: None }
    }

    /// The next message after `from`. It may be a delta against the state `base`. None: the log does not continue there, so
    /// the target needs a newer state.
    pub(super) async fn message(
        &mut self,
        from: Position,
        to: Position,
        base: Option<CkptId>,
    ) -> Result<Option<Message>, WireError> {
        if let Some(records) = self.cached(from, to) {
            // The time of a short commit is mostly the target's sync, so a slow card looks like a slow link.
            let effort = self.fixed_effort.unwrap_or(Effort::Fastest);
            let is_cheap = effort == Effort::Fastest || records.len() < PACKED_BYTES_MIN;
            let may_be_delta = |base| locked(&self.packer.deltas).may_help(&records, from, base);
            if is_cheap && !base.is_some_and(may_be_delta) {
                return Ok(Some(pack(from..to, records, effort)?.0));
            }
        }

        let (packer, previous, effort) = (self.packer.clone(), self.open.take(), self.effort());
        let read = spawn_blocking(move || {
            // The last close of a removed segment waits for the disk.
            drop(previous);
            let message = packer.message(from, to, base, effort)?;
            let state = message.as_ref().map(|message| message.next.state);
            Ok::<_, WireError>((message, state.and_then(|id| open(&packer.segments, id))))
        });

        let message;
        (message, self.open) = read.await.map_err(io::Error::from)??;
        Ok(message)
    }

    /// An fsync waits for the compression and then for the link, one after the other. So a higher level pays only on a link
    /// that is much slower than the processor.
    fn effort(&self) -> Effort {
        self.fixed_effort.unwrap_or_else(|| match locked(&self.packer.governor).effort() {
            Effort::Smallest => Effort::Normal,
            _ => Effort::Fastest,
        })
    }

    /// The few records of a commit, if the kernel has them in memory. That saves the commit two thread switches.
    fn cached(&self, from: Position, to: Position) -> Option<Vec<u8>> {
        let open = self.open.as_ref().filter(|open| [from.state, to.state] == [open.id; 2])?;
        let length = usize::try_from(to.offset - from.offset).ok()?;
        let mut records = (length <= INLINE_BYTES_MAX).then(|| vec![0; length])?;

        // tmpfs does not know `NOWAIT`. Each of the two files has holes where the other one has the records.
        let in_memory = open.in_memory.iter().map(|file| (file, ReadWriteFlags::empty()));
        let mut files = in_memory.chain([(&open.on_disk, ReadWriteFlags::NOWAIT)]);
        let is_read = files.any(|(file, flags)| {
            let read = preadv2(file, &mut [IoSliceMut::new(&mut records)], from.offset, flags);
            read == Ok(length) && log::are_whole(&records)
        });
        is_read.then_some(records)
    }
}

impl Packer {
    /// As [`Reader::message`]. Blocks.
    fn message(
        &self,
        from: Position,
        to: Position,
        base: Option<CkptId>,
        effort: Effort,
    ) -> Result<Option<Message>, WireError> {
        let read = log::read(&self.segments, from, to, BATCH_BYTES).map_err(io::Error::other)?;
        let Some((records, next)) = read else { return Ok(None) };

        // A delta only saves traffic. After an error, the records are sent as they are.
        let encode = |base| locked(&self.deltas).encode(&records, from, base, effort).ok()?;
        if let Some(Encoded { delta, record_bytes }) = base.and_then(encode) {
            let is_whole = record_bytes == records.len();
            let cut = Position { offset: from.offset + record_bytes as u64, ..from };
            let head = Records { at: from, is_delta: true, ..Records::default() };
            let next = if is_whole { next } else { cut };
            return Ok(Some(Message::new(head, delta, next)));
        }

        let stopwatch = Stopwatch::start();
        let (message, used) = pack(from..next, records, effort)?;
        let Cost { cpu, wall } = stopwatch.stop();
        locked(&self.governor).on_frame(used, message.body.len(), cpu, wall);
        Ok(Some(message))
    }
}

/// Opens without atime updates, which could wait for the disk.
fn open(segments: &Path, id: CkptId) -> Option<OpenSegment> {
    let flags = OFlags::RDONLY | OFlags::NOATIME | OFlags::CLOEXEC;
    let open = |path| rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from);
    let on_disk = open(segments.join(id.to_string()))?;
    Some(OpenSegment { id, on_disk, in_memory: open(log::memory::path(segments, id)) })
}

/// Makes the message for the records between two positions. They are compressed only if that makes them shorter. Also returns the
/// compression level that was used.
fn pack(span: Range<Position>, records: Vec<u8>, effort: Effort) -> io::Result<(Message, Effort)> {
    let (packed, used) = match effort {
        _ if records.len() < PACKED_BYTES_MIN => (None, Effort::Fastest),
        Effort::Fastest => (Some(compress_fastest(&records)?), effort),
        _ => frame::compress(&records, effort).map(|(packed, used)| (Some(packed), used))?,
    };
    let packed = packed.filter(|packed| packed.len() < records.len());

    let head = Records { at: span.start, is_packed: packed.is_some(), ..Records::default() };
    Ok((Message::new(head, packed.unwrap_or(records), span.end), used))
}

fn compress_fastest(records: &[u8]) -> io::Result<Vec<u8>> {
    thread_local! {
        /// A new context costs more time than the compression of a commit.
        static CONTEXT: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    }

    let mut packed = Vec::with_capacity(compress_bound(records.len()));
    let done = CONTEXT.with_borrow_mut(|context| context.compress(&mut packed, records, 1));
    done.map(|_| packed).map_err(|code| io::Error::other(get_error_name(code)))
}
