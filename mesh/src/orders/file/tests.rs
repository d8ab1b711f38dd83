//! Valid service files, and each kind of mistake.

use hedgerow_core::service::containers::Containers;
use hedgerow_core::service::health::{Check, Health, LocalPort};
use hedgerow_core::service::spec::{Commit, Fsync, Replicate};

use super::*;

const FULL_EXAMPLE: &str = r#"
name = "sensor-api"
command = ["./sensor-api", "--data", "state", "--port", "${PORT_HTTP}"]
state = "state"
on_isolation = "fence"
port = [{ name = "http", port = 0 }]
replicate = { every = "2s", commit = "standby", commit_timeout = "500ms" }
place = { class = ["Med", "Hi"], labels = { site = "barn" } }
restart = { max = 5, within = "90s" }
limits = { memory = "256 MiB", pids = 64 }
env = { TZ = "UTC" }
keep_states = { hourly = 24, daily = 7 }
"#;

fn with(line: &str) -> String {
    format!("name = \"a\"\ncommand = [\"true\"]\n{line}\n")
}

fn parsed(text: &str) -> Result<ServiceSpec, Mistake> {
    parse(text).map(|file| file.spec)
}

fn error_of(text: &str) -> String {
    parsed(text).unwrap_err().to_string()
}

#[test]
fn the_file_of_the_design_is_understood() {
    let spec = parsed(FULL_EXAMPLE).unwrap();
    assert_eq!((&*spec.name, spec.command.len()), ("sensor-api", 5));
    assert_eq!(spec.ports[0], Port { name: Name::capped("http"), port: 0 });
    assert_eq!(
        spec.replicate,
        Replicate { every_ms: 2_000, commit: Commit::Standby, commit_timeout_ms: 500 }
    );
    assert_eq!((spec.classes.len(), spec.labels.len(), spec.env.len()), (2, 1, 1));
    assert_eq!(spec.restart, Restart { max: 5, within_ms: 90_000 });
    assert_eq!(spec.limits, Limits { memory_bytes: 256 << 20, pids: 64 });
    assert_eq!(spec.later.keep_states, KeepStates { hourly: 24, daily: 7 });

    assert_eq!(&*parsed(&with("user = \"mosquitto\"")).unwrap().later.user, "mosquitto");
    assert_eq!(&*parsed(&with("group = 1000")).unwrap().later.group, "1000");
    let minimal = parsed(&with("")).unwrap();
    assert_eq!((minimal.on_isolation, minimal.restart.max), (OnIsolation::Fence, 3));
    assert_eq!(minimal.replicate.every_ms, 1_000);
}

#[test]
fn the_keys_of_placement_are_understood() {
    let keys = "replicas = 3\nreserve = { memory = '128 MiB' }\nheavy = true\nspare = 0\n\
                place = { near = 'db', constraints = ['node.hostname != pi-3'] }";
    let it = parsed(&with(keys)).unwrap().later.placement;
    assert_eq!((it.count, it.is_sharded, it.reserve_bytes), (3, false, 128 << 20));
    assert_eq!((it.is_heavy, it.spare, &*it.near), (true, Some(0), "db"));
    assert_eq!(it.constraints[0].to_string(), "node.hostname != pi-3");
    let it = parsed(&with("shards = 2\nstate = 'data'")).unwrap().later.placement;
    assert_eq!((it.count, it.is_sharded), (2, true));
    let defaults = parsed(&with("replicas = 1\nheavy = false\nspare = 1")).unwrap();
    assert_eq!(defaults, parsed(&with("")).unwrap(), "older boards can read it");
    assert!(parsed(&with("everywhere = true\nplace.constraints = ['node.id != a']")).is_ok());
}

#[test]
fn a_mistake_in_the_placement_is_reported_with_its_place() {
    let nine = format!("place.constraints = [{}]", "'node.id != a',".repeat(9));
    for (keys, expected) in [
        ("replicas = 0", "3:12: a service has 1 to 64 instances, not 0"),
        ("replicas = 70000", "3:12: a service has 1 to 64 instances, not 70000"),
        ("replicas = 2\nshards = 2", "4:10: `replicas` and `shards` exclude each other"),
        ("replicas = 2\nstate = 'data'", "3:12: the service has data"),
        ("replicas = 2\nupdate = 'move'", "3:12: update = \"move\" is for a service with one"),
        ("shards = 2", "3:10: `shards` needs `state`"),
        ("spare = 9", "3:9: `spare` is 0 to 8, not 9"),
        ("spare = 0\nupdate = 'move'", "3:9: update = \"move\" needs a standby"),
        ("reserve = { memory = '1 XB' }", "3:22: `1 XB` is not a valid size"),
        ("place.near = 'a'", "3:14: `place.near` is the name of another service"),
        ("place.constraints = ['node.id != a', 'barn']", "3:38: `barn` is not a valid constraint"),
        (&nine, "3:142: a service has 8 constraints at most, not 9"),
        ("everywhere = true\nheavy = true", "3:14: a service that runs everywhere has no `heavy`"),
    ] {
        let error_of = error_of(&with(keys));
        assert!(error_of.starts_with(expected), "{keys}: {error_of}");
    }
}

#[test]
fn each_mistake_is_reported_with_its_place_and_what_to_write() {
    for (text, expected) in [
        (with("onisolation = \"fence\""), "3:1: unknown field `onisolation`"),
        (with("on_isolation = \"fense\""), "3:16: unknown variant `fense`"),
        (with("health = { every = \"5s\" }"), "3:10: a health check has one of `http`, `tcp` and"),
        (
            with("health = { http = \"http://10.0.0.1/\" }"),
            "3:19: `http://10.0.0.1/` does not lead",
        ),
        (
            with("health = { http = \"http://localhost:x/\" }"),
            "3:19: `http://localhost:x/` does not",
        ),
        (
            with("health = { http = \"http://127.0.0.1@a/\" }"),
            "3:19: `http://127.0.0.1@a/` does not",
        ),
        (
            with("health = { http = \"https://localhost\" }"),
            "3:19: `https://localhost` does not lead",
        ),
        (with("health = { http = \"http://[::1]/a b\" }"), "3:10: the health check cannot ask for"),
        (with("health = { tcp = 0 }"), "3:18: `tcp` is a port of the service"),
        (with("health = { tcp = \"${PORT_A}\" }"), "3:10: the health check names ${PORT_A}, but"),
        (with("health = { command = [] }"), "3:10: the `command` of the health check is empty"),
        (with("health = { tcp = 1, timeout = \"1ms\" }"), "3:10: a health check needs `every`"),
        (
            with("health = { tcp = 8080 }\nport = [{ name = \"http\", publish = 8080 }]"),
            "3:10: the health check asks port 8080, on which every board answers",
        ),
        (with("bundle = \"oci/a\""), "3:10: `bundle` is not supported yet"),
        (
            with("restart = { max = 3, within = \"a while\" }"),
            "3:31: `a while` is not a valid time",
        ),
        (with("limits = { memory = \"1 XB\" }"), "3:21: `1 XB` is not a valid size"),
        (with("user = \"a:b\""), "3:8: a user or group is a name or a number"),
        (with("group = true"), "3:9: a user or group is a name or a number"),
        (with("user = nobody"), "3:8: text needs quotes"),
        (
            with("state = \"s\"\nkeep_states = { hourly = \"24\" }"),
            "4:26: invalid type: string \"24\", expected a number without quotes",
        ),
        (with("state = \"../x\""), "3:9: `../x` cannot be the state folder"),
        (with("port = [{ name = \"HTTP\" }]"), "3:9: `HTTP` cannot be a port's name"),
        (with("port = [{ name = \"a\" }, { name = \"a\" }]"), "3:25: two ports are called `a`"),
        (with("env = { PORT_A = \"1\" }"), "3:7: `PORT_A` cannot be set"),
        (with("keep_states = { hourly = 24 }"), "3:15: `keep_states` needs `state`"),
        (
            with("state = \"state\"\nkeep_states = { hourly = 90, daily = 11 }"),
            "4:15: `keep_states` asks for 101 snapshots",
        ),
        (
            with("on_isolation = \"keep-running\"\nreplicate = { commit = \"standby\" }"),
            "4:13: on_isolation",
        ),
        (with("replicate = { engine = \"log\" }"), "3:13: `engine` needs `state`"),
        (with("replicate = { engine = \"folder\", fsync = \"local\" }"), "3:13: `fsync` needs the"),
        (
            with("on_isolation = \"keep-running\"\nreplicate = { fsync = \"strict\" }"),
            "4:13: a service with `keep-running` may run twice",
        ),
        ("name = \"A b\"\ncommand = [\"true\"]".to_owned(), "1:8: `A b` cannot be a service's"),
        ("name = \"a\"\ncommand = []".to_owned(), "2:11: the service has no command"),
        ("name = \"a\"\n".to_owned(), "1:1: missing field `command`"),
        ("name = \"a\"\nname = \"b\"".to_owned(), "2:1: duplicate key"),
    ] {
        let actual = error_of(&text);
        assert!(actual.starts_with(expected), "{text}\n{actual}\n{expected}");
    }
}

#[test]
fn a_health_check_asks_a_port_of_the_services_own_board() {
    let health = |line: &str| parsed(&with(line)).unwrap().later.health;
    let port = "port = [{ name = \"http\" }]";
    let named = LocalPort::Named(Name::capped("http"));
    let short = health(&format!("health = {{ tcp = \"${{PORT_HTTP}}\" }}\n{port}"));
    let expected = Health {
        check: Check::Tcp(named.clone()),
        every_ms: 5_000,
        timeout_ms: 3_000,
        fail_after: 3,
        grace_ms: 30_000,
    };
    assert_eq!(short, expected);
    let http = |url: &str| match health(&format!("health = {{ http = \"{url}\" }}\n{port}")).check {
        Check::Http { port, path } => (port, path.to_string()),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        http("http://127.0.0.1:${PORT_HTTP}/healthz?a=b"),
        (named, "/healthz?a=b".to_owned())
    );
    assert_eq!(http("http://[::1]:8080"), (LocalPort::Number(8080), "/".to_owned()));
    assert_eq!(http("http://localhost/x"), (LocalPort::Number(80), "/x".to_owned()));
}

#[test]
fn a_misspelt_word_is_met_with_the_one_that_was_meant() {
    let ends = |text: &str, end: &str| {
        let actual = error_of(text);
        assert!(actual.ends_with(end), "{actual}");
    };
    ends(&with("retsart = {}"), "; did you mean `restart`?");
    ends(&with("on_isolation = \"fense\""), "; did you mean `fence`?");
    let port = "name = \"a\"\ncommand = [\"${PORT_HTPP}\"]\nport = [{ name = \"http\" }]\n";
    ends(port, "; did you mean ${PORT_HTTP}?");
    assert!(!error_of(&with("zzzzzz = 1")).contains("did you mean"));
}

#[test]
fn errors_name_only_what_can_be_written() {
    assert!(!error_of(&with("prot = 1")).contains("bundle"));
    for port in ["8080", "[8080]"] {
        let actual = error_of(&with(&format!("port = {port}")));
        assert!(actual.ends_with("port = [{ name = \"http\", port = 8080 }]"), "{actual}");
    }
}

#[test]
fn only_a_container_may_have_a_variable_of_20_kb() {
    let with = |key: &str| parsed(&format!("name = 'a'\n{key}\nenv.A = '{}'", "x".repeat(20_000)));
    assert!(with("image = 'redis:7'").is_ok() && with("command = ['true']").is_err());
}

#[test]
fn a_container_is_described_like_a_process() {
    let file = r#"
name = "cache"
image = "redis:7"
volumes = ["data:/data"]
port = [{ name = "redis", port = 6379, publish = 6379 }]
user = "redis"
env = { TZ = "UTC" }
keep = "memory"
"#;
    let spec = parsed(file).unwrap();
    let containers = Containers::parse(&spec.later.containers).unwrap();
    let container = &containers.containers[0];
    assert!(containers.memory && container.command.is_none());
    assert_eq!((&*container.image.name, container.user.as_deref()), ("redis:7", Some("redis")));
    assert_eq!((container.ports[0].number, spec.ports[0].port), (6379, 0));
    assert_eq!(spec.later.publish[0].port, 6379);
    for (wrong, expected) in [
        ("name = \"a\"\nimage = \"b\"\nstate = \"c\"", "3:9: a container has no `state`"),
        ("name = \"a\"\nimage = \"b\"\nvolumes = [\"data\"]", "2:9: `data` is not a valid volume"),
        (
            "name = \"a\"\nimage = \"b\"\nport = [{ name = \"c\" }]",
            "2:9: the port `c` has no number",
        ),
        ("name = \"a\"\ncommand = [\"b\"]\nkeep = \"memory\"", "1:1: `volumes` and `keep` belong"),
    ] {
        let actual = error_of(wrong);
        assert!(actual.starts_with(expected), "{actual}");
    }
}

#[test]
fn either_key_turns_the_write_log_on() {
    let log = |keys: &str| parsed(&with(&format!("state = \"s\"\n{keys}"))).unwrap().later.log;
    assert_eq!(log(""), None);
    assert_eq!(log(r#"replicate.engine = "log""#), Some(Fsync::Standby));
    assert_eq!(log(r#"replicate.fsync = "strict""#), Some(Fsync::Strict));
    assert_eq!(
        log("on_isolation = \"keep-running\"\nreplicate.engine = \"log\""),
        Some(Fsync::Local)
    );
}

#[test]
fn only_counts_of_zero_refuse_the_default_history() {
    let has_default = |keys: &str| {
        let file = format!(
            "name = \"a\"\ncommand = [\"a\"]\nstate = \"s\"\nreplicate.engine = \"log\"\nkeep_states = {{ {keys} }}"
        );
        parse(&file).unwrap().spec.has_default_history()
    };
    assert!(has_default("") && has_default("update_days = 3"));
    assert!(!has_default("hourly = 0, daily = 0") && !has_default("daily = 2"));
}

#[test]
fn update_days_has_the_bytes_of_its_golden_sample() {
    let spec = parse(&FULL_EXAMPLE.replace("daily = 7", "update_days = 30")).unwrap().spec;
    let bytes = hedgerow_core::base::codec::encode(&spec).unwrap();
    assert!(bytes.ends_with(&[1, 7, 0, 2, 30, 0]), "{bytes:?}");
    assert_eq!(hedgerow_copies::kept::undo_list::days_of(&spec), 30);
}
