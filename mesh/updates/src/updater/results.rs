//! Builds and signs a board's report about its installations.

use std::collections::BTreeMap;

use super::Updater;
use super::decide::NO_SPACE;
use crate::release::newest;
use crate::{Kind, Note, Phase, Release, Report, Statement};

const OTHER_CONTENT: &str =
    "it has other content with this number: add the release again, with a higher --number";

impl Updater {
    /// Signs the results of this board, if they have changed.
    pub(super) fn report(&mut self) {
        if self.notes.is_gateway {
            return;
        }
        let results: BTreeMap<_, _> =
            self.desired().map(|it| (it.name.clone(), self.result_of(it))).collect();
        let (is_empty, statement) = (results.is_empty(), Statement::Results(results));
        let last = self.notes.of_board(self.me);
        if !is_empty && last.is_none_or(|last| last.says != statement) {
            // If this board has lost a report with a higher number, gossip brings that report back, and this code
            // replaces it.
            let note = Note {
                number: last.map_or(1, |last| last.number.saturating_add(1)),
                says: statement,
            };
            self.accept_note(
                &self.notary.seal(&serde_json::to_vec(&note).expect("its keys are texts")),
            );
        }
    }

    fn result_of(&self, wanted: &Release) -> Report {
        let package = self.journal.packages.get(&wanted.name);
        // The failure of the newest release stays in the report, or its rollout would continue.
        let newest =
            self.fitting().get(&*wanted.name).and_then(|all| newest(all)).unwrap_or(wanted);
        let failure = [newest, wanted].into_iter().find_map(|it| Some((it, package?.failure(it)?)));
        // A repository that was restored from a backup may use a version number twice.
        let installed = package.and_then(|it| it.committed.as_ref()).map(|it| &it.release);
        let is_other = installed
            .is_some_and(|it| it.target() == wanted.target() && it.content != wanted.content);
        let failure = failure.or(is_other.then_some((wanted, OTHER_CONTENT)));
        // The failure of a service is reported only after its rollback. The rollback is an order, which could otherwise
        // undo the next command of an operator who has seen the failure.
        let attempt = package.and_then(|it| it.attempt.as_ref());
        let failure = failure.filter(|(it, _)| it.kind != Kind::Service || attempt.is_none());
        let (release, phase) = match (failure, attempt) {
            (Some((release, _)), _) => (release, Phase::Failed),
            (None, Some(attempt)) => (&attempt.new.release, Phase::Installing),
            _ if self.version_of(&wanted.name) == wanted.version => (wanted, Phase::Committed),
            _ if !self.needs(wanted) => (wanted, Phase::Skipped),
            _ if self.store.is_complete(wanted.content) => (wanted, Phase::Waiting),
            _ => (wanted, Phase::Fetching),
        };
        let committed = self.version_of(&wanted.name);
        let why = match (failure, phase) {
            (Some((_, why)), _) => why,
            (_, Phase::Fetching) if !self.has_space(release) => NO_SPACE,
            (_, Phase::Waiting) if release.version > committed && !self.has_space(release) => {
                NO_SPACE
            }
            (_, Phase::Waiting) if self.metadata.stale_since(release, self.now.unix).is_some() => {
                "the metadata has expired by its clock"
            }
            _ => "",
        };
        Report {
            committed,
            version: release.version,
            round: release.round,
            phase,
            why: why.to_owned(),
            unable_at: (failure.is_none() && !why.is_empty())
                .then(|| self.metadata.versions().timestamp),
        }
    }
}
