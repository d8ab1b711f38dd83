//! `logs`: the output of a service.
//!
//! The shim of the service writes the files into the data folder, so this command reads those of this board without
//! the daemon. An operator gets the files of another board with a remote command.

use std::path::PathBuf;
use std::{fs, io};

use hedgerow::control::schema::{NodeView, Status};
use hedgerow::net::remote::log_files;
use hedgerow_core::interface::io::{InstanceView, ResolvedView};
use hedgerow_core::trust::remote::Task;

use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::names::ShortName;
use crate::output::Logs;
use crate::{folder, instances, remote, text, which};

/// Shows the output of a service on the given board, or else on the board that runs it.
///
/// # Errors
/// The service is unknown, or its files cannot be read or fetched.
pub(crate) async fn logs(context: &Context, name: &ShortName, board: Option<&str>) -> Outcome {
    let name = &instances::shown(context, name).await;
    let instance = name.to_string();
    let files = log_files(&context.home, &instance);
    let newest = files.last().cloned().unwrap_or_default();
    let board = match board {
        Some(board) => Some(which::board(context, board).await?),
        None => active(context, &instance, newest.exists()).await?,
    };
    let (place, file, bytes) = match board.filter(|board| !board.me) {
        None => ("this board".to_owned(), newest.display().to_string(), read(&files)?),
        Some(board) => {
            let inner = newest.strip_prefix(&context.home).unwrap_or(&newest).display();
            (
                board.name.clone(),
                format!("{}:{inner}", board.name),
                fetch(context, name, &board).await?,
            )
        }
    };
    let lines = String::from_utf8_lossy(&bytes)
        .lines()
        .map(|line| text::clean(&line.replace('\t', " ")))
        .collect();
    let logs = Logs { instance, file, lines };
    if logs.lines.is_empty() && !context.json {
        context.note(&format!("{name} has written nothing on {place} yet."));
        return Ok(());
    }
    context.show(&logs, |logs| logs.lines.join("\n"))
}

/// The board that has the newest output. None stands for this board.
async fn active(context: &Context, name: &str, left_here: bool) -> Outcome<Option<NodeView>> {
    let status: Status = match context.client().get("/v1/status").await {
        Err(failure) if failure.exit == Exit::NoDaemon && left_here => {
            context
                .note("No daemon answers; this is the last output of the service on this board.");
            return Ok(None);
        }
        status => status?,
    };
    let Some(instance) = status.workloads.iter().find(|known| known.instance == name) else {
        if left_here {
            context.note(&format!(
                "{name} is not in the mesh any more; this is its output on this board."
            ));
            return Ok(None);
        }
        let message = format!("no service has the name `{name}`; `hedgerow ps` lists the services");
        return Err(Failure::new(Exit::NotFound, "not-found", message));
    };
    let is_further = |it: &&InstanceView| it.ordinal > 0 && it.service() == name;
    if let Some(further) = status.workloads.iter().find(is_further).filter(|_| !context.json) {
        let command = context.command(&format!("logs {}", further.instance));
        context.note(&format!("Each instance has a log of its own: see also `{command}`."));
    }
    // Boards may have the same name. Only a service that runs tells the id of its board.
    let board = match context.client().get::<ResolvedView>(&format!("/v1/resolve/{name}")).await {
        Ok(resolved) if resolved.ordinal == instance.ordinal => resolved.node.to_string(),
        _ if instance.active == status.name || instance.is_everywhere() => return Ok(None),
        _ => instance.active.clone(),
    };
    which::board(context, &board).await.map(Some)
}

async fn fetch(context: &Context, name: &ShortName, board: &NodeView) -> Outcome<Vec<u8>> {
    remote::fetch(context, board, Task::Logs(name.to_name())).await.map_err(|failure| {
        let why = match &*failure.code {
            "no-operator" => "only an operator's board can fetch it",
            _ => &failure.message,
        };
        let message = format!(
            "the log of `{name}` is on {} ({why}): use `hedgerow logs {name}` on that board",
            board.name
        );
        Failure::new(Exit::NotFound, "elsewhere", message)
    })
}

/// The files have a limited size, because the shim limits them.
fn read(files: &[PathBuf]) -> Outcome<Vec<u8>> {
    let mut all = Vec::new();
    for path in files {
        match fs::read(path) {
            Ok(bytes) => all.extend(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(folder::fault("read", path, &error)),
        }
    }
    Ok(all)
}
