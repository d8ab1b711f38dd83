//! Asks a board for the [progress](hedgerow_copies::progress) of its work for an instance, and shows it.

use std::future::pending;
use std::time::{Duration, Instant};

use hedgerow_copies::progress::{Phase, Report, Watchdog};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;
use tokio::time::{sleep, timeout};

use super::Session;

/// The board logs each question, and each answer is a line of output.
const ASK_INTERVAL: Duration = Duration::from_secs(10);
/// The first question comes sooner, so that a short wait has its reason, too.
const FIRST_ASK: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows the work of a board before the start of one instance.
pub(super) struct Preparation {
    watchdog: Watchdog,
    ask_at: Instant,
    was_working: bool,
    /// Why the work does not advance, for people.
    pub(super) fault: Option<String>,
    /// What else the start has waited for at the last question, for people.
    pub(super) activity: Option<String>,
}

impl Preparation {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            watchdog: Watchdog::new(now),
            ask_at: now + FIRST_ASK,
            was_working: false,
            fault: None,
            activity: None,
        }
    }

    /// Whether the time for the start begins again. With `is_overdue`, the board is asked at once.
    pub(super) async fn advances(
        &mut self,
        session: &Session,
        it: &InstanceView,
        is_overdue: bool,
    ) -> bool {
        let is_due = is_overdue || Instant::now() > self.ask_at;
        let Some(board) = it.boards.first().filter(|_| is_due && !it.failing) else { return false };
        let mut report = ask_for_progress(session, *board, &it.instance).await;
        // A service that never becomes healthy is captured, too.
        report.work.remove(&Phase::Capture);
        show_progress(session, &it.instance, &report);
        show_activity(session, &it.instance, &report, &mut self.activity);
        self.on_report(&report, Instant::now())
    }

    fn on_report(&mut self, report: &Report, now: Instant) -> bool {
        let has_work = !report.work.is_empty();
        let is_stalled = has_work && self.watchdog.is_stalled(&report.work, now);
        let stall =
            is_stalled.then(|| "the work on its data makes no progress: check the disk".to_owned());
        self.ask_at = now + ASK_INTERVAL;
        self.fault = report.fault.as_deref().map(clean).or(stall);
        // The work may have ended just now, and the start needs its full time.
        std::mem::replace(&mut self.was_working, has_work && !is_stalled) || self.was_working
    }
}

/// Waits for the answer to a long task of `board`, and shows its progress meanwhile.
pub(super) async fn showing_progress<T>(
    session: &Session,
    board: NodeId,
    instance: &str,
    answer: impl Future<Output = T>,
) -> T {
    let show = async {
        loop {
            sleep(ASK_INTERVAL).await;
            show_progress(session, instance, &ask_for_progress(session, board, instance).await);
        }
    };
    tokio::select! {
        answer = answer => answer,
        never = show => never,
    }
}

/// Waits for the result of an order for an instance that exists. Meanwhile, it shows what the boards wait for while they
/// prepare and try the new version.
pub(super) async fn showing_activity<T>(
    session: &Session,
    before: Option<&InstanceView>,
    result: impl Future<Output = T>,
) -> T {
    let show = async {
        let Some(InstanceView { instance, boards, .. }) = before else { return pending().await };
        let mut shown = vec![None; boards.len()];
        sleep(FIRST_ASK).await;
        loop {
            for (board, shown) in boards.iter().zip(&mut shown) {
                let report = ask_for_progress(session, *board, instance).await;
                show_activity(session, instance, &report, shown);
            }
            sleep(ASK_INTERVAL).await;
        }
    };
    tokio::select! {
        result = result => result,
        never = show => never,
    }
}

/// The report is empty if the board does not answer, or runs an older release.
async fn ask_for_progress(session: &Session, board: NodeId, instance: &str) -> Report {
    let ask = Box::pin(session.first_answer(board, instance, Verb::GetProgress, &()));
    let Ok(Ok(Ok((report, _)))) = timeout(ANSWER_TIMEOUT, ask).await else {
        return Report::default();
    };
    report
}

/// Shows the activity of a report, unless it is the one that was `shown` last.
fn show_activity(session: &Session, instance: &str, report: &Report, shown: &mut Option<String>) {
    let activity = report.activity.as_deref().map(clean);
    if let Some(text) = activity.as_ref().filter(|_| activity != *shown) {
        session.note(&format!("Waiting for {instance}: {text}."));
    }
    *shown = activity;
}

fn show_progress(session: &Session, instance: &str, report: &Report) {
    let note = match (report.work.first_key_value(), &report.fault) {
        (Some((phase, bytes)), _) => {
            let doing = match phase {
                Phase::Read => "Reading",
                Phase::Store => "Storing",
                Phase::SetAside => "Setting aside",
                Phase::Prepare => "Preparing",
                Phase::Capture => "Saving",
            };
            format!("{doing} the data of {instance}: {} MB so far.", bytes / 1_000_000)
        }
        (None, Some(fault)) => format!("{instance}: {}", clean(fault)),
        (None, None) => return,
    };
    session.note(&note);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::pipe::WORK_MAX;

    #[test]
    fn a_start_gets_more_time_until_the_work_has_ended_or_stalled() {
        let (mut preparation, start) = (Preparation::new(), Instant::now());
        let mut advances = |round: u32, bytes: Option<u64>| {
            let work = bytes.map(|it| (Phase::Prepare, it)).into_iter().collect();
            preparation.on_report(&Report { work, ..Report::default() }, start + WORK_MAX * round)
        };
        assert!(!advances(0, None));
        assert!(advances(2, Some(1)) && advances(4, Some(2)));
        assert_eq!([advances(5, None), advances(5, None)], [true, false]);
        assert!(!advances(6, Some(2)));
        assert!(preparation.fault.unwrap().contains("no progress"));
    }
}
