//! The policy `predictive`: adds instances ahead of time, based on the demand at the same time of the last days.
//!
//! It changes only the limits within which [`Reactive`] works. So `reactive` corrects each wrong forecast.

use super::{History, Policy, Proposal, Reactive, ServiceLoad, View};
use crate::base::machine::Time;
use crate::words::scaling as words;

const DAY: u64 = 86_400;
const DAYS: u64 = 7;
/// The horizon of the forecast, seconds. It covers the time to wake a board, and a peak that comes some minutes early.
const AHEAD: u64 = 20 * 60;
/// The finest step of a history that is read, seconds.
const STEP_MIN: u64 = 60;

/// The policy `predictive`: adds instances ahead of a daily peak.
#[derive(Clone, Debug, Default)]
pub struct Predictive(Reactive);

/// What a service will need within the next minutes.
#[derive(Clone, Copy, Debug)]
struct Forecast {
    millicores: u32,
    /// The use of each instance that is planned for, percent.
    percent: u8,
    count: u16,
}

impl Policy for Predictive {
    fn decide(&mut self, now: Time, view: &View) -> Vec<Proposal> {
        let (mut planned, mut early) = (view.clone(), Vec::new());
        for service in &mut planned.services {
            let Some(forecast) = view.unix.and_then(|unix| Forecast::of(service, unix)) else {
                continue;
            };
            if forecast.count > service.count().max(service.scaling.min) {
                let why = words::expected(forecast.millicores, AHEAD / 60, forecast.percent);
                early.push((service.name.clone(), forecast.count, why));
            }
            forecast.limit(service);
        }
        let mut proposals = self.0.decide(now, &planned);
        // `reactive` would name the raised `min` as its reason.
        for proposal in &mut proposals {
            if let Proposal::Count { service, count, why, .. } = proposal
                && let Some((.., own)) = early.iter().find(|it| (&it.0, it.1) == (service, *count))
            {
                why.clone_from(own);
            }
        }
        proposals
    }

    fn wants_history(&self) -> bool {
        true
    }
}

impl Forecast {
    fn of(service: &ServiceLoad, unix: u64) -> Option<Self> {
        let millicores = expected(&service.history, unix)?;
        // 70 % with the default threshold. The rest is for a day that is busier than the others.
        let percent = u8::try_from(u16::from(service.scaling.above_percent) * 5 / 6).ok()?;
        let each = u64::from(service.instance_millicores()?) * u64::from(percent) / 100;
        let count = u16::try_from(u64::from(millicores).div_ceil(each.max(1))).unwrap_or(u16::MAX);
        Some(Self { millicores, percent, count: count.min(service.scaling.max) })
    }

    fn limit(self, service: &mut ServiceLoad) {
        let count = u32::from(service.count().max(1));
        let scaling = &mut service.scaling;
        scaling.min = scaling.min.max(self.count);
        // `below` is low because `reactive` cannot know whether the load comes back. With a forecast, a replica is
        // removed as soon as the other replicas can handle its load. For a shard, `below` also says how much data the
        // shard may hand over.
        if !service.is_sharded {
            let spared = u8::try_from(u32::from(self.percent) * (count - 1) / count).unwrap_or(0);
            scaling.below_percent = scaling.below_percent.max(spared);
        }
    }
}

/// The second highest peak of the next minutes on the last days, so that one unusual day does not count. It needs two days.
fn expected(history: &History, unix: u64) -> Option<u32> {
    let step = history.step.clamp(STEP_MIN, AHEAD);
    let peak = |days_ago: u64| {
        let then = unix.checked_sub(days_ago * DAY)?;
        (0..=AHEAD / step).filter_map(|steps| history.at(then + steps * step)).max()
    };
    let mut peaks: Vec<u32> = (1..=DAYS).filter_map(peak).collect();
    peaks.sort_unstable();
    peaks.iter().rev().nth(1).copied()
}

#[cfg(test)]
mod tests {
    use super::super::{Fill, INTERVAL, InstanceLoad};
    use super::*;

    const EIGHT: u64 = 8 * 3600;

    /// `count` instances of one core that use `used` each. Each past day has its peak from 08:00 to 09:00.
    fn view(peaks: &[u32], second: u64, count: usize, used: u64) -> View {
        let day = |peak: &u32| {
            let peak = *peak;
            (0..DAY / 240).map(move |step| Some(if step * 240 / 3600 == 8 { peak } else { 100 }))
        };
        let history =
            History { start: 0, step: 240, millicores: peaks.iter().flat_map(day).collect() };
        let cpu = Some(Fill { used, total: 1000 });
        let instances = vec![InstanceLoad { cpu, ..InstanceLoad::default() }; count];
        let mut service = ServiceLoad { history, instances, ..ServiceLoad::default() };
        service.scaling.max = 6;
        View {
            unix: Some(peaks.len() as u64 * DAY + second),
            services: vec![service],
            ..View::default()
        }
    }

    /// The first count that is proposed within two minutes of this view.
    fn proposed(view: &View) -> Option<(u16, String)> {
        let mut policy = Predictive::default();
        let all = (1..60).flat_map(|call| policy.decide(Time(0) + INTERVAL * call, view));
        all.into_iter().find_map(|proposal| match proposal {
            Proposal::Count { count, why, .. } => Some((count, why)),
            _ => None,
        })
    }

    fn count(view: &View) -> Option<u16> {
        proposed(view).map(|(count, _)| count)
    }

    #[test]
    fn instances_come_before_a_daily_peak_and_stay_until_it_begins() {
        assert_eq!(count(&view(&[2500, 2500], EIGHT - 1800, 1, 100)), None);
        let (early, why) = proposed(&view(&[2500, 2500], EIGHT - 600, 1, 100)).unwrap();
        assert_eq!(early, 4);
        assert!(why.contains("2.50 cores"), "{why}");
        assert_eq!(count(&view(&[2500, 2500], EIGHT - 300, 4, 25)), None);
    }

    #[test]
    fn one_day_and_a_clock_that_is_not_set_forecast_nothing() {
        assert_eq!(count(&view(&[2500], EIGHT, 1, 100)), None);
        assert_eq!(count(&view(&[100, 9000, 100], EIGHT, 1, 100)), None);
        assert_eq!(count(&View { unix: None, ..view(&[2500, 2500], EIGHT, 1, 100) }), None);
    }

    #[test]
    fn a_forecast_stays_within_max() {
        assert_eq!(count(&view(&[u32::MAX, u32::MAX], EIGHT, 1, 100)), Some(6));
    }

    #[test]
    fn the_present_load_corrects_a_forecast_that_is_too_low() {
        assert_eq!(count(&view(&[100, 100], EIGHT, 2, 900)), Some(3));
        assert_eq!(count(&view(&[100, 100], EIGHT, 4, 600)), None);
        assert_eq!(count(&view(&[100, 100], EIGHT, 4, 400)), Some(3));
    }
}
