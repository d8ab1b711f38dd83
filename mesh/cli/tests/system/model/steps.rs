//! Runs the drawn sequences, adds power cuts and late networks, and calls the oracle after each step.

use std::thread;
use std::time::Duration;

use hedgerow_testkit::{Rng, Unflushed, finish_within};

use super::deck::{Deck, Line, Sequence, Verb};
use super::expected::{Expected, Phase, SERVICES};
use super::oracle;
use super::site::{Cards, Site, TIMEOUT, board_index, board_name};
use super::writers::Writers;

/// One mesh with its model.
pub(super) struct Run {
    pub(super) site: Site,
    pub(super) steps: u64,
    model: [Expected; SERVICES.len()],
    /// The number of draws from it never depends on what the mesh does, so a seed always gives the same commands.
    rng: Rng,
    /// The service of the present sequence.
    service: usize,
    /// False after a power cut that the mesh did not promise to survive.
    must_serve: bool,
    /// Whether a sequence has damaged a card.
    has_damage: bool,
}

impl Run {
    pub(super) fn new(boards: usize, cards: Cards, seed: u64) -> Option<Self> {
        let (site, rng) = (Site::new(boards, cards)?, Rng::new(!seed));
        let model = Default::default();
        Some(Self { site, steps: 0, model, rng, service: 0, must_serve: true, has_damage: false })
    }

    /// Runs at least this number of steps. With None, goes through the deck once.
    pub(super) fn play(&mut self, deck: &mut Deck, steps: Option<u64>) {
        let writers = Writers::default();
        self.site.start();
        oracle::until_serving(&self.site, &writers, &[Phase::Running; SERVICES.len()]);
        while steps.is_none_or(|steps| self.steps < steps) {
            let holds = |service: usize, condition: &str| self.holds(service, condition);
            let mut drawn = deck.draw(holds);
            if drawn.is_none() && steps.is_some() {
                deck.refill();
                drawn = deck.draw(holds);
            }
            let Some((sequence, service)) = drawn else { return };
            if self.site.cards == Cards::Tight {
                self.fill_cards(&writers);
            }
            self.service = service;
            self.sequence(&sequence, &writers);
        }
    }

    fn holds(&self, service: usize, condition: &str) -> bool {
        match condition.split_once('=') {
            Some(("boards", counts)) => counts.contains(&self.site.boards().to_string()),
            Some(("all", condition)) => self.model.iter().all(|it| it.holds(condition)),
            _ => self.model[service].holds(condition),
        }
    }

    /// Gives photos to each running service that has none, and fills each card to between 50 and 90 %.
    fn fill_cards(&mut self, writers: &Writers) {
        let script = "photos replace all";
        let line =
            Line { verb: Verb::Do, scripts: Vec::new(), effects: vec!["changed".to_owned()] };
        for (service, name) in SERVICES.iter().enumerate() {
            let expected = &self.model[service];
            if expected.phase == Phase::Running && expected.photos.is_empty() {
                self.service = service;
                self.site.set("SERVICE", name);
                self.step(&line, script, false, writers);
            }
        }

        let third = self.rng.below(3);
        self.site.set("THIRD", &third.to_string());
        for board in 0..self.site.boards() {
            let percent = 50 + 10 * self.rng.below(5);
            print!("{}", self.site.shell(&format!("fill {percent} {}", board_name(board))));
        }
    }

    fn sequence(&mut self, sequence: &Sequence, writers: &Writers) {
        let [here, board] = [(); 2].map(|()| board_name(self.any_board()));
        let (service, other) = (SERVICES[self.service], SERVICES[1 - self.service]);
        println!("{}: SERVICE={service} HERE={here} BOARD={board}", sequence.labels[0]);
        self.site.set("SERVICE", service);
        self.site.set("OTHER", other);
        self.site.set("HERE", &here);
        self.site.set("BOARD", &board);
        self.has_damage |= sequence.has_label("damage");
        for line in &sequence.lines {
            let script = self.rng.pick(&line.scripts);
            match line.verb {
                Verb::Sh => drop(self.site.shell(script)),
                Verb::Let => {
                    let (name, script) = script.split_once(' ').unwrap();
                    let value = self.site.shell(script);
                    println!("      {name}={:.60}", value.trim());
                    self.site.set(name, value.trim());
                }
                _ => {
                    let may_cut = line.verb == Verb::Do && !sequence.has_label("uncut");
                    self.step(line, script, may_cut, writers);
                }
            }
        }
    }

    fn step(&mut self, line: &Line, script: &str, may_cut: bool, writers: &Writers) {
        let mut phases = self.model.each_ref().map(|it| it.phase);
        if let Some(phase) = line.effects.iter().find_map(|it| Phase::named(it)) {
            phases[self.service] = phase;
        }
        let first = writers.number();
        self.site.set("NUMBER", &first.to_string());
        self.announce(&format!("{:?} {script}   # NUMBER={first}", line.verb));
        let (during, output) = writers.during(self.site.boards(), || {
            let output = self.act(line.verb, script);
            let during = first..writers.number();
            self.must_serve |= line.effects.iter().any(|it| it == "serving");
            // No pause comes before this cut: what a command has reported as done must be durable.
            if may_cut && self.site.off.is_empty() && self.rng.below(STEPS_PER_CUT) == 0 {
                let boards = self.random_cut();
                self.settle(writers, &phases);
                self.random_boot(&boards);
            }
            self.settle(writers, &phases);
            (during, output)
        });
        for (expected, acknowledged) in self.model.iter_mut().zip(writers.take_acknowledged()) {
            expected.live.extend(acknowledged);
        }
        for effect in line.effects.iter().filter(|it| *it != "serving") {
            let (affected, effect) = match effect.split_once(' ') {
                Some(("all", effect)) => (0..SERVICES.len(), effect),
                _ => (self.service..self.service + 1, effect.as_str()),
            };
            self.model[affected].iter_mut().for_each(|it| it.apply(effect, &during, &output));
        }
        if self.must_serve {
            oracle::check(&self.site, writers, &mut self.model);
        }
        if !self.has_damage {
            oracle::check_no_damage(&self.site);
        }
    }

    /// Returns the output of a script.
    fn act(&mut self, verb: Verb, script: &str) -> String {
        match verb {
            Verb::Cut => self.cut(&self.named_boards(script)),
            Verb::Boot => self.boot(&self.named_boards(script)),
            Verb::Late => self.boot_late(&self.named_boards(script)),
            Verb::Interrupt => {
                let command = self.site.command(script);
                let first_try = thread::spawn(move || finish_within(command, "", TIMEOUT));
                // The pause only chooses the moment. A correct program passes with any pause.
                thread::sleep(Duration::from_millis(self.rng.below(INTERRUPT_WITHIN_MS)));
                let boards = self.random_cut();
                self.boot(&boards);
                first_try.join().expect("an interrupted command ends");
                oracle::until_agreed(&self.site, &[]);
                return self.site.shell(script);
            }
            Verb::Do | Verb::Let | Verb::Sh => return self.site.shell(script),
        }
        String::new()
    }

    fn settle(&self, writers: &Writers, phases: &[Phase]) {
        if self.site.off.is_empty() {
            oracle::until_agreed(&self.site, phases);
        }
        if self.must_serve {
            oracle::until_serving(&self.site, writers, phases);
        }
    }

    /// Cuts the power of one board or of all, and returns them.
    fn random_cut(&mut self) -> Vec<usize> {
        let boards = match self.rng.below(2) {
            0 => Vec::from_iter(0..self.site.boards()),
            _ => vec![self.any_board()],
        };
        self.announce("A random power cut");
        self.cut(&boards);
        boards
    }

    fn cut(&mut self, boards: &[usize]) {
        let torn = Unflushed::Torn { seed: self.rng.below(1000) };
        let unflushed = *self.rng.pick(&[Unflushed::Lost, torn]);
        let survives = self.site.status(self.site.here().unwrap())["survives"] == true;
        self.site.cut_power(boards, unflushed);
        self.must_serve = survives && boards.len() == 1;
        println!("      boards {boards:?}, {unflushed:?}, must survive: {}", self.must_serve);
    }

    fn boot(&mut self, boards: &[usize]) {
        self.site.boot(boards, true);
        self.must_serve |= self.site.off.is_empty();
    }

    /// Boots boards whose network comes some seconds after their agents, as with Wi-Fi.
    fn boot_late(&mut self, boards: &[usize]) {
        let delay = Duration::from_secs(NETWORK_DELAY_MIN_S + self.rng.below(NETWORK_DELAY_MIN_S));
        println!("      the network comes after {delay:?}");
        self.site.boot(boards, false);
        // The pause is the fault. A correct program passes with any pause.
        thread::sleep(delay);
        boards.iter().for_each(|&board| self.site.plug_in(board));
        self.must_serve |= self.site.off.is_empty();
    }

    fn random_boot(&mut self, boards: &[usize]) {
        if self.site.cards == Cards::Tight && self.rng.below(BOOTS_PER_LATE_NETWORK) == 0 {
            self.boot_late(boards);
        } else {
            self.boot(boards);
        }
    }

    fn named_boards(&self, words: &str) -> Vec<usize> {
        self.site.shell(&format!("echo {words}")).split_whitespace().map(board_index).collect()
    }

    fn any_board(&mut self) -> usize {
        self.rng.below(self.site.boards() as u64) as usize
    }

    fn announce(&mut self, step: &str) {
        self.steps += 1;
        println!("{:5} {} {step}", self.steps, jiff::Timestamp::now().strftime("%T"));
    }
}

/// On average, one of this many commands is followed by a power cut.
const STEPS_PER_CUT: u64 = 14;
const INTERRUPT_WITHIN_MS: u64 = 3000;
const BOOTS_PER_LATE_NETWORK: u64 = 3;
/// Longer than a board needs to elect itself. The longest delay is twice as long.
const NETWORK_DELAY_MIN_S: u64 = 9;
