//! Tests which delegated role provides the target for a path.

use hedgerow_tuf::author::Signer as _;
use hedgerow_tuf::{DELEGATIONS_MAX, Error};
use serde_json::{Value, json};

use crate::forge::*;

/// A delegation of all paths. One key signs for all roles.
fn to(name: &str) -> Value {
    let keyids = [keys(TARGETS)[0].public().id()];
    json!({ "name": name, "keyids": keyids, "threshold": 1, "terminating": false, "paths": ["*/*"] })
}

fn with(mut delegation: Value, field: &str, value: Value) -> Value {
    delegation[field] = value;
    delegation
}

/// The role that a board takes [`WEB`] from. Each role whose name begins with "has" lists that target.
fn winner(graph: &[(&str, Value)]) -> Result<Option<String>, Error> {
    let ((repository, mut board), key) = (start(), keys(TARGETS)[0].public());
    let mut files = repository.files();
    for role in graph.iter().map(|(_, to)| to["name"].as_str().unwrap()).chain(["targets"]) {
        let roles: Vec<_> = graph.iter().filter(|it| it.0 == role).map(|it| &it.1).collect();
        let mut document = with(signed(&files["1.targets.json"]), "version", 2.into());
        document["delegations"] = json!({ "keys": { key.id(): key }, "roles": roles });
        if role.starts_with("has") {
            document["targets"][WEB] = with(json!(target("1")), "custom", role.into());
        }
        files.insert(format!("2.{role}.json"), seal(&document, TARGETS));
    }
    pin(&mut files);
    board.absorb(&files)?;
    assert_eq!(board.targets().get(WEB).copied(), board.target(WEB, NOW)?);
    Ok(board.target(WEB, NOW)?.map(|target| target.custom.as_str().unwrap().into()))
}

#[test]
fn the_search_is_depth_first_and_survives_a_cycle() {
    let graph =
        [("targets", to("a")), ("targets", to("has-2")), ("a", to("a")), ("a", to("has-1"))];
    assert_eq!(winner(&graph), Ok(Some("has-1".into())));
    assert_eq!(winner(&graph[..3]), Ok(Some("has-2".into())));
}

#[test]
fn a_terminating_role_ends_the_whole_search() {
    let last = with(to("b"), "terminating", true.into());
    let graph = [("targets", to("a")), ("targets", to("has-2")), ("a", last), ("a", to("has-1"))];
    assert_eq!(winner(&graph), Ok(None));
}

#[test]
fn a_role_signs_only_the_paths_that_all_its_delegators_allow() {
    let allows = |first| winner(&[("targets", first), ("a", to("has"))]).map(|it| it.is_some());
    let pattern = |pattern| allows(with(to("a"), "paths", json!([pattern])));
    for good in [WEB, "s*e/w?b", "*b*e/**web*"] {
        assert_eq!(pattern(good), Ok(true), "{good}");
    }
    for bad in ["*", "canary/*", "stable?web", "stable/we", "stable/web?", "*/*e", "*/*/*"] {
        assert_eq!(pattern(bad), Ok(false), "{bad}");
    }
    assert!(pattern("stable/[w]eb").is_err());
    for (content, allowed) in [(WEB, true), ("other", false)] {
        let bin =
            with(to("a"), "path_hash_prefixes", json!([target(content).sha256().unwrap()[..4]]));
        assert_eq!(allows(with(bin, "paths", Value::Null)), Ok(allowed));
    }
}

#[test]
fn each_delegator_checks_a_role_with_its_own_keys() {
    let graph =
        [("targets", to("a")), ("targets", to("has")), ("a", with(to("has"), "keyids", json!([])))];
    assert!(matches!(winner(&graph), Err(Error::Unsigned { .. })));
}

#[test]
fn the_names_and_the_number_of_roles_are_limited() {
    assert!(matches!(winner(&[("targets", to("timestamp"))]), Err(Error::Malformed { .. })));
    let graph: Vec<_> = (0..=DELEGATIONS_MAX).map(|n| ("targets", to(&format!("r{n}")))).collect();
    assert_eq!(winner(&graph[1..]), Ok(None));
    assert!(matches!(winner(&graph), Err(Error::Limit { .. })));
}
