//! Answers the questions of the stores about their board.

use std::path::Path;

use hedgerow_copies::board::{Board, REVISIONS_MAX};
use hedgerow_core::base::id::Digest16;
use hedgerow_updates::steps::Programs;

use crate::board::revisions::{self, RevisionStore};
use crate::updates::launcher;

// A state from before an update needs its revision to run.
const _: () = assert!(REVISIONS_MAX == revisions::REVISIONS_MAX);

#[derive(Debug)]
pub(super) struct StoreBoard {
    /// The versions of the program, if signed releases can replace it.
    programs: Option<Programs>,
    revisions: RevisionStore,
}

impl StoreBoard {
    pub(super) fn new(home: &Path, installed: Option<&Path>) -> Self {
        let programs = installed.map(|installed| Programs::new(home, installed.to_owned()));
        Self { programs, revisions: RevisionStore::of(home) }
    }
}

impl Board for StoreBoard {
    fn is_program_on_trial(&self) -> bool {
        self.programs.as_ref().is_some_and(|programs| programs.due().trial.is_some())
    }

    fn may_return_to_0_4(&self) -> bool {
        self.is_program_on_trial() || launcher::is_before_0_5()
    }

    fn revision_of(&self, service: &str, digest: Digest16) -> Option<u32> {
        self.revisions.number_of(service, digest)
    }

    fn is_rollback(&self, service: &str, digest: Digest16) -> bool {
        self.revisions.is_rollback(service, digest)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_program_is_on_trial_until_it_is_committed() {
        let home = hedgerow_testkit::temp_dir();
        let board = StoreBoard::new(home.path(), Some(&home.path().join("installed")));
        fs::create_dir_all(home.path().join("program/hedgerow.slots")).unwrap();
        fs::write(home.path().join("program/hedgerow.slots/a"), "").unwrap();

        let programs = board.programs.as_ref().unwrap();
        programs.try_out('a', 60_000).unwrap();
        assert!(board.is_program_on_trial());
        programs.commit('a').unwrap();
        assert!(!board.is_program_on_trial());
    }
}
