//! ```text
//! cargo run -p hedgerow-examples --bin policy
//!
//! queue grows from 1 to 3 instances: 3 boards are up (policy `one-per-board`)
//! ```
//!
//! A policy of your own: one shard for each board that is up. A service file would say `scale = { policy = "one-per-board", max = 8 }`.

use std::sync::Arc;
use std::time::Duration;

use hedgerow::Meshes;
use hedgerow::mesh::{Active, BoxFuture, Checkpoint, Fault, Hosted, Restored};
use hedgerow::scaling::{Policy, Proposal, Time, View};

struct OnePerBoard;

impl Policy for OnePerBoard {
    fn decide(&mut self, _: Time, view: &View) -> Vec<Proposal> {
        let boards = u16::try_from(view.boards.len()).unwrap_or(u16::MAX);
        let why = format!("{boards} boards are up");
        // The master keeps each count between `min` and `max`, and within the capacity of the boards.
        view.services.iter().map(|service| Proposal::count(service, boards, &why)).collect()
    }
}

struct Queue;

impl Hosted for Queue {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn run(self: Arc<Self>, _: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // On real boards: Mesh::builder().policy("one-per-board", || OnePerBoard)
    let meshes = Meshes::builder(3).policy("one-per-board", || OnePerBoard).start().await?;
    for mesh in meshes.iter() {
        mesh.service("queue").scale("one-per-board", 1..=8).host(Queue).await?;
    }
    loop {
        let instances = meshes[0].status().await?.workloads;
        if let Some(decision) = instances.into_iter().find_map(|it| it.scaling?.decision) {
            println!("{decision}");
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
