use super::*;
use crate::base::id::CellId;
use crate::base::id::Epoch;
use crate::base::promises::Preset;
use crate::interface::reason::CommandError;
use crate::parts::call_context::samples::{TestBoard, at};
use crate::service::order::Instance;
use crate::service::order::samples::order;
use crate::state::table::samples::row;
use crate::wire::Message;

const OP: OpId = OpId(1);

fn stop() -> SignedOrder {
    order(1, Action::Stop(Text::capped("kv")))
}

fn failover() -> Failover {
    Failover::new(Preset::LAN, 0, at(0))
}

/// The codes of the answers to the operator, and the numbers under which orders were sent on.
fn seen(test_board: &mut TestBoard) -> (Vec<String>, Vec<u64>) {
    let (mut codes, mut sent) = (Vec::new(), Vec::new());
    for effect in test_board.effects() {
        match effect {
            Effect::Reply { op: OP, reply: Reply::Error(error) } => codes.push(error.code),
            Effect::Send { message: Message::Submit(submit), .. } => sent.push(submit.seq),
            _ => {}
        }
    }
    (codes, sent)
}

fn answer(seq: u64, code: &str) -> Submitted {
    Submitted { seq, done: false, code: Text::capped(code), text: Text::default() }
}

/// The master has forwarded an order: that board is to give up its third epoch.
fn forward_a_move(board: &mut TestBoard, failover: &mut Failover, by: NodeId) -> u64 {
    let service = Text::capped("kv");
    let signed = Box::new(order(1, Action::Move(service.clone())));
    let instance = Instance { service, ordinal: 0 };
    let passed = Forwarded { instance, epoch: Epoch(3), by, done: Done::Moved };
    let root = board.ctx(0).me.belonging.root;
    let order = Box::new(signed.verify(&root, CellId::default()).unwrap());
    let stage =
        Stage::WithBoard(InFlight { was_named: false, is_due: true, passed, order, signed });
    failover.order_queue.open(&board.ctx(0), Requester::Here(OP), stage)
}

#[test]
fn an_order_that_meets_no_master_in_time_is_answered_so() {
    let (mut board, mut failover) = (TestBoard::new(), failover());
    failover.on_order(&mut board.ctx(0), &AuthoritySnapshot::default(), OP, stop());
    failover.order_queue.expire(&mut board.ctx(7_999));
    assert_eq!(seen(&mut board), (vec![], vec![]));
    failover.order_queue.expire(&mut board.ctx(8_000));
    assert_eq!(seen(&mut board), (vec!["no-master".to_owned()], vec![]));
}

#[test]
fn a_former_master_is_not_asked_again_at_once() {
    let (mut board, mut failover) = (TestBoard::new(), failover());
    let master = board.peer(1);
    let snapshot = AuthoritySnapshot { master: Some(master), ..AuthoritySnapshot::default() };
    failover.on_order(&mut board.ctx(0), &snapshot, OP, stop());
    let (_, sent) = seen(&mut board);
    let [seq] = sent[..] else { panic!("sent {sent:?}") };
    failover.on_submitted(&mut board.ctx(10), master, &answer(seq, CommandError::NotMaster.code()));
    failover.send_to_master(&mut board.ctx(209), &snapshot);
    assert_eq!(seen(&mut board), (vec![], vec![]));
    failover.send_to_master(&mut board.ctx(210), &snapshot);
    assert_eq!(seen(&mut board), (vec![], vec![seq]));
}

#[test]
fn only_the_board_that_is_to_carry_an_order_out_can_refuse_it() {
    let (mut board, mut failover) = (TestBoard::new(), failover());
    let (by, other) = (board.peer(1), board.peer(2));
    let seq = forward_a_move(&mut board, &mut failover, by);
    failover.on_submitted(&mut board.ctx(10), other, &answer(seq, "no-such-state"));
    assert_eq!(seen(&mut board), (vec![], vec![]));
    failover.on_submitted(&mut board.ctx(20), by, &answer(seq, "no-such-state"));
    assert_eq!(seen(&mut board), (vec!["no-such-state".to_owned()], vec![]));
}

#[test]
fn a_forwarded_order_is_done_once_the_epoch_has_changed() {
    let (mut board, mut failover) = (TestBoard::new(), failover());
    let (by, to) = (board.peer(1), board.peer(2));
    forward_a_move(&mut board, &mut failover, by);
    let row = row("kv", by, Some(to));
    board.set_table(1, vec![row.clone()]);
    failover.order_queue_follows_table(&mut board.ctx(10));
    assert_eq!(board.effects(), [], "a newer table says nothing about it");
    let moved = Row { epoch: Epoch(4), previous: Epoch(3), released: true, active: to, ..row };
    board.set_table(2, vec![moved]);
    failover.order_queue_follows_table(&mut board.ctx(20));
    assert_eq!(board.effects(), [Effect::Reply { op: OP, reply: Reply::Done }]);
}

#[test]
fn an_order_that_loses_a_race_is_a_conflict() {
    let (mut board, mut failover) = (TestBoard::new(), failover());
    let (by, to) = (board.peer(1), board.peer(2));
    forward_a_move(&mut board, &mut failover, by);
    let taken_over = Row { epoch: Epoch(4), previous: Epoch(3), ..row("kv", to, Some(by)) };
    board.set_table(1, vec![taken_over]);
    failover.order_queue_follows_table(&mut board.ctx(10));
    assert_eq!(seen(&mut board), (vec!["conflict".to_owned()], vec![]));
}
