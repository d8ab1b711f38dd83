//! Offers a state of a store to the other side of a task.

use hedgerow_copies::pinned::{NotOffered, PinnedState};
use hedgerow_core::interface::io::ReplyError;

use super::chunks::{compress, offer_part};
use super::{Head, Which};
use crate::remote::pipe::{NO_VOLUME, Pipe, Result, TOO_LARGE, error, failed};

/// Answers a task that asks for this state of `service`, until the other side has enough.
pub(crate) async fn offer(
    state: &PinnedState,
    pipe: Pipe<'_>,
    service: &str,
    which: Which,
    doubt: Option<String>,
) -> Result<()> {
    let first = pipe.keep_alive(state.first_part(which.volume.clone(), which.in_parts)).await?;
    let mut next = Some(first.map_err(failed)?.map_err(|why| refusal(why, service, &which))?);
    pipe.send_json(&Head { at: state.at, doubt }).await?;

    while let Some(offer) = next {
        let read = |ids| {
            let chunks = state.read_chunks(&offer, ids, compress);
            async { chunks.await.map_err(failed) }
        };
        let wants_more = offer_part(pipe, &offer.part, read).await?;
        if !wants_more {
            break;
        }
        next = pipe.keep_alive(state.next_part(offer)).await?.map_err(failed)?;
    }
    Ok(())
}

fn refusal(why: NotOffered, service: &str, which: &Which) -> ReplyError {
    match why {
        NotOffered::NoVolume => {
            let volume = which.volume.as_deref().unwrap_or_default();
            error(NO_VOLUME, format!("{service} has no volume {volume}"))
        }
        NotOffered::TooLarge => {
            let advice = "use `export` or `backup` of the release that runs on the boards";
            let why = format!("the snapshot of {service} is too large for this program: {advice}");
            error(TOO_LARGE, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use hedgerow_copies::previous;
    use hedgerow_copies::queue::StoreWorkers;
    use hedgerow_copies::uploads::Uploads;
    use hedgerow_core::service::order::Instance;
    use hedgerow_core::state::table::CheckpointId;
    use hedgerow_core::trust::record::Name;
    use hedgerow_replication::chunk::MemChunks;
    use hedgerow_replication::{CaptureOptions, CkptId, Layer, capture};
    use hedgerow_volume::parts::Whole;

    use super::*;
    use crate::remote::states::{StateReader, chunks, on_thread, source};
    use crate::remote::{Channel, Frame};

    /// Makes an upload of two files. Long links between them fill a part with few entries.
    fn upload_two_parts(home: &Path) -> CheckpointId {
        let folder = hedgerow_testkit::temp_dir();
        fs::write(folder.path().join("orders"), "one").unwrap();
        fs::write(folder.path().join("z"), "last").unwrap();
        for number in 0..2000 {
            let link = folder.path().join(format!("p{number}"));
            std::os::unix::fs::symlink("x".repeat(4000), link).unwrap();
        }

        let (ckpt, layer, mut chunks) = (CkptId::default(), Layer::Instance, MemChunks::default());
        let all =
            CaptureOptions { ckpt, layer, page_bytes: 4096, now_ns: 0, previous: None, full: true };
        let state = capture(folder.path(), &all, &mut chunks).unwrap().manifest;
        Uploads::at(home).receive(("shop", home), &mut Whole::new(&state, &chunks), None).unwrap()
    }

    /// Sends an upload to another data folder.
    async fn send(from: &Path, id: CheckpointId, to: &Path) -> CheckpointId {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (near, far) = (Channel::new(near), Channel::new(far));
        let receive = async {
            let (pipe, home) = (Pipe::of_target(&far), to.to_owned());
            let stored = source::feed(pipe, chunks::part(pipe).await.unwrap(), |mut parts| {
                on_thread(move || Uploads::at(&home).receive(("shop", &home), &mut parts, None))
            });
            let id = stored.await.unwrap().unwrap().unwrap();
            pipe.send(&[]).await.map(|()| id)
        };

        let parts = Uploads::at(from).open_parts("shop", id).unwrap().unwrap();
        tokio::try_join!(source::offer(Pipe::of_asker(&near), parts, |_| ()), receive).unwrap().1
    }

    #[tokio::test]
    async fn a_state_travels_in_parts_or_whole_and_its_reader_asks_only_for_what_it_lacks() {
        let (first, home) = (hedgerow_testkit::temp_dir(), hedgerow_testkit::temp_dir());
        let id = send(first.path(), upload_two_parts(first.path()), home.path()).await;
        let upload = Uploads::at(home.path()).movable("shop", id).unwrap();

        let (stores, _) = StoreWorkers::open(home.path()).unwrap();
        let queue = stores.of(&Instance { service: Name::capped("shop"), ordinal: 0 }).unwrap();
        assert!(
            queue.run(move |worker| worker.storage.take_upload(&upload)).await.unwrap().unwrap()
        );
        let own = queue.clone();
        let pinned = queue.run(|worker| worker.storage.pin_state(None, own).unwrap().unwrap());
        let pinned = pinned.await.unwrap();

        let copy = home.path().join("copy");
        fs::create_dir(&copy).unwrap();
        fs::write(copy.join("orders"), "one").unwrap();
        fs::write(copy.join("z"), "old!").unwrap();
        // The reader has this file, and must not ask for it.
        fs::write(home.path().join("copies/shop.0/.in-place/folder/orders"), "two").unwrap();

        for in_parts in [true, false] {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (far, which) = (Channel::new(far), Which { in_parts, ..Which::default() });
            let read = async {
                let reader = StateReader::open(Channel::new(near), "a", &which).await;
                let (reader, into) = (reader.unwrap().unwrap(), copy.clone());
                assert_eq!(reader.part().is_whole(), !in_parts);
                reader.read_parts(move |it| previous::replace(&into, it)).await.unwrap().unwrap();
            };
            let serve = async {
                let offered = offer(&pinned, Pipe::of_target(&far), "shop", which.clone(), None);
                offered.await.expect("the reader ends the task before it closes the stream");
                let _ = far.send(Frame::Exit(0)).await;
            };
            tokio::join!(serve, read);

            let files = ["orders", "z"].map(|name| fs::read_to_string(copy.join(name)).unwrap());
            assert_eq!(files, ["one", "last"]);
            assert_eq!(fs::read_dir(&copy).unwrap().count(), 2002);
        }
    }
}
