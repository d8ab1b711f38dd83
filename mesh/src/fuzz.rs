//! Entries for the fuzz targets. They may change in any release.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use hedgerow_copies::messages::{Request, Response};
use hedgerow_core::base::machine::Time;
use hedgerow_messaging::queues::{Outbox, SEGMENT_BYTES};
use serde::Serialize;

use crate::board::folder_disk::FolderDisk;
use crate::remote::edits::{Change, read_lines};
use crate::remote::pipe::Pipe;
pub use crate::remote::{Channel, Frame};
pub use crate::telemetry::history::fuzz::append_to_history;

/// Decodes a message of a bulk stream. The first byte is 0 for a request, and 1 for a response.
pub fn bulk_message(bytes: &[u8]) -> Option<impl Serialize + PartialEq + Debug + use<>> {
    hedgerow_core::base::codec::decode::<Result<Request, Response>>(bytes).ok()
}

/// Sends a message of a remote task.
pub async fn send(channel: &Channel, message: &[u8]) -> Option<()> {
    Pipe::of_target(channel).send(message).await.ok()
}

/// Receives a message of a remote task.
pub async fn receive(channel: &Channel, bytes_max: usize) -> Option<Vec<u8>> {
    Pipe::of_asker(channel).expect(bytes_max).await.ok()
}

/// The path and the content of each change in the compressed lines of an edit.
pub fn changes(lines: &[u8]) -> io::Result<Vec<(PathBuf, impl Serialize + use<>)>> {
    read_lines::<Change, _>(lines)?.map(|it| it.map(|it| (it.new.name.clone(), it))).collect()
}

/// Reads and acknowledges all messages of an outbox.
pub fn drain_outbox(folder: PathBuf) -> io::Result<Vec<(u64, String)>> {
    let (mut outbox, mut all) = (Outbox::open(FolderDisk(folder), SEGMENT_BYTES, 0)?, Vec::new());
    while let Some((records, end)) = outbox.next_batch(Time(0))? {
        all.extend(records);
        outbox.acknowledge(end)?;
    }
    Ok(all)
}

/// A compose file without the values of its environment.
pub fn without_values(text: &str) -> String {
    crate::orders::revisions::redact::environment::without_values(text)
}
