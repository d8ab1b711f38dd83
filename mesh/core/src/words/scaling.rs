//! The figures behind a decision of the policy `reactive`.

use core::time::Duration;

use crate::policy::scaling::Fill;
use crate::service::scaling::Scaling;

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
    let also = if is_sharded { ", as were memory and disk" } else { "" };
    format!("{}, below {below} % for {time}{also}", used(cpu))
}

pub(crate) fn full((what, percent): (&str, u32), scaling: &Scaling) -> String {
    let (above, time) = (scaling.above_percent, seconds(scaling.grow_after()));
    format!("the emptiest shard has its {what} at {percent} %, above {above} % for {time}")
}

pub(crate) fn fills(fills: &[Option<(&str, u32)>], scaling: &Scaling) -> String {
    let each = fills.iter().map(|fill| match fill {
        Some((what, percent)) => format!("{what} {percent} %"),
        None => "unknown".to_owned(),
    });
    let each = each.collect::<Vec<_>>().join(", ");
    format!("a shard is full above {} %, and they have {each}", scaling.above_percent)
}

fn used(cpu: Fill) -> String {
    let cores = |milli: u64| format!("{}.{:02}", milli / 1000, milli % 1000 / 10);
    format!("CPU at {} % ({} of {} cores)", cpu.percent(), cores(cpu.used), cores(cpu.total))
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}
