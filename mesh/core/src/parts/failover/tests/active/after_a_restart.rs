//! What a restarted board finds and remembers.

use super::*;

#[test]
fn a_service_that_its_shim_still_runs_continues_if_epoch_and_order_are_the_same() {
    let adopts = |epoch, spec: Option<crate::base::id::Digest16>, before_the_row: bool| {
        let mut bench = Fixture::new();
        let hash = bench.runs(false);
        let row = Row { spec: hash, ..row("kv", bench.me, Some(bench.one)) };
        let found = Report::Found(Found { epoch: Epoch(epoch), spec, ports: Default::default() });
        let effects = match before_the_row {
            true => {
                assert_eq!(bench.report(0, found), []);
                bench.learn_table(10, vec![row])
            }
            false => {
                bench.learn_table(0, vec![row]);
                bench.report(10, found)
            }
        };
        let thawed = effects.iter().any(|e| matches!(e, Effect::Thaw { .. }));
        (stops(&effects), thawed, assignment(&mut bench).run.clone())
    };
    let current = Some(Fixture::new().spec_digest());
    for before in [true, false] {
        for spec in [current, None] {
            assert_eq!(adopts(3, spec, before), (vec![], true, Run::Running));
        }
        assert_eq!(adopts(2, current, before), (vec![true], false, Run::Stopping));
        let other = Some(crate::base::id::Digest16([0; 16]));
        assert_eq!(adopts(3, other, before), (vec![false], true, Run::Stopping));
    }
}

#[test]
fn a_half_stopped_service_is_not_adopted_while_its_order_is_unknown() {
    let mut bench = Fixture::new();
    let row = row("kv", bench.me, Some(bench.one));
    assert!(bench.test_board.specs.get(&row.spec).is_none());
    bench.learn_table(0, vec![row]);

    let spec = Some(Found::BETWEEN_VERSIONS);
    let found = Found { epoch: Epoch(3), spec, ports: Default::default() };
    assert_eq!(stops(&bench.report(10, Report::Found(found))), [false]);
    assert_eq!(assignment(&mut bench).run, Run::Stopping);
}

#[test]
fn a_service_that_ended_before_its_row_was_known_is_started_again_in_that_epoch() {
    let mut bench = Fixture::new();
    let hash = bench.runs(true);
    let row = Row { spec: hash, base: state(2, 7), ..row("kv", bench.me, Some(bench.one)) };
    bench
        .report(0, Report::Found(Found { epoch: Epoch(3), spec: None, ports: Default::default() }));
    assert_eq!(bench.report(5, ended(Exit::Fenced)), []);
    bench.learn_table(10, vec![row.clone()]);
    assert_eq!(assignment(&mut bench).run, Run::Idle);
    let effects = bench.grant(20, bench.one, &row);
    let begins = |e: &Effect| match e {
        Effect::Start { begin, .. } => Some(*begin),
        _ => None,
    };
    assert_eq!(effects.iter().find_map(begins), Some(Begin::GoOn { after_power_cut: None }));
}

impl Fixture {
    fn spec_digest(&mut self) -> crate::base::id::Digest16 {
        let hash = self.runs(false);
        self.test_board.specs.get(&hash).unwrap().digest()
    }
}

#[test]
fn a_restarted_board_remembers_what_it_ran_and_gave_up() {
    let reloaded = |began, own: &[(u64, u64)], released| {
        let mut bench = Fixture::after(1_500);
        let row = row("kv", bench.me, Some(bench.one));
        own.iter()
            .for_each(|(epoch, seq)| bench.test_board.holdings.put(&kv(), state(*epoch, *seq)));
        let known =
            KnownAssignment { began, released, switching: Some(9), ..KnownAssignment::new(row) };
        bench.act(0, |f, ctx, _| f.reload(ctx, known));
        let silent = bench.failover.restart_wait_until;
        let a = assignment(&mut bench);
        assert!(a.is_switching() && a.switch.old_lease_until == silent.max(at(1_500)));
        (a.data.began, a.data.resumed, a.data.newest_at_restart, a.is_released())
    };
    assert_eq!(reloaded(None, &[], None), (None, false, None, false));
    assert_eq!(reloaded(Some(Epoch(2)), &[], None), (Some(Epoch(2)), false, None, false));
    assert_eq!(reloaded(Some(Epoch(3)), &[], None), (Some(Epoch(3)), true, None, false));
    let captured = [(2, 40), (3, 4), (3, 5)];
    assert_eq!(reloaded(None, &captured, None), (Some(Epoch(3)), true, Some(state(3, 5)), false));
    let release_of = |epoch| Some((Epoch(epoch), PublicKey([1; 32]), state(3, 5)));
    assert!(reloaded(None, &[], release_of(3)).3 && !reloaded(None, &[], release_of(2)).3);
}

#[test]
fn a_row_that_is_older_than_the_remembered_one_changes_nothing() {
    let mut bench = Fixture::new();
    let mine = Row { epoch: Epoch(4), ..row("kv", bench.me, None) };
    let known = KnownAssignment::new(mine);
    bench.act(0, |f, ctx, _| f.reload(ctx, known));
    let older = row("kv", bench.one, None);
    assert_eq!(bench.learn_table(10, vec![older.clone()]), []);
    assert!(bench.failover.assignments.contains_key(&kv()));
    let effects = bench.learn_table(20, vec![Row { epoch: Epoch(5), ..older }]);
    assert_eq!(stops(&effects), [true]);
    assert!(bench.failover.assignments.is_empty());
}

#[test]
fn a_report_from_before_a_power_cut_is_withdrawn_unless_the_service_is_found() {
    use crate::base::id::Incarnation;
    use crate::base::signed::Signed;
    use crate::service::order::Serving;

    let reports_at = |ms, is_found: bool| {
        let (mut bench, row) = assigned(false, |_| ());
        let old = Serving {
            instance: kv(),
            epoch: row.epoch,
            life: Incarnation(0),
            stamp: 1,
            node: bench.me,
            runs: true,
            spec: row.spec,
            why: Text::default(),
            endpoints: List::new(),
            later: Default::default(),
        };
        let signed = Signed::seal(&old, bench.test_board.me.keypair()).unwrap();
        assert!(bench.test_board.directory.put_serving(old, signed));
        if is_found {
            let found = Found { epoch: row.epoch, spec: None, ports: Default::default() };
            bench.report(10, Report::Found(found));
        }

        bench.claims(ms);
        let notices = bench.failover.take_notices();
        notices.iter().rev().find_map(|notice| match notice {
            Notice::Serving(signed) => Some(signed.peek().unwrap().runs),
            _ => None,
        })
    };

    assert_eq!(reports_at(1_000, false), None, "the runtime may still find it");
    assert_eq!(reports_at(3_000, false), Some(false));
    assert_eq!(reports_at(3_000, true), Some(true));
}
