//! Reads `sequences.txt`, and draws its sequences like shuffled cards: each one comes once before any comes again.

use hedgerow_testkit::Rng;

use super::expected::SERVICES;

/// A few steps that belong together, such as an update and its rollback.
#[derive(Clone, Default)]
pub(super) struct Sequence {
    /// The name, and then the tags.
    pub(super) labels: Vec<String>,
    conditions: Vec<String>,
    pub(super) lines: Vec<Line>,
}

#[derive(Clone)]
pub(super) struct Line {
    pub(super) verb: Verb,
    /// One of these is chosen.
    pub(super) scripts: Vec<String>,
    pub(super) effects: Vec<String>,
}

/// The head of `sequences.txt` explains each verb.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Do,
    Interrupt,
    Cut,
    Boot,
    Late,
    Let,
    Sh,
}

pub(super) struct Deck {
    all: Vec<Sequence>,
    /// Indices into `all`.
    remaining: Vec<usize>,
    rng: Rng,
}

impl Deck {
    /// `only` has names or tags, separated by commas.
    pub(super) fn new(text: &str, only: Option<&str>, seed: u64) -> Self {
        let mut all = parse(text);
        if let Some(only) = only {
            all.retain(|it| only.split(',').any(|label| it.has_label(label)));
            assert!(!all.is_empty(), "no sequence has one of these names or tags: {only}");
        }
        let mut deck = Self { all, remaining: Vec::new(), rng: Rng::new(seed) };
        deck.refill();
        deck
    }

    /// Puts the drawn sequences back, behind those that still wait for their conditions.
    pub(super) fn refill(&mut self) {
        let mut drawn =
            Vec::from_iter((0..self.all.len()).filter(|it| !self.remaining.contains(it)));
        while !drawn.is_empty() {
            self.remaining.push(drawn.swap_remove(self.rng.below(drawn.len() as u64) as usize));
        }
    }

    /// The first sequence whose conditions hold for a service, and that service.
    pub(super) fn draw(
        &mut self,
        holds: impl Fn(usize, &str) -> bool,
    ) -> Option<(Sequence, usize)> {
        for at in 0..self.remaining.len() {
            let sequence = &self.all[self.remaining[at]];
            let fits = |service: &usize| sequence.conditions.iter().all(|it| holds(*service, it));
            let services = Vec::from_iter((0..SERVICES.len()).filter(fits));
            if !services.is_empty() {
                self.remaining.remove(at);
                return Some((sequence.clone(), *self.rng.pick(&services)));
            }
        }
        None
    }
}

impl Sequence {
    pub(super) fn has_label(&self, label: &str) -> bool {
        self.labels.iter().any(|it| it == label)
    }

    fn add(&mut self, word: &str, rest: String) {
        let verb = match word {
            "when" => return self.conditions.extend(words(&rest)),
            "or" => return self.lines.last_mut().unwrap().scripts.push(rest),
            "then" => return self.lines.last_mut().unwrap().effects.push(rest),
            "do" => Verb::Do,
            "interrupt" => Verb::Interrupt,
            "cut" => Verb::Cut,
            "boot" => Verb::Boot,
            "late" => Verb::Late,
            "let" => Verb::Let,
            "sh" => Verb::Sh,
            _ => panic!("the sequence {} has the unknown word `{word}`", self.labels[0]),
        };
        self.lines.push(Line { verb, scripts: vec![rest], effects: Vec::new() });
    }
}

pub(super) fn parse(text: &str) -> Vec<Sequence> {
    let mut all = Vec::new();
    for line in text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("sequence", rest) => all.push(Sequence { labels: words(rest), ..Sequence::default() }),
            (word, rest) => all.last_mut().unwrap().add(word, rest.to_owned()),
        }
    }
    all
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}
