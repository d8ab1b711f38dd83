//! Tips for wrong command lines whose meaning is clear, such as those of `docker compose`.

use clap::CommandFactory as _;
use clap::error::{ContextKind, Error, ErrorKind};

use crate::args::Args;
use crate::base::exit::Exit;
use crate::base::text::{print_stderr, wrap};
use crate::commands::compose;
use crate::help;

/// Prints the error of the command line, and ends this process.
pub(crate) fn exit(error: &Error) -> ! {
    if let Some(help) = help::instead_of(error) {
        print_stderr(help.trim_end());
        std::process::exit(Exit::Usage as i32)
    }

    let Some(tip) = tip(error) else { error.exit() };
    // The tips of clap only look for a similar spelling.
    let text = error.to_string();
    let mistake = text.split("\n\n").next().unwrap_or_default();
    print_stderr(&format!("{mistake}\n\n{}", wrap(&format!("  tip: {tip}"), 2)));
    std::process::exit(Exit::Usage as i32)
}

fn tip(error: &Error) -> Option<&'static str> {
    let word = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let command = match error.kind() {
        _ if !error.use_stderr() => return None,
        ErrorKind::InvalidSubcommand => word(ContextKind::InvalidSubcommand),
        _ => Args::command()
            .ignore_errors(true)
            .try_get_matches()
            .ok()?
            .subcommand_name()?
            .to_owned(),
    };
    let argument = word(ContextKind::InvalidArg);
    Some(match (&*command, error.kind()) {
        ("compose", ErrorKind::UnknownArgument) => compose::tip(&argument),
        (_, ErrorKind::InvalidSubcommand) if std::env::args_os().any(|it| it == "compose") => {
            compose::tip(&command)
        }
        (_, ErrorKind::InvalidSubcommand) if std::env::args_os().any(|it| it == "volume") => {
            "volumes belong to their service: `hedgerow volume ls` lists them, `hedgerow volume reset` empties one, and `hedgerow prune` removes unused ones"
        }
        ("ls" | "list", ErrorKind::InvalidSubcommand) => {
            "`hedgerow ps` lists the services, and `hedgerow nodes` lists the boards"
        }
        ("rm" | "remove", ErrorKind::InvalidSubcommand)
            if std::env::args_os().any(|it| it == "alert") =>
        {
            "to remove a target, delete its `[[alert]]` section from hedgerow.toml in the data folder of each board that has it"
        }
        ("inspect", _) => {
            "`hedgerow why SERVICE` prints the state of a service, and `hedgerow show SERVICE --settings` its settings"
        }
        ("image" | "images" | "rmi" | "system", _) => {
            "`hedgerow show SERVICE` names the images of a service, and `hedgerow prune` removes unused ones"
        }
        ("rollback", ErrorKind::UnknownArgument) if matches!(&*argument, "-y" | "--yes") => {
            "leave it out: `rollback` asks no question"
        }
        ("config", _) => {
            "`hedgerow show` prints the files of a service, and `hedgerow run --dry-run` checks those of this folder"
        }
        ("up", ErrorKind::UnknownArgument)
            if matches!(&*argument, "-d" | "--detach" | "--build") =>
        {
            "`hedgerow run` starts the compose file of this folder. `hedgerow up` runs the board itself"
        }
        ("restore", ErrorKind::ValueValidation | ErrorKind::MissingRequiredArgument)
            if !argument.contains("--from") =>
        {
            "for a backup, write `hedgerow restore --from DIR [SERVICE]`. For an older snapshot, write `hedgerow restore SERVICE --at TIME`"
        }
        _ => return None,
    })
}
