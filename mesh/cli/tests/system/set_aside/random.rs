//! Random orders for a service that writes all the time.
//!
//! `HEDGEROW_SEEDS=2..20 cargo test --test system random_orders -- --nocapture` tries further seeds.

use std::fs;

use hedgerow_testkit::until;
use serde_json::Value;

use super::{Site, content, listed, set_aside};

/// Each seed shuffles these orders together with [`FURTHER`] random ones.
const ORDERS: [Order; 10] = {
    use Order::{Drain, Failover, Remove, Restore, Run, Stop};
    [Run, Run, Run, Stop, Remove, Remove, Failover, Failover, Restore, Drain]
};
const FURTHER: usize = 2;
/// The second folder contains the first one.
const MOUNTS: [&str; 4] = ["./app/data:/v/data", "./app:/v/app", "one:/v/one", "two:/v/two"];
/// Writes new lines into each volume, and then into a file of the test, which all boards share.
const COMMAND: &str = r#"
        run=$$(cat /proc/sys/kernel/random/uuid) n=0
        write() {
          for it in /v/*; do n=$$((n + 1)); echo "$$run $$n $$it" >> $$it/log && echo "$$run $$n $$it" >> /written/all; done
        }
        trap 'write; exit' TERM
        while :; do write; sleep 0.1; done"#;

#[derive(Clone, Copy, Debug)]
enum Order {
    Run,
    Stop,
    Remove,
    Failover,
    Restore,
    Drain,
}

struct Operator {
    site: Site,
    rng: blake3::OutputReader,
    mounts: Vec<&'static str>,
}

#[test]
fn random_orders_lose_nothing_that_a_service_has_written() {
    let seeds = std::env::var("HEDGEROW_SEEDS").unwrap_or_else(|_| "1..2".to_owned());
    let (first, end) = seeds.split_once("..").expect("HEDGEROW_SEEDS is FIRST..END");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let Some(site) = Site::new() else { return };
        for folder in ["app/data", "written"] {
            fs::create_dir_all(site.dir.path().join(folder)).unwrap();
        }
        let rng = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut operator = Operator { site, rng, mounts: Vec::new() };
        let mut orders = ORDERS.to_vec();
        orders.extend([(); FURTHER].map(|()| ORDERS[operator.below(ORDERS.len())]));
        operator.give(Order::Run);
        while !orders.is_empty() {
            let order = orders.swap_remove(operator.below(orders.len()));
            println!("seed {seed}: {order:?}");
            operator.give(order);
        }
        operator.check(seed);
    }
}

impl Operator {
    fn below(&mut self, count: usize) -> usize {
        let mut byte = [0];
        self.rng.fill(&mut byte);
        usize::from(byte[0]) % count
    }

    fn give(&mut self, order: Order) {
        if matches!(order, Order::Run) {
            let chosen = 1 + self.below((1 << MOUNTS.len()) - 1);
            self.mounts =
                (0..MOUNTS.len()).filter(|at| chosen >> at & 1 == 1).map(|at| MOUNTS[at]).collect();
        }
        if matches!(order, Order::Run) || self.site.service()["state"] != "running" {
            self.run();
        }
        let (site, before) = (&self.site, self.site.service());
        match order {
            Order::Run => return,
            Order::Stop => return site.stop("writer"),
            Order::Remove => return site.order(&["rm", "writer"]),
            Order::Failover => site.order(&["failover", "writer"]),
            Order::Drain => site.order(&["drain", before["active"].as_str().unwrap()]),
            Order::Restore => self.restore(),
        }
        until("it has a new epoch", || self.site.service()["epoch"] != before["epoch"]);
        if matches!(order, Order::Drain) {
            self.site.order(&["undrain", before["active"].as_str().unwrap()]);
        }
        self.until_progress();
    }

    /// Runs the compose file, and adds `--set-aside` only if `run` refuses the file without that option.
    fn run(&self) {
        let (site, written) = (&self.site, self.site.dir.path().join("written"));
        let text = format!(
            "name: writer\nvolumes: {{ one: , two: }}\nservices:\n  writer:\n    image: ./image\n    stop_grace_period: 5s\n    \
             volumes: [./written:/written, {}]\n    command:\n      - sh\n      - -c\n      - |{COMMAND}",
            self.mounts.join(", ")
        );
        fs::write(site.file(), text).unwrap();
        let (file, before) = (site.file(), site.service()["spec"].clone());
        let args = ["run", &file, "--local", written.to_str().unwrap(), "--set-aside"];
        let dropped = || -> Vec<Value> {
            let all = listed(&site.boards[0]).into_iter();
            all.filter(|it| it["reason"] == "volume").map(|it| it["path"].clone()).collect()
        };
        let known = dropped();
        let outcome = site.boards[0].try_json(&args[..4]);
        println!("  run with {:?}: {:?}", self.mounts, outcome.code);
        if outcome.code == Some(0) {
            assert!(dropped().iter().all(|it| known.contains(it)), "a volume was dropped");
        } else {
            outcome.failure(1, "leaves-data");
            assert_eq!(site.service()["spec"], before);
            site.boards[0].json(&args);
        }
        self.until_progress();
    }

    fn restore(&mut self) {
        self.site.order(&["checkpoint", "writer"]);
        let mut pinned = Vec::new();
        until("there is a checkpoint", || {
            let all = self.site.boards[0].states("writer")["states"].take();
            pinned = all.as_array().unwrap().clone();
            pinned.retain(|it| it["pinned"] == true && it["role"] == "active");
            !pinned.is_empty()
        });
        self.until_progress();
        let state = pinned[self.below(pinned.len())]["state"].clone();
        self.site.order(&["restore", "writer", "--at", state.as_str().unwrap()]);
    }

    /// Waits until the service has a ready standby, and has written more lines.
    fn until_progress(&self) {
        self.site.settle();
        let so_far = self.written().len();
        until("it writes", || self.written().len() > so_far);
    }

    fn written(&self) -> String {
        content(&self.site.dir.path().join("written"))
    }

    fn check(&self, seed: u64) {
        let (site, mut state) = (&self.site, String::new());
        if !site.service().is_null() {
            site.stop("writer");
            state = content(&site.active().home.join("services/writer/volumes"));
        }
        let (written, mut count) = (self.written(), usize::MAX);
        // The board of a removed service may learn of the removal a moment later.
        until("each line is in the state or set aside", || {
            let kept = set_aside(&site.boards[0], None) + &state;
            let lines = written.split_inclusive('\n');
            let lost: Vec<&str> = lines.filter(|line| !kept.contains(line)).collect();
            if std::mem::replace(&mut count, lost.len()) != count {
                println!(
                    "seed {seed}: {count} of {} lines are missing: {:?}",
                    written.lines().count(),
                    lost.first()
                );
            }
            lost.is_empty()
        });
    }
}
