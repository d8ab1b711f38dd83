//! The family `scale`: the faults of `swarm`, while the load of each service jumps up and down.

use super::START;
use crate::load::{ScalePlan, WILD};
use crate::plan::Plan;
use crate::seed::{Purpose, Stream};
use crate::time::{Nanos, SECOND};

/// Lets each service scale that is not a job. Older boards would refuse their files.
pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Services, 41, 0);
    let is_new = plan.older.is_empty();
    for service in plan.services.iter_mut().filter(|it| is_new && it.job.is_none()) {
        let placing = &mut service.placing;
        if placing.count == 0 {
            service.stateful &= rng.percent(60);
        }
        (placing.count, placing.is_sharded) = (placing.count.max(1), service.stateful);
        placing.scale = Some(ScalePlan {
            policy: rng.percent(30).then(|| WILD.to_owned()),
            min: 1,
            max: 4,
            shrink_after: 4,
            cpu: steps(&mut rng, until, &[0, 0, 0, 50, 95, 400]),
            noise: 5,
            data: if service.stateful {
                steps(&mut rng, until, &[5, 5, 5, 90, 180])
            } else {
                Vec::new()
            },
            retire: if service.stateful { rng.between(1, 8) } else { 0 },
            retire_fails_until: rng.pick(&[0, 0, 0, 60]),
        });
    }
}

fn steps(rng: &mut Stream, until: Nanos, levels: &[u64]) -> Vec<(u64, u64)> {
    let (mut second, mut steps) = (START / SECOND, Vec::new());
    while second < until / SECOND {
        steps.push((second, rng.pick(levels)));
        second += rng.between(15, 40);
    }
    steps
}
