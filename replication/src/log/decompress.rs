//! Turns a received log into the format that release 0.4.0 reads.

use std::io::{self, ErrorKind};

use super::LogError;
use super::error::io_err;
use super::segment::{Segment, id_of};
use crate::vfs::Vfs;

/// The name of a segment while it is written. Other code ignores it, because it is no id.
const UNFINISHED: &str = "decompressed";
const BUFFER_BYTES: usize = 1 << 20;

/// Replaces each compressed segment at the root of `disk` with its records. No [`Inbox`](super::Inbox) may be open. An
/// interruption loses nothing.
///
/// # Errors
/// The disk returns an error, or a segment is damaged.
pub fn decompress(disk: &dyn Vfs) -> Result<(), LogError> {
    let files = disk.list("").map_err(io_err("look for", Default::default()))?;
    for id in files.iter().filter_map(|file| id_of(&file.name)) {
        let Some(mut segment) = Segment::open(disk, id)?.filter(Segment::is_compressed) else {
            continue;
        };

        let end = segment.scan(0, u64::MAX, |_, _| Ok::<_, LogError>(()))?;
        // Without the frames, the damage would pass for the end of the log.
        if end.next.is_none() && segment.is_damaged_at(end.offset)? {
            let damage = io::Error::new(ErrorKind::InvalidData, "a record is damaged");
            return Err(io_err("read", id)(damage));
        }

        let written = write_records(disk, &mut segment, end.offset);
        written.inspect_err(|_| drop(disk.remove(UNFINISHED)))?;
        disk.rename(UNFINISHED, &id.to_string())
            .and_then(|()| disk.sync_folder(""))
            .map_err(io_err("write", id))?;
    }
    Ok(())
}

fn write_records(disk: &dyn Vfs, segment: &mut Segment, end: u64) -> Result<(), LogError> {
    let id = segment.id;
    let _ = disk.remove(UNFINISHED);
    let mut file = disk.create(UNFINISHED).map_err(io_err("create", id))?;

    let mut buffer = vec![0; BUFFER_BYTES];
    for offset in (0..end).step_by(BUFFER_BYTES) {
        let bytes = &mut buffer[..(end - offset).min(BUFFER_BYTES as u64) as usize];
        if segment.read(offset, bytes)? < bytes.len() {
            return Err(io_err("read", id)(ErrorKind::UnexpectedEof.into()));
        }
        file.write_at(offset, bytes).map_err(io_err("write", id))?;
    }
    file.sync().map_err(io_err("write", id))
}
