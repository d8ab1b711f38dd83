//! Shows the progress of an order on standard error. Bars are not shown without a terminal, or with JSON output.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hedgerow::orders::Progress;
use indicatif::{ProgressBar, ProgressStyle};

use super::Context;
use crate::base::text::{self, print_stderr};

/// The line of a step of unknown length.
const SPINNER: &str = "{elapsed:>3} {wide_msg}";
/// The line of a download.
const BYTES: &str = "{msg:20} [{wide_bar}] {decimal_bytes:>9} of {decimal_total_bytes:9} {eta:>3}";

/// The callback that shows the progress of orders.
pub(crate) fn printer(context: Context) -> impl Fn(Progress<'_>) + Send + Sync + 'static {
    // A bar that is not finished disappears when it is replaced.
    let bar = Mutex::new(ProgressBar::hidden());
    move |progress| {
        let mut bar = bar.lock().unwrap_or_else(PoisonError::into_inner);
        match progress {
            Progress::Warning(warning) => {
                // Programs read one line for each warning.
                let line = format!("warning: {warning}");
                print_stderr(&if context.json { line } else { text::wrap(&line, 2) });
            }
            Progress::Note(note) => bar.suspend(|| context.note(note)),
            Progress::Began(what) => *bar = start(&context, what, SPINNER),
            Progress::Instance(it) => {
                bar.set_message(format!("{} is {} on {}", it.instance, it.state, it.active));
            }
            Progress::Downloading(image) => *bar = start(&context, image, BYTES),
            Progress::Bytes { bytes, of } => {
                bar.set_length(of);
                bar.set_position(bytes);
            }
            Progress::Downloaded if bar.length().is_some_and(|of| of > 0) => bar.finish(),
            Progress::Ended => *bar = ProgressBar::hidden(),
            _ => {}
        }
    }
}

/// A bar that takes the bytes so far and their total. It disappears when it is dropped.
pub(crate) fn of_bytes(context: &Context, what: &str) -> impl Fn(u64, u64) + use<> {
    let bar = start(context, what, BYTES);
    move |bytes, of| {
        bar.set_length(of);
        bar.set_position(bytes);
    }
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
