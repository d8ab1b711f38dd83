//! Docker's rules for a file that changes another one, and for a service that extends another one. Maps and lists get the
//! entries of both, and a later value replaces an earlier one. [`special`] has the exceptions.

use std::collections::{HashMap, HashSet};

use crate::budget::Budget;
use crate::error::ComposeError;
use crate::settings;
use crate::yaml::{Key, Node, Tag, Value};

/// The file `own` on top of `base`, which has no tags. The tags of `own` stay, because they also apply to earlier files.
pub(crate) fn merge(base: Node, own: Node, budget: &Budget) -> Result<Node, ComposeError> {
    budget.spend_at(base.bytes().min(own.bytes()), &own.at)?;
    at_path(base, own, &[])
}

/// The same for two services.
pub(crate) fn merge_services(base: Node, own: Node, budget: &Budget) -> Result<Node, ComposeError> {
    budget.spend_at(base.bytes(), &own.at)?;
    at_path(base, own, &["services", ""])
}

/// The tree without its tags, and without the keys that have `!reset`.
pub(crate) fn without_tags(mut node: Node) -> Node {
    node.value = match node.value {
        Value::List(list) => Value::List(list.into_iter().map(without_tags).collect()),
        Value::Map(map) => {
            let kept = map.into_iter().filter(|(key, _)| key.tag != Some(Tag::Reset));
            Value::Map(
                kept.map(|(key, node)| (Key { tag: None, ..key }, without_tags(node))).collect(),
            )
        }
        other => other,
    };
    node
}

/// How two values become one.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Usual,
    /// The later one wins, even if it is empty.
    Replace,
    /// A map, or a list such as `- NAME=value`.
    Pairs,
    /// A map, or a list of its keys.
    Names,
    /// A map, or its `context` alone.
    Build,
    /// A list, or one item alone.
    Items,
    /// The same, and an item counts once.
    Set,
    /// A list in which the path in the container counts once.
    Devices,
}

fn special(path: &[&str], own: &Node) -> Rule {
    let key = match path {
        ["services", _, key @ ..] => key,
        ["networks" | "volumes", _, "labels"] => return Rule::Pairs,
        [settings::KEY, ..] if !matches!(own.value, Value::Map(_) | Value::Empty) => {
            return Rule::Replace;
        }
        _ => return Rule::Usual,
    };
    match key {
        ["command" | "entrypoint" | "extends"] | ["healthcheck", "test"] => Rule::Replace,
        ["ulimits" | "environment" | "labels", _] | ["build", "args", _] => Rule::Replace,
        ["environment" | "labels" | "annotations" | "sysctls"]
        | ["deploy", "labels"]
        | ["build", "args" | "labels" | "additional_contexts" | "ssh"] => Rule::Pairs,
        ["depends_on" | "networks"] => Rule::Names,
        ["build"] => Rule::Build,
        ["env_file" | "label_file" | "tmpfs"] => Rule::Items,
        ["dns" | "dns_opt" | "dns_search" | "extra_hosts" | "group_add" | "profiles"]
        | ["build", "extra_hosts"]
        | ["networks", _, "aliases"] => Rule::Set,
        ["devices"] => Rule::Devices,
        _ => Rule::Usual,
    }
}

fn at_path(base: Node, own: Node, path: &[&str]) -> Result<Node, ComposeError> {
    let rule = special(path, &own);
    let (base, own) = match (rule, &base.value, &own.value) {
        (Rule::Replace, ..) | (_, Value::Empty, _) => return Ok(own),
        (.., Value::Empty) => return Ok(base),
        (Rule::Pairs, ..) => (pairs(base)?, pairs(own)?),
        (Rule::Names, ..) => (names(base, path)?, names(own, path)?),
        (Rule::Build, ..) => (with_context(base), with_context(own)),
        (Rule::Set, Value::Map(_), Value::Map(_)) => (base, own),
        (Rule::Set, ..) => (lines(base)?, lines(own)?),
        (Rule::Items, ..) => (list(base), list(own)),
        (Rule::Usual | Rule::Devices, ..) => (base, own),
    };
    let value = match (base.value, own.value) {
        (Value::Map(first), Value::Map(second)) => Value::Map(maps(first, second, path)?),
        (Value::List(mut all), Value::List(second)) => {
            all.extend(second);
            Value::List(distinct(all, rule))
        }
        (Value::Text(_), value) => value,
        _ => {
            return Err(own.at.error(format!(
                "`{}` has another form at {}: write both in the same way, or put `!override` before this value",
                path.last().unwrap_or(&"the file"),
                base.at
            )));
        }
    };
    Ok(Node { at: own.at, value })
}

type Map = Vec<(Key, Node)>;

fn maps(mut all: Map, own: Map, path: &[&str]) -> Result<Map, ComposeError> {
    let mut places: HashMap<String, usize> =
        all.iter().enumerate().map(|(place, (key, _))| (key.name.clone(), place)).collect();
    for (key, node) in own {
        let Some(&place) = places.get(&key.name) else {
            places.insert(key.name.clone(), all.len());
            all.push((key, node));
            continue;
        };
        let (_, before) = &mut all[place];
        let base = Node { at: before.at.clone(), value: std::mem::take(&mut before.value) };
        let node = match key.tag {
            Some(_) => node,
            None => at_path(base, node, &[path, &[&key.name]].concat())?,
        };
        all[place] = (key, node);
    }
    Ok(all)
}

/// The list without the items that a later item overrides.
fn distinct(mut all: Vec<Node>, rule: Rule) -> Vec<Node> {
    let mut seen = HashSet::new();
    match rule {
        Rule::Set => all.retain(|it| it.text().map_or(true, |text| seen.insert(text.to_owned()))),
        Rule::Devices => {
            let target = |item: &Node| {
                let text = item.get("target").or(item.get("source")).unwrap_or(item).text().ok()?;
                text.split(':').rfind(|part| part.starts_with('/')).map(str::to_owned)
            };
            all.reverse();
            all.retain(|item| target(item).is_none_or(|target| seen.insert(target)));
            all.reverse();
        }
        _ => {}
    }
    all
}

/// A list such as `- NAME=value` as a map. The last value of a name counts.
pub(crate) fn pairs(node: Node) -> Result<Node, ComposeError> {
    if matches!(node.value, Value::Map(_)) {
        return Ok(node);
    }
    let mut seen = HashSet::new();
    let all = node.pairs(&['='])?.into_iter().rev().filter(|it| seen.insert(it.1.clone()));
    let entry = |(at, name, value): (_, _, Option<String>)| {
        let node = Node { at, value: value.map_or(Value::Empty, Value::Text) };
        (Key::new(&node.at, name), node)
    };
    let mut map: Map = all.map(entry).collect();
    map.reverse();
    Ok(Node { at: node.at, value: Value::Map(map) })
}

/// A list of networks or of services as a map.
fn names(node: Node, path: &[&str]) -> Result<Node, ComposeError> {
    let is_short = !matches!(node.value, Value::Map(_));
    let mut node = pairs(node)?;
    if is_short && path.ends_with(&["depends_on"]) {
        for (_, node) in node.entries_mut() {
            node.value = Value::Text("service_started".to_owned());
            *node = below("condition", node.clone());
        }
    }
    Ok(node)
}

/// `build: PATH` as a map.
pub(crate) fn with_context(node: Node) -> Node {
    if matches!(node.value, Value::Text(_)) { below("context", node) } else { node }
}

fn below(key: &str, node: Node) -> Node {
    let (at, key) = (node.at.clone(), Key::new(&node.at, key.to_owned()));
    Node { at, value: Value::Map(vec![(key, node)]) }
}

/// A map as a list such as `- NAME=value`.
fn lines(node: Node) -> Result<Node, ComposeError> {
    let Value::Map(map) = &node.value else { return Ok(list(node)) };
    let mut all = Vec::new();
    for (key, values) in map {
        let line = |value: &str| Value::Text(format!("{}={value}", key.name));
        all.extend(values.texts()?.iter().map(|it| Node { at: key.at.clone(), value: line(it) }));
    }
    Ok(Node { at: node.at, value: Value::List(all) })
}

fn list(node: Node) -> Node {
    Node { value: Value::List(node.items().to_vec()), at: node.at }
}
