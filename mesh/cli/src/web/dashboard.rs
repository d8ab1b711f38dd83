//! `dashboard`: the server in the foreground, with links that log in once.

use std::io::{IsTerminal as _, stdin};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hedgerow::control::schema::Version;
use serde::Serialize;

use super::access::{Access, CODE_LIFE, Role};
use super::{Served, Server};
use crate::context::{Context, print};
use crate::exit::{Failure, Outcome};
use crate::settings;

/// How often a job in the background looks whether it has the terminal.
const TERMINAL_AGAIN: Duration = Duration::from_secs(1);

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
    /// Its `url` has the code.
    #[serde(flatten)]
    served: Served,
    role: Role,
}

/// Serves the dashboard until a signal ends the process.
///
/// # Errors
/// No board answers, or the address cannot be used.
pub(crate) async fn dashboard(context: &Context, args: DashboardArgs) -> Outcome {
    context.client().get::<Version>("/v1/version").await?;
    let settings = settings::web(&context.home, None)?.1;
    let server = Server::bind(context, args.listen, &settings, "--listen")?;
    let role = if args.read_only { Role::Read } else { Role::Operate };
    let access = Arc::new(Access::new(&context.home, role));
    let link = {
        let (access, served, is_json) = (access.clone(), server.served.clone(), context.json);
        move || {
            let url = format!("{}/#login={}", served.url, access.new_code());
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
            server.served.trust(),
            CODE_LIFE.as_secs() / 60
        ))?;
    }
    link()?;
    let keyboard = std::thread::Builder::new().spawn(move || while has_line() && link().is_ok() {});
    keyboard.map_err(|error| crate::no_runtime(&error))?;
    server.serve(context.clone(), access).await
}

/// Waits for a line of input. False at the end of the input.
fn has_line() -> bool {
    // The shell would stop a job that reads the terminal from the background.
    let is_behind = || {
        let front = rustix::termios::tcgetpgrp(stdin());
        stdin().is_terminal() && front.is_ok_and(|it| it != rustix::process::getpgrp())
    };
    while is_behind() {
        std::thread::sleep(TERMINAL_AGAIN);
    }
    std::io::BufRead::skip_until(&mut stdin().lock(), b'\n').is_ok_and(|bytes| bytes > 0)
}
