use super::*;
use crate::base::bounded::{List, Text};
use crate::service::scaling::Scaling;

fn service(count: usize) -> ServiceLoad {
    ServiceLoad {
        name: "web".to_owned(),
        scaling: Scaling { max: 16, millicores: 1000, ..Scaling::default() },
        instances: vec![InstanceLoad::default(); count],
        ..ServiceLoad::default()
    }
}

fn percent(used: u64) -> Option<Fill> {
    Some(Fill { used, total: 100 })
}

/// The second and the count of each change in ten minutes. `demand` gives thousandths of a core for each second.
fn changes(mut service: ServiceLoad, demand: impl Fn(u64) -> u64) -> Vec<(u64, u16)> {
    let (mut policy, mut changes) = (Reactive::default(), Vec::new());
    for second in (0..600).step_by(2) {
        let used = (demand(second) / u64::from(service.count())).min(1000);
        service.instances.iter_mut().for_each(|it| it.cpu = Some(Fill { used, total: 1000 }));
        let view = View { services: vec![service.clone()], ..View::default() };
        for proposal in policy.decide(Time(0) + Duration::from_secs(second), &view) {
            if let Proposal::Count { count, .. } = proposal {
                let new =
                    InstanceLoad { memory: percent(1), disk: percent(1), ..Default::default() };
                service.instances.resize(count.into(), new);
                changes.push((second, count));
            }
        }
    }
    changes
}

#[test]
fn ten_busy_seconds_add_an_instance_and_an_idle_minute_removes_it() {
    let step = |second| if (100..200).contains(&second) { 900 } else { 100 };
    assert_eq!(changes(service(1), step), [(110, 2), (260, 1)]);
    assert_eq!(changes(service(1), |second| if second % 20 < 8 { 1000 } else { 0 }), []);
}

#[test]
fn a_load_spike_doubles_the_replicas_until_they_suffice() {
    let crowd = |second| if second < 100 { 400 } else { 4000 };
    assert_eq!(changes(service(1), crowd), [(110, 2), (116, 4), (122, 8)]);
}

#[test]
fn thresholds_that_are_close_to_each_other_cause_no_swing() {
    let mut service = service(2);
    service.scaling.below_percent = 80;
    assert_eq!(changes(service, |_| 1200), []);
}

#[test]
fn a_missing_metric_removes_nothing() {
    let (mut policy, mut service) = (Reactive::default(), service(3));
    service.instances[..2].iter_mut().for_each(|it| it.cpu = percent(0));
    let view = View { services: vec![service], ..View::default() };
    for second in 0..200 {
        assert_eq!(policy.decide(Time(0) + Duration::from_secs(second), &view), []);
    }
}

fn shards(disks: &[u64]) -> ServiceLoad {
    let shard = |disk: &u64| InstanceLoad {
        memory: percent(1),
        disk: percent(*disk),
        ..Default::default()
    };
    ServiceLoad { is_sharded: true, instances: disks.iter().map(shard).collect(), ..service(0) }
}

#[test]
fn a_shard_is_added_only_when_all_are_full_and_goes_only_with_a_command() {
    assert_eq!(changes(shards(&[90, 50]), |_| 0), []);
    assert_eq!(changes(shards(&[90, 86]), |_| 0), [(14, 3)]);
    let mut empty = shards(&[10, 10]);
    assert_eq!(changes(empty.clone(), |_| 0), []);
    empty.scaling.retire = List::capped([Text::capped("./hand-over")]);
    assert_eq!(changes(empty.clone(), |_| 0), [(64, 1)]);
    let mut half = ServiceLoad { scaling: empty.scaling, ..shards(&[55, 55]) };
    assert_eq!(changes(half.clone(), |_| 0), []);
    half.scaling.retire_below_percent = 60;
    assert_eq!(changes(half, |_| 0), [(64, 1)]);
}

#[test]
fn an_idle_spell_from_before_a_pause_of_the_policy_does_not_count() {
    let (mut policy, mut service) = (Reactive::default(), service(2));
    service.instances.iter_mut().for_each(|it| it.cpu = percent(0));
    let view = View { services: vec![service], ..View::default() };
    for second in [0, 2, 4, 6, 3600, 3602] {
        assert_eq!(policy.decide(Time(0) + Duration::from_secs(second), &view), []);
    }
}

#[test]
fn a_full_shard_gets_no_clients_while_another_one_has_capacity() {
    let after = |before: &[u8], disks: &[u64]| match weights(&ServiceLoad {
        weights: before.to_vec(),
        ..shards(disks)
    }) {
        Some(Proposal::Weights { weights, .. }) => weights,
        _ => before.to_vec(),
    };
    assert_eq!(after(&[], &[50, 90, 50]), [1, 0]);
    assert_eq!(after(&[1, 0], &[50, 83, 50]), [1, 0]);
    assert_eq!(after(&[1, 0], &[50, 80, 50]), [0; 0]);
    assert_eq!(after(&[1, 0], &[90, 83]), [0]);
    assert_eq!(after(&[1, 0], &[90, 90]), [0; 0]);
}
