//! The API on TCP and the dashboard. Like every command, it is a client of the control API, so it works on boards and on clients.

mod orders;
mod problem;
