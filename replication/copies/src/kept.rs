//! The catalogue of the data that a board keeps beside the present data of its services.
//!
//! Each [`Entry`] has a [`Reason`], a size and an [`Expiry`]. The catalogue has no file of its own: it reads the record of
//! each kind.
//! [`give_way`](crate::storage::give_way) decides what goes when a disk lacks space.

pub(crate) mod chains;
pub mod emptied;
pub mod losses;
pub(crate) mod old_logs;
pub mod pins;
pub mod undo_list;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::service::spec::{KeepStates, ServiceSpec};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_sys::files::write_durably;

use crate::aside::{self, Aside};
use crate::kept::old_logs::OldLogs;
use crate::kept::pins::Pins;
use crate::kept::undo_list::{DAYS_DEFAULT, FILE, SPARE, UndoList, WRITER, write_json};
use crate::layout::home;
use crate::site::Site;
use crate::state::{StateSize, ckpt, to_checkpoint_id};

/// This file lists the states that the node has pinned.
const CHECKPOINTS: &str = "checkpoints";
/// So many of the newest states stay, as in the store. The node may not know them yet.
pub(super) const NEWEST_KEPT: usize = 2;
pub(crate) const LOG_HOURS_MAX: u16 = 24;
/// The interval between two reports to the node that the disk is nearly full.
const FULL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A stored state, or files that are set aside.
#[derive(Debug)]
pub struct Entry<T> {
    pub data: T,
    pub reason: Reason,
    /// The size of its files. States share their chunks, so the removal of one may free less.
    pub bytes: u64,
    pub expiry: Expiry,
}

/// Why data is kept. If a copy needs the space of its own states, the first reason gives way first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// It is one of the last states, an hourly or a daily one, or the base of a [chain](chains).
    History,
    /// It has writes that the next active may lack, see [`last_run`](crate::worker::last_run).
    BeforeTakeover,
    /// It is the data of a version at its end, see [`undo_list`].
    BeforeUpdate,
    /// An operator has asked for this state.
    Checkpoint,
    /// It takes the place of files that are set aside, because their copy did not fit before a restore.
    BeforeRestore,
    /// The service has lost most of its files after this state, see [`emptied`].
    Emptied,
    /// A command or another board reads this state, see [`pins`].
    Pinned,
    /// No service uses these files any more, for example because it was removed. They never give way, see [`aside`].
    SetAside,
}

/// When kept data goes although its disk has space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Expiry {
    /// When the board has run for this much longer.
    After(Duration),
    /// When the node has enough newer states for the setting `keep_states`.
    Replaced,
    /// When its operator or its reader releases it.
    Released,
}

/// Why a service keeps hourly and daily states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum History {
    /// Its file asks for them, so a loss is reported. This also holds while the file is unknown.
    #[default]
    Asked,
    /// They are kept as far as there is space.
    Unasked,
    /// It keeps none.
    Off,
}

impl History {
    pub fn of(spec: &ServiceSpec) -> Self {
        if spec.has_default_history() {
            Self::Unasked
        } else if spec.later.keep_states == KeepStates::default() {
            Self::Off
        } else {
            Self::Asked
        }
    }
}

/// For how many hours with changes a service keeps its write log.
pub fn log_hours_of(spec: &ServiceSpec) -> u16 {
    match History::of(spec) {
        _ if spec.later.log.is_none() => 0,
        History::Unasked => LOG_HOURS_MAX,
        History::Asked | History::Off => spec.later.keep_states.hourly.min(LOG_HOURS_MAX),
    }
}

/// What one store knows about the states that it keeps.
#[derive(Debug)]
pub struct Catalog {
    site: Site,
    pub history: History,
    /// See [`log_hours_of`]. None: unknown.
    pub log_hours: Option<u16>,
    pub(crate) old_logs: OldLogs,
    /// The states that stay only as the bases of chains. The node has forgotten them.
    pub(crate) bare_bases: BTreeSet<CkptId>,
    /// For how many days undo states are kept.
    pub(crate) update_days: u16,
    pub(crate) pins: Pins,
    /// The newest state, and how much it holds.
    pub(crate) size: Option<(CheckpointId, StateSize)>,
    /// The newest state that could not be read.
    pub(crate) newest_lost: Option<CheckpointId>,
    /// When the nearly full disk was last reported to the node.
    reported_full_at: Option<Instant>,
}

impl Catalog {
    pub(crate) fn new(site: Site) -> Self {
        Self {
            old_logs: OldLogs::new(site.log_folder()),
            site,
            history: History::default(),
            log_hours: None,
            bare_bases: BTreeSet::new(),
            update_days: DAYS_DEFAULT,
            pins: Pins::default(),
            size: None,
            newest_lost: None,
            reported_full_at: None,
        }
    }

    /// The entries for these stored states, each with the size of its files.
    pub(crate) fn entries(
        &self,
        states: impl Iterator<Item = (CkptId, u64)>,
    ) -> Vec<Entry<CkptId>> {
        let undo_list = self.undo_list();
        let (full_state, before_restores) = (self.full_state(), self.before_restores(&undo_list));
        let checkpoints =
            fs::read_to_string(home(self.site.folder()).join(CHECKPOINTS)).unwrap_or_default();

        let entry = |(data, bytes): (CkptId, u64)| {
            let id = to_checkpoint_id(data);
            let (reason, expiry) = if before_restores.contains(&id) {
                (Reason::BeforeRestore, Expiry::Released)
            } else if let Some(undo) = undo_list.find(id) {
                let is_update = undo_list.states.contains(undo);
                let reason = if is_update { Reason::BeforeUpdate } else { Reason::BeforeTakeover };
                (reason, Expiry::After(undo.time_left(self.update_days)))
            } else if checkpoints.lines().any(|line| line == data.to_string()) {
                (Reason::Checkpoint, Expiry::Released)
            } else if full_state == Some(id) {
                (Reason::Emptied, Expiry::Released)
            } else if self.pins.states().any(|pinned| pinned == id) {
                (Reason::Pinned, Expiry::Released)
            } else {
                (Reason::History, Expiry::Replaced)
            };
            Entry { data, reason, bytes, expiry }
        };
        states.map(entry).collect()
    }

    /// Records the loss of those states that an operator has asked for, and removes the undo states among them from
    /// their list. `all` has the lost states and the remaining ones.
    pub(crate) fn record_losses(&mut self, lost: &[CkptId], all: &BTreeSet<CkptId>, is_full: bool) {
        for Entry { data: id, reason, .. } in self.entries(lost.iter().map(|id| (*id, 0))) {
            let is_older = reason != Reason::BeforeTakeover
                && !self.bare_bases.contains(&id)
                && all.range(id..).count() > NEWEST_KEPT;
            let was_asked_for =
                matches!(reason, Reason::BeforeUpdate | Reason::Checkpoint | Reason::BeforeRestore)
                    || (is_older && self.history == History::Asked);
            if was_asked_for {
                losses::record(self.site.folder(), id, reason, is_full);
            }
        }
        if is_full && !lost.is_empty() && self.history != History::Off {
            self.site.report_shorter_history();
        }
        self.size.take_if(|(id, _)| lost.contains(&ckpt(*id)));

        // No command may offer a lost state. After a failure, the next check for expired states removes it.
        let mut list = self.undo_list();
        let listed = list.all().count();
        list.states.retain(|state| !lost.contains(&ckpt(state.id)));
        list.before_takeovers.retain(|state| !lost.contains(&ckpt(state.id)));
        list.temporary.retain(|state| !lost.contains(&ckpt(state.id)));
        if list.all().count() < listed {
            let _ = [SPARE, FILE]
                .iter()
                .try_for_each(|name| write_json(self.site.folder(), name, &list));
        }
    }

    /// Call it when the node pins other states.
    pub fn record_checkpoints(&self, states: &[CheckpointId]) {
        let names: Vec<_> = states.iter().map(|id| ckpt(*id).to_string()).collect();
        let path = home(self.site.folder()).join(CHECKPOINTS);
        if self.site.has_volume()
            && let Err(error) = write_durably(&path, names.join("\n").as_bytes())
        {
            tracing::warn!(instance = %self.site.instance, %error, "`status` may miss a loss of its checkpoint");
        }
    }

    pub fn undo_list(&self) -> UndoList {
        UndoList::read(self.site.folder())
    }

    /// The states with [`Reason::BeforeRestore`]. `list` has them among those from before takeovers.
    pub(crate) fn before_restores(&self, list: &UndoList) -> Vec<CheckpointId> {
        if list.before_takeovers.is_empty() {
            return Vec::new();
        }
        Aside::of(&self.site.service).kept_states()
    }

    /// True also if the catalog cannot be read.
    pub(crate) fn has_undo_states(&self) -> bool {
        !UndoList::try_read(self.site.folder())
            .is_ok_and(|all| all.states.iter().all(|state| state.is_empty))
    }

    /// The version that writes the newest data of this board, and its epoch. None: unknown.
    pub(super) fn writer(&self) -> Option<(Digest16, Epoch)> {
        serde_json::from_slice(&fs::read(self.site.folder().join(WRITER)).ok()?).ok()
    }

    /// The state that is kept until an operator releases it.
    pub(crate) fn full_state(&self) -> Option<CheckpointId> {
        emptied::read(self.site.folder()).map(|kept| kept.id)
    }

    /// Asks the node to remove the least needed states.
    pub(crate) fn report_lack_of_space(&mut self) {
        if self.reported_full_at.is_some_and(|at| at.elapsed() < FULL_REPORT_INTERVAL) {
            return;
        }
        self.reported_full_at = Some(Instant::now());
        // The services on other disks keep their history.
        self.site.report(match self.site.is_on_further_disk() {
            true => Input::Lineage(LineageReport::DiskNearlyFull(self.site.instance.clone())),
            false => Input::DiskNearlyFull,
        });
    }

    /// Tells the node that the store no longer has these states, which are ordered oldest first. Blocks.
    pub(crate) fn report_lost(&mut self, lost: Vec<CheckpointId>) {
        self.newest_lost = lost.iter().copied().chain(self.newest_lost).max();
        // If there are too many, the newest ones matter.
        let states = List::capped(lost.into_iter().rev());
        self.site.report(Input::Spoilt { instance: self.site.instance.clone(), states });
    }
}

/// All files that are set aside in this data folder and that no service uses, oldest first. Blocks.
pub fn files_in(home: &Path) -> Vec<Entry<aside::Entry>> {
    let unused = aside::entries(home).into_iter().filter(|files| !files.is_in_use());
    let entry = |data: aside::Entry| Entry {
        bytes: data.bytes(),
        data,
        reason: Reason::SetAside,
        expiry: Expiry::Released,
    };
    unused.map(entry).collect()
}
