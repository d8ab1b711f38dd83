//! This computer: its data folder, its journal file, and what is known about its hardware and its faults.

pub(crate) mod facts;
pub(crate) mod faults;
pub(crate) mod home;
pub(crate) mod journal;
