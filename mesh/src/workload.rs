//! The shim, which owns one running instance, and the hidden subcommands that start it.

use std::ffi::OsString;
use std::process::ExitCode;

pub use hedgerow_shim::{client, handle, instance, is_of_a_service, lease, process, wire};

/// Runs one of the hidden subcommands (`shim`, `shim-init`, `shim-exec`), if `args` names one.
///
/// A program that runs process workloads calls this first in `main`, before it starts any thread, with
/// `std::env::args_os().skip(1)`. If there is a code, the program exits with it. [`process::ProcessRuntime`]
/// starts this same executable as its shims.
pub fn dispatch(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.collect();
    #[cfg(feature = "containers")]
    if let [command, folder, ..] = &args[..]
        && command == hedgerow_shim::view::RUNS_CONTAINERS
    {
        return Some(hedgerow_containers::main(folder.as_ref()));
    }
    hedgerow_shim::dispatch(args.into_iter())
}
