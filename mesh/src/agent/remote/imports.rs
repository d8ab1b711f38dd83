//! The target of the [task that brings large imports](crate::remote::imports).

use std::io::{self, Cursor, Read};
use std::path::Path;

use hedgerow_copies::progress::{Meter, Phase, unless_stalled};
use hedgerow_copies::uploads::Uploads;
use hedgerow_core::trust::record::Name;
use hedgerow_images::VolumeFiles;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::places::service_folder;
use hedgerow_volume::state::{CHUNK, CHUNKS_MAX, ENTRIES_MAX};
use tokio::sync::mpsc;

use super::service::Ended;
use crate::agent::Client;
use crate::remote::blobs::PIECE_BYTES;
use crate::remote::imports::{Import, PACKED_BYTES_MAX};
use crate::remote::pipe::{Pipe, failed};
use crate::remote::states::on_thread;

/// Capacity of the queue of received pieces that are not written yet.
const WAITING_MAX: usize = 4;

/// The stream of one volume.
struct Stream<'a> {
    pieces: &'a mut mpsc::Receiver<Vec<u8>>,
    /// None: the stream is complete.
    piece: Option<Cursor<Vec<u8>>>,
}

pub(super) async fn put(name: &Name, import: Import, client: &Client, pipe: Pipe<'_>) -> Ended {
    let Import { volumes, entries, bytes, disk } = import;
    pipe.keep_alive(client.place_upload(name, disk)).await??;
    let (uploads, in_use) = (Uploads::of(&client.home, name), client.base_of(name).await?);
    let (name, service) = (name.to_string(), service_folder(&client.home, name));
    let begun = on_thread(move || {
        uploads.begin_import(&name, (entries, bytes), hedgerow_images::RESERVED_BYTES, in_use)
    });
    let upload = pipe.keep_alive(begun).await??.map_err(failed)?;
    pipe.send_json(&true).await?;

    let (to, mut pieces) = mpsc::channel(WAITING_MAX);
    let (mut left, metered) = (volumes.len(), service.clone());
    let stored = on_thread(move || {
        volumes.iter().try_for_each(|it| unpack(&mut pieces, &upload.folder(), it))?;
        let _meter = Meter::start(&metered, Phase::Read);
        upload.finish().map_err(io::Error::other)
    });
    while left > 0 {
        let piece = pipe.expect(PACKED_BYTES_MAX).await?;
        left -= usize::from(piece.is_empty());
        if to.send(piece).await.is_err() {
            break;
        }
    }
    let id = pipe.without_work_limit().keep_alive(unless_stalled(&service, stored)).await???;
    pipe.send_json(&id.map_err(failed)?).await?;
    Ok(0)
}

fn unpack(pieces: &mut mpsc::Receiver<Vec<u8>>, state: &Path, volume: &str) -> io::Result<()> {
    if volume.starts_with('.') || volume.contains('/') {
        return Err(io::Error::other(format!("`{volume}` is not the name of a volume")));
    }
    Folder::open(state)?.create_folder(volume, 0o755)?;
    let stream = Stream { pieces, piece: Some(Cursor::default()) };
    VolumeFiles::unpack(stream, &state.join(volume), (ENTRIES_MAX, CHUNKS_MAX * CHUNK))
        .map_err(io::Error::other)?;
    crate::runtime::record_listing(&Folder::open(state)?, volume)
}

impl Read for Stream<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(piece) = &mut self.piece {
            let count = piece.read(into)?;
            if count > 0 || into.is_empty() {
                return Ok(count);
            }
            // An archive that is cut between two files looks complete.
            let packed = self.pieces.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            self.piece = match packed.is_empty() {
                true => None,
                false => Some(Cursor::new(zstd::bulk::decompress(&packed, PIECE_BYTES)?)),
            };
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_confirmed_stream_with_a_plain_name_is_unpacked() {
        let state = hedgerow_testkit::temp_dir();
        let is_unpacked = |volume, is_confirmed| {
            let (to, mut pieces) = mpsc::channel(WAITING_MAX);
            to.try_send(zstd::bulk::compress(&[0; 1024], 1).unwrap()).unwrap();
            if is_confirmed {
                to.try_send(Vec::new()).unwrap();
            }
            drop(to);
            unpack(&mut pieces, state.path(), volume).is_ok()
        };
        assert!(is_unpacked("whole", true));
        assert!(!is_unpacked("cut", false));
        assert!(!is_unpacked("whole/inner", true) && !is_unpacked(".hedgerow-seeds", true));
    }
}
