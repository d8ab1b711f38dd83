//! What an application gets with the feature `membership` alone. CI also runs this test without other features.

use std::time::Duration;

use futures::StreamExt;
use hedgerow::Mesh;
use hedgerow::mesh::Heard;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn boards_exchange_messages_and_notice_a_crash_and_a_restart() -> anyhow::Result<()> {
    let mut meshes = Mesh::memory(3).await?;
    let mut messages = meshes[0].topic::<u32>("count")?.subscribe();
    meshes[1].topic("count")?.publish(&7).await?;
    let first = timeout(Duration::from_secs(30), messages.next()).await?;
    assert_eq!(first, Some(Heard::Message(meshes[1].id(), 7)));

    meshes.crash(2);
    meshes.meet(2).await?;
    meshes.restart(2).await?;
    meshes.meet(3).await?;
    assert_eq!(meshes[2].status().await?.nodes.len(), 3);
    Ok(())
}
