//! The integration tests of the simulator, and the checks of the manual.

#![allow(clippy::unwrap_used, reason = "tests")]

mod docs;
mod golden;
mod hosted;
mod hosted_page;
mod repository;
mod rules;
mod run;
mod scaling;
mod scenarios;
mod scenarios_page;
mod two_boards;
mod words;
