//! `dashboard`: runs the server in the foreground, and prints links that log in once.

use std::io::{IsTerminal as _, stdin};
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;

use crate::base::context::{Context, print};
use crate::base::exit::{Failure, Outcome};
use crate::base::output::Served;
use crate::base::runtime;
use crate::web::access::CODE_TTL;
use crate::web::dashboard::Dashboard;
use crate::web::tokens::Role;

/// How often a background job checks whether it is in the foreground again.
const FOREGROUND_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The arguments of `dashboard`.
#[derive(clap::Args, Debug)]
pub(crate) struct DashboardArgs {
    /// The address to listen on. Port 0 is a free one. Beyond loopback, the server uses TLS.
    #[arg(long, default_value = "127.0.0.1:0", value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
    /// Show everything, and accept no order.
    #[arg(long)]
    read_only: bool,
}

#[derive(Serialize)]
struct Link {
    /// The `url` includes the login code.
    #[serde(flatten)]
    served: Served,
    role: Role,
}

/// Serves the dashboard until a signal ends the process.
///
/// # Errors
/// No board answers, or the address cannot be used.
pub(crate) async fn dashboard(context: &Context, args: DashboardArgs) -> Outcome {
    let dashboard = Dashboard::open(context, args.listen, args.read_only).await?;
    let (served, role) = (dashboard.server.served.clone(), dashboard.role);
    let link = {
        let (new_link, served, is_json) = (dashboard.links(), served.clone(), context.json);
        move || {
            let url = new_link();
            if !is_json {
                return print(&format!("  {url}"));
            }
            let link = Link { served: Served { url, ..served.clone() }, role };
            print(&serde_json::to_string(&link).map_err(|it| Failure::failed(it.to_string()))?)
        }
    };
    if !context.json {
        print(&format!(
            "The dashboard runs until Ctrl-C.{}\nThis link logs in once, within {} minutes. Enter \
             prints a new one.",
            served.trust(),
            CODE_TTL.as_secs() / 60
        ))?;
    }
    link()?;
    on_enter(link)?;
    dashboard.serve(context.clone()).await
}

/// Calls `print_link` for each line of input.
///
/// # Errors
/// The thread cannot be created.
pub(crate) fn on_enter(print_link: impl Fn() -> Outcome + Send + 'static) -> Outcome {
    let keyboard = move || while has_line() && print_link().is_ok() {};
    std::thread::Builder::new()
        .spawn(keyboard)
        .map(drop)
        .map_err(|error| runtime::runtime_failure(&error))
}

/// Waits for a line of input. False at the end of the input.
fn has_line() -> bool {
    // The shell would stop a job that reads the terminal from the background.
    let is_in_background = || {
        let foreground = rustix::termios::tcgetpgrp(stdin());
        stdin().is_terminal() && foreground.is_ok_and(|it| it != rustix::process::getpgrp())
    };
    while is_in_background() {
        std::thread::sleep(FOREGROUND_POLL_INTERVAL);
    }
    std::io::BufRead::skip_until(&mut stdin().lock(), b'\n').is_ok_and(|bytes| bytes > 0)
}
