//! Which boards are admitted and which are not.

use hedgerow::error::StartError;
use hedgerow::net::Node;
use hedgerow::proto::io::{Event, ViewState};
use hedgerow::proto::node::RecoverError;
use hedgerow::proto::signed::Signed;
use hedgerow::proto::ticket::{Revocation, Revoked};
use hedgerow::proto::wire::hello::Refusal;
use hedgerow::proto::{id::MeshId, io::Command};

use crate::host::{Host, Mesh, until, until_all_up};
use crate::services::unix_now;

/// The command that revokes `target`, signed with the root key.
fn revoke(mesh: &Mesh, target: Revoked, at: u64) -> Command {
    let revocation = Revocation { mesh: MeshId::of_root(&mesh.root.public()), target, at };
    Command::Revoke(Signed::seal(&revocation, &mesh.root).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_board_with_a_ticket_is_let_in_and_comes_back_after_the_ticket_has_expired() {
    let mesh = Mesh::new();
    let founder = mesh.found().await;
    let expires = unix_now() + 15;
    let mut guest = Host::new("guest");
    guest.start(Some(mesh.ticket(expires, &[&founder]).await)).await;
    until_all_up(&[&founder, &guest]).await;
    until("the admission is kept", || async { unix_now() > expires }).await;

    guest.shutdown().await;
    guest.start(None).await;
    until_all_up(&[&founder, &guest]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_a_foreign_and_a_revoked_ticket_are_refused_with_the_reason() {
    let mesh = Mesh::new();
    let founder = mesh.found().await;
    let other = Mesh::new();
    let revoked = mesh.ticket(0, &[&founder]).await;
    founder.client().ask(revoke(&mesh, Revoked::Ticket(revoked.id()), unix_now())).await.unwrap();

    for (ticket, reason) in [
        (mesh.ticket(1_700_000_001, &[&founder]).await, Refusal::Expired),
        (other.ticket(0, &[&founder]).await, Refusal::ForeignMesh),
        (revoked, Refusal::TicketRevoked),
    ] {
        let mut guest = Host::new("guest");
        guest.start(Some(ticket)).await;
        until("the guest is told why", || async {
            // Both sides notice a foreign mesh, and either may report it first.
            guest.past().iter().any(|event| match event {
                Event::RefusedBy { reason: message, .. }
                | Event::Refused { reason: message, .. } => *message == reason,
                _ => false,
            })
        })
        .await;
        let status = guest.status().await;
        assert_eq!((status.view, status.up), (ViewState::Joining, 1));
        assert!(status.view_why.contains(reason.advice()), "{}", status.view_why);
        assert_eq!(founder.status().await.nodes.len(), 1, "{reason:?} got in");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_board_is_thrown_out_everywhere_and_stays_out() {
    let mesh = Mesh::new();
    let (founder, [guest, third]) = mesh.found_with(["guest", "third"]).await;
    third.client().ask(revoke(&mesh, Revoked::Node(guest.id()), unix_now())).await.unwrap();
    until("the founder knows", || async { founder.sees(&guest.id()).await == Some("left") }).await;
    until("the guest is told", || async {
        let is_expulsion = |event: &Event| {
            matches!(
                event,
                Event::RefusedBy { reason: Refusal::NodeRevoked, .. } | Event::Halted { .. }
            )
        };
        guest.past().iter().any(is_expulsion)
    })
    .await;
}

/// The founder is off while the other member admits the guest, so that member has not learned of the revocation.
#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_came_in_with_a_revoked_ticket_is_sent_away_and_may_come_back_with_another_one()
 {
    rejoin_with_new_ticket(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_that_missed_the_revocation_of_its_ticket_may_come_back_with_another_one() {
    rejoin_with_new_ticket(true).await;
}

async fn rejoin_with_new_ticket(is_off: bool) {
    let mesh = Mesh::new();
    let (mut founder, [member]) = mesh.found_with(["member"]).await;
    founder.shutdown().await;

    let leaked = mesh.ticket(unix_now() + 1000, &[&member]).await;
    // The clocks of two boards may be a day apart.
    let revocation = revoke(&mesh, Revoked::Ticket(leaked.id()), unix_now() - 2 * 86_400);
    let mut guest = Host::new("guest");
    guest.start(Some(leaked)).await;
    until_all_up(&[&member, &guest]).await;

    founder.start(None).await;
    until_all_up(&[&founder, &member]).await;
    let id = guest.id();
    if is_off {
        guest.shutdown().await;
    }
    founder.client().ask(revocation).await.unwrap();
    for board in [&founder, &member] {
        until("it is no member", || async { board.sees(&id).await.is_none() }).await;
    }
    let refused =
        |event: &Event| matches!(event, Event::RefusedBy { reason: Refusal::TicketRevoked, .. });
    if !is_off {
        until("the guest is told", || async { guest.past().iter().any(refused) }).await;
        guest.shutdown().await;
    }

    guest.start(Some(mesh.ticket(0, &[&founder, &member]).await)).await;
    until_all_up(&[&founder, &member, &guest]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_board_never_changes_its_mesh_and_one_without_a_ticket_says_so() {
    let mesh = Mesh::new();
    let mut board = mesh.found().await;
    board.shutdown().await;
    let other = Mesh::new().ticket(0, &[]).await;
    let error = Node::start(board.settings(Some(other))).await.unwrap_err();
    assert!(matches!(error, StartError::Recover(RecoverError::OtherMesh)), "{error}");
    let fresh = Host::new("fresh");
    let error = Node::start(fresh.settings(None)).await.unwrap_err();
    assert!(matches!(error, StartError::Recover(RecoverError::NoMesh)), "{error}");
}
