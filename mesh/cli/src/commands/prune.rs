//! `prune`: lists what no service needs on the boards, asks, and removes it.

use std::io::{self, IsTerminal as _};

use indicatif::HumanBytes;

use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::operations::prune::{Item, PruneArgs, Pruned, find, remove};

/// `cp` removes no file, so a database would be mixed with the present one. The board with the files may have no key.
const WAY_BACK: [&str; 4] = [
    "To get files back, stop the service, and run the following where you have the operator's key. For a volume, add the \
     name of its folder to PATH. Unpack a .tar file first.",
    "  hedgerow volume reset --empty SERVICE VOLUME",
    "  ssh root@BOARD tar -cC PATH . | hedgerow cp -a - SERVICE:FOLDER",
    "The first command is only for the files of a whole volume. Without it, the files are merged with the present ones, \
     which can damage a database.",
];

const NO_TERMINAL: &str =
    "nothing was removed: add --yes to remove it without confirmation, or --dry-run to list it";

/// Lists the leftovers, and removes them if the user agrees.
///
/// # Errors
/// The named board does not answer, the user was not asked, or something cannot be removed.
pub(crate) async fn prune(context: &Context, mut args: PruneArgs) -> Outcome {
    let (boards, mut found) = find(context, &mut args).await?;
    if args.dry_run || found.items.is_empty() {
        found.done = if args.dry_run { "listed" } else { "pruned" };
        return context.show(&found, |it| to_text(it, true));
    }
    if !context.json {
        print(&to_text(&found, !args.yes))?;
    }
    if !args.yes && !confirm(context, "Remove this permanently?", NO_TERMINAL)? {
        return print("Nothing was removed.");
    }
    let removed = remove(context, &boards, &mut found).await;
    context.show(&found, |it| format!("Removed {}.", HumanBytes(it.bytes)))?;
    removed
}

/// Asks a question. If nobody can answer, it fails with the sentence `no_terminal`.
pub(crate) fn confirm(context: &Context, question: &str, no_terminal: &str) -> Outcome<bool> {
    let no_terminal = || Failure::new(Exit::Usage, "not-confirmed", no_terminal);
    if context.json {
        return Err(no_terminal());
    }
    eprint!("{question} [y/N] ");
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line).unwrap_or(0);
    if !io::stdin().is_terminal() || read == 0 {
        eprintln!();
    }
    match read {
        0 => Err(no_terminal()),
        _ => Ok(matches!(&*line.trim().to_lowercase(), "y" | "yes")),
    }
}

fn to_text(found: &Pruned, can_keep: bool) -> String {
    let mut lines = Vec::new();
    for Item { board, left, .. } in &found.items {
        let of = left.service.as_ref().map(|name| format!("{name} ")).unwrap_or_default();
        let at = left.at.map(|at| format!(", {} UTC", text::date(at))).unwrap_or_default();
        lines.push(text::wrap(&format!("{of}on {board}{at}, {}", HumanBytes(left.bytes)), 2));
        lines.push(text::wrap(&format!("  {}", left.about), 2));
        // A path is never broken, so that it can be copied.
        lines.push(format!("  {}", left.path));
    }
    lines.push(match found.items.is_empty() {
        true => "There is nothing to remove.".to_owned(),
        false => format!("Together {}.", HumanBytes(found.bytes)),
    });
    if can_keep && found.items.iter().any(|it| it.left.at.is_some()) {
        lines.extend(WAY_BACK.iter().map(|line| text::wrap(line, 2)));
    }
    if found.items.iter().any(|it| it.left.reason == "repaired") {
        let pieces =
            "A folder `pieces` has only parts of files: see \"Large volumes\" in the manual.";
        lines.push(text::wrap(pieces, 2));
    }
    if !found.further.is_empty() {
        let names = Vec::from_iter(found.further.iter().cloned()).join(", ");
        lines.push(text::wrap(
            &format!("Without the data of {names}: give such a name, or none."),
            2,
        ));
    }
    let skipped = found.skipped.iter().map(|it| format!("Without {}: {}.", it.board, it.why));
    lines.extend(skipped.map(|line| text::wrap(&line, 2)));
    lines.join("\n")
}
