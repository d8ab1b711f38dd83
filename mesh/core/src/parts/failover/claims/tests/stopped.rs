//! A stopped instance gets a new standby.

use super::*;
use crate::interface::io::Exit;
use crate::parts::failover::tests::active::{assigned, assignment, running};
use crate::parts::failover::tests::kv;

#[test]
fn a_new_standby_of_a_stopped_service_is_ready_only_with_the_last_copy() {
    let (mut bench, row) = running(true, |row| row.ready = false);
    let (standby, master) = (bench.one, bench.two);
    let [older, last] = [1, 2].map(|seq| CheckpointId { epoch: row.epoch, seq });
    assignment(&mut bench).row.retiring = true;
    bench.act(300, |f, ctx, _| f.on_ended(ctx, &kv(), Exit::Stopped));
    bench.test_board.holdings.put(&kv(), older);
    bench.test_board.holdings.confirm(&kv(), standby, older);
    assert_eq!(bench.claims(1_000), [], "the last state is not captured yet");
    bench.test_board.holdings.put(&kv(), last);
    bench.act(1_100, |f, ctx, _| f.on_final(ctx, &kv(), Some(last)));
    assert_eq!(bench.claims(2_000), [], "the standby lacks the last state");
    bench.test_board.holdings.confirm(&kv(), standby, last);
    assert_eq!(bench.claims(3_000), [(master, Claimed::Ready)]);
}

#[test]
fn the_standby_of_a_stopped_service_is_replaced_only_if_it_stays_down() {
    let (mut bench, _) = assigned(true, |row| row.retiring = true);
    let (standby, master) = (bench.one, bench.two);
    assert_eq!(bench.claims(10_000), [], "it grants no leases, but it is up");
    bench.test_board.members.set_standing(&standby, Liveness::Down, at(10_000));
    assert_eq!(bench.claims(11_000), []);
    assert_eq!(bench.claims(12_000), [(master, Claimed::NeedStandby)]);
}
