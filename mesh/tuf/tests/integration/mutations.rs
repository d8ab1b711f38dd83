//! Seeded mutations of a release. `HEDGEROW_MUTATIONS` sets their number.

use std::collections::BTreeMap;

use hedgerow_testkit::Rng;
use hedgerow_tuf::{Files, Trusted};
use serde_json::{Value, json};

use crate::forge::*;

const DOCUMENTS: [(&str, &[u8]); 5] = [
    ("2.root.json", ROOT),
    ("timestamp.json", TIMESTAMP),
    ("3.snapshot.json", SNAPSHOT),
    ("2.targets.json", TARGETS),
    ("2.stable.json", STABLE),
];

#[test]
#[ignore = "exhaustive"]
fn no_mutated_document_leads_to_a_wrong_install() {
    let ((before, honest), mut outcomes) = (fixture(), BTreeMap::<String, u64>::new());
    let genuine: Vec<_> =
        honest.values().chain(stored(&before).values()).map(|raw| signed(raw)).collect();
    for seed in 0..count() {
        let (mut mutator, mut files, mut board) =
            (Mutator::new(seed), honest.clone(), before.clone());
        let (name, seeds) = *mutator.pick(&DOCUMENTS);
        let raw = files.get_mut(name).unwrap();
        while *raw == honest[name] {
            match mutator.below(3) {
                0 => (0..=mutator.below(3)).for_each(|_| mutator.mutate_bytes(raw)),
                1 => *raw = mutator.mutate(serde_json::from_slice(raw).unwrap()).to_string().into(),
                // An attacker who has one key too few, and the key of another role.
                _ => {
                    *raw = seal(
                        &mutator.mutate(signed(raw)),
                        &[&seeds[..seeds.len() / 2], CANARY].concat(),
                    )
                }
            }
        }
        let result = board.absorb(&files);
        let expected = target(if result.is_ok() { "2" } else { "1" });
        assert_eq!(board.targets(), [(WEB, &expected)].into(), "seed {seed}");
        assert!(
            stored(&board).get(name).is_none_or(|raw| genuine.contains(&signed(raw))),
            "seed {seed}"
        );
        let outcome = result.map_or_else(|error| format!("{error:?}"), |_| "Harmless".into());
        *outcomes.entry(outcome.split(' ').take(1).collect()).or_default() += 1;
    }
    println!("{} mutated documents: {outcomes:?}", count());
    assert!(outcomes["Unsigned"] > count() / 10, "the mutations must get past the parser");
}

#[test]
fn no_mutated_document_with_valid_signatures_causes_a_panic() {
    let ((before, honest), mut accepted) = (fixture(), 0);
    for seed in 0..count() / 5 {
        let (mut mutator, mut files, mut board) =
            (Mutator::new(seed), honest.clone(), before.clone());
        let (name, seeds) = *mutator.pick(&DOCUMENTS);
        files.insert(name.into(), seal(&mutator.mutate(signed(&honest[name])), seeds));
        accepted += u64::from(board.absorb(&files).is_ok());
        let restored = Trusted::restore(&stored(&board), [&board.floors(), &[]]).unwrap();
        assert_eq!(restored.target(WEB, NOW), board.target(WEB, NOW), "seed {seed}");
    }
    println!("{} mutated and signed documents: {accepted} accepted", count() / 5);
    assert!(accepted > 0);
}

fn count() -> u64 {
    std::env::var("HEDGEROW_MUTATIONS").map_or(2_000, |count| count.parse().unwrap())
}

/// A board, and a release in which all five documents are new. No document is pinned by a hash, so each mutation
/// reaches the parser.
fn fixture() -> (Trusted, Files) {
    let (mut repository, board) = start();
    ["root", "targets"].iter().for_each(|role| repository.renew(role).unwrap());
    let mut files = release(&mut repository, "2", NOW);
    pin(&mut files);
    (board, files)
}

struct Mutator(Rng);

impl Mutator {
    fn new(seed: u64) -> Self {
        Self(Rng::new(seed))
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.below(end as u64) as usize
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        self.0.pick(items)
    }

    fn mutate_bytes(&mut self, raw: &mut Vec<u8>) {
        let at = self.below(raw.len());
        let end = raw.len().min(at + 1 + self.below(40));
        let tokens =
            [" ", "0", "-", "e9", "\"", "\\", "\\u0000", "\\ud800", "{", "]", "\"version\":9,"];
        match self.below(8) {
            0 => raw.truncate(end),
            1 => drop(raw.drain(at + 1..end)),
            2 => drop(raw.splice(at..at, raw[at..end].to_vec())),
            3 | 4 => drop(raw.splice(at..at, self.pick(&tokens).bytes())),
            _ => raw[at] ^= 1 << self.below(8),
        }
    }

    fn mutate(&mut self, mut value: Value) -> Value {
        match (&mut value, self.below(12)) {
            (Value::Object(fields), choice @ 1..) if !fields.is_empty() => {
                let name = fields.keys().nth(self.below(fields.len())).unwrap().clone();
                match choice {
                    1 => fields.remove(&name),
                    2 => fields.insert(format!("{name}x"), fields[&name].clone()),
                    _ => fields.insert(name.clone(), self.mutate(fields[&name].clone())),
                };
            }
            (Value::Array(items), choice @ 1..) if !items.is_empty() => {
                let at = self.below(items.len());
                match choice {
                    1 => drop(items.remove(at)),
                    2 => items.push(items[at].clone()),
                    3 => items.reverse(),
                    _ => items[at] = self.mutate(items[at].take()),
                }
            }
            (Value::String(text), 4..) => {
                let at = self.below(text.len());
                text.replace_range(at..=at, self.pick::<&str>(&["0", "9", "A", "*", "/", "é", ""]));
            }
            (Value::Number(number), 4..) => {
                *number = (*self.pick(&[0, 1, 2, 3, 4, u64::MAX])).into()
            }
            _ => {
                let odd = json!([
                    null,
                    true,
                    false,
                    -1,
                    0.5,
                    "",
                    "root",
                    "targets",
                    [],
                    {},
                    target("evil")
                ]);
                return self.pick(odd.as_array().unwrap()).clone();
            }
        }
        value
    }
}
