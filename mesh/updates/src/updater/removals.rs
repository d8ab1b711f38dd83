//! The rules for a release that [removes its package](Release::is_removal).

use super::Updater;
use crate::release::{is_revoked, newest};
use crate::{EverywhereOrder, Kind, Phase, Release};

impl Updater {
    /// The removal that this board must apply before `newest`, which may have another kind or path.
    pub(super) fn missed_removal<'a>(
        &self,
        of_package: &[&'a Release],
        newest: &Release,
    ) -> Option<&'a Release> {
        let installed = self.installed(&newest.name)?;
        // The order of `newest` replaces the service. An `rm` order from this board could arrive after that order.
        if (installed.kind, newest.kind) == (Kind::Service, Kind::Service) && !newest.is_removal() {
            return None;
        }
        let between = of_package.iter().copied().filter(|it| {
            it.is_removal() && installed.version < it.version && it.version < newest.version
        });
        between
            .filter(|it| !is_revoked(it.version, of_package) && self.needs(it))
            .min_by_key(|it| it.version)
    }

    /// Whether this is a removal, and the package has a later version.
    pub(super) fn is_superseded_removal(&self, release: &Release) -> bool {
        let newest = || self.fitting().get(&*release.name).and_then(|all| newest(all));
        release.is_removal() && newest().is_some_and(|it| it.version > release.version)
    }

    pub(super) fn skips_removal(&self, removal: &Release) -> bool {
        let kinds = &self.abilities.kinds;
        match removal.kind {
            // A board without the package sends no order. A commit from that board would tell the other boards that the
            // order was sent.
            Kind::Service => {
                !kinds.contains(&Kind::Service) || self.installed(&removal.name).is_none()
            }
            // A drained board installs no service of kind `Everywhere`, but may still have one to remove.
            _ => kinds.is_empty(),
        }
    }

    /// Whether this version is a file or a folder, and so creates no service with the package's name.
    pub(super) fn is_file_or_folder(&self, name: &str, version: u64) -> bool {
        let mut all = self.metadata.releases.iter();
        all.any(|it| {
            it.name == name && it.version == version && matches!(it.kind, Kind::File | Kind::Folder)
        })
    }

    /// The board that must still remove a single-board service, before `release` can run on every board under the same
    /// name.
    pub(super) fn must_remove_first(&self, release: &Release) -> Option<&str> {
        let all = &self.metadata.releases;
        let is_earlier = |it: &&Release| {
            it.name == release.name
                && it.version < release.version
                && it.is_removal()
                && !it.is_revoked_in(all)
        };
        let removals = all.iter().filter(is_earlier).filter(|it| it.kind == Kind::Service);
        let removal =
            removals.max_by_key(|it| it.version).filter(|_| release.kind == Kind::Everywhere)?;
        let members = self.fleet.members.iter();
        let reports =
            members.filter_map(|(id, it)| Some((id, it, self.notes.report(*id, &release.name)?)));
        if reports.clone().any(|(.., it)| it.committed >= removal.version) {
            return None;
        }
        let mut candidates = reports
            .filter(|(id, board, _)| **id != self.me && board.is_up && !self.outdated.contains(id));
        let holder = candidates.find(|(.., it)| {
            it.committed > 0 && !matches!(it.phase, Phase::Skipped | Phase::Failed)
        });
        holder.map(|(_, board, _)| &*board.name)
    }

    pub(super) fn will_remove(&self, name: &str) -> bool {
        self.desired().any(|it| it.name == name && it.is_removal() && self.needs(it))
    }

    /// Whether a removal came after this order. The order stays void when the name is used again.
    pub(super) fn is_void(&self, name: &str, order: &EverywhereOrder) -> bool {
        let (all, me) = (&self.metadata.releases, self.fleet.members.get(&self.me));
        all.iter().any(|it| {
            it.name == name
                && it.is_removal()
                && it.kind == Kind::Everywhere
                && it.version > order.over
                && me.is_some_and(|me| it.fits(me))
                && !it.is_revoked_in(all)
        })
    }

    /// A warning for each board that keeps a removed package, because the board's program does not support removals.
    pub(crate) fn ignored_removals(&self) -> impl Iterator<Item = String> {
        let all = &self.metadata.releases;
        let removals = all.iter().filter(|it| it.is_removal() && !it.is_revoked_in(all));
        removals.flat_map(move |removal| {
            self.outdated.iter().filter_map(move |id| {
                let (board, name) = (self.fleet.members.get(id)?, &removal.name);
                let version = self.notes.report(*id, name)?.committed;
                (removal.fits(board) && (1..removal.version).contains(&version))
                    .then(|| format!("{} keeps {name} until its program is updated", board.name))
            })
        })
    }

    /// The committed release of a package, unless that release is a removal.
    fn installed(&self, name: &str) -> Option<&Release> {
        let committed = self.journal.packages.get(name)?.committed.as_ref()?;
        Some(&committed.release).filter(|it| !it.is_removal())
    }
}
