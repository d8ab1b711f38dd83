//! The results that a board signs.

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
            self.choices().map(|it| (it.name.clone(), self.result_of(it))).collect();
        let (is_empty, says) = (results.is_empty(), Statement::Results(results));
        let last = self.notes.of_board(self.me);
        if !is_empty && last.is_none_or(|last| last.says != says) {
            // If this board has lost a note with a higher number, that note comes back and is replaced here.
            let note = Note { number: last.map_or(1, |last| last.number.saturating_add(1)), says };
            self.take_note(
                &self.notary.seal(&serde_json::to_vec(&note).expect("its keys are texts")),
            );
        }
    }

    fn result_of(&self, choice: &Release) -> Report {
        let package = self.journal.packages.get(&choice.name);
        // The failure of the newest release stays in the report, or its rollout would continue.
        let newest =
            self.fitting().get(&*choice.name).and_then(|all| newest(all)).unwrap_or(choice);
        let failure = [newest, choice].into_iter().find_map(|it| Some((it, package?.failure(it)?)));
        // A repository from a backup may use a number twice.
        let installed = package.and_then(|it| it.committed.as_ref()).map(|it| &it.release);
        let is_other = installed
            .is_some_and(|it| it.target() == choice.target() && it.content != choice.content);
        let failure = failure.or(is_other.then_some((choice, OTHER_CONTENT)));
        // The rollback of a service is an order. It would undo the next command of an operator who has seen the failure.
        let attempt = package.and_then(|it| it.attempt.as_ref());
        let failure = failure.filter(|(it, _)| it.kind != Kind::Service || attempt.is_none());
        let (release, phase) = match (failure, attempt) {
            (Some((release, _)), _) => (release, Phase::Failed),
            (None, Some(attempt)) => (&attempt.new.release, Phase::Installing),
            _ if self.version_of(&choice.name) == choice.version => (choice, Phase::Committed),
            _ if !self.needs(choice) => (choice, Phase::Skipped),
            _ if self.store.is_whole(choice.content) => (choice, Phase::Waiting),
            _ => (choice, Phase::Fetching),
        };
        let committed = self.version_of(&choice.name);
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
