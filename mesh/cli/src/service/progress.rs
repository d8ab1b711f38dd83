//! Shows on standard error that a long step of `run` goes on. Nothing is shown without a terminal, or with JSON output.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::context::Context;
use crate::text;

/// A bar for bytes.
pub(super) fn bytes(context: &Context, what: &str) -> ProgressBar {
    start(
        context,
        what,
        "{msg:20!} [{wide_bar}] {decimal_bytes:>9} of {decimal_total_bytes:9} {eta:>3}",
    )
}

/// A line for a step of unknown length. The line disappears with the value.
pub(super) fn spinner(context: &Context, what: &str) -> ProgressBar {
    start(context, what, "{elapsed:>3} {wide_msg}")
}

fn start(context: &Context, what: &str, template: &str) -> ProgressBar {
    if context.json {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template).expect("the templates above are valid");
    let bar = ProgressBar::no_length()
        .with_style(style.progress_chars("=> "))
        .with_message(text::clean(what));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}
