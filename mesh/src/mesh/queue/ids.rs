//! The calls by which a sender reserves ids at its receiver.

use std::path::Path;

use futures::StreamExt as _;
use hedgerow_messaging::queues::reserve_ids;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::tasks::spawn_blocking;

use crate::agent::Client;
use crate::board::folder_disk::FolderDisk;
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
            let (mut disk, sender) = (FolderDisk(folder.clone()), responder.peer());
            let reserved = spawn_blocking(move || {
                let _held = home_lock;
                reserve_ids(&mut disk, sender, lowest, unix_now())
            });
            if let Ok(first) = reserved.await {
                let _always_fits = responder.send(&first);
            }
        }
    });
}
