//! No command loses data: random commands and faults on real boards, compared with a model after each step.
//! `docs/develop/testing.md` has the rules and the variables.

mod coverage;
mod deck;
mod expected;
mod oracle;
mod site;
mod steps;
mod writers;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{env, fs};

use self::deck::Deck;
use self::site::Cards;
use self::steps::Run;

#[test]
fn commands_and_power_cuts_lose_no_acknowledged_write() {
    let boards = number("BOARDS").unwrap_or(3);
    assert!((1..=3).contains(&boards), "HEDGEROW_MODEL_BOARDS must be 1, 2 or 3");
    let steps = number("STEPS");
    let only = setting("ONLY").or_else(|| steps.is_none().then(|| "short".to_owned()));
    play(boards, only.as_deref(), steps);
}

#[test]
fn one_board_with_a_tight_card_loses_no_data() {
    play(1, Some("tight"), None);
}

#[test]
fn two_boards_with_tight_cards_lose_no_data() {
    play(2, Some("tight"), None);
}

#[test]
fn three_boards_with_tight_cards_lose_no_data() {
    play(3, Some("tight"), None);
}

/// Runs this number of steps, or each sequence once. `only` has names or tags of sequences.
fn play(boards: u64, only: Option<&str>, steps: Option<u64>) {
    let cards = if only == Some("short") { Cards::Roomy } else { Cards::Tight };
    let mut seed = number("SEED").unwrap_or(1);
    let (mut done, mut failed) = (0, Vec::new());
    loop {
        println!("seed {seed}, {boards} boards");
        let mut deck = Deck::new(&sequences(), only, seed);
        let Some(mut run) = Run::new(boards as usize, cards, seed) else { return };
        let play = || run.play(&mut deck, steps.map(|steps| steps - done));
        if catch_unwind(AssertUnwindSafe(play)).is_err() {
            println!("FAILED: seed {seed}, {boards} boards, step {}", run.steps);
            run.site.print_logs();
            failed.push(seed);
        }
        done += run.steps;
        if run.steps == 0 || steps.is_none_or(|steps| done >= steps) {
            break;
        }
        // A long run continues with a new mesh, so that it finds more than one fault.
        seed += 1;
    }
    println!("{done} steps");
    assert!(failed.is_empty(), "these seeds failed on {boards} boards: {failed:?}");
}

fn setting(name: &str) -> Option<String> {
    env::var(format!("HEDGEROW_MODEL_{name}")).ok()
}

fn number(name: &str) -> Option<u64> {
    let parsed = setting(name)?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("HEDGEROW_MODEL_{name} must be a number")))
}

fn sequences() -> String {
    fs::read_to_string(scripts().join("sequences.txt")).unwrap()
}

/// The folder with the scripts. They are read at run time, so a change needs no build.
fn scripts() -> PathBuf {
    let package = env::var("CARGO_MANIFEST_DIR");
    Path::new(package.as_deref().unwrap_or(env!("CARGO_MANIFEST_DIR"))).join("tests/system/model")
}
