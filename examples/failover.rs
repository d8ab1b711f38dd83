//! ```text
//! cargo run -p hedgerow-examples --bin failover
//!
//! board-1 counts from 0
//! 5 is held by a second board
//! board-1 has crashed
//! board-2 counts from 5
//! 10 is held by a second board
//! ```
//!
//! A service inside the program: a counter. Three boards can run it, and one does. When that board crashes,
//! the standby continues from the last commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hedgerow::Mesh;
use hedgerow::mesh::{Active, BoxFuture, Checkpoint, CommitError, Fault, Hosted, Restored};
use tokio::sync::mpsc;

/// What the counters on all boards report to `main`.
enum Progress {
    Started(u64),
    Committed(u64),
}

struct Counter {
    value: AtomicU64,
}

static PROGRESS: std::sync::OnceLock<mpsc::Sender<Progress>> = std::sync::OnceLock::new();

impl Hosted for Counter {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put_value("value", &self.value.load(Ordering::SeqCst))?)
    }

    fn restore(from: &Restored) -> Result<Self, Fault> {
        Ok(Self { value: AtomicU64::new(from.value("value")?) })
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            report(Progress::Started(self.value.load(Ordering::SeqCst))).await;
            loop {
                tokio::select! {
                    () = ctx.fenced() => return Ok(()),
                    () = tokio::time::sleep(Duration::from_millis(50)) => {}
                }
                let value = self.value.fetch_add(1, Ordering::SeqCst) + 1;
                match ctx.commit().await {
                    Ok(_) => report(Progress::Committed(value)).await,
                    // The counter continues. It reports no number that might be lost.
                    Err(CommitError::Unprotected | CommitError::Unknown) => {}
                    Err(_) => return Ok(()),
                }
            }
        })
    }
}

async fn report(progress: Progress) {
    if let Some(main) = PROGRESS.get() {
        // An error means that the program is ending.
        let _ = main.send(progress).await;
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (sender, mut receiver) = mpsc::channel(16);
    let _first = PROGRESS.set(sender);
    let mut meshes = Mesh::memory(3).await?;
    for mesh in meshes.iter() {
        let counter = Counter { value: AtomicU64::new(0) };
        mesh.service("counter").every(Duration::from_secs(1)).host(counter).await?;
    }

    let mut committed = 0;
    let mut crashes = 0;
    while let Some(progress) = receiver.recv().await {
        match progress {
            Progress::Started(from) => {
                println!("{} counts from {from}", active_board(&meshes).await?);
                anyhow::ensure!(
                    from >= committed,
                    "{committed} was held by a second board, but is lost"
                );
            }
            Progress::Committed(value) => committed = value,
        }
        if committed >= 5 && crashes == 0 {
            println!("{committed} is held by a second board");
            let board = active_board(&meshes).await?;
            meshes.crash(meshes.position(&board).unwrap_or_default());
            println!("{board} has crashed");
            crashes += 1;
        } else if committed >= 10 {
            println!("{committed} is held by a second board");
            break;
        }
    }
    Ok(())
}

/// The board that runs the service, as the boards that have not crashed know it.
async fn active_board(meshes: &hedgerow::mesh::Meshes) -> anyhow::Result<String> {
    loop {
        for mesh in meshes.iter() {
            let services = mesh.services().await.unwrap_or_default();
            // Only the board that runs the service knows the lease.
            if let Some(instance) =
                services.into_iter().find(|instance| instance.lease_ms.is_some())
            {
                return Ok(instance.active);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
