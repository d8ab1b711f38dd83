//! Operators: how a board becomes one, and how one is revoked and replaced.

use std::fs;

use hedgerow::net::{Home, KeyFile, random_seed};
use hedgerow::proto::bounded::{List, Text};
use hedgerow::proto::id::{Keypair, MeshId};
use hedgerow::proto::signed::Signed;
use hedgerow::proto::ticket::{Delegate, Role, Ticket, TicketRequest};
use hedgerow_testkit::{Board, until};

use crate::harness::program::HEDGEROW;

/// Checks that the mesh accepts orders from this board. The service does not exist, so nothing happens.
fn assert_authorized(board: &Board) {
    board.try_json(&["stop", "shop"]).failure(4, "not-found");
}

fn assert_refused(board: &Board) {
    let message = board.try_json(&["stop", "shop"]).failure(1, "refused");
    assert!(message.contains("the operator was revoked: remove operator.key"), "{message}");
}

#[test]
fn a_revoked_operator_gives_no_orders_until_it_has_a_new_key() {
    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    let ticket = founder.json(&["ticket", "new", "--role", "operator"]);
    let mut second = Board::new(HEDGEROW);
    second.join(ticket["ticket"].as_str().unwrap());
    second.up("second");
    until("both are there", || founder.status().unwrap()["up"] == 2);
    assert_authorized(&second);
    founder.json(&["ticket", "revoke", ticket["id"].as_str().unwrap()]);
    assert_refused(&second);
    assert_authorized(&founder);

    let key = Home::at(&founder.home).key(KeyFile::Operator).unwrap().public().to_string();
    founder.try_json(&["ticket", "revoke", "--operator", &key[..9]]).failure(4, "not-found");
    founder.json(&["ticket", "revoke", "--operator", &key]);
    assert_refused(&founder);
    for file in ["operator.key", "operator.credential"] {
        fs::remove_file(founder.home.join(file)).unwrap();
    }
    assert_authorized(&founder);
}

#[test]
fn any_ticket_of_a_delegate_is_enough_to_revoke_the_delegate() {
    let founder = Board::founder(HEDGEROW);
    let root = Home::at(&founder.home).key(KeyFile::Root).unwrap();
    let delegate = Keypair::from_seed(&[7; 32]);
    let mesh = MeshId::of_root(&root.public());
    let certificate = Delegate { mesh, key: delegate.public(), expires: 0 };
    let certificate = Signed::seal(&certificate, &root).unwrap();
    let id = certificate.digest();
    let request = TicketRequest {
        mesh_name: Text::capped("home"),
        role: Role::Member,
        issued: 0,
        expires: 0,
        bootstrap: List::new(),
    };
    let ticket =
        Ticket::issue_as_delegate(root.public(), &delegate, certificate, request, random_seed());
    let revoke = |ticket: &str| founder.try_json(&["ticket", "revoke", "--delegate", ticket]);
    revoke(&founder.ticket()).failure(4, "not-found");
    assert_eq!(revoke(&ticket.unwrap().to_string()).json()["object"], format!("ticket {id}"));
}
