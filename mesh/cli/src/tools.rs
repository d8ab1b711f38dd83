//! Demonstrations and measurements. A board needs none of them.

pub(crate) mod demo;
pub(crate) mod experiment;
pub(crate) mod kv;
