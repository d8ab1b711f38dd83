//! The services that shall run on this board because they run everywhere: from releases, and from orders of operators.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::base::id::Digest16;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::record::Name;
use hedgerow_core::words::plain::clean;
use hedgerow_updates::steps::Slots;
use hedgerow_updates::{EverywhereOrder, Installed, Kind, Updater};

use super::MeshSnapshot;
use super::worker::Board;
use crate::notes::everywhere::EverywhereAction;
use crate::runtime::everywhere::Wanted;

/// The facts from which the wanted services were last computed.
#[derive(Default)]
pub(super) struct Services {
    releases: Vec<Installed>,
    orders: BTreeMap<String, EverywhereOrder>,
    is_drained: Option<bool>,
}

impl Services {
    pub(super) fn follow(&mut self, board: &Board, updater: &Updater, snapshot: &MeshSnapshot) {
        let Some(me) = snapshot.me.as_ref().filter(|_| board.program.is_some()) else { return };
        let releases = || {
            updater.current().filter(|it| {
                it.release.kind == Kind::Everywhere && !updater.is_displaced(&it.release)
            })
        };
        let orders = self.orders.iter().map(|(name, order)| (&**name, order));
        if self.is_drained == Some(snapshot.is_drained)
            && releases().eq(&self.releases)
            && updater.everywhere_orders().eq(orders)
        {
            return;
        }
        self.is_drained = Some(snapshot.is_drained);
        self.releases = releases().cloned().collect();
        self.orders =
            updater.everywhere_orders().map(|(name, it)| (name.to_owned(), it.clone())).collect();

        let fits = |spec: &ServiceSpec| {
            (spec.classes.is_empty() || spec.classes.contains(&me.board.class))
                && spec.labels.iter().all(|it| me.labels.contains(it))
                && spec.later.placement.constraints.iter().all(|it| it.holds_for(me))
        };
        let ordered = self.orders.iter().filter_map(|(name, order)| {
            let action = EverywhereAction::of(order).inspect_err(|why| {
                tracing::error!("service {}: {}", clean(name), clean(&why.to_string()))
            });
            let EverywhereAction::Run(spec) = action.ok()? else { return None };
            Some(Wanted { digest: spec.digest(), spec: *spec, folder: None, spare: None })
        });
        let released =
            self.releases.iter().filter(|it| !it.release.is_removal()).filter_map(|it| {
                wanted(&board.home, it)
                    .inspect_err(|why| tracing::error!("service {}: {why}", it.release.name))
                    .ok()
            });
        let all = ordered.chain(released).filter(|it| fits(&it.spec) && !snapshot.is_drained);
        board
            .handle
            .everywhere
            .want(all.map(|it| (it.spec.name.clone(), it)).collect(), snapshot.swarm.clone());
    }
}

/// The file with the specification of the service in a slot. The preflight writes it.
pub(super) fn spec_path(slots: &Slots, slot: char) -> PathBuf {
    slots.path(slot).with_extension("json")
}

/// Why a slot has no service that can run.
#[derive(Debug, thiserror::Error)]
pub(super) enum SlotError {
    #[error("cannot read its specification: {0}")]
    Unreadable(#[from] io::Error),
    #[error("its file describes another service, {0}")]
    OtherService(Name),
}

pub(super) fn wanted(
    home: &Path,
    Installed { release, slot }: &Installed,
) -> Result<Wanted, SlotError> {
    let slots = Slots::of(home, release);
    let read = |slot| -> io::Result<ServiceSpec> {
        Ok(serde_json::from_slice(&std::fs::read(spec_path(&slots, slot))?)?)
    };
    let spec = read(*slot)?;
    if *spec.name != *release.name {
        return Err(SlotError::OtherService(spec.name));
    }
    let digest = Digest16::of(format!("{} {} {slot}", release.target(), release.round).as_bytes());
    let spare = read(if *slot == 'a' { 'b' } else { 'a' }).ok();
    Ok(Wanted { spec, digest, folder: Some(slots.path(*slot)), spare })
}
