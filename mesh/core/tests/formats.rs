//! Pins the bytes of specifications, orders and placement tables, on which the signatures and hashes of released boards
//! depend.
//!
//! Each line in `golden/` has the name of a sample and its bytes in hexadecimal. Lines are added, never changed.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::fmt::Debug;
use std::path::Path;

use data_encoding::HEXLOWER;
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::codec;
use hedgerow_core::base::extensions::{Extensions, Tag};
use hedgerow_core::base::id::{CellId, Keypair, MeshId};
use hedgerow_core::service::order::{Order, Pace, SignedOrder};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::rewinds::Rewind;
use hedgerow_core::state::table::{CheckpointId, Table};
use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

#[test]
fn specifications_keep_their_bytes() {
    let mut golden = Golden::default();
    let mut spec = spec();
    golden.add("plain", &spec);
    for (field, value) in later_fields() {
        let mut later = json!(spec.later);
        later[field] = value;
        spec.later = from_value(later).unwrap();
        golden.add(field, &spec);
    }
    golden.add("digest", &spec.digest());
    spec.later.containers = Text::capped(CONTAINERS);
    golden.add("encrypted", &spec.encrypt(&key(2)).unwrap());
    golden.compare("specifications.txt");
}

#[test]
fn orders_keep_their_bytes() {
    let (mut golden, node) = (Golden::default(), key(4).public());
    for (name, body) in [
        ("Run", json!(spec())),
        ("Stop", json!("kv")),
        ("Remove", json!({"service": "kv", "force": true})),
        ("Move", json!("kv")),
        ("Checkpoint", json!("kv")),
        ("Restore", json!({"service": "kv", "at": {"epoch": 2, "seq": 3}})),
        ("Recover", json!({"service": "kv", "from": node})),
        ("RecoverMesh", json!({"dead": [node], "begins": 2, "alone": key(5).public()})),
        ("Drain", json!({"node": node, "drained": true})),
        ("Scale", json!({"service": "kv", "count": 3})),
        ("MoveTo", json!({"service": "kv", "to": node})),
        ("Forget", json!({"node": node, "incarnation": 9})),
        ("RunJob", json!("kv")),
        ("Start", json!("kv")),
        ("Route", json!({"service": "kv", "steering": {"Weights": [[1, 50]]}})),
        ("ScaleBy", json!({"service": "kv", "policy": "manual"})),
        ("Power", json!({"node": node, "verb": "wake"})),
    ] {
        golden.add(name, &order(json!({ name: body })));
    }
    let credential = || ticket().bind_operator(&key(2).public());
    let (run, moves) = (order(json!({"Run": spec()})), order(json!({"Move": "kv"})));
    let states = [(1, CheckpointId::given(7))];
    for (name, signed) in [
        ("signed", SignedOrder::seal(&run, &key(2), credential())),
        ("fast", SignedOrder::seal_at(Pace::Fast, &moves, &key(2), credential())),
        ("states", SignedOrder::seal_with_states(&states, &run, &key(2), credential())),
    ] {
        let signed = signed.unwrap();
        signed.verify(&key(1).public(), CellId::default()).unwrap();
        golden.add(name, &signed);
        golden.add(&format!("{name}-hash"), &signed.hash());
    }
    golden.compare("orders.txt");
}

#[test]
fn tables_keep_their_bytes() {
    let mut golden = Golden::default();
    golden.add("None", &table(json!("None")));
    golden.add("Incoming", &table(json!({"Incoming": [1]})));
    for (name, count) in [("Jobs", 2), ("Routes", 3), ("Scales", 4), ("Power", 5)] {
        golden.add(name, &table(json!({ name: records()[..count] })));
    }
    golden.compare("tables.txt");
}

#[test]
fn extensions_keep_their_bytes() {
    let (mut golden, mut list) = (Golden::default(), Extensions::default());
    list.set(Tag::optional(7), Some(vec![1, 2])).unwrap();
    golden.add("table", &Table { extensions: list.clone(), ..table(json!({"Power": records()})) });
    list.set(Tag::required(8, 6), Some(vec![3])).unwrap();
    let mut spec = spec();
    spec.later.extensions = list.clone();
    golden.add("specification", &spec);
    let credential = ticket().bind_operator(&key(2).public());
    let stop = SignedOrder::seal(&order(json!({"Stop": "kv"})), &key(2), credential).unwrap();
    golden.add("order", &stop.with_extensions(&list, &key(2)).unwrap());
    spec.later.extensions = Extensions::default();
    spec.later.extensions.set(Tag::optional(7), Some(vec![30, 0])).unwrap();
    golden.add("update_days", &spec);
    let rewind = json!({
        "instance": {"service": "kv", "ordinal": 0}, "epoch": 9, "base": {"epoch": 7, "seq": 3}, "at": 1_800_000_000,
    });
    golden.add("rewinds", &vec![serde_json::from_value::<Rewind>(rewind).unwrap()]);
    spec.later.extensions = Extensions::default();
    spec.set_variable(&Text::capped("B"), &"x".repeat(513)).unwrap();
    golden.add("large_env", &spec);
    golden.compare("extensions.txt");
}

/// The lines that a golden file must have.
#[derive(Default)]
struct Golden(String);

impl Golden {
    fn add<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str, value: &T) {
        let bytes = codec::encode(value).unwrap();
        assert_eq!(codec::decode::<T>(&bytes).as_ref(), Ok(value), "{name}");
        self.0 += &format!("{name} {}\n", HEXLOWER.encode(&bytes));
    }

    fn compare(self, file: &str) {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
        let expected = std::fs::read_to_string(path).unwrap();
        let is_new = |line: &&str| !expected.lines().any(|known| known == *line);
        let new: Vec<&str> = self.0.lines().filter(is_new).collect();
        assert!(self.0 == expected, "{file} differs; it lacks these lines:\n{}", new.join("\n"));
    }
}

fn key(seed: u8) -> Keypair {
    Keypair::from_seed(&[seed; 32])
}

fn ticket() -> Ticket {
    let (mesh_name, bootstrap) = (Text::capped("barn"), List::new());
    let request =
        TicketRequest { mesh_name, role: Role::Operator, issued: 1, expires: 0, bootstrap };
    Ticket::issue(&key(1), request, [3; 32].into()).unwrap()
}

fn order(action: Value) -> Order {
    Order {
        mesh: MeshId::of_root(&key(1).public()),
        cell: CellId::default(),
        operator: key(2).public(),
        nonce: [6; 16],
        issued: 1_800_000_000,
        expires: 1_800_000_060,
        action: from_value(action).unwrap(),
    }
}

fn spec() -> ServiceSpec {
    let spec = json!({
        "name": "kv", "command": ["./kv", "-v"], "state": "data", "on_isolation": "Fence",
        "ports": [{"name": "api", "port": 81}],
        "replicate": {"every_ms": 1000, "commit": "Standby", "commit_timeout_ms": 5},
        "classes": ["Med"], "labels": [["site", "barn"]], "restart": {"max": 3, "within_ms": 60000},
        "limits": {"memory_bytes": 70000, "pids": 9}, "env": [["A", "b"]],
    });
    from_value(spec).unwrap()
}

fn later_fields() -> Vec<(&'static str, Value)> {
    let health = json!({
        "check": {"Http": {"port": {"Named": "api"}, "path": "/"}},
        "every_ms": 1, "timeout_ms": 2, "fail_after": 3, "grace_ms": 4,
    });
    let placement = json!({
        "count": 2, "is_sharded": true, "reserve_bytes": 3, "is_heavy": false, "spare": 4, "near": "db",
        "constraints": [{"attribute": "Arch", "is_equal": true, "value": "arm"}],
    });
    let access =
        json!({"networks": ["a"], "uses": [["b", 1]], "loopback": ["c"], "proxy_protocol": ["d"]});
    let job = json!({
        "schedule": {"cron": "@daily", "time_zone": "UTC"}, "timeout_ms": 2,
        "reads": [{"target": "/a", "service": "db", "volume": "b"}], "reads_all": true,
    });
    let scaling = json!({
        "policy": "reactive", "min": 1, "max": 2, "millicores": 3, "above_percent": 4,
        "below_percent": 5, "grow_after_ms": 6, "shrink_after_ms": 7, "retire": ["a"],
        "retire_below_percent": 8, "retire_within_ms": 9,
    });
    vec![
        ("about", json!("the till")),
        ("user", json!("www")),
        ("group", json!("staff")),
        ("keep_states", json!({"hourly": 1, "daily": 2})),
        ("engine", json!("Snapshots")),
        ("publish", json!([{"name": "api", "port": 80}])),
        ("addresses", json!([{"ip": "192.0.2.1", "prefix": 24}])),
        ("health", health),
        ("drill_ms", json!(7)),
        ("update_by_move", json!(true)),
        ("placement", placement),
        ("access", access),
        ("job", job),
        ("routing", json!({"policy": "latency", "http": [["api", {"concurrency": 3}]]})),
        ("log", json!("Strict")),
        ("scaling", scaling),
    ]
}

fn table(optional: Value) -> Table {
    let nodes = [4, 5, 6].map(|seed| key(seed).public());
    let table = json!({
        "version": {"generation": 1, "term": 2, "number": 3},
        "voters": [0], "optional": optional, "nodes": nodes,
        "rows": [{
            "service": "kv", "ordinal": 4, "epoch": 6, "previous": 5, "revision": 7, "active": 0,
            "standby": 1, "fill": 2, "flags": 37, "base": {"epoch": 5, "seq": 8}, "spec": vec![9; 32],
        }],
        "orders": [[10, 11]], "drained": [1], "leaving": [2],
    });
    from_value(table).unwrap()
}

/// The next voters of a table, and its records of jobs, routes, scaling and power.
fn records() -> [Value; 5] {
    let turn = json!({"number": 1, "due": 2, "started": 3, "missed": 4});
    [
        json!([1]),
        json!([{
            "service": "kv", "since": 1, "next": 2, "used": [[3, 4]], "is_asked": true,
            "running": [turn, {"epoch": 5, "life": 6, "appointed": 7}],
            "last": {"turn": turn, "outcome": "failed", "took_ms": 8, "why": "a"},
            "reads": [9], "reads_all": false,
        }]),
        json!([{"service": "kv", "setting": {"Weights": [1, 2]}}]),
        json!([{
            "service": "kv", "revision": 1, "of_file": ["a", 2, 3], "chosen": "b", "wanted": 4,
            "weights": [5], "retirement": {"ordinal": 6, "attempt": 7, "epochs": 8},
            "last": {"number": 9, "at": 10, "policy": "c", "deed": {"Retires": 11}, "why": "d"},
        }]),
        json!([{
            "node": key(4).public(), "revision": 1, "phase": "waking", "cause": {"Down": 2},
            "life": 3, "by": [key(5).public(), 4], "tries": 5, "fault": "a",
        }]),
    ]
}

/// Encryption removes the label, so it reads the options and writes them again.
const CONTAINERS: &str = r#"{"containers":[{"name":"db","image":{"name":"db","digest":"sha256:1"},
"cap_drop":["options={\"labels\":{\"a\":\"b\"},\"no_network\":true,\"propagation\":{\"/mnt\":\"rslave\"}}"]}]}"#;
