//! Decisions about scaling, and the metrics behind those of the built-in policies.

use core::fmt;
use core::time::Duration;

use super::plain::{clean, date};
use crate::interface::scaling::ScalingView;
use crate::policy::scaling::Fill;
use crate::service::scaling::Scaling;
use crate::state::scales::{Decision, ScaleAction};

pub(crate) const HANDED_OVER: &str = "the last shard has handed its data over";
pub(crate) const NOT_COPIED: &str =
    "the standbys of the other shards have not got its data within `retire_within`";

/// A decision about a service, as a sentence.
pub fn decision(service: &str, Decision { policy, deed, why, .. }: &Decision) -> String {
    let what = match deed {
        ScaleAction::Resizes(from, to) if from < to => {
            format!("{service} grows from {from} to {to} instances")
        }
        ScaleAction::Resizes(from, to) => {
            format!("{service} shrinks from {from} instances to {to}")
        }
        ScaleAction::Waits(count, lack) => {
            format!("{service} should have {count} instances, but no further one fits ({lack})")
        }
        ScaleAction::Weighs => format!("{service} has new weights"),
        ScaleAction::Retires(ordinal) => format!("{service}.{ordinal} hands its data over"),
        ScaleAction::Keeps(ordinal) => format!("{service}.{ordinal} stays, and gets clients again"),
        ScaleAction::Fails => format!("{service} keeps its count"),
        ScaleAction::Chooses => {
            return clean(&format!("{service} has the policy `{policy}` from now on"));
        }
    };
    clean(&format!("{what}: {why} (policy `{policy}`)"))
}

impl fmt::Display for ScalingView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, max, .. } = self;
        let whose = if self.is_chosen { "an operator's" } else { "its" };
        write!(f, "it scales between {min} and {max} instances")?;
        write!(f, " by {whose} policy `{}`", clean(&self.policy))?;
        if let Some(gap) = &self.gap {
            write!(f, ", but not while {gap} is stopped or removed")?;
        }
        if let Some(wanted) = self.wanted {
            write!(f, ", and waits for capacity for {wanted}")?;
        }
        if let Some(percent) = self.retire_below_percent {
            write!(
                f,
                ". A shard retires only while memory and disk of each one are below {percent} % (`retire_below`)"
            )?;
        }
        match self.decision.as_ref().zip(self.decided_at) {
            Some((decision, at)) => write!(f, ". Last decision, {} UTC: {decision}", date(at)),
            None => Ok(()),
        }
    }
}

pub(crate) fn limit(key: &str, count: u16) -> String {
    format!("`{key}` is {count}")
}

pub(crate) fn busy(cpu: Fill, scaling: &Scaling, is_again: bool) -> String {
    let (above, time) = (scaling.above_percent, seconds(scaling.grow_after()));
    match is_again {
        true => format!("{}, still saturated after the last step", used(cpu)),
        false => format!("{}, above {above} % for {time}", used(cpu)),
    }
}

pub(crate) fn idle(cpu: Fill, scaling: &Scaling, is_sharded: bool) -> String {
    let (below, time) = (scaling.below_percent, seconds(scaling.shrink_after()));
    let also = match is_sharded {
        true => format!("; memory and disk below {} %", scaling.retire_below_percent),
        false => String::new(),
    };
    format!("{}, below {below} % for {time}{also}", used(cpu))
}

pub(crate) fn full((what, percent): (&str, u32), scaling: &Scaling) -> String {
    let (above, time) = (scaling.above_percent, seconds(scaling.grow_after()));
    format!("the emptiest shard has its {what} at {percent} %, above {above} % for {time}")
}

pub(crate) fn usage_summary(usages: &[Option<(&str, u32)>], scaling: &Scaling) -> String {
    let each = usages.iter().map(|usage| match usage {
        Some((what, percent)) => format!("{what} {percent} %"),
        None => "unknown".to_owned(),
    });
    let each = each.collect::<Vec<_>>().join(", ");
    format!("a shard is full above {} %, and they have {each}", scaling.above_percent)
}

pub(crate) fn expected(millicores: u32, minutes: u64, percent: u8) -> String {
    let cores = cores(millicores.into());
    format!(
        "the last days needed {cores} cores within {minutes} minutes from now, planned at {percent} % use"
    )
}

fn cores(milli: u64) -> String {
    format!("{}.{:02}", milli / 1000, milli % 1000 / 10)
}

fn used(cpu: Fill) -> String {
    format!("CPU at {} % ({} of {} cores)", cpu.percent(), cores(cpu.used), cores(cpu.total))
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}
