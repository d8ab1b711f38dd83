//! Warnings about a compose file that can still be run.

use crate::error::Place;

/// The maximum number of warnings.
const WARNINGS_MAX: usize = 200;

/// The warnings so far.
#[derive(Default)]
pub(crate) struct Warnings(pub(crate) Vec<String>);

impl Warnings {
    pub(crate) fn add(&mut self, at: &Place, text: impl std::fmt::Display) {
        let warning = match self.0.len() {
            ..WARNINGS_MAX => format!("{at}: {text}"),
            WARNINGS_MAX => format!("{at}: further warnings are left out"),
            _ => return,
        };
        // A YAML anchor that is used many times would repeat its warning.
        if !self.0.contains(&warning) {
            self.0.push(warning);
        }
    }

    pub(crate) fn unset(&mut self, at: &Place, names: &[String]) {
        for name in names {
            self.add(at, format_args!("the variable `{name}` has no value, so it is empty here"));
        }
    }
}
