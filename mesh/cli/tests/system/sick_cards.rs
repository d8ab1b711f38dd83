//! A card fails under a database. The benchmark `sick-cards` measures all faults in all roles.

use crate::harness::database::{CardFault, Cluster, Engine, Roles};

fn the_board_is_replaced(fault: CardFault, role: fn(Roles) -> usize) {
    let Some(cluster) = Cluster::new() else { return };
    let writer = cluster.run_database("db", Engine::Sqlite).unwrap();
    let roles = cluster.until_protected("db", 0, |_| true);
    fault.begin(cluster.mesh.card(role(roles)));
    cluster.until_replaced("db", role(roles));
    writer.assert_nothing_lost(roles.idle);
    let status = cluster.mesh.boards[roles.idle].text(&["status", "--check"]);
    assert_ne!(status.code, Some(0), "{}", status.out);
}

#[test]
fn an_active_with_a_read_only_card_is_replaced() {
    the_board_is_replaced(CardFault::ReadOnly, |roles| roles.active);
}

#[test]
fn an_active_with_a_full_card_is_replaced() {
    the_board_is_replaced(CardFault::Full, |roles| roles.active);
}

#[test]
fn an_active_with_a_stalled_card_is_replaced() {
    the_board_is_replaced(CardFault::Stalled, |roles| roles.active);
}

#[test]
fn a_standby_with_a_stalled_card_is_replaced() {
    the_board_is_replaced(CardFault::Stalled, |roles| roles.standby);
}
