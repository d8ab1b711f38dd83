//! The same as `netsim lab`, without the time that the simulator takes to compile.

use std::process::ExitCode;

use clap::Parser;
use hedgerow_lab::experiments::Arguments;

fn main() -> ExitCode {
    match Arguments::parse().run() {
        Ok(is_met) => ExitCode::from(u8::from(!is_met)),
        Err(error) => {
            eprintln!("lab: {error:#}");
            ExitCode::from(2)
        }
    }
}
