//! The service with its log, on a disk in memory. The simulator adds faults of the network, and power cuts at each step.

use std::time::Duration;

use hedgerow_core::base::id::{NodeId, PublicKey};
use hedgerow_core::base::machine::Time;

use super::*;
use crate::disk::{Disk as _, MemoryDisk};

const BOARD: NodeId = PublicKey([1; 32]);
const LEASE: Duration = Duration::from_secs(1);

struct Bench {
    disk: MemoryDisk,
    log: Log,
    service: Service<()>,
    numbers: WriteNumbers,
    now: Time,
}

impl Bench {
    fn on(disk: MemoryDisk, format: Format) -> Self {
        let (log, state) = Log::open(&disk, 1000).unwrap();
        let numbers = WriteNumbers::new(state.version);
        Self { disk, log, service: Service::new(state, format, 1, Time(0)), numbers, now: Time(0) }
    }

    fn new() -> Self {
        Self::on(MemoryDisk::default(), Format::Log)
    }

    fn restart(self) -> Self {
        Self::on(self.disk, Format::Log)
    }

    fn commit(&mut self) {
        let Self { disk, log, service, now, .. } = self;
        let version =
            log.commit(disk, service.usage().0, |extras| service.take_record(*now, extras));
        service.on_committed(version.unwrap());
    }

    fn ask(&mut self, request: Request) -> Option<Response> {
        self.service.on_request(self.now, BOARD, request, ());
        self.commit();
        self.service.take_responses(LEASE).pop().map(|((), response)| response)
    }

    fn request(&mut self, changes: &[(&str, Option<&str>)], ttl_ms: Option<u64>) -> Request {
        let changes = changes.iter().map(|(key, json)| (key.to_string(), json.map(String::from)));
        let id = self.numbers.begin().unwrap();
        self.numbers.end(id);
        Transaction { map: "m".into(), changes: changes.collect(), ttl_ms, expected: Vec::new() }
            .into_request(id)
    }

    fn put(&mut self, key: &str, json: Option<&str>) -> Response {
        let request = self.request(&[(key, json)], None);
        self.ask(request).unwrap()
    }

    fn get(&mut self, key: &str) -> Option<String> {
        match self.ask(Request::Get { key: ("m".into(), key.into()), unless: None }) {
            Some(Response::Value(found)) => found.json,
            other => panic!("{other:?}"),
        }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.service.next_timeout() <= end {
            self.now = self.service.next_timeout();
            self.service.on_timeout(self.now);
            self.commit();
        }
        self.now = end;
    }

    /// Passes requests and updates between a feed and the watches of a board, until both are idle.
    fn exchange(&mut self, feed: FeedId, watches: &mut Watches) {
        while let Some(request) = watches.next_request() {
            self.service.on_watch_request(feed, request);
        }
        while let Some(update) = self.service.take_update(feed, false, LEASE) {
            watches.on_update(update);
        }
    }
}

fn prefix(text: &str) -> Selector {
    Selector { key: ("m".into(), text.into()), is_prefix: true }
}

#[test]
fn nothing_leaves_before_its_commit_or_without_a_lease() {
    let mut bench = Bench::new();
    let (feed, write) = (bench.service.open_feed(), bench.request(&[("a", Some("1"))], None));
    let read = Request::Get { key: ("m".into(), "a".into()), unless: None };
    bench.service.on_request(Time(0), BOARD, write, ());
    bench.service.on_request(Time(0), BOARD, read.clone(), ());
    bench.service.on_watch_request(feed, WatchRequest::Add(1, prefix("")));
    assert_eq!(bench.service.take_responses(LEASE), []);
    assert_eq!(bench.service.take_update(feed, true, LEASE), None);

    bench.commit();
    assert_eq!(bench.service.take_responses(LEASE).len(), 2);
    bench.service.on_request(Time(0), BOARD, read, ());
    assert_eq!(bench.service.take_responses(Duration::ZERO), []);
    assert_eq!(bench.service.take_update(feed, true, Duration::ZERO), None);
    assert_eq!(bench.service.take_update(feed, true, LEASE).unwrap().complete, [1]);
}

#[test]
fn a_write_that_arrives_again_after_a_takeover_changes_nothing() {
    let mut bench = Bench::new();
    let first = bench.request(&[("a", Some("1"))], None);
    let result = bench.ask(first.clone());
    let mut bench = bench.restart();
    bench.put("a", Some("2"));
    assert_eq!(bench.ask(first), result);
    assert_eq!(bench.get("a").as_deref(), Some("2"));
}

#[test]
fn the_log_stays_short_and_keeps_old_keys_and_removals() {
    let mut bench = Bench::new();
    bench.put("old", Some("1"));
    bench.put("removed", Some("2"));
    bench.put("removed", None);
    for round in 0..600 {
        bench.put("busy", Some(&round.to_string()));
        if round % 50 == 0 {
            bench = bench.restart();
        }
    }

    let mut bench = bench.restart();
    assert!(bench.disk.list().unwrap().values().sum::<u64>() < 8000);
    assert_eq!(
        ["old", "removed", "busy"].map(|key| bench.get(key)),
        [Some("1".into()), None, Some("599".into())]
    );
}

#[test]
fn each_flipped_bit_is_noticed_or_costs_nothing() {
    let mut bench = Bench::new();
    (0..30).for_each(|key| drop(bench.put(&key.to_string(), Some("1"))));

    for (name, length) in bench.disk.list().unwrap() {
        for offset in 0..length as usize {
            let mut disk = bench.disk.clone();
            disk.files.get_mut(&name).unwrap()[offset] ^= 4;
            match Log::open(&disk, 1000) {
                Ok((_, state)) => assert_eq!(state.table.count("m"), 30, "{name} {offset}"),
                Err(error) => assert!(matches!(error, LogError::Damaged(_))),
            }
        }
    }
    bench.disk.remove("log-1").unwrap();
    assert!(
        matches!(Log::open(&bench.disk, 1000), Err(LogError::Damaged(name)) if name == "log-1")
    );
}

#[test]
fn a_newest_segment_that_has_lost_its_end_is_damaged() {
    let mut bench = Bench::new();
    (0..4).for_each(|key| drop(bench.put(&key.to_string(), Some("1"))));
    let intact = &bench.disk.files["log-1"];

    for length in 0..intact.len() {
        let zeros = vec![0; intact.len() - length];
        for rest in [&[], &zeros[..]].into_iter().filter(|rest| **rest != intact[length..]) {
            let mut disk = bench.disk.clone();
            disk.files.insert("log-1".into(), [&intact[..length], rest].concat());
            assert!(matches!(Log::open(&disk, 1000), Err(LogError::Damaged(_))), "{length}");
        }
    }

    bench.disk.files.retain(|name, _| name == "synced");
    assert!(matches!(Log::open(&bench.disk, 1000), Err(LogError::Damaged(_))));
}

#[test]
fn after_a_power_cut_a_lost_end_of_several_commits_is_no_torn_write() {
    let mut bench = Bench::new();
    (0..4).for_each(|key| drop(bench.put(&key.to_string(), Some("1"))));
    bench.disk.remove("synced").unwrap();
    let is_damaged = |disk: &MemoryDisk| matches!(Log::open(disk, 1000), Err(LogError::Damaged(_)));

    let mut zeroed = bench.disk.clone();
    let file = zeroed.files.get_mut("log-1").unwrap();
    let (_, second_frame) = crate::frames::decode::<()>(file, 0).unwrap();
    file[second_frame + 20..].fill(0);
    assert!(is_damaged(&zeroed));

    bench.disk.remove("log-1").unwrap();
    assert!(is_damaged(&bench.disk));
}

#[test]
fn a_large_segment_is_cleaned_in_small_commits() {
    let mut bench = Bench::new();
    let keys = Vec::from_iter((0..100).map(|key| key.to_string()));
    let large = "1".repeat(100);
    let write =
        bench.request(&Vec::from_iter(keys.iter().map(|key| (&**key, Some(&*large)))), None);
    bench.ask(write);

    (0..1000).for_each(|_| drop(bench.put("busy", Some("2"))));
    assert!(bench.disk.list().unwrap().values().all(|length| *length < 4000));
    assert_eq!(bench.restart().get("99"), Some(large));
}

#[test]
fn watches_that_nobody_reads_end_before_they_fill_the_memory() {
    let mut watches = Watches::default();
    let ids = [(); 9].map(|()| watches.add(prefix(""), false).unwrap());
    let small = watches.add(prefix("1"), false).unwrap();

    let entry = Versioned { version: 1, json: Some("1".repeat(60_000)) };
    let entries = (0..8).map(|it| (prefix(&it.to_string()).key, entry.clone())).collect();
    let all = [&ids[..], &[small]].concat();
    let woken = watches.on_update(Update { begun: all.clone(), entries, complete: all });

    // Each has 480 kB. One is free, and 1 MiB takes two more beside the small one.
    assert_eq!(ids.iter().filter(|id| watches.contains(**id)).count(), 3);
    assert!(watches.contains(small) && ids.iter().all(|id| woken.contains(id)));
}

#[test]
fn equal_watches_share_their_entries() {
    let (mut bench, mut watches) = (Bench::new(), Watches::default());
    bench.put("a", Some("1"));
    let (feed, lists) =
        (bench.service.open_feed(), [(); 9].map(|()| watches.add(prefix(""), true)));
    while let Some(request) = watches.next_request() {
        bench.service.on_watch_request(feed, request);
    }

    let update = bench.service.take_update(feed, false, LEASE).unwrap();
    assert_eq!(update.entries.len(), 1);
    watches.on_update(update);
    assert!(lists.iter().all(|list| watches.take_list(list.unwrap()).unwrap().len() == 1));
}

#[test]
fn a_running_service_replaces_a_damaged_segment() {
    let mut bench = Bench::new();
    bench.put("old", Some("1"));
    bench.disk.files.get_mut("log-1").unwrap()[20] ^= 1;
    (0..100).for_each(|_| drop(bench.put("busy", Some("2"))));
    assert_eq!(bench.restart().get("old").as_deref(), Some("1"));
}

#[test]
fn a_key_expires_after_its_time_also_across_restarts_and_never_before() {
    let mut bench = Bench::new();
    let write = bench.request(&[("a", Some("1")), ("b", Some("1"))], Some(300_000));
    bench.ask(write);
    bench.put("b", Some("2"));

    for _ in 0..2 {
        bench.run_for(130);
        bench = bench.restart();
    }
    // Each restart has lost the 10 s since the last commit of the clock.
    bench.run_for(59);
    assert!(bench.get("a").is_some());
    bench.run_for(2);
    assert_eq!([bench.get("a"), bench.get("b")], [None, Some("2".into())]);
    assert_eq!(bench.service.next_timeout(), Time::NEVER);
}

#[test]
fn a_takeover_renews_each_leadership() {
    let acquire = |candidate| Request::Acquire { name: "l".into(), candidate, lease_ms: 3000 };
    let mut bench = Bench::new();
    let Some(Response::Done(first)) = bench.ask(acquire(1)) else { panic!() };

    let mut bench = bench.restart();
    bench.run_for(2);
    assert_eq!(bench.ask(acquire(2)), None);
    bench.run_for(1);
    assert_eq!(bench.service.take_responses(LEASE), [((), Response::Conflict)]);
    assert!(matches!(bench.ask(acquire(2)), Some(Response::Done(second)) if second > first));
}

#[test]
fn after_a_new_stream_a_watch_returns_only_the_differences() {
    let (mut bench, mut watches) = (Bench::new(), Watches::default());
    for key in ["p/kept", "p/changed", "p/removed", "q"] {
        bench.put(key, Some("1"));
    }
    let watch = watches.add(prefix("p/"), false).unwrap();
    let mut changes = |bench: &mut Bench| {
        let feed = bench.service.open_feed();
        bench.exchange(feed, &mut watches);
        watches.on_disconnect();
        Vec::from_iter(
            std::iter::from_fn(|| watches.next_change(watch)).map(|it| (it.0, it.1.json)),
        )
    };
    assert_eq!(changes(&mut bench).len(), 3);

    bench.put("p/changed", Some("2"));
    bench.put("p/removed", None);
    assert_eq!(
        changes(&mut bench),
        [("p/changed".into(), Some("2".into())), ("p/removed".into(), None)]
    );
}

#[test]
fn a_list_of_several_updates_has_both_keys_of_a_transaction_or_neither() {
    let (mut bench, mut watches, large) = (Bench::new(), Watches::default(), "1".repeat(60_000));
    (0..9).for_each(|key| drop(bench.put(&key.to_string(), Some(&large))));
    let (feed, list) = (bench.service.open_feed(), watches.add(prefix(""), true).unwrap());
    bench.service.on_watch_request(feed, watches.next_request().unwrap());
    watches.on_update(bench.service.take_update(feed, false, LEASE).unwrap());
    assert_eq!(watches.take_list(list), None);

    let write = bench.request(&[("0", None), ("8", None)], None);
    bench.ask(write);
    bench.exchange(feed, &mut watches);
    assert!(watches.take_list(list).unwrap().keys().eq(["1", "2", "3", "4", "5", "6", "7"]));
}

#[test]
fn the_files_of_release_0_4_become_a_log_with_their_results_and_leaders() {
    let results = r#"[{"process":0,"oldest":0,"results":{"0":{"Done":7}}}]"#;
    let entries = serde_json::json!([
        [["m", "a"], {"version": 7, "json": "1"}],
        [[".leaders", "l"], {"version": 8, "json": r#"{"candidate":1,"lease_ms":5000}"#}],
        [[".writers", BOARD.to_string()], {"version": 9, "json": results}],
    ]);
    let mut disk = MemoryDisk::default();
    disk.replace("entries-3", entries.to_string().as_bytes()).unwrap();
    disk.replace("version", b"9").unwrap();

    // While the mesh has an older board, the state is written in that form again.
    let mut older = Bench::on(disk, Format::Legacy);
    let expiring = older.request(&[("b", Some("1"))], Some(1));
    older.service.on_request(Time(0), BOARD, expiring, ());
    assert_eq!(older.service.take_responses(LEASE), [((), Response::Outdated)]);
    let mut disk = MemoryDisk::default();
    disk.files.extend(older.service.legacy_files().unwrap().1);

    let mut bench = Bench::on(disk, Format::Log);
    bench.numbers = WriteNumbers::new(0);
    assert_eq!(bench.put("a", Some("2")), Response::Done(7));
    let mut bench = bench.restart();
    assert_eq!(bench.get("a").as_deref(), Some("1"));
    assert_eq!(
        bench.ask(Request::Leader { name: "l".into() }),
        Some(Response::Leader(Some((8, None))))
    );
    assert!(bench.disk.files.keys().eq([".version", "log-1", "log-2", "newest", "synced"]));
}

#[test]
fn full_maps_still_take_smaller_values_and_leaders() {
    let (mut bench, large) =
        (Bench::on(MemoryDisk::default(), Format::Legacy), "1".repeat(VALUE_BYTES_MAX));
    let mut ask = |request: fn(&mut Bench, &str, &str) -> Request, key: &str, json: &str| {
        let request = request(&mut bench, key, json);
        bench.service.on_request(Time(0), BOARD, request, ());
        bench.service.on_committed(bench.service.version());
        bench.service.take_responses(LEASE).remove(0).1
    };
    let put = |bench: &mut Bench, key: &str, json: &str| bench.request(&[(key, Some(json))], None);
    let lead = |_: &mut Bench, name: &str, _: &str| Request::Acquire {
        name: name.into(),
        candidate: 1,
        lease_ms: 1,
    };

    assert_eq!(
        (0..999).find(|key| ask(put, &key.to_string(), &large) == Response::Full),
        Some(127)
    );
    assert!(matches!(
        [ask(lead, "l", ""), ask(put, "0", "1")],
        [Response::Done(_), Response::Done(_)]
    ));
}
