//! Declares a service that this program hosts. That happens in the background, because the voters may still be off.
//!
//! A [`SettingsRecord`] in the data folder says which settings of this board the mesh has had. So a new release of the
//! program changes its service once, and another board that still has the old release does not change it back. Neither
//! does a board that hosts the service for the first time.
//!
//! A board without an operator's key gives no order. It watches whether the mesh has its settings, and warns if not.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::Action;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::files::write_durably;
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::admission::{is_newcomer, unless_refused};
use super::operate::{signed, submit};
use super::{InstanceView, MeshError, OperatorKey, POLL_INTERVAL, RefusalCode};
use crate::agent::services::DesiredSettings;
use crate::agent::{AskError, Client};
use crate::board::operator::random_nonce;

/// The file name of the record, in the service's folder below `hosted`.
const RECORD_FILE: &str = "declared";
/// The prefix of a record with the settings that this board had when it first hosted the service.
const FIRST: &str = "first ";
/// How long a new service may take to appear in the placement table.
const LISTED_MAX: Duration = Duration::from_secs(5);
/// After this time without a master, an order is signed again.
const SIGNED_FOR: Duration = Duration::from_secs(30);
/// An operator's board may have started at the same moment. A board without a key gives it this time to declare.
const OPERATOR_FIRST: Duration = Duration::from_secs(2);
/// How long a program on a board without a key waits to learn whether the mesh has its settings.
const UNKNOWN_MAX: Duration = Duration::from_secs(5);
/// The longest time between two polls for the order of a service. The order arrives soon after its table, and causes no
/// event.
const ORDER_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The progress of the declaration of a service. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Declared {
    client: Client,
    progress: watch::Receiver<Progress>,
    may_declare: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Progress {
    Waits,
    Done,
    Refused { code: String, message: String },
}

impl Progress {
    fn refused(error: MeshError) -> Self {
        match error {
            MeshError::Refused { code, message } => Self::Refused { code, message },
            error => Self::Refused { code: "failed".to_owned(), message: error.to_string() },
        }
    }
}

/// A file with the digest of the settings that this board has last declared.
#[derive(Debug)]
pub(super) struct SettingsRecord {
    path: PathBuf,
    digest: String,
}

impl SettingsRecord {
    /// The record in the folder of a service. `is_first`: this board hosts the service for the first time.
    pub(super) fn open(folder: &Path, spec: &ServiceSpec, is_first: bool) -> Self {
        let record = Self { path: folder.join(RECORD_FILE), digest: spec.digest().to_string() };
        // The program may end before the mesh answers. Its next start must not count as a new release.
        if is_first {
            record.write(&format!("{FIRST}{}", record.digest));
        }
        record
    }

    /// Whether these settings need no order any more: the mesh has had them, or had others before this board came.
    pub(super) fn is_settled(&self) -> bool {
        self.read() == self.digest
    }

    /// Whether this board has never had other settings.
    fn is_first(&self) -> bool {
        self.read().strip_prefix(FIRST) == Some(&self.digest)
    }

    /// Whether any settings were settled on this board.
    fn has_history(&self) -> bool {
        let text = self.read();
        !text.is_empty() && !text.starts_with(FIRST)
    }

    /// Records that these settings need no order any more. Returns whether the write has succeeded.
    fn settle(&self) -> bool {
        self.is_settled() || self.write(&self.digest)
    }

    fn read(&self) -> String {
        fs::read_to_string(&self.path).unwrap_or_default()
    }

    fn write(&self, text: &str) -> bool {
        let written = write_durably(&self.path, text.as_bytes());
        if let Err(error) = &written {
            tracing::warn!(%error, "the next start treats the settings of this service as new");
        }
        written.is_ok()
    }
}

impl Declared {
    /// Declares the service with this specification. Without a valid operator's key, waits for another board to do it.
    pub(super) fn start(
        client: Client,
        operator: Option<OperatorKey>,
        spec: ServiceSpec,
        record: SettingsRecord,
    ) -> Self {
        let operator = operator.filter(|key| !key.has_expired());
        let desired = DesiredSettings { spec, may_declare: operator.is_some() };
        client.set_desired(desired.clone());
        let (sender, progress) = watch::channel(Progress::Waits);
        let declared = Self { client: client.clone(), progress, may_declare: desired.may_declare };
        spawn(async move {
            let done = match &operator {
                Some(operator) => declare(&client, operator, &desired, &record).await,
                None => await_operator(&client, &desired, &record, &sender).await,
            };
            match done {
                Ok(()) => drop(sender.send_replace(Progress::Done)),
                // The board has stopped, and so the sender is dropped.
                Err(MeshError::Gone) => {}
                Err(error) => {
                    tracing::warn!(service = %desired.spec.name, "a service was not declared: {error}");
                    sender.send_replace(Progress::refused(error));
                }
            }
        });
        declared
    }

    pub(super) async fn wait(&self) -> Result<(), MeshError> {
        let mut progress = self.progress.clone();
        let decided = async {
            let ended = progress.wait_for(|progress| *progress != Progress::Waits).await;
            match &*ended.map_err(|_| MeshError::Gone)? {
                Progress::Refused { code, message } => {
                    Err(MeshError::Refused { code: code.clone(), message: message.clone() })
                }
                Progress::Waits | Progress::Done => Ok(()),
            }
        };
        let decided = unless_refused(&self.client, decided);
        if self.may_declare {
            return decided.await;
        }
        // The log and the status show what this board learns later.
        timeout(UNKNOWN_MAX, decided).await.unwrap_or(Ok(()))
    }

    /// Waits for the part that depends on this board: its own order, or else only its admission.
    pub(super) async fn wait_for_own_part(&self) -> Result<(), MeshError> {
        if self.may_declare {
            return self.wait().await;
        }
        let admitted = async {
            while is_newcomer(&self.client).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        unless_refused(&self.client, admitted).await
    }
}

/// Waits until the mesh has these settings. Meanwhile tells `progress` and the log why it does not.
async fn await_operator(
    client: &Client,
    desired: &DesiredSettings,
    record: &SettingsRecord,
    progress: &watch::Sender<Progress>,
) -> Result<(), MeshError> {
    let mut moves = client.moves();
    while !matches!(client.answer(Command::Status).await?, Reply::Status(status) if status.master.is_some())
    {
        moves.changed().await.map_err(|_| MeshError::Gone)?;
    }

    let begun = Instant::now();
    let mut last_warning = None;
    let mut delay = POLL_INTERVAL;
    loop {
        let known = view(client, &desired.spec.name).await?;
        // `None`: the service is not declared, or this board cannot tell its settings.
        let is_met = known.as_ref().and_then(|view| desired.is_met(view));
        if is_met == Some(true) {
            record.settle();
            return Ok(());
        }
        // The mesh has had these settings, so the current ones are those of a later release.
        if known.is_some() && record.is_settled() {
            return Ok(());
        }

        progress.send_replace(if begun.elapsed() < OPERATOR_FIRST {
            Progress::Waits
        } else if known.is_none() {
            warn_once(&mut last_warning, desired.undeclared());
            Progress::Waits
        } else if is_met == Some(false) {
            warn_once(&mut last_warning, desired.unmet());
            Progress::refused(RefusalCode::OtherSettings.error(desired.unmet()))
        } else {
            // The program need not wait for settings that this board may never learn. The watch continues.
            Progress::Done
        });

        // The polls slow down while nothing happens. The next query shows whether the node has stopped.
        let has_moved = timeout(delay, moves.changed()).await.is_ok();
        let expects_news = has_moved || begun.elapsed() < OPERATOR_FIRST;
        delay = if expects_news { POLL_INTERVAL } else { (delay * 2).min(ORDER_INTERVAL_MAX) };
    }
}

/// Logs a warning, unless it repeats the last one.
fn warn_once(last: &mut Option<String>, text: String) {
    if last.as_ref() != Some(&text) {
        tracing::warn!("{text}");
        *last = Some(text);
    }
}

/// Gives the order to run the service, unless the mesh has it with these settings.
async fn declare(
    client: &Client,
    operator: &OperatorKey,
    desired: &DesiredSettings,
    record: &SettingsRecord,
) -> Result<(), MeshError> {
    let spec = &desired.spec;
    // Boards that declare a new service at the same time give the same order, so it is executed once.
    let mut nonce = [0; 16];
    nonce.copy_from_slice(&blake3::hash(format!("{spec:?}").as_bytes()).as_bytes()[..16]);

    // A board that has just started does not know yet what runs, and might bring old settings back.
    while client.status().await?.master.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // After an order, the loop looks again: the service may have been removed meanwhile.
    let mut has_ordered = false;
    loop {
        let known = current_view(client, &spec.name).await?;
        if let Some(view) = &known
            && leaves_unchanged(view, record)
        {
            if desired.is_met(view) == Some(false) && !has_ordered {
                tracing::warn!("{}", desired.unmet());
            }
            return Ok(());
        }

        // The mesh may have executed an order with these settings, and others came later.
        if has_ordered || known.is_some() || record.has_history() {
            nonce = random_nonce();
        }
        order_run(client, operator, nonce, spec).await?;
        let _ = timeout(LISTED_MAX, await_listed(client, &spec.name)).await;

        // Without the record, each further round would give the order again.
        if !record.settle() {
            return Ok(());
        }
        has_ordered = true;
    }
}

/// Whether this board gives no order for a service that the mesh already has. A board that hosts the service for the
/// first time accepts the settings of the mesh, and records that.
fn leaves_unchanged(view: &InstanceView, record: &SettingsRecord) -> bool {
    if record.is_first() {
        record.settle();
        return true;
    }

    // If an operator has stopped the service, the next start of this program checks again.
    let is_stopped = matches!(view.service_state(), ServiceState::Stopped | ServiceState::Stopping);
    record.is_settled() || is_stopped
}

/// Gives the order to run the service, and repeats it until the mesh answers.
async fn order_run(
    client: &Client,
    operator: &OperatorKey,
    nonce: [u8; 16],
    spec: &ServiceSpec,
) -> Result<(), MeshError> {
    loop {
        // An order expires soon, and the voters may be off for longer. So each attempt is signed again.
        let order = signed(Some(operator), nonce, Action::Run(Box::new(spec.clone())))?;
        match timeout(SIGNED_FOR, submit(client, order)).await {
            Ok(Err(error)) if was_interrupted(&error) => tokio::time::sleep(POLL_INTERVAL).await,
            Ok(answer) => return answer,
            Err(_elapsed) => {}
        }
    }
}

/// Waits until the service is in the placement table, or the board gives no answer.
async fn await_listed(client: &Client, name: &str) {
    while matches!(current_view(client, name).await, Ok(None)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether an order got no answer, because its master has stopped in a rolling update. The application would not retry
/// the order.
fn was_interrupted(error: &MeshError) -> bool {
    matches!(error, MeshError::Refused { code, .. } if code == "unknown")
}

/// Like [`view`], but without a service that the board only remembers: that one may have been removed meanwhile.
async fn current_view(client: &Client, name: &str) -> Result<Option<InstanceView>, MeshError> {
    Ok(view(client, name).await?.filter(|view| view.service_state() != ServiceState::Unknown))
}

/// What this board knows of a service.
pub(super) async fn view(client: &Client, name: &str) -> Result<Option<InstanceView>, MeshError> {
    match client.answer(Command::Instances).await? {
        Reply::Instances(all) => Ok(all.into_iter().find(|one| *one.instance == *name)),
        _ => Err(AskError::bug().into()),
    }
}
