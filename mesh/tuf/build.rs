//! Records the time of the build. A board without a clock uses this time as a lower bound for the current time.

use std::time::UNIX_EPOCH;

fn main() {
    println!("cargo::rerun-if-changed=src");
    // The convention of reproducible builds.
    println!("cargo::rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let from_env = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|text| text.parse().ok());
    let time = from_env.unwrap_or_else(|| UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs()));
    println!("cargo::rustc-env=HEDGEROW_BUILD_TIME={time}");
}
