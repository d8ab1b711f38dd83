//! Puts most boards behind NATs while the faults last, and lets one or two public boards relay. The other faults of
//! the seed also hit the relays.

use super::START;
use crate::faults::{Fault, Timed};
use crate::net::nat::{EXPIRES, Filter, Mapping};
use crate::plan::Plan;
use crate::seed::{Purpose, Stream};
use crate::time::Nanos;

pub(super) fn add(plan: &mut Plan, until: Nanos) {
    let mut rng = Stream::new(plan.seed, Purpose::Rough, 10, 0);
    // A board has one NAT at a time.
    let has_nats = plan.schedule.iter().any(|timed| matches!(timed.fault, Fault::Nat { .. }));
    if !rng.percent(15) || has_nats || plan.boards < 3 {
        return;
    }
    // The founder is public, because the first tickets name it.
    let public = rng.pick(&[1, 2]).min(plan.boards - 2);
    plan.relays.extend(0..public);
    let at = rng.pick(&[0, START]);
    for node in public..plan.boards {
        let mapping = rng.pick(&[Mapping::EndpointIndependent, Mapping::Symmetric]);
        let fault = Fault::Nat { node, mapping, filter: Filter::PortRestricted, expires: EXPIRES };
        plan.schedule.push(Timed { at, cue: None, lasts: Some(until - at), fault });
    }
}

#[cfg(test)]
mod tests {
    use crate::swarm::{Schedule, plan};

    #[test]
    fn about_one_of_seven_seeds_has_relays() {
        let count =
            (0..700).filter(|seed| !plan(*seed, 5, Schedule::Swarm).relays.is_empty()).count();
        assert!((70..130).contains(&count), "{count}");
    }
}
