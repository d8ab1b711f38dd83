use super::*;
use crate::{Author, Note, Report, Rollout, Statement};

/// Ten boards. The first two have the label `ring=canary`.
struct Fixture {
    release: Release,
    fleet: Fleet,
    notes: Notes,
    number: u64,
}

impl Fixture {
    fn new(waves: &[(&str, u8)]) -> Self {
        let waves =
            waves.iter().map(|&(label, percent)| Wave { label: label.into(), percent }).collect();
        let rollout = Rollout { waves, ..Rollout::default() };
        let release = Release {
            channel: "all".into(),
            name: "app".into(),
            version: 2,
            rollout,
            ..Release::default()
        };
        let member = |n| {
            let labels = Vec::from_iter((n < 2).then(|| "ring=canary".to_owned()));
            (Id([n; 32]), Member { labels, is_up: true, ..Member::default() })
        };
        let fleet = Fleet { members: (0..10).map(member).collect(), ..Fleet::default() };
        Self { release, fleet, notes: Notes::default(), number: 0 }
    }

    fn post(&mut self, author: Author, statement: Statement) -> bool {
        self.number += 1;
        let body = serde_json::to_vec(&Note { number: self.number, says: statement }).unwrap();
        self.notes.put(author, &body, &body)
    }

    fn report(&mut self, board: u8, phase: Phase) {
        let report = Report { version: 2, round: self.release.round, phase, ..Report::default() };
        self.post(
            Author::Board(Id([board; 32])),
            Statement::Results([("app".into(), report)].into()),
        );
    }

    fn down(&mut self, board: u8) {
        self.fleet.members.get_mut(&Id([board; 32])).unwrap().is_up = false;
    }

    /// The boards that may start to install at this hour.
    fn ready(&self, hour: u64) -> Vec<u8> {
        let plan = Plan::new(&self.release, (&[], 1), &self.fleet, &self.notes);
        let begins = |id| {
            self.fleet.members[&id].is_up
                && plan.participants().any(|it| it.id == id && it.phase == Phase::Unknown)
                && plan.blocker(id, hour * 3600).is_none()
        };
        (0..10).filter(|n| begins(Id([*n; 32]))).collect()
    }

    /// How many boards start together in each step, if all succeed.
    fn steps(&mut self) -> Vec<usize> {
        let step = || {
            let boards = self.ready(0);
            boards.iter().for_each(|board| self.report(*board, Phase::Committed));
            Some(boards.len()).filter(|count| *count > 0)
        };
        std::iter::from_fn(step).collect()
    }
}

const CANARY: (&str, u8) = ("ring=canary", 100);

#[test]
fn shares_add_up_and_are_rounded_up() {
    assert_eq!(Fixture::new(&[]).steps(), [10]);
    assert_eq!(Fixture::new(&[("", 1), ("", 5), ("", 35)]).steps(), [1, 3, 6]);
    assert_eq!(Fixture::new(&[CANARY, ("", 50)]).steps(), [2, 3, 5]);
    let mut fixture = Fixture::new(&[CANARY]);
    fixture.release.rollout.at_once = 3;
    assert_eq!(fixture.steps(), [2, 3, 3, 2]);
}

#[test]
fn a_wave_needs_a_success() {
    assert!(Fixture::new(&[("ring=typo", 100)]).ready(0).is_empty());
    let mut fixture = Fixture::new(&[CANARY]);
    fixture.down(0);
    fixture.down(1);
    assert!(fixture.ready(0).is_empty());
    fixture.report(0, Phase::Committed);
    assert_eq!(fixture.ready(0).len(), 8);
    fixture.report(1, Phase::Installing);
    assert!(fixture.ready(0).is_empty(), "a canary went down during its trial");
}

#[test]
fn a_canary_that_is_retired_after_its_wave_holds_no_board() {
    let mut fixture = Fixture::new(&[("ring=retired", 100)]);
    fixture.report(5, Phase::Committed);
    assert_eq!(fixture.steps(), [9]);
}

#[test]
fn failures_halt_a_round_above_the_signed_share() {
    let mut fixture = Fixture::new(&[CANARY]);
    fixture.report(0, Phase::Failed);
    fixture.release.rollout.abort_percent = 49;
    assert!(fixture.ready(0).is_empty());
    fixture.release.rollout.abort_percent = 50;
    assert_eq!(fixture.ready(0), [1]);
    (fixture.release.rollout.abort_percent, fixture.release.round) = (0, 1);
    assert_eq!(fixture.ready(0), [0, 1]);
}

#[test]
fn only_an_operator_pauses_and_only_a_new_round_resumes() {
    let mut fixture = Fixture::new(&[]);
    let pause = Statement::Pause("all/app/2".into(), 0);
    assert!(!fixture.post(Author::Board(Id([3; 32])), pause.clone()));
    assert!(fixture.post(Author::Operator, pause));
    assert!(fixture.ready(0).is_empty());
    fixture.post(Author::Operator, Statement::Pause("all/app/2".into(), 7));
    assert!(fixture.ready(0).is_empty());
    fixture.release.round = 1;
    assert_eq!(fixture.steps(), [10]);
}

#[test]
fn a_window_may_include_midnight() {
    let mut fixture = Fixture::new(&[]);
    fixture.release.rollout.window = Some(Window { from: 23 * 60, to: 2 * 60 });
    assert_eq!(Vec::from_iter((0..24).filter(|hour| !fixture.ready(*hour).is_empty())), [0, 1, 23]);
}

#[test]
fn the_signer_of_one_channel_cannot_name_another() {
    let release = Release { path: "app".into(), deadline_ms: 1, ..Fixture::new(&[]).release };
    assert_eq!(Release::of_target("all/app/2", 0, &release.custom()).as_ref(), Ok(&release));
    assert!(Release::of_target("canary/app/2", 0, &release.custom()).is_err());
}
