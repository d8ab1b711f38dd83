use super::*;
use crate::interface::io::Input;
use crate::node::handshake::tests::{connect, node, receive};
use crate::parts::call_context::samples::{at, board};
use crate::trust::myself::OwnIdentity;

fn booted(number: u8, boot: u8) -> OwnIdentity {
    board(number, |config| config.board.boot_id = [boot; 16])
}

#[test]
fn another_boot_waits_for_the_promises_and_a_restarted_agent_does_not() {
    let (mut node, _) = node();
    let lease = node.me.config().preset.lease.as_millis() as u64;
    let mut gets_in = |boot, ms| {
        let peer = booted(2, boot);
        connect(&mut node, &peer, ms);
        let effects = receive(&mut node, ms, peer.id(), peer.hello(false).into());
        let gone = Input::Disconnected { peer: peer.id(), why: String::new() };
        node.handle_input(at(ms), gone, &mut Effects::default());
        effects.contains(&Effect::Admit { peer: peer.id() })
    };
    assert!(gets_in(1, 10) && gets_in(1, 20));
    assert!(!gets_in(2, 20 + lease));
    assert!(gets_in(2, 20 + lease * 11 / 10));
}

#[test]
fn only_its_own_key_proves_that_a_board_is_a_clone() {
    let stops = |signer: u8, rival: Option<Boot>| {
        let (mut node, peer) = node();
        let runs = Statement::Runs { rival: rival.unwrap_or(node.boot()), linked_ms: u64::MAX };
        let hello =
            Hello { record: booted(signer, 7).bare_record(Some(&runs)), ..peer.hello(true) };
        receive(&mut node, 10, peer.id(), hello.into());
        node.is_clone()
    };
    assert!(stops(0, None));
    assert!(!stops(1, None), "a member has signed it");
    assert!(!stops(0, Some([9; 16])), "it is about another boot");
}

#[test]
fn a_board_signs_no_proof_against_itself() {
    let (mut node, peer) = node();
    let asks = peer.bare_record(Some(&Statement::Asks { rival: node.boot() }));
    let facts = Facts { facts: List::capped([Fact::Alive(Box::new(asks))]) };
    assert!(!node.screen_facts(at(10), peer.id(), &facts, &mut Effects::default()));
}
