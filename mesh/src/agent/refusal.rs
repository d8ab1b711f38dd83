//! The answers of a member that runs no services. A master of release 0.3.0 may still give it one.

use hedgerow_core::interface::io::{Effect, Exit, Input, NotFetched, Report};

/// The failure of an effect about a service, if the node waits for a result.
pub(super) fn refuse(effect: Effect, why: &str) -> Option<Input> {
    let why = why.to_owned();
    Some(match effect {
        Effect::Start { instance, epoch, .. } => {
            let report = Report::Ended { epoch, exit: Exit::Failed { why } };
            Input::Workload { instance, report }
        }
        Effect::Check { instance, order, .. } => {
            Input::Workload { instance, report: Report::Checked { order, result: Err(why) } }
        }
        Effect::Fetch { instance, id, from, .. } => {
            let result = Err(NotFetched { own_disk: true, why });
            Input::Fetched { instance, id, from, result }
        }
        _ => return None,
    })
}
