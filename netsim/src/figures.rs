//! What the users of a simulated mesh would notice: the downtime of services, and the messages on topics.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::json;

use crate::observe::{Finding, Watcher};
use crate::plan::{Outcome, Plan};
use crate::replay::Replay;
use crate::time::{Nanos, SECOND, Seconds};
use crate::{campaign, world};

/// The figures of one run.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Figures {
    /// By the name of each instance that has run. Jobs are left out.
    pub downtime: BTreeMap<String, Downtime>,
    /// Summed over all topics and boards.
    pub topics: TopicCounts,
}

/// The times after its first start in which an instance ran on no board.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Downtime {
    /// Their number.
    pub outages: u64,
    /// Their sum.
    pub total: Nanos,
    /// The longest one.
    pub longest: Nanos,
    /// The last one lasted until the end of the run.
    pub is_down: bool,
}

/// Numbers of messages.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct TopicCounts {
    /// Taken by the node of a publisher.
    pub published: u64,
    /// Not published, because of backpressure.
    pub held_back: u64,
    /// Given to a subscriber.
    pub delivered: u64,
    /// Reported to a subscriber as missed.
    pub missed: u64,
    /// Missed beyond the reported numbers: a subscription began in the gap, or the publisher or the run ended in it.
    pub uncounted: u64,
    /// Given to a subscriber again. The first one ends the run.
    pub duplicates: u64,
}

/// As [`campaign::run`], with the figures.
pub fn run(plan: &Plan, watcher: Option<Box<dyn Watcher>>) -> (Outcome, Figures) {
    let mut figures = Figures::default();
    let outcome = campaign::caught(|| {
        let world = world::run_to_end(plan, watcher);
        figures = world.figures();
        world.finish()
    });
    (outcome, figures)
}

impl Downtime {
    pub(crate) fn add(&mut self, outage: Nanos) {
        self.outages += 1;
        self.total += outage;
        self.longest = self.longest.max(outage);
    }
}

impl Figures {
    /// The figures for people.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, it) in self.downtime.iter().filter(|(_, it)| it.outages > 0) {
            let (outages, total, longest) = (it.outages, Seconds(it.total), Seconds(it.longest));
            let end = if it.is_down { "; down at the end" } else { "" };
            lines.push(format!(
                "downtime of {name}: {total} s (outages: {outages}, longest: {longest} s){end}"
            ));
        }
        let (all, down) = (self.downtime.len(), lines.len());
        if down < all {
            lines.push(format!("no downtime: {} of {all} instances", all - down));
        }
        let TopicCounts { published, held_back, delivered, missed, uncounted, duplicates } =
            self.topics;
        if published > 0 {
            lines.push(format!(
                "topics: {published} published, {held_back} held back, {delivered} delivered, \
                 {missed} reported as missed, {uncounted} uncounted, {duplicates} duplicates"
            ));
        }
        lines
    }

    /// The whole run as one line of JSON.
    pub fn json(&self, replay: &Replay, plan: &Plan, outcome: &Outcome) -> String {
        let seconds = |time: Nanos| time as f64 / SECOND as f64;
        let finding = |Finding { at, rule, board, text }: &Finding| json!({ "at_s": seconds(*at), "rule": rule, "board": board, "text": text });
        let fault = |(name, injected, felt)| (name, json!({ "injected": injected, "felt": felt }));
        let downtime = self.downtime.iter().map(|(name, it)| {
            let fields = json!({
                "outages": it.outages,
                "total_s": seconds(it.total),
                "longest_s": seconds(it.longest),
                "down_at_end": it.is_down,
            });
            (name, fields)
        });
        let run = json!({
            "scenario": plan.name,
            "seed": plan.seed,
            "passed": outcome.findings.is_empty(),
            "findings": Vec::from_iter(outcome.findings.iter().map(finding)),
            "replay": replay.to_string(),
            "trace": blake3::Hash::from(outcome.trace).to_string(),
            "ended_s": seconds(outcome.ended),
            "settled_after_s": outcome.settled_after.map(seconds),
            "messages": outcome.messages,
            "bytes": outcome.bytes,
            "faults": BTreeMap::from_iter(outcome.tally.lines().map(fault)),
            "downtime": BTreeMap::from_iter(downtime),
            "topics": self.topics,
        });
        run.to_string()
    }
}
