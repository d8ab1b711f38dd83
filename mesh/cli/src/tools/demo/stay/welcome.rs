//! What to try, printed once the mesh runs.

use std::env;
use std::path::PathBuf;

use hedgerow_core::words::shell::{quote, quoted};
use serde_json::json;

use crate::base::context::print;
use crate::base::exit::Outcome;
use crate::base::text::wrap;
use crate::tools::demo::board::this_program;
use crate::tools::demo::service;
use crate::tools::demo::session::Session;

const PROGRAM: &str = "hedgerow";

pub(super) struct Welcome {
    boards: Vec<String>,
    /// The board that runs kv.
    active: String,
    dashboard: String,
    /// The data folder of the client.
    home: PathBuf,
    kv: String,
    web: String,
}

impl Welcome {
    pub(super) async fn new(
        session: &Session,
        dashboard: String,
        home: PathBuf,
        (kv, web): (u16, u16),
    ) -> Self {
        let boards: Vec<String> = session.testbed.boards.iter().map(|it| it.name.clone()).collect();
        let active =
            boards[service::locate(&session.testbed).await.map_or(0, |it| it.active)].clone();
        let url = |port| format!("http://127.0.0.1:{port}");
        Self { boards, active, dashboard, home, kv: url(kv), web: url(web) }
    }

    pub(super) fn print(&self, is_json: bool) -> Outcome {
        let Self { boards, active, dashboard, home, kv, web } = self;
        if is_json {
            let ready = json!({
                "event": "ready", "boards": boards, "dashboard": dashboard,
                "home": home.to_string_lossy(), "kv": kv, "web": web,
            });
            return print(&ready.to_string());
        }
        let boards = wrap(&format!("The mesh is ready. Its boards: {}.", boards.join(", ")), 2);
        let (alias, home) = (alias().unwrap_or_default(), quoted(home));
        print(&format!(
            "
{boards}
Its services: kv (stores data), web (3 replicas), report (a job, every 20 s).

Open the dashboard. The link logs in once; Enter prints a new one.
  {dashboard}

Look around in a second terminal:
{alias}  export HEDGEROW_HOME={home}
  hedgerow status
  hedgerow ps
  hedgerow logs report
  curl {web}

Store a value, cut the power of the board that runs kv, and read the value:
  curl -X PUT -d hello {kv}/k/greeting
  hedgerow demo unplug {active}
  curl {kv}/k/greeting
  hedgerow demo plug {active}

This terminal tells what happens. Ctrl-C ends the demo and removes everything.
\n"
        ))
    }
}

pub(super) fn print_link(link: &str, is_json: bool) -> Outcome {
    match is_json {
        true => print(&json!({ "event": "link", "dashboard": link }).to_string()),
        false => print(&format!("  {link}")),
    }
}

/// The word that starts this program in a shell: its name if PATH leads to it, and else its path.
pub(in crate::tools::demo) fn program_to_type() -> String {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path).find_map(|it| it.join(PROGRAM).canonicalize().ok());
    let other = this_program().ok().filter(|this| found.as_ref() != Some(this));
    other.map_or_else(|| PROGRAM.to_owned(), |this| quoted(&this))
}

/// The line that makes `hedgerow` mean this program, if one is needed.
fn alias() -> Option<String> {
    let program = program_to_type();
    // The shell reads the text of an alias twice.
    (program != PROGRAM).then(|| format!("  alias {PROGRAM}={}\n", quote(&program)))
}
