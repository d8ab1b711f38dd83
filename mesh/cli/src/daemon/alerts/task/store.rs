//! The file with the ledgers and the last reports, so that a restart of all boards repeats and forgets nothing.
//!
//! A mesh without a target has no such file. Writes run in the background.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::FutureExt as _;
use hedgerow::net::{Home, write_durably};
use hedgerow_core::base::id::NodeId;
use hedgerow_sys::tasks::spawn_blocking;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

use crate::daemon::alerts::ledger::{Key, Ledger};
use crate::daemon::alerts::notifier::Notifier;
use crate::daemon::alerts::reports::{Reports, key};

/// Its name begins with [`hedgerow_sys::files::RESERVED`], so services do not see it.
const FILE: &str = ".hedgerow-alerts";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    pub(super) reports: Reports,
    pub(super) ledgers: BTreeMap<String, Ledger>,
}

pub(super) struct Store {
    path: PathBuf,
    /// What the file has, or will have. None: the last write has failed.
    written: Option<Stored>,
    /// The write in progress. Its result is true on success.
    writing: Option<JoinHandle<bool>>,
}

impl Stored {
    /// Numbers and failures change often, and boards report them again after a restart. They are not worth a write to
    /// an SD card.
    fn is_equivalent(&self, other: &Self) -> bool {
        fn stable_fields(stored: &Stored) -> Vec<(&NodeId, Vec<Key>, Vec<&String>)> {
            let reports = stored.reports.0.iter();
            reports
                .map(|(node, it)| {
                    (node, it.faults.iter().map(key).collect(), it.offers.keys().collect())
                })
                .collect()
        }
        self.ledgers == other.ledgers && stable_fields(self) == stable_fields(other)
    }
}

impl Store {
    /// A file that cannot be read counts as empty: the other boards have the ledgers, too.
    pub(super) async fn open(home: &Home) -> (Self, Stored) {
        let path = home.path().join(FILE);
        let bytes = tokio::fs::read(&path).await.unwrap_or_default();
        let stored: Stored = serde_json::from_slice(&bytes).unwrap_or_default();
        (Self { path, written: Some(stored.clone()), writing: None }, stored)
    }

    /// Writes the file if it differs. While a write is in progress, a later call does that.
    pub(super) fn save(&mut self, reports: &Reports, notifiers: &BTreeMap<String, Notifier>) {
        match self.writing.as_mut().map(|it| it.now_or_never()) {
            Some(None) => return,
            Some(Some(Ok(true))) | None => {}
            Some(Some(_)) => self.written = None,
        }
        self.writing = None;
        let mut reports = reports.clone();
        let has_targets = reports.0.values().any(|it| !it.offers.is_empty());
        reports.0.retain(|_, it| has_targets && !it.is_empty());
        reports.0.values_mut().for_each(|it| it.stamp = (0, 0));
        let ledgers = notifiers.iter().map(|(id, it)| (id.clone(), it.ledger.clone())).collect();
        let stored = Stored { reports, ledgers };
        if self.written.as_ref().is_some_and(|it| it.is_equivalent(&stored)) {
            return;
        }
        let (path, bytes) = (self.path.clone(), serde_json::to_vec(&stored).unwrap_or_default());
        self.written = Some(stored);
        // The status already reports a disk that is full or read-only.
        self.writing = Some(spawn_blocking(move || write_durably(&path, &bytes).is_ok()));
    }
}
