//! `diff`: compares two revisions, or the present revision with files on this computer.

use std::path::PathBuf;

use hedgerow::orders::{Revision, Run};
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::commands::service::FileArgs;
use crate::operations::revisions::diff::{between, in_volumes, previous};
use crate::operations::revisions::{Hide, choose, printable};
use crate::operations::service::RecordedOptions;

#[derive(clap::Args, Debug)]
pub(crate) struct DiffArgs {
    /// A service, to compare two of its revisions. Or a file or folder as for `run`, to see what `run` would change [default: the
    /// compose file of the current folder].
    #[arg(value_name = "SERVICE|FILE")]
    what: Option<String>,
    /// The older revision [default: the one that ran before the present one].
    from: Option<u32>,
    /// The newer revision [default: the present one].
    to: Option<u32>,
    /// Also print the secrets.
    #[arg(long)]
    secrets: bool,
}

#[derive(Serialize)]
struct Compared {
    service: String,
    from: u32,
    /// None: the files on this computer.
    to: Option<u32>,
    /// In the unified format. Empty: nothing differs.
    diff: String,
    /// What the volumes have that the mounted files on this computer lack, in the same format.
    volumes: String,
    /// The changes that `run` would not apply, and the data or images for which it would refuse the order.
    warnings: Vec<String>,
}

/// Prints the difference.
///
/// # Errors
/// As for [`super::show`], or the files are wrong.
pub(crate) async fn diff(context: &Context, args: DiffArgs) -> Outcome {
    let orders = context.orders();
    let services = orders.services().await?;
    // A folder often has the name of its service.
    let is_service = |it: &&String| services.contains(it) || !PathBuf::from(it).exists();
    let mut warnings = Vec::new();
    let (all, local) = match args.what.as_ref().filter(is_service) {
        Some(service) => (orders.revisions(service).await?, None),
        None => {
            let source = FileArgs::of(args.what.map(PathBuf::from)).source()?;
            let preview = orders.preview(&Run::new(source)).await?;
            warnings = preview.unsent;
            warnings.extend(preview.refused.into_iter().filter_map(|refusal| match refusal {
                hedgerow::orders::Error::LeavesData { parts, .. } => Some(parts),
                hedgerow::orders::Error::Image(why) => {
                    Some(format!("an image was not compared: {why}"))
                }
                _ => None,
            }));
            let mut local =
                preview.revision.ok_or_else(|| Failure::failed("the files make no service"))?;
            let all = orders.revisions(&local.service).await?;
            local.written.options.extend(path_options(choose(context, &all, None)?));
            (all, Some(local))
        }
    };
    let new = local.as_ref().map_or_else(|| choose(context, &all, args.to), Ok)?;
    let old = match (args.from, &local) {
        (None, None) => previous(&all, new)?,
        (number, _) => choose(context, &all, number)?,
    };
    let to = local.is_none().then_some(new.number);
    let hide = Hide::unless(args.secrets);
    let (diff, mut volumes) = (between((old, new), to, hide), String::new());
    if let Some(here) = &local {
        let (changes, doubts) = orders.changes_in_volumes(here, old).await?;
        volumes = in_volumes(changes, here, hide);
        warnings.extend(doubts);
    }

    let (service, from) = (new.service.clone(), old.number);
    let compared = Compared { service, from, to, diff, volumes, warnings };
    context.show(&compared, Compared::text)?;
    let mut lines = compared.diff.lines().chain(compared.volumes.lines());
    if lines.any(|it| it.starts_with(['+', '-']) && it.contains("<hidden>")) {
        context.note("`--secrets` shows what is hidden.");
    }
    compared.warnings.iter().for_each(|warning| context.note(&format!("warning: {warning}")));
    Ok(())
}

/// The `--state` and `--local` options of a revision. Their decisions stay in effect after a `run` or `compose up` that
/// does not repeat them.
fn path_options(revision: &Revision) -> Vec<String> {
    let mut options = RecordedOptions::among(&revision.written.options);
    options.retain(|it| it.starts_with("--state=") || it.starts_with("--local="));
    options
}

impl Compared {
    fn text(&self) -> String {
        const HEADING: &str = "The volumes differ from the files here:";

        printable(&match (&*self.diff, &*self.volumes) {
            ("", "") => "Nothing differs.".to_owned(),
            ("", volumes) => {
                format!("The files here have no edits to send.\n\n{HEADING}\n{volumes}")
            }
            (diff, "") => diff.to_owned(),
            (diff, volumes) => format!("{diff}\n{HEADING}\n{volumes}"),
        })
    }
}
