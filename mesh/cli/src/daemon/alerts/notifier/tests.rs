use hedgerow_core::base::id::{Keypair, MeshId};
use serde_json::json;

use super::*;

/// The notifier of the board `b0`, in virtual time. Its target has the default `after` of 30 s.
struct Bench {
    notifier: Notifier,
    now: Instant,
    has_network: bool,
}

/// The status on `b0`, with the state of `b1`. Each entry is a code and a subject.
fn status(peer: &str, problems: &[(&str, &str)], notices: &[(&str, &str)]) -> Status {
    let id = |number: u8| Keypair::from_seed(&[number; 32]).public();
    let node = |number: u8, state: &str| {
        json!({
            "node": id(number), "name": format!("b{number}"), "me": number == 0, "state": state,
            "class": "Med", "incarnation": 1, "version": "", "path": "-", "addresses": [], "why": "",
        })
    };
    let entries = |all: &[(&str, &str)]| -> Vec<MeshProblem> {
        all.iter().map(|(code, subject)| MeshProblem::new(code, subject, "")).collect()
    };
    serde_json::from_value(json!({
        "node": id(0), "name": "b0", "mesh": MeshId::of_root(&id(0)), "mesh_name": "home",
        "incarnation": 1, "view": "whole", "view_why": "", "up": 1, "suspect": 0, "down": 0,
        "left": 0, "master": null, "nodes": [node(0, "up"), node(1, peer)],
        "problems": entries(problems), "notices": entries(notices),
    }))
    .unwrap()
}

impl Bench {
    fn new() -> Self {
        let (target, now) = (toml::from_str("command = ['true']").unwrap(), Instant::now());
        Self { notifier: Notifier::new(target, Ledger::default(), now), now, has_network: true }
    }

    /// Polls once a second. Returns the titles of the messages that arrive.
    fn run(&mut self, seconds: u32, status: &Status) -> Vec<String> {
        let (snapshot, mut titles) = (Snapshot::new(status, &Reports::default()), Vec::new());
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.notifier.track("0123456789ab", &snapshot, self.now);
            let failure = (!self.has_network).then(|| "no route".to_owned());
            match self.notifier.begin(&snapshot, true, self.now) {
                Some(Attempt::Probe) => self.notifier.probed(self.now, failure, self.now),
                Some(Attempt::Deliver(message, entries)) => {
                    titles.extend(self.has_network.then_some(message.title));
                    self.notifier.end(entries, failure, self.now);
                }
                None => {}
            }
        }
        titles
    }

    fn offer(&self) -> SenderState {
        self.notifier.offer("0123456789ab", self.now)
    }
}

#[test]
fn a_cable_that_returns_causes_no_stale_message_whenever_it_returns() {
    let (alone, well) = (status("down", &[("board-down", "b1")], &[]), status("up", &[], &[]));
    for outage in 32..100 {
        let mut bench = Bench { has_network: false, ..Bench::new() };
        bench.run(outage, &alone);
        bench.has_network = true;
        assert_eq!([bench.run(15, &alone), bench.run(60, &well)].concat(), [""; 0], "{outage} s");
        assert_eq!(bench.offer().failure, None);
    }
}

#[test]
fn the_last_board_still_sends_and_calls_nothing_resolved_that_it_cannot_see() {
    let mut bench = Bench { has_network: false, ..Bench::new() };
    let alone = status("down", &[("board-down", "b1")], &[]);
    bench.run(40, &alone);
    bench.has_network = true;
    assert_eq!(bench.run(60, &alone), ["home: b1 board-down"]);
    assert_eq!(bench.run(300, &status("down", &[("isolated", "b0")], &[])), ["home: b0 isolated"]);
    assert_eq!(bench.notifier.ledger.open_problems().count(), 2);
}

#[test]
fn a_card_that_fails_repeatedly_is_reported_once_and_its_board_sends_last() {
    let mut bench = Bench::new();
    let mut titles = bench.run(60, &status("up", &[("disk-failing", "b0")], &[]));
    for _ in 0..3 {
        titles.extend(bench.run(60, &status("up", &[("board-sick", "b0")], &[])));
        assert_eq!(bench.offer().rounds, 1);
        titles.extend(bench.run(60, &status("up", &[], &[("board-recovering", "b0")])));
    }
    titles.extend(bench.run(60, &status("up", &[], &[])));
    assert_eq!(titles, ["home: b0 disk-failing", "home: b0 board-sick", "home: all is well again"]);
    assert_eq!(bench.offer().rounds, 0);
}

#[test]
fn a_clone_is_reported_by_the_mesh_and_not_by_itself() {
    let sent = |code| Bench::new().run(300, &status("up", &[(code, "b0")], &[]));
    assert_eq!(sent("has-clone"), ["home: b0 has-clone"]);
    assert_eq!(sent("is-clone"), [""; 0]);
}
