//! `downgrade`: prepares the data folder for release 0.4.0.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use hedgerow::mesh::outboxes_with_backlog;
use hedgerow::net::Home;
use hedgerow_copies::downgrade::{decompress, is_served, stores};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::output::Done;
use crate::base::{folder, text};

const NOT_YET: &str =
    "Do not start release 0.4.0 yet: it would delete older snapshots and checkpoints";
const LAYERS_ADVICE: &str = " It cannot use shared layers, and unpacks each image again. To make room for that, delete \
    `images/layered` and `images/layers` in the data folder while no container runs.";

/// Decompresses all stores of this board.
///
/// # Errors
/// The folder has no board, it is in use, a queue has a backlog, or a store cannot be read or written.
pub(crate) fn downgrade(context: &Context) -> Outcome {
    let (home, shown) = (Home::at(&context.home), context.home.display());
    check_folder(&home)?;
    let _lock = home.lock().map_err(|error| {
        let mut failure = Failure::from(error);
        if failure.code == "locked" {
            failure.message =
                format!("an agent runs with the data folder {shown}: stop it first. {NOT_YET}");
        }
        failure
    })?;

    check_queues(&home)?;
    check_disks(&home)?;
    let stores = stores(home.path()).map_err(|error| fault("read", home.path(), &error))?;
    if let Some(store) = stores.iter().find(|store| is_served(store)) {
        let service = store.file_stem().unwrap_or_default().display();
        let message = format!(
            "{service} still runs here. Start the agent, `drain` this board or `stop` that service, and stop the agent again. \
             {NOT_YET}"
        );
        return Err(Failure::new(Exit::Folder, "locked", message));
    }

    let failures: Vec<String> = stores
        .iter()
        .filter_map(|store| Some(format!("{}: {}", store.display(), decompress(store).err()?)))
        .collect();
    if !failures.is_empty() {
        return Err(Failure::failed(format!(
            "{}. Nothing is lost. If the disk is full, free some space. Otherwise let the agent run until its services are \
             protected, and use `hedgerow scrub`. Then try again. {NOT_YET}",
            failures.join("; ")
        )));
    }

    let done = Done { done: "prepared".to_owned(), object: shown.to_string() };
    let sentence = "The data folder is ready for release 0.4.0. Install that release before you start the agent again.";
    let has_layers =
        fs::read_dir(home.path().join("images/layers")).is_ok_and(|mut it| it.next().is_some());
    let advice = if has_layers { LAYERS_ADVICE } else { "" };
    context.show(&done, |_| text::wrap(&format!("{sentence}{advice}"), 2))
}

/// Fails unless the folder has a board whose agent can read the files that this user creates.
fn check_folder(home: &Home) -> Outcome {
    let (journal, shown) = (home.journal(), home.path().display());
    let refuse = |message: String| Err(Failure::new(Exit::Folder, "data-folder", message));
    if folder::membership(home)?.is_none() {
        return refuse(format!("{shown} is not the data folder of a board: give that with --home"));
    }

    let owner = fs::metadata(&journal).map_err(|error| fault("read", &journal, &error))?.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return refuse(format!(
            "{shown} belongs to the user {owner}: run this command as that user"
        ));
    }
    Ok(())
}

/// Release 0.4.0 would not find the data on a further disk.
fn check_disks(home: &Home) -> Outcome {
    let mut further = hedgerow_sys::places::on_further_disks(home.path()).into_iter();
    let Some((service, _)) = further.find(|(name, _)| home.store_of(name).exists()) else {
        return Ok(());
    };
    Err(Failure::failed(format!(
        "{service} has its data on a further disk, which release 0.4.0 does not know. Run its file without `disk` first. {NOT_YET}"
    )))
}

/// Release 0.4.0 sends a backlog with lower ids, so its receiver would drop the messages as repeats.
fn check_queues(home: &Home) -> Outcome {
    let outboxes =
        outboxes_with_backlog(home.path()).map_err(|error| fault("read", home.path(), &error))?;
    let Some(outbox) = outboxes.first() else { return Ok(()) };

    let message = format!(
        "the outbox {} has unsent messages, which release 0.4.0 could lose. Let its application run until they are sent, or \
         remove that folder to discard them. {NOT_YET}",
        outbox.display()
    );
    Err(Failure::failed(message))
}
