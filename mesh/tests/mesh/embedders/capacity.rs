//! If a service cannot be placed, the message says which boards cannot run it, and why.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::{
    Active, BoxFuture, Builder, Checkpoint, Class, Event, Fault, Hosted, MeshError, Observed,
    Restored,
};
use hedgerow::net::outlives_power_cut;

use crate::host::until;

struct Idle;

impl Hosted for Idle {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put("empty", b"")?)
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            ctx.fenced().await;
            Ok(())
        })
    }
}

/// A data folder that is removed with this value.
struct Folder(PathBuf);

impl Folder {
    fn new(parent: &Path) -> Self {
        Self(parent.join(format!("hedgerow-capacity-{}", std::process::id())))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn board(name: &str, folder: &Folder) -> Builder {
    let board = Mesh::builder().name(name).data_dir(&folder.0).class(Class::Low);
    board.listen("/ip4/127.0.0.1/tcp/0")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_without_capacity_or_without_a_disk_is_named() {
    let (disk, memory) = (hedgerow_testkit::temp_root(), Path::new("/dev/shm"));
    if !outlives_power_cut(&disk) || !memory.exists() || outlives_power_cut(memory) {
        hedgerow_testkit::skip("this needs a temporary folder on a disk, and /dev/shm as a tmpfs");
        return;
    }
    let (on_disk, in_memory) = (Folder::new(&disk), Folder::new(memory));
    let barn = board("barn", &on_disk).found("home").start().await.unwrap();
    let ticket = barn.invite(None).unwrap();
    let shed = board("shed", &in_memory).ticket(ticket).start().await.unwrap();
    barn.until(|members| members.up() == 2).await.unwrap();
    let mut events = barn.events();
    for mesh in [&barn, &shed] {
        mesh.service("one").host(Idle).await.unwrap();
    }
    let text = loop {
        let Observed::Event(happened) = events.next().await.unwrap() else { continue };
        if matches!(happened.event, Event::Protected { standby: None, .. }) {
            break happened.text;
        }
    };
    assert!(text.contains("1 with a data folder that a reboot empties (tmpfs)"), "{text}");
    until("the service runs", async || barn.services().await.unwrap()[0].state == "running").await;
    let why = barn.why("one").await.unwrap().join(" ");
    assert!(why.contains("(tmpfs)"), "{why}");
    let warnings = shed.status().await.unwrap().warnings.join(" ");
    assert!(warnings.contains("a reboot deletes /dev/shm/"), "{warnings}");

    let two = barn.service("two").shards(64).host(Idle).await;
    let Err(MeshError::Refused { code, message }) = two else {
        panic!("one board has no capacity for 64 instances")
    };
    assert_eq!(code, "no-room");
    assert!(message.contains("1 full ("), "{message}");
    assert!(message.contains("(tmpfs)"), "{message}");
}
