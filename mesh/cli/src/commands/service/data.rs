//! The options of `run` and `compose up` for data that exists already.

use std::path::{PathBuf, absolute};

use hedgerow::orders::{Resume, Run};

use super::question;

#[derive(clap::Args, Debug, Default)]
pub(crate) struct DataArgs {
    /// A path of the compose file whose content belongs to the service and is copied to its standby.
    #[arg(long, value_name = "PATH")]
    state: Vec<PathBuf>,
    /// A path of the compose file that each board has for itself. With /var/run/docker.sock: docker's real socket.
    #[arg(long, value_name = "PATH")]
    local: Vec<PathBuf>,
    /// A folder or tar archive with which a new volume begins, such as db=/srv/old/db or db=shop.tar.
    #[arg(long = "import", value_name = "VOLUME=PATH")]
    imports: Vec<String>,
    /// Continue although a volume with data is dropped, or an edited file is overwritten. That data is kept until `prune`.
    #[arg(long)]
    set_aside: bool,
    /// After a removal: continue with the newest data that was set aside, or with the newest up to this epoch.
    #[arg(long, value_name = "EPOCH", require_equals = true)]
    resume: Option<Option<u64>>,
    /// After a removal: begin without the data that was set aside.
    #[arg(long, conflicts_with = "resume")]
    fresh: bool,
}

impl DataArgs {
    /// Leaves [`Run::resume`] as it is, unless an option decides.
    pub(crate) fn apply(&self, run: &mut Run, can_ask: bool) {
        (run.compose.state, run.compose.local) = (whole(&self.state), whole(&self.local));
        run.imports.clone_from(&self.imports);
        run.set_aside = self.set_aside;
        if can_ask {
            run.adopts = Some(question::adopt);
        }
        if let Some(epoch) = self.resume {
            run.resume = epoch.map_or(Resume::Newest, Resume::UpTo);
        } else if self.fresh {
            run.resume = Resume::Fresh;
        }
    }

    /// Adds the decisions about paths to the options of a revision. They replace those about the same paths.
    pub(crate) fn record(&self, options: &mut Vec<String>) {
        for (option, paths) in [("--state", &self.state), ("--local", &self.local)] {
            for path in whole(paths) {
                let word = format!("{option}={}", path.display());
                let is_replaced = |old: &String| match old.split_once('=') {
                    Some(("--state" | "--local", old)) => absolute(old).is_ok_and(|it| it == path),
                    _ => false,
                };
                if !options.contains(&word) {
                    options.retain(|old| !is_replaced(old));
                    options.push(word);
                }
            }
        }
    }
}

fn whole(paths: &[PathBuf]) -> Vec<PathBuf> {
    paths.iter().map(|path| absolute(path).unwrap_or_else(|_| path.clone())).collect()
}
