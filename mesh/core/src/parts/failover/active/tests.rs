use super::*;
use crate::base::bounded::Text;
use crate::base::promises::Preset;
use crate::parts::call_context::samples::{TestBoard, at};
use crate::service::order::Action;
use crate::service::order::samples::{order, spec};
use crate::service::spec::ServiceSpec;
use crate::state::table::samples::row;
use crate::wire::failover::Grant;

#[test]
fn a_service_that_ran_in_isolation_beside_a_newer_epoch_is_reported_and_its_state_kept_aside() {
    let set_aside = |on_isolation| {
        let mut board = TestBoard::new();
        let other = board.peer(1);
        let spec = ServiceSpec { on_isolation, state: Some(Text::capped("data")), ..spec() };
        let spec = board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let row = Row { spec, ..row("kv", board.ctx(0).me.id(), Some(other)) };
        board.set_table(1, vec![row.clone()]);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.on_table(&mut board.ctx(0));
        failover.assignments.get_mut(&row.instance()).unwrap().run = Run::Running;
        let taken = Row { epoch: Epoch(4), previous: Epoch(3), active: other, ..row };
        board.set_table(2, vec![taken]);
        board.effects();
        failover.on_table(&mut board.ctx(9_000));
        let aside = |e: &&Effect| matches!(e, Effect::KeepAside { epoch: Epoch(3), .. });
        board.effects().iter().filter(aside).count()
    };
    assert_eq!(set_aside(OnIsolation::KeepRunning), 1);
    assert_eq!(set_aside(OnIsolation::Fence), 0, "it was killed in time");
}

#[test]
fn a_first_start_gets_an_empty_folder_and_an_instance_that_was_moved_unused_its_own() {
    let begins = |released| {
        let mut board = TestBoard::new();
        let standby = board.peer(1);
        let spec = ServiceSpec { state: Some(Text::capped("data")), ..spec() };
        let spec = board.specs.put(order(1, Action::Run(Box::new(spec)))).unwrap();
        let (previous, base) = Default::default();
        let row = row("kv", board.ctx(0).me.id(), Some(standby));
        let row = Row { previous, base, spec, released, ..row };
        let (instance, epoch) = (row.instance(), row.epoch);
        board.set_table(1, vec![row]);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.on_table(&mut board.ctx(0));
        failover.on_promise_durable(
            &mut board.ctx(0),
            DurablePromise::Assigned(instance.clone(), epoch),
        );
        let (sent, lease_ms, as_master) = (at(100).0, 1500, false);
        let grant = Grant { instance, epoch, sent, lease_ms, as_master, confirmed: 0 };
        failover.on_grant(&mut board.ctx(110), &AuthoritySnapshot::default(), standby, &grant);
        board.effects().into_iter().find_map(|effect| match effect {
            Effect::Start { begin, .. } => Some(begin),
            _ => None,
        })
    };
    assert_eq!(begins(false), Some(Begin::Empty { anew: true }));
    assert_eq!(begins(true), Some(Begin::Empty { anew: false }));
}

#[test]
fn a_released_epoch_ends_only_the_promise_to_the_board_that_released_it() {
    let starts = |promised: u8| {
        let mut board = TestBoard::new();
        let [giver, _] = [1, 2].map(|number| board.peer(number));
        let to = board.peer(promised);
        let spec = board.specs.put(order(1, Action::Run(Box::new(spec())))).unwrap();
        let row = Row { spec, released: true, ..row("kv", board.ctx(0).me.id(), Some(giver)) };
        let (instance, epoch) = (row.instance(), row.epoch);
        board.set_table(1, vec![row]);
        let mut failover = Failover::new(Preset::LAN, 0, at(0));
        failover.on_table(&mut board.ctx(0));
        failover.on_promise_durable(
            &mut board.ctx(0),
            DurablePromise::Assigned(instance.clone(), epoch),
        );
        failover.has_promised(&instance, to, at(5_000));
        let mut starts_at = |ms: u64| {
            let (sent, lease_ms, as_master) = (at(ms - 10).0, 1500, false);
            let grant = Grant {
                instance: instance.clone(),
                epoch,
                sent,
                lease_ms,
                as_master,
                confirmed: sent,
            };
            failover.on_grant(&mut board.ctx(ms), &AuthoritySnapshot::default(), giver, &grant);
            board.effects().iter().any(|effect| matches!(effect, Effect::Start { .. }))
        };
        [starts_at(110), starts_at(5_010)]
    };
    assert_eq!(
        starts(1),
        [true, false],
        "the board that gave the epoch up has stopped the service"
    );
    assert_eq!(starts(2), [false, true], "an earlier active may still run it");
}

#[test]
fn an_instance_that_waits_for_its_specification_starts_when_that_arrives() {
    let mut board = TestBoard::new();
    let standby = board.peer(1);
    let signed = order(1, Action::Run(Box::new(spec())));
    let hash = signed.hash();
    let row = Row { spec: hash, ..row("kv", board.ctx(0).me.id(), Some(standby)) };
    let (instance, epoch) = (row.instance(), row.epoch);
    board.set_table(1, vec![row]);
    let mut failover = Failover::new(Preset::LAN, 0, at(0));
    failover.on_table(&mut board.ctx(0));
    failover
        .on_promise_durable(&mut board.ctx(0), DurablePromise::Assigned(instance.clone(), epoch));
    let (sent, lease_ms, as_master) = (at(100).0, 1500, false);
    let grant = Grant { instance, epoch, sent, lease_ms, as_master, confirmed: 0 };
    failover.on_grant(&mut board.ctx(110), &AuthoritySnapshot::default(), standby, &grant);
    let starts = |board: &mut TestBoard| {
        board.effects().iter().filter(|e| matches!(e, Effect::Start { .. })).count()
    };
    assert_eq!(starts(&mut board), 0);
    board.specs.put(signed).unwrap();
    failover.start_what_waits_for(&mut board.ctx(120), &hash);
    assert_eq!(starts(&mut board), 1);
}
