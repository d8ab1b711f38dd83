//! Turns the segments of the active into messages for one target.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::path::{Path, PathBuf};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Position};
use hedgerow_sys::tasks::spawn_blocking;
use rustix::fs::{Mode, OFlags};
use rustix::io::{ReadWriteFlags, preadv2};
use zstd::zstd_safe::{CCtx, compress_bound, get_error_name};

use super::messages::{BATCH_BYTES, Records};
use crate::messages::{WireError, framed};

/// Fewer bytes are not compressed: that would save one packet at most.
const PACKED_BYTES_MIN: usize = 2 << 10;
/// More bytes are read and compressed on another thread, so that they delay no lease.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Reads the log for one stream.
pub(super) struct Reader {
    segments: PathBuf,
    /// The segment in which the last message has ended.
    open: Option<(CkptId, File)>,
}

impl Reader {
    pub(super) fn new(segments: PathBuf) -> Self {
        Self { segments, open: None }
    }

    /// The next message after `from`, and the position after it. None: the log does not continue there, so the target needs
    /// a newer state.
    pub(super) async fn message(
        &mut self,
        from: Position,
        to: Position,
    ) -> Result<Option<(Vec<u8>, Position)>, WireError> {
        if let Some(records) = self.cached(from, to) {
            return Ok(Some((pack(from, records)?, to)));
        }

        let segments = self.segments.clone();
        let previous = self.open.take();
        let read = spawn_blocking(move || {
            // The last close of a removed segment waits for the disk.
            drop(previous);
            let read = log::read(&segments, from, to, BATCH_BYTES).map_err(io::Error::other)?;
            let Some((records, next)) = read else { return Ok(None) };
            Ok::<_, WireError>(Some((pack(from, records)?, next, open(&segments, next.state))))
        });

        let Some((message, next, file)) = read.await.map_err(io::Error::from)?? else {
            return Ok(None);
        };
        self.open = file.map(|file| (next.state, file));
        Ok(Some((message, next)))
    }

    /// The few records of a commit, if the kernel has them in memory. That saves the commit two thread switches.
    fn cached(&self, from: Position, to: Position) -> Option<Vec<u8>> {
        let (_, file) = self.open.as_ref().filter(|(id, _)| [from.state, to.state] == [*id; 2])?;
        let length = usize::try_from(to.offset - from.offset).ok()?;
        let mut records = (length <= INLINE_BYTES_MAX).then(|| vec![0; length])?;

        let into = &mut [IoSliceMut::new(&mut records)];
        let read = preadv2(file, into, from.offset, ReadWriteFlags::NOWAIT);
        (read == Ok(length)).then_some(records)
    }
}

/// Opens without atime updates, which could wait for the disk.
fn open(segments: &Path, id: CkptId) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::NOATIME | OFlags::CLOEXEC;
    rustix::fs::open(segments.join(id.to_string()), flags, Mode::empty()).ok().map(File::from)
}

/// Makes the message for the records at `at`. They are compressed only if that makes them shorter.
fn pack(at: Position, records: Vec<u8>) -> Result<Vec<u8>, WireError> {
    let packed = (records.len() >= PACKED_BYTES_MIN).then(|| compress(&records));
    let packed = packed.transpose()?.filter(|packed| packed.len() < records.len());
    let is_packed = packed.is_some();
    let body = packed.unwrap_or(records);

    let bytes = u32::try_from(body.len()).map_err(io::Error::other)?;
    let mut message = framed(&Records { at, bytes, is_packed })?;
    message.extend(body);
    Ok(message)
}

fn compress(records: &[u8]) -> io::Result<Vec<u8>> {
    thread_local! {
        /// A new context costs more time than the compression of a commit.
        static CONTEXT: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    }

    let mut packed = Vec::with_capacity(compress_bound(records.len()));
    let done = CONTEXT.with_borrow_mut(|context| context.compress(&mut packed, records, 1));
    done.map(|_| packed).map_err(|code| io::Error::other(get_error_name(code)))
}
