//! The CPU that all instances of a service use together, as a metric in the master's history.
//!
//! The sum of all boards' histories would lack the boards that sleep, and those boards served the last peak.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_core::policy::scaling::History;
use hedgerow_sys::clock::unix_now;

use super::history::HistoryQuery;
use crate::agent::{AskError, Client};
use crate::telemetry::Readings;
use crate::telemetry::history::{SECONDS_MAX, Subject};

const METRIC: &str = "demand";
/// An older value is from a leadership term that has ended.
const AGE_MAX: Duration = Duration::from_secs(6);
/// Each query covers one day, because a week in one answer would have steps of half an hour.
const DAY: u64 = 86_400;

/// The last value of each service in thousandths of a core, and their time.
pub(super) type Demand = Option<(Instant, BTreeMap<String, u32>)>;

impl Client {
    /// As master: gives the next sample the demand of these services.
    pub(in crate::agent) fn record_demand(&self, all: impl Iterator<Item = (String, u32)>) {
        *self.demand() = Some((Instant::now(), all.collect()));
    }

    pub(super) fn add_demand(&self, sample: &mut BTreeMap<Subject, Readings>) {
        let demand = self.demand();
        let fresh = demand.iter().filter(|(at, _)| at.elapsed() <= AGE_MAX);
        for (service, millicores) in fresh.flat_map(|(_, all)| all) {
            let readings = sample.entry(Subject::Service(service.clone())).or_default();
            readings.put(METRIC, Ok(f64::from(*millicores) / 1e3));
        }
    }

    /// The last seven days, from all boards that answer.
    pub(in crate::agent) async fn past_demand(&self, service: &str) -> Result<History, AskError> {
        let (boards, now) = (self.boards().await?, unix_now());
        let (mut history, mut all) = (History::default(), Vec::new());
        for back in (0..SECONDS_MAX / DAY).rev().map(|days| days * DAY) {
            let query = HistoryQuery {
                subject: Subject::Service(service.to_owned()),
                seconds: DAY,
                now,
                back,
            };
            let mut day = self.collect_history(&boards, query).await;
            if all.is_empty() {
                (history.start, history.step) = (day.start, day.step);
            }
            let mut cores = day.series.remove(METRIC).unwrap_or_default().into_iter();
            let steps = (0..DAY / day.step).map(|_| cores.next().flatten());
            all.extend(steps.map(|cores| cores.map(|it| (it * 1e3).round() as u32)));
        }
        history.millicores = all.into();
        Ok(history)
    }

    fn demand(&self) -> MutexGuard<'_, Demand> {
        self.shared().demand.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
