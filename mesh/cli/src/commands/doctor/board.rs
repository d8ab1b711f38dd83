//! The board itself: whether it runs, and whether its clock is right.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hedgerow::control::schema::Version;
use hedgerow::net::Home;
use hedgerow::net::faults::{self, as_root};
use hedgerow_core::words::shell::quoted;
use hedgerow_sys::clock::unix_now;
use rustix::process::geteuid;

use super::{Board, Finding};
use crate::base::context::SYSTEM_HOME;
use crate::base::{folder, settings, text};

/// Whether a board runs in this data folder, or could be started.
pub(super) fn agent(board: &Board) -> Vec<Finding> {
    let (home, context) = (&board.context.home, &board.context);
    if let Some(owner) =
        owner(home).filter(|owner| !geteuid().is_root() && *owner != geteuid().as_raw())
    {
        let text = format!(
            "the data folder {} belongs to the user with the number {owner}, so this user cannot look \
             into it or run its board",
            home.display()
        );
        let fix = format!("sudo -u '#{owner}' hedgerow --home {} doctor", quoted(home));
        return vec![Finding::missing(text).with_fix(fix)];
    }
    let mut found = Vec::new();
    match &board.agent {
        Ok(version) if *version == Version::of_this() => {
            found.push(Finding::ok(format!("the board in {} runs", home.display())));
        }
        Ok(version) => found.push(Finding::weak(format!(
            "the board that runs here is still version {}, this program is {}: restart `hedgerow up`",
            version.version,
            Version::of_this().version
        ))),
        Err(_) => match (folder::not_ready(home), folder::membership(&Home::at(home))) {
            (Some((_, why)), _) => found.push(Finding::ok(why)),
            (None, Err(failure)) => found.push(Finding::missing(failure.message)),
            (None, Ok(_)) => {
                let text = format!("the board in {} does not run", home.display());
                found.push(Finding::weak(text).with_fix(context.command("up")));
            }
        },
    }
    let system = Path::new(SYSTEM_HOME);
    if home != system && !home.exists() && system.exists() {
        let text =
            format!("there is another data folder, {SYSTEM_HOME}: this command did not look there");
        found.push(
            Finding::ok(text).with_fix(as_root(&format!("hedgerow --home {SYSTEM_HOME} doctor"))),
        );
    }
    if let Err(failure) = &board.settings {
        found.push(Finding::missing(failure.message.clone()));
    }
    found.extend(settings::misplaced_labels(&Home::at(home)).into_iter().map(Finding::weak));
    for mistake in settings::alerts(&Home::at(home)).map(|it| it.skipped).unwrap_or_default() {
        found.push(Finding::missing(format!("{}:{mistake}", home.join(settings::FILE).display())));
    }
    found
}

fn owner(path: &Path) -> Option<u32> {
    std::fs::metadata(path).ok().map(|meta| meta.uid())
}

/// Whether the clock can be right.
pub(super) fn clock(_: &Board) -> Vec<Finding> {
    let now = unix_now();
    let right = || Finding::ok(format!("it is {} UTC", text::date(now)));
    vec![faults::clock(now).map_or_else(right, Finding::fault)]
}
