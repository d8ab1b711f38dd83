//! The last output of a service that does not start. It often names the cause, such as a missing password.

use std::time::Duration;

use hedgerow::orders::Error;
use tokio::sync::mpsc;

use super::{LogsArgs, Sent, read};
use crate::base::context::Context;
use crate::base::text::print_stderr;
use crate::operations::states::at;

/// For each container.
const LINES_MAX: usize = 5;
const CHARACTERS_MAX: usize = 300;
/// The board of a failing service may not answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the last lines of the instance that has made an order fail, if a person reads them. A terminal is required,
/// because a service may print secrets, and the output of scripts is often kept.
pub(crate) async fn show_last_output(context: &Context, error: Option<&Error>) {
    let Some(Error::NotRunning { instance: Some(instance), .. }) = error else { return };
    let Ok(target) = format!("{}.{}", instance.service(), instance.ordinal).parse() else { return };
    if context.json || !instance.failing || !std::io::IsTerminal::is_terminal(&std::io::stderr()) {
        return;
    }
    let args = LogsArgs { targets: vec![target], tail: Some(LINES_MAX), ..LogsArgs::default() };
    let (sender, mut receiver) = mpsc::channel(1);
    let print = async {
        let mut heading = Some(format!("The last output of {}:", instance.instance));
        while let Some(Sent { at_ms, container, text, .. }) = receiver.recv().await {
            heading.take().iter().for_each(|it| print_stderr(it));
            let name = container.map(|it| it + " | ").unwrap_or_default();
            // The time tells the lines of an earlier run apart.
            let time = at::local(at_ms.unsigned_abs() / 1000);
            let cut = if text.chars().count() > CHARACTERS_MAX { "…" } else { "" };
            print_stderr(&format!("  {time} {name}{text:.CHARACTERS_MAX$}{cut}"));
        }
    };
    // The error of the order matters more than an error of its log.
    let _ = tokio::join!(
        tokio::time::timeout(TIMEOUT, Box::pin(read(context, args, Some(sender)))),
        print
    );
}
