//! A container without data starts on any board when both its active and its standby are dead.

use hedgerow_testkit::until;

use crate::harness::program::file;
use crate::health::service;
use crate::images::{add_board, mesh_of, own_network, save_image_with};

#[test]
fn a_container_without_volumes_outlives_both_of_its_boards() {
    let Some(_network) = own_network() else { return };
    // The label keeps the service away from the three voters.
    let (mut boards, label) = (mesh_of(3), ["--label", "role=proxy"]);
    add_board(&mut boards, &label);
    add_board(&mut boards, &label);
    until("all are up", || boards.iter().all(|board| board.status().unwrap()["up"] == 5));
    let folder = boards[0].home.parent().unwrap().to_owned();
    save_image_with(&folder, &folder.join("proxy.tar"), "exec busybox sleep 1000");
    let text = r#"name = "proxy"
image = "../proxy.tar"
place = { labels = { role = "proxy" } }"#;
    boards[0].json(&["run", &file(&boards[0], text)]);
    until("it is protected", || service(&boards[0])["ready"] == true);

    for board in &mut boards[3..] {
        board.daemon.as_mut().unwrap().kill().unwrap();
    }
    add_board(&mut boards, &label);
    until("the last board runs it", || {
        let it = service(&boards[0]);
        it["state"] == "running" && it["active"] == "pi-5"
    });
}
