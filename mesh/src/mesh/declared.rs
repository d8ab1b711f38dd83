//! Declares a service that this program hosts, in the background: the boards that decide may still be off.
//!
//! A note in the data folder says which settings this board has declared last. So a new release of the program changes
//! its service once, and another board that still has the old release does not change it back. Neither does a board
//! that hosts the service for the first time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_core::interface::io::{Command, Reply, UNKNOWN};
use hedgerow_core::service::order::Action;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::files::write_durably;
use tokio::sync::watch;
use tokio::time::timeout;

use super::operate::{give, signed};
use super::{InstanceView, LOOK_AGAIN, MeshError, OperatorKey};
use crate::agent::{AskError, Client};
use crate::board::operator::random_nonce;

/// The name of the note, in the service's folder below `hosted`.
pub(super) const NOTE: &str = "declared";
/// How long a new service may take to appear in the table.
const LISTED_MAX: Duration = Duration::from_secs(5);
/// After this time without a master, an order is signed again.
const SIGNED_FOR: Duration = Duration::from_secs(30);

/// How far the declaration of a service is. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Declared(watch::Receiver<Progress>);

#[derive(Clone, Debug)]
enum Progress {
    Waits,
    Done,
    Refused { code: String, message: String },
}

impl Declared {
    /// Declares the service with this specification. Nothing happens without an operator's key. `is_first`: this board
    /// hosts the service for the first time.
    pub(super) fn start(
        client: Client,
        operator: Option<OperatorKey>,
        spec: ServiceSpec,
        note: PathBuf,
        is_first: bool,
    ) -> Self {
        let Some(operator) = operator else { return Self(watch::channel(Progress::Done).1) };
        let (sender, progress) = watch::channel(Progress::Waits);
        tokio::spawn(async move {
            let declared = declare(&client, &operator, &spec, &note, is_first).await;
            let progress = match declared {
                Ok(()) => Progress::Done,
                Err(MeshError::Refused { code, message }) => Progress::Refused { code, message },
                // The board has stopped, and so the sender is dropped.
                Err(MeshError::Gone) => return,
                Err(error) => {
                    Progress::Refused { code: "failed".to_owned(), message: error.to_string() }
                }
            };
            if let Progress::Refused { message, .. } = &progress {
                tracing::warn!(service = %spec.name, "a service was not declared: {message}");
            }
            // Nobody may wait for it.
            let _ = sender.send(progress);
        });
        Self(progress)
    }

    /// Whether this board has declared the service with this specification in an earlier life.
    pub(super) fn was_declared(spec: &ServiceSpec, note: &Path) -> bool {
        fs::read_to_string(note).is_ok_and(|digest| digest == spec.digest().to_string())
    }

    pub(super) async fn wait(&self) -> Result<(), MeshError> {
        let mut progress = self.0.clone();
        let ended = progress.wait_for(|progress| !matches!(progress, Progress::Waits)).await;
        match &*ended.map_err(|_| MeshError::Gone)? {
            Progress::Refused { code, message } => {
                Err(MeshError::Refused { code: code.clone(), message: message.clone() })
            }
            Progress::Waits | Progress::Done => Ok(()),
        }
    }
}

/// Gives the order to run the service, unless the mesh has it with these settings.
async fn declare(
    client: &Client,
    operator: &OperatorKey,
    spec: &ServiceSpec,
    note: &Path,
    is_first: bool,
) -> Result<(), MeshError> {
    let digest = spec.digest().to_string();
    // Boards that declare a new service at the same time give the same order, so it is carried out once.
    let mut nonce = [0; 16];
    nonce.copy_from_slice(&blake3::hash(format!("{spec:?}").as_bytes()).as_bytes()[..16]);
    // A board that has just started does not know yet what runs, and might bring old settings back.
    while client.status().await?.master.is_none() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    loop {
        let known = view(client, &spec.name).await?.filter(is_known);
        let is_new = !Declared::was_declared(spec, note);
        match &known {
            // An operator has stopped it. The next start of this program looks again.
            Some(view) if !is_new || matches!(view.state, "stopped" | "stopping") => return Ok(()),
            Some(_) if is_first && !note.exists() => {
                keep(note, &digest);
                return Ok(());
            }
            // The mesh may have carried out an order with these settings, and others came later.
            _ if known.is_some() || note.exists() => nonce = random_nonce(),
            _ => {}
        }
        // An order is valid for some minutes only, and the boards that decide may be off for longer.
        let order = || signed(Some(operator), nonce, Action::Run(Box::new(spec.clone())));
        loop {
            if let Ok(given) = timeout(SIGNED_FOR, give(client, order()?)).await {
                break given?;
            }
        }
        let listed = async {
            while view(client, &spec.name)
                .await
                .is_ok_and(|view| !view.is_some_and(|it| is_known(&it)))
            {
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        };
        let _ = timeout(LISTED_MAX, listed).await;
        if !keep(note, &digest) {
            return Ok(());
        }
        // The service may have been removed meanwhile.
        nonce = random_nonce();
    }
}

/// Notes which settings were declared. Returns whether that worked.
fn keep(note: &Path, digest: &str) -> bool {
    let kept = write_durably(note, digest.as_bytes());
    if let Err(error) = &kept {
        tracing::warn!(%error, "the next start declares this service again");
    }
    kept.is_ok()
}

/// What a board remembers may have been removed meanwhile.
fn is_known(view: &InstanceView) -> bool {
    view.state != UNKNOWN
}

/// What this board knows of a service.
pub(super) async fn view(client: &Client, name: &str) -> Result<Option<InstanceView>, MeshError> {
    match client.answer(Command::Instances).await? {
        Reply::Instances(all) => Ok(all.into_iter().find(|one| *one.instance == *name)),
        _ => Err(AskError::bug().into()),
    }
}
