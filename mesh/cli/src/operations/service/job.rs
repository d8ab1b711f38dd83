//! Describes the runs of a job.

use hedgerow_core::interface::io::InstanceView;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The runs of a job in a few words each. Empty for another service.
pub(crate) fn lines(instance: &InstanceView) -> Vec<String> {
    let Some(job) = &instance.job else { return Vec::new() };
    let last = job.last.as_ref().map(|run| {
        let took = run.took().map(|took| format!(" after {took}")).unwrap_or_default();
        let missed = match run.turn.missed {
            0 => String::new(),
            missed => format!(", {missed} missed before it"),
        };
        format!("last run {}: {}{took}{missed}", local(run.turn.due), run.outcome)
    });
    let running = job.running.map(|turn| format!("runs since {}", local(turn.started)));
    let next = job.next.map(|next| format!("next run {}", local(next)));
    [running, last, next].into_iter().flatten().collect()
}

/// A job that is ready, or has run.
pub(super) fn sentence(instance: &InstanceView) -> String {
    let InstanceView { instance: name, active, .. } = instance;
    let lines = lines(instance);
    let runs = if lines.is_empty() { "it has not run yet".to_owned() } else { lines.join("; ") };
    format!("{name} is a job on {active}: {runs}.")
}

/// A time in the zone of this computer.
fn local(unix: u64) -> String {
    let time = i64::try_from(unix).ok().and_then(|unix| Timestamp::from_second(unix).ok());
    let time = time.unwrap_or(Timestamp::MAX).to_zoned_datetime(TimeZone::system());
    let format = if time.second() == 0 { "%Y-%m-%d %H:%M %Z" } else { "%Y-%m-%d %H:%M:%S %Z" };
    time.strftime(format).to_string()
}
