//! The receiver's side of the ids of messages.
//!
//! A sender that starts from an old image of its card has forgotten its last ids, and its clock may be as old. The
//! receiver would drop its new messages as repeats. So the sender asks it for the ids of each segment.

use std::fs;
use std::io;
use std::path::Path;

use futures::StreamExt as _;
use hedgerow_sys::files::write_durably;
use hedgerow_sys::tasks::spawn_blocking;

use super::outbox::{SEGMENT_IDS, id_of_clock};
use crate::agent::Client;
use crate::mesh::Requests;

/// The value in the metadata of a receiver that answers. Releases before 0.5.0 have an empty one.
pub(super) const RESERVES_IDS: &str = "ids";
/// The folder in that of the outbox, with the next free id of each sender.
const SENDERS: &str = "senders";

/// The name of the call. Its request is the lowest first id that the sender accepts, and its response is the first id.
pub(super) fn call_name(queue: &str) -> String {
    format!("{queue}/ids")
}

/// Answers those calls until this board stops. A second start for the same queue does nothing.
pub(super) fn start_serving(client: &Client, queue: &str, outbox: &Path) {
    let Some(mut requests) = Requests::<u64, u64>::new(client, &call_name(queue)) else { return };
    let folder = outbox.join(SENDERS);
    let own = client.clone();

    client.spawn(async move {
        while let Some((lowest, responder)) = requests.next().await {
            let Some(home_lock) = own.home_lock() else { return };
            let path = folder.join(responder.peer().to_string());
            let reserved = spawn_blocking(move || {
                let _held = home_lock;
                reserve(&path, lowest)
            });
            if let Ok(first) = reserved.await {
                let _always_fits = responder.send(&first);
            }
        }
    });
}

/// The clock covers the ids that another receiver has reserved.
fn reserve(path: &Path, lowest: u64) -> u64 {
    let next_free = fs::read_to_string(path).ok().and_then(|text| text.parse().ok());
    let first = lowest.max(id_of_clock()).max(next_free.unwrap_or(0));

    if let Err(error) = store(path, first.saturating_add(SEGMENT_IDS)) {
        tracing::warn!(%error, path = %path.display(), "only the clocks keep the ids of a queue rising");
    }
    first
}

fn store(path: &Path, next_free: u64) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    write_durably(path, next_free.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_id_is_reserved_twice_whatever_the_clocks_say() {
        let top = hedgerow_testkit::temp_dir();
        let (path, now) = (top.path().join("senders/a"), id_of_clock());

        assert!(reserve(&path, 1) >= now);
        assert_eq!(reserve(&path, 2 * now), 2 * now);
        assert_eq!(reserve(&path, now), 2 * now + SEGMENT_IDS);
    }
}
