//! Extensions in a mesh with boards of earlier and later releases.

use crate::base::bounded::List;
use crate::base::codec;
use crate::base::extensions::{ExtensionError, Extensions, TAGS_MAX, Tag};
use crate::base::id::{CellId, Keypair, OpId};
use crate::base::signed::Signed;
use crate::interface::effects::Effects;
use crate::interface::io::{Command, Effect, Input, NodeView, Reply};
use crate::interface::views::ExtendedNodeView;
use crate::node::Node;
use crate::node::handshake::tests::{connect, node, receive};
use crate::parts::call_context::samples::{at, board};
use crate::service::order::samples::{order, run, spec, ticket};
use crate::service::order::{Action, Order, OrderError, Pace, SignedOrder};
use crate::service::spec::ServiceSpec;
use crate::state::directory::Announcement;
use crate::state::table::samples::row;
use crate::state::table::{CheckpointId, Row, Table};
use crate::state::voters::{Confirmation, SignedTable};
use crate::trust::ticket::Role;
use crate::wire::WIRE_VERSION;

const OPTIONAL: Tag = Tag::optional(7);
const REQUIRED: Tag = Tag::required(8, WIRE_VERSION + 1);

fn list(tag: Tag) -> Extensions {
    let mut list = Extensions::default();
    list.set(tag, Some(vec![9, 0])).unwrap();
    list
}

fn spec_with(tag: Tag) -> ServiceSpec {
    let mut spec = spec();
    spec.later.extensions = list(tag);
    spec
}

fn run_with(tag: Tag) -> SignedOrder {
    order(1, Action::Run(Box::new(spec_with(tag))))
}

fn operator() -> Keypair {
    Keypair::from_seed(&[2; 32])
}

fn with_states(signed: SignedOrder) -> SignedOrder {
    let (states, order) = ([(0, CheckpointId::given(3))], signed.order.peek().unwrap());
    SignedOrder::seal_with_states(&states, &order, &operator(), signed.credential).unwrap()
}

/// One order for each layout of the bytes that precede its extensions.
fn order_layouts() -> [SignedOrder; 5] {
    let slow = order(1, Action::Move(spec().name));
    let (moves, credential) = (slow.order.peek().unwrap(), slow.credential.clone());
    let fast = SignedOrder::seal_at(Pace::Fast, &moves, &operator(), credential).unwrap();
    [slow, fast, run(1), with_states(run(1)), with_states(run_with(OPTIONAL))]
}

fn verify(signed: &SignedOrder) -> Result<Order, OrderError> {
    signed.verify(&ticket(Role::Operator).root, CellId::default())
}

/// Whether the node admits a new board that speaks this wire version.
fn admits(node: &mut Node, wire: u16) -> bool {
    let peer = board(2, |config| config.board.wire.1 = wire);
    connect(node, &peer, 10);
    receive(node, 11, peer.id(), peer.hello(false).into());
    node.admitted.contains(&peer.id())
}

#[test]
fn a_specification_keeps_an_unknown_optional_extension() {
    let extended = spec_with(OPTIONAL);
    let Action::Run(decoded) = verify(&run_with(OPTIONAL)).unwrap().action else { panic!() };
    assert_eq!(*decoded, extended);
    assert_ne!(decoded.digest(), spec().digest());
    let json = serde_json::json!(extended);
    assert_eq!(serde_json::from_value::<ServiceSpec>(json).unwrap(), extended);
}

#[test]
fn a_specification_with_an_unknown_required_extension_is_refused() {
    let expected = OrderError::Spec(ExtensionError::Unsupported(8).into());
    assert_eq!(verify(&run_with(REQUIRED)), Err(expected));
    assert_eq!(spec_with(REQUIRED).wire_version(), WIRE_VERSION + 1);
}

#[test]
fn an_optional_extension_changes_nothing_else_in_an_order() {
    for plain in order_layouts() {
        let extended = plain.with_extensions(&list(OPTIONAL), &operator()).unwrap();
        assert_eq!(verify(&extended).unwrap(), verify(&plain).unwrap());
        assert_eq!(extended.extensions(), Ok(list(OPTIONAL)));
        assert_eq!(extended.pace(), plain.pace());
        assert_eq!(extended.uploaded_states(), plain.uploaded_states());
        assert_eq!(extended.with_extensions(&Extensions::default(), &operator()), Ok(plain));
    }
}

#[test]
fn an_order_with_an_unknown_required_extension_is_refused() {
    for plain in order_layouts() {
        let extended = plain.with_extensions(&list(REQUIRED), &operator()).unwrap();
        assert_eq!(verify(&extended), Err(ExtensionError::Unsupported(8).into()));
    }
}

#[test]
fn an_order_with_unreadable_extensions_is_refused() {
    let mut signed = run(1);
    let trailer = (codec::Gap, 0_u8, TAGS_MAX as u8 + 1);
    signed.order = Signed::seal_with(&signed.order.peek().unwrap(), &trailer, &operator()).unwrap();
    assert_eq!(verify(&signed), Err(OrderError::Forged));
}

#[test]
fn an_order_with_extensions_is_refused_while_a_member_is_too_old() {
    let error = |wire, signed: &SignedOrder| {
        let ((mut node, _), mut out) = (node(), Effects::default());
        assert!(admits(&mut node, wire));
        let command = Command::Order(Box::new(signed.clone()));
        node.handle_input(at(12), Input::Command { op: OpId(1), command }, &mut out);
        out.drain().find_map(|effect| match effect {
            Effect::Reply { reply: Reply::Error(error), .. } => Some(error.code),
            _ => None,
        })
    };
    let stop = order(1, Action::Stop(spec().name));
    let extended = stop.with_extensions(&list(OPTIONAL), &operator()).unwrap();
    for signed in [extended, run_with(OPTIONAL), with_states(run_with(OPTIONAL))] {
        assert_eq!(error(4, &signed).as_deref(), Some("update-first"));
        assert_ne!(error(5, &signed).as_deref(), Some("update-first"));
    }
    assert_ne!(error(4, &stop).as_deref(), Some("update-first"));
}

#[test]
fn the_signature_of_a_table_covers_an_unknown_extension_and_survives_forwarding() {
    let ((node, _), key) = (node(), operator());
    let master = key.public();
    let voters = List::capped([master]);
    let table = Table { voters, extensions: list(OPTIONAL), ..Table::default() };
    let signature = Confirmation::of(&table, master, &node.members).sign(&key);
    let by = List::capped([(master, signature)]);
    let sent = SignedTable { announcement: Announcement { master, table }, open: false, by };
    let mut received: SignedTable = codec::decode(&codec::encode(&sent).unwrap()).unwrap();
    assert!(received.what().is_signed(&master, &received.by[0].1));
    received.announcement.table.extensions = Extensions::default();
    assert!(!received.what().is_signed(&master, &received.by[0].1));
}

#[test]
fn a_table_with_an_unknown_required_extension_is_refused() {
    let voters = List::capped([operator().public()]);
    let table = Table { voters, extensions: list(REQUIRED), ..Table::default() };
    let error = codec::decode::<Table>(&codec::encode(&table).unwrap()).unwrap_err();
    assert!(error.to_string().contains("extension 8"), "{error}");
}

#[test]
fn a_board_that_would_drop_an_extension_in_use_is_not_admitted() {
    let joins = |wire, signed, extensions| {
        let (mut node, _) = node();
        let (master, spec) = (node.id(), node.specs.put(signed).unwrap());
        // During an update, a replica can have another specification than the first instance.
        let rows = vec![Row { spec, ordinal: 1, ..row("kv", master, None) }];
        let mut table = Table { rows, extensions, ..Table::default() };
        table.version.number = 1;
        assert!(node.directory.put(Announcement { master, table }));
        admits(&mut node, wire)
    };
    assert!(joins(4, run(1), Extensions::default()));
    assert!(!joins(4, run(1), list(OPTIONAL)));
    assert!(!joins(4, run_with(OPTIONAL), Extensions::default()));
    assert!(joins(5, run_with(OPTIONAL), list(OPTIONAL)));
}

#[test]
fn the_commit_of_a_member_is_one_more_json_field() {
    for (reported, shown) in [("cf0cc37e", Some("cf0cc37e")), ("\x1b[2J", None), ("", None)] {
        let ((mut node, _), mut peer) = (node(), board(2, |_| ()));
        node.handle_input(at(9), Input::BuildCommit(reported.into()), &mut Effects::default());
        peer.set_commit(reported);
        connect(&mut node, &peer, 10);
        receive(&mut node, 11, peer.id(), peer.hello(false).into());
        for id in [node.id(), peer.id()] {
            let view = node.nodes(at(12)).into_iter().find(|view| view.node == id).unwrap();
            let view = view.map(&|reason| reason.to_string());
            let json = serde_json::json!(ExtendedNodeView::new(view.clone(), &node.members));
            assert_eq!(json["commit"].as_str(), shown);
            assert_eq!(serde_json::from_value::<NodeView>(json).unwrap(), view);
            let older: ExtendedNodeView = serde_json::from_value(serde_json::json!(view)).unwrap();
            assert_eq!(older, view.into());
        }
    }
}
