//! A job runs at most once for each due time, and only a run that did its work counts as a success.
//!
//! `one_container` checks that runs do not overlap.

use std::collections::BTreeMap;

use hedgerow_core::interface::io::{Effect, Event};

use super::Invariant;
use crate::observe::{Finding, Findings, Observation, SimEvent, kind};
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::service::{DONE, ServiceEvent};

pub(super) struct DueOnce {
    /// The jobs that have one due time only.
    single: Vec<String>,
    /// The board of each run, by job and due time.
    ran: BTreeMap<(String, u64), BoardIndex>,
    /// The number of the last run that each board has begun of each job.
    open: BTreeMap<(String, BoardIndex), u64>,
    /// The runs that did their work. The list outlives the removal of a job, since boards may receive a result late.
    done: Vec<(String, u64)>,
}

impl DueOnce {
    pub(super) fn new(plan: &Plan) -> Self {
        let single = plan.services.iter().filter(|it| it.job.is_some_and(|job| job.period == 0));
        let single = single.map(|it| it.name.clone()).collect();
        Self { single, ran: BTreeMap::new(), open: BTreeMap::new(), done: Vec::new() }
    }

    fn violation(&mut self, seen: &Observation<'_>) -> Option<String> {
        match seen.what {
            SimEvent::Service(ServiceEvent::Works { instance, due, number }) => {
                let job = instance.to_string();
                let due = if self.single.contains(&job) { 0 } else { *due };
                self.open.insert((job.clone(), seen.board), *number);
                let other = self.ran.insert((job, due), seen.board)?;
                return Some(format!(
                    "{instance} runs for the due time {due}, as it did on n{other}"
                ));
            }
            SimEvent::Service(ServiceEvent::Ends { instance, how: DONE, .. }) => {
                let number = self.open.remove(&(instance.to_string(), seen.board))?;
                self.done.push((instance.to_string(), number));
            }
            SimEvent::Service(ServiceEvent::Anew { instance }) => {
                self.ran.retain(|(job, _), _| **job != *instance.service);
            }
            SimEvent::Effect(Effect::Event(Event::JobEnded { instance, run }))
                if !run.went_wrong() =>
            {
                let is_done = self.done.contains(&(instance.clone(), run.turn.number));
                return (!is_done).then(|| format!("{instance} has not done its work, but {run}"));
            }
            _ => {}
        }
        None
    }
}

impl Invariant for DueOnce {
    fn name(&self) -> &'static str {
        "once-for-each-due-time"
    }

    fn means(&self) -> &'static str {
        "A job runs at most once for each due time, and no board reports a success that did not happen."
    }

    fn wants(&self) -> u16 {
        kind::SERVICE | kind::EFFECT
    }

    fn on(&mut self, seen: &Observation<'_>, findings: &mut Findings) {
        if let Some(text) = self.violation(seen) {
            findings.push(Finding {
                at: seen.at,
                rule: self.name(),
                board: Some(seen.board),
                text,
            });
        }
    }
}
