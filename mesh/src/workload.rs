//! For an application whose board also runs services as processes. Each such service has a *shim*: a small process that
//! kills the service when its lease ends. The shim is the program of the application, started with a hidden subcommand.

use std::ffi::OsString;
use std::process::ExitCode;

#[doc(hidden)]
pub use hedgerow_shim::{client, handle, instance, is_of_a_service, lease, memory, process, wire};

/// Runs one of the hidden subcommands (`shim`, `shim-init`, `shim-exec`), if `args` names one.
///
/// A program that runs process workloads calls this first in `main`, before it starts any thread, with
/// `std::env::args_os().skip(1)`. If there is a code, the program exits with it. The board gets the path of
/// the program through `Builder::shim`.
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     if let Some(code) = hedgerow::workload::dispatch(std::env::args_os().skip(1)) {
///         return code;
///     }
///     // The application starts its tokio runtime here.
///     std::process::ExitCode::SUCCESS
/// }
/// ```
pub fn dispatch(args: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let args: Vec<OsString> = args.collect();
    #[cfg(feature = "containers")]
    if let [command, folder, ..] = &args[..]
        && command == hedgerow_shim::view::RUNS_CONTAINERS
    {
        return Some(hedgerow_containers::main(folder.as_ref()));
    }
    #[cfg(feature = "containers")]
    if args.first().is_some_and(|it| it == hedgerow_shim::enter::INSIDE) {
        return Some(crate::runtime::inside::helper::main());
    }
    #[cfg(feature = "net")]
    if args.first().is_some_and(|it| it == hedgerow_copies::drill::fork::SERVES_FORK) {
        return Some(hedgerow_copies::drill::fork::helper::main());
    }
    hedgerow_shim::dispatch(args.into_iter())
}
