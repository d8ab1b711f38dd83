//! The commands work on a board that is embedded in another program.

use std::path::Path;
use std::sync::Arc;

use hedgerow::mesh::{
    Active, BoxFuture, Checkpoint, Fault, Hosted, LeasePreset, MeshError, Restored,
};
use hedgerow::{Mesh, Meshes};
use hedgerow_testkit::{Board, Lan, TIMEOUT, temp_dir, until};
use tokio::runtime::Runtime;

use crate::harness::program::HEDGEROW;

struct Clock;

impl Hosted for Clock {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        Ok(out.put_value("ticks", &1)?)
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

async fn boards() -> Result<Meshes, MeshError> {
    let meshes = Meshes::builder(3).operator(1).operator(2).leases(LeasePreset::Sd).start().await?;
    for mesh in meshes.iter() {
        mesh.service("clock").port("http", 0).host(Clock).await?;
    }
    Ok(meshes)
}

#[test]
fn the_commands_work_beside_a_program_that_embeds_a_board() {
    let runtime = Runtime::new().unwrap();
    let mut meshes = runtime.block_on(boards()).unwrap();
    let cli_of = |mesh: &Mesh| Board::at(HEDGEROW, Path::to_owned(mesh.data_dir()));
    let founder = cli_of(&meshes[0]);
    assert_eq!(founder.json(&["status"])["up"], 3);
    let clock = || founder.ps()[0].clone();
    until("it is protected", || clock()["state"] == "running" && clock()["ready"] == true);
    assert!(founder.try_json(&["why", "clock"]).prose().contains("running"));
    let endpoint = runtime.block_on(meshes[1].resolve("clock")).unwrap().to_string();
    assert_eq!(founder.json(&["resolve", "clock"])["endpoints"]["http"], endpoint);

    let first = clock()["active"].clone();
    founder.json(&["failover", "clock"]);
    until("it has moved", || clock()["active"] != first && clock()["state"] == "running");
    let drained = clock()["active"].as_str().unwrap().to_owned();
    founder.json(&["drain", &drained]);
    until("the drained board has no service", || clock()["active"] != *drained);
    let board = meshes[meshes.position(&drained).unwrap()].id();
    runtime.block_on(meshes[0].undrain(board)).unwrap();
    until("it may decide again", || {
        !founder.try_json(&["why", &drained]).prose().contains("drained")
    });

    // An operator can also make the board leave, and the embedding program is notified.
    let leaves = meshes.position("board-2").unwrap();
    let mut mesh = meshes[leaves].share();
    let left = runtime.spawn(async move { mesh.stopped().await });
    until("it can leave", || cli_of(&meshes[leaves]).try_json(&["leave"]).code == Some(0));
    assert!(matches!(runtime.block_on(left).unwrap(), MeshError::Left));
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, meshes.shutdown(leaves)).await })
        .unwrap();
    assert_eq!(cli_of(&meshes[leaves]).try_json(&["status"]).code, Some(3));
}

#[test]
fn a_service_in_a_program_has_its_address_while_it_runs() {
    let Some(lan) = Lan::new(1) else { return };
    let dir = temp_dir();
    let home = dir.path().to_owned();
    let has_ip = || lan.shell(0, "ip -o addr").contains(" 192.0.2.50/32 ");
    let board = async {
        let board = Mesh::builder().name("alone").data_dir(home).leases(LeasePreset::Sd);
        let mesh = board.found("home").start().await.unwrap();
        let address = "192.0.2.50/24".parse().unwrap();
        let clock = mesh.service("clock").address(address).host(Clock).await.unwrap();
        until("it has its address", has_ip);
        clock.stop().await.unwrap();
        until("the address is gone", || !has_ip());
        mesh.shutdown().await;
    };
    // All threads of this runtime are on the LAN.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            lan.go_to(0);
            Runtime::new().unwrap().block_on(board);
        });
    });
}
