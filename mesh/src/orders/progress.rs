//! Asks a board for the [progress](hedgerow_copies::progress) of its work on the data of an instance, and shows it.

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
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows the work of a board before the start of one instance.
pub(super) struct Preparation {
    watchdog: Watchdog,
    asked_at: Instant,
    was_working: bool,
    /// Why the work does not advance, for people.
    pub(super) fault: Option<String>,
}

impl Preparation {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { watchdog: Watchdog::new(now), asked_at: now, was_working: false, fault: None }
    }

    /// Whether the time for the start begins again. With `is_overdue`, the board is asked at once.
    pub(super) async fn advances(
        &mut self,
        session: &Session,
        it: &InstanceView,
        is_overdue: bool,
    ) -> bool {
        let is_due = is_overdue || self.asked_at.elapsed() > ASK_INTERVAL;
        let Some(board) = it.boards.first().filter(|_| is_due && !it.failing) else { return false };
        let mut report = ask_for_progress(session, *board, &it.instance).await;
        // A service that never becomes healthy is captured, too.
        report.work.remove(&Phase::Capture);
        show_progress(session, &it.instance, &report);
        self.on_report(&report, Instant::now())
    }

    fn on_report(&mut self, report: &Report, now: Instant) -> bool {
        let has_work = !report.work.is_empty();
        let is_stalled = has_work && self.watchdog.is_stalled(&report.work, now);
        let stall =
            is_stalled.then(|| "the work on its data makes no progress: check the disk".to_owned());
        (self.asked_at, self.fault) = (now, report.fault.as_deref().map(clean).or(stall));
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

/// The report is empty if the board does not answer, or runs an older release.
async fn ask_for_progress(session: &Session, board: NodeId, instance: &str) -> Report {
    let ask = Box::pin(session.first_answer(board, instance, Verb::GetProgress, &()));
    let Ok(Ok(Ok((report, _)))) = timeout(ANSWER_TIMEOUT, ask).await else {
        return Report::default();
    };
    report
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
            preparation.on_report(&Report { work, fault: None }, start + WORK_MAX * round)
        };
        assert!(!advances(0, None));
        assert!(advances(2, Some(1)) && advances(4, Some(2)));
        assert_eq!([advances(5, None), advances(5, None)], [true, false]);
        assert!(!advances(6, Some(2)));
        assert!(preparation.fault.unwrap().contains("no progress"));
    }
}
