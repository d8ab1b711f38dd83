//! Reads what the kernel writes when it compares two snapshots: the format of `btrfs send`, version 1.
//!
//! A stream is a header and then commands. A command is its length, kind and checksum, and then attributes: kind,
//! length, bytes. All numbers are little-endian. The checksums protect streams that are stored; this one comes from
//! a pipe. See <https://btrfs.readthedocs.io/en/latest/dev/dev-send-stream.html>.

use std::io::{self, Read};

use super::BtrfsError;

const MAGIC: &[u8] = b"btrfs-stream\0";
/// The longest command that the kernel writes: one of its buffers.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// One step from the old snapshot to the new one. Paths begin at the root of the snapshot; the root is empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// A new entry.
    Create { path: Vec<u8> },
    /// Another name for a file.
    Link { path: Vec<u8>, of: Vec<u8> },
    /// An entry moves, with everything in it. Nothing is replaced.
    Rename { from: Vec<u8>, to: Vec<u8> },
    /// A file or an empty folder is gone.
    Remove { path: Vec<u8> },
    /// The owner, mode, times, attributes or size have changed.
    Touch { path: Vec<u8> },
    /// A byte range of the file was written.
    Write { path: Vec<u8>, at: u64, bytes: u64 },
}

/// Calls `each` with all steps of a stream, in their order.
pub(super) fn steps(from: &mut impl Read, mut each: impl FnMut(Step)) -> Result<(), BtrfsError> {
    let mut header = [0; MAGIC.len() + 4];
    from.read_exact(&mut header).map_err(read_error)?;
    if !header.starts_with(MAGIC) {
        return Err(BtrfsError::Stream("it does not begin with the name of its format"));
    }
    let mut body = Vec::new();
    loop {
        let mut head = [0; 10];
        from.read_exact(&mut head).map_err(read_error)?;
        let [a, b, c, d, e, f, ..] = head;
        let len = u32::from_le_bytes([a, b, c, d]) as usize;
        if len > COMMAND_BYTES_MAX {
            return Err(BtrfsError::Stream("a command is too long"));
        }
        body.resize(len, 0);
        from.read_exact(&mut body).map_err(read_error)?;
        match step(u16::from_le_bytes([e, f]), &Attributes(&body))? {
            Some(step) => each(step),
            None if u16::from_le_bytes([e, f]) == END => return Ok(()),
            None => {}
        }
    }
}

const END: u16 = 21;

fn step(kind: u16, of: &Attributes<'_>) -> Result<Option<Step>, BtrfsError> {
    let path = || of.bytes(PATH);
    Ok(Some(match kind {
        // The names of the snapshots themselves, and the end.
        1 | 2 | END => return Ok(None),
        // File, folder, device, pipe, socket, symlink.
        3..=8 => Step::Create { path: path()? },
        9 => Step::Rename { from: path()?, to: of.bytes(PATH_TO)? },
        10 => Step::Link { path: path()?, of: of.bytes(PATH_LINK)? },
        // File, folder.
        11 | 12 => Step::Remove { path: path()? },
        // Attribute set and removed, size, mode, owner, times.
        13 | 14 | 17..=20 => Step::Touch { path: path()? },
        // Content that is shared with another file.
        16 => {
            Step::Write { path: path()?, at: of.number(FILE_OFFSET)?, bytes: of.number(CLONE_LEN)? }
        }
        22 => Step::Write { path: path()?, at: of.number(FILE_OFFSET)?, bytes: of.number(SIZE)? },
        _ => return Err(BtrfsError::Stream("a command is unknown")),
    }))
}

const SIZE: u16 = 4;
const PATH: u16 = 15;
const PATH_TO: u16 = 16;
const PATH_LINK: u16 = 17;
const FILE_OFFSET: u16 = 18;
const CLONE_LEN: u16 = 24;

struct Attributes<'a>(&'a [u8]);

impl Attributes<'_> {
    fn bytes(&self, wanted: u16) -> Result<Vec<u8>, BtrfsError> {
        let mut rest = self.0;
        while let [a, b, c, d, after @ ..] = rest {
            let len = usize::from(u16::from_le_bytes([*c, *d]));
            let Some((value, next)) = after.split_at_checked(len) else { break };
            if u16::from_le_bytes([*a, *b]) == wanted {
                return Ok(value.to_vec());
            }
            rest = next;
        }
        Err(BtrfsError::Stream("a command lacks an attribute"))
    }

    fn number(&self, wanted: u16) -> Result<u64, BtrfsError> {
        let bytes = self.bytes(wanted)?.try_into();
        bytes.map(u64::from_le_bytes).map_err(|_| BtrfsError::Stream("a number has not 8 bytes"))
    }
}

fn read_error(error: io::Error) -> BtrfsError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BtrfsError::Stream("it ends too early"),
        _ => BtrfsError::Io { doing: "read", path: "the list of changes".into(), source: error },
    }
}
