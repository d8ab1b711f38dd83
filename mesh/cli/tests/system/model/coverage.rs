//! Each command and route is a step in `sequences.txt`, or has a reason here why it is not.
//!
//! The names come from the lists in `tests/interface`, which other tests compare with the program.

use super::deck::{Verb, parse};
use super::sequences;

/// Commands and routes that change nothing. So does each `GET` and `HEAD`.
const READS_ONLY: &str = "alert ls, backup list, clusters, completion, compose config, compose images, compose logs, compose ps, \
    compose version, delta inspect, df, diff, doctor, events, history, \
    logs, mesh ls, nodes, ping, ps, resolve, states, stats, status, ticket ls, token ls, update keys, update status, \
    version, volume, volume ls, why, api POST /v1/services/{service}/source, api POST /v1/services/{service}/check-images, \
    api POST /v1/services/{service}/files/list, api POST /v1/services/{service}/files/read, \
    api POST /v1/services/{service}/files/download, api POST /v1/services/{service}/backups/list";

/// Commands and routes that change only topics, queues, maps and leaders. They give no order, and touch no data of the
/// services in the model. The tests `messaging::` cover them, also through a power cut.
const MESSAGING: [&str; 8] =
    ["leader", "map", "queue", "topic", "/v1/leaders/", "/v1/maps/", "/v1/queues/", "/v1/topics/"];

/// What needs no step, with the reason.
const EXEMPT: [(&str, &str); 10] = [
    ("demo", "makes its own mesh"),
    ("demo clean-up", "works only in the mesh of `demo`"),
    ("demo plug", "works only in the mesh of `demo`"),
    ("demo unplug", "works only in the mesh of `demo`"),
    ("downgrade", "needs release 0.4.0, and has a test with it"),
    ("trial", "makes its own mesh"),
    ("demo-page", "is a service, and gives no order"),
    ("kv", "is a service, and gives no order"),
    ("update describe", "only an agent of release 0.3.0 calls it"),
    ("socket POST /v1/clusters/{mesh}/boards/{node}", "only forwards the connection of a client"),
];

/// Commands and routes that the program calls itself, each with a step that does so.
const CALLED_BY: [(&str, &str); 17] = [
    ("experiment-clients", "experiment"),
    ("socket POST /v1/alerts/test", "alert test"),
    ("socket POST /v1/clusters/{mesh}/backups", "backup fetch"),
    ("socket POST /v1/data", "prune"),
    ("socket POST /v1/files", "run"),
    ("socket POST /v1/image", "run"),
    ("socket POST /v1/jobs/pull/{service}", "pull $SERVICE --schedule"),
    ("socket POST /v1/leave", "leave"),
    ("socket POST /v1/order", "stop"),
    ("socket POST /v1/pull", "pull"),
    ("socket POST /v1/remote/{node}", "exec"),
    ("socket POST /v1/revoke", "ticket revoke"),
    ("socket POST /v1/updates", "update push"),
    ("socket clients-only /v1/secrets-key/{service}/{id}", "run --home laptop"),
    ("socket clients-only /v1/upload/files", "run --home laptop"),
    ("socket clients-only /v1/upload/image", "run --home laptop"),
    ("socket clients-only /v1/upload/update", "update push --home laptop"),
];

#[test]
fn each_command_and_route_that_changes_something_is_a_step() {
    let lines = parse(&sequences()).into_iter().flat_map(|it| it.lines);
    let steps = Vec::from_iter(lines.filter(|it| it.verb == Verb::Do).flat_map(|it| it.scripts));
    let is_step = |name: &str| steps.iter().any(|script| calls(script, name));

    let mut excused = Vec::from_iter(READS_ONLY.split(", "));
    excused.extend(EXEMPT.map(|(name, _reason)| name));
    excused.extend(CALLED_BY.iter().filter(|(_, step)| is_step(step)).map(|(name, _)| *name));

    let mut names = [commands(), routes()].concat();
    for name in &excused {
        assert!(names.iter().any(|it| it == name), "the program does not have `{name}`");
    }
    names.retain(|name| !is_messaging(name) && !is_step(name) && !excused.contains(&name.as_str()));
    assert!(
        names.is_empty(),
        "the model-based test does not know {names:?}. Add a step to tests/system/model/sequences.txt. \
         If it changes nothing, add it to READS_ONLY"
    );
}

fn is_messaging(name: &str) -> bool {
    let group = name.split(' ').next();
    MESSAGING
        .iter()
        .any(|it| if it.starts_with('/') { name.contains(it) } else { group == Some(it) })
}

fn commands() -> Vec<String> {
    let lines = include_str!("../../interface/commands.txt").lines();
    let names = lines.filter_map(|line| line.split_once(": ")?.0.strip_prefix("hedgerow "));
    let is_argument = |word: &str| word.starts_with(['-', '<']);
    names.filter(|it| !it.split(' ').any(is_argument)).map(str::to_owned).collect()
}

/// The routes with other methods than `GET` and `HEAD`, as a step calls them.
fn routes() -> Vec<String> {
    let mut all = Vec::new();
    for line in include_str!("../../interface/routes.txt").lines() {
        let (route, methods) = line.split_once(": ").unwrap();
        let (server, path) = route.split_once(' ').unwrap();
        let function = if server == "tcp" { "api" } else { server };
        let methods = methods.split(' ').map(|it| it.trim_start_matches('+'));
        let changing = methods.filter(|it| !["GET", "HEAD"].contains(it));
        all.extend(changing.map(|method| format!("{function} {method} {path}")));
    }
    all
}

/// Whether a script has this command or route.
fn calls(script: &str, name: &str) -> bool {
    let call = if name.contains('/') { name.to_owned() } else { format!("hedgerow {name}") };
    let (wanted, words) =
        (Vec::from_iter(call.split(' ')), Vec::from_iter(script.split([' ', ';'])));
    words
        .windows(wanted.len())
        .any(|it| it.iter().zip(&wanted).all(|(word, pattern)| fits(word, pattern)))
}

/// A part of a path such as `{service}` stands for any name.
fn fits(word: &str, pattern: &str) -> bool {
    let (parts, wanted) = (word.split('/'), pattern.split('/'));
    parts.clone().count() == wanted.clone().count()
        && parts.zip(wanted).all(|(part, wanted)| part == wanted || wanted.starts_with('{'))
}
