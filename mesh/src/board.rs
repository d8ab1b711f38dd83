//! This computer: its data folder, its journal file, its operator, and what is known about its hardware and its faults.

pub(crate) mod facts;
pub(crate) mod faults;
pub(crate) mod home;
pub(crate) mod journal;
pub(crate) mod operator;
pub(crate) mod tickets;
