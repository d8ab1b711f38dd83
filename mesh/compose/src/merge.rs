//! Docker's merge rules for override files and for `extends`. Maps and lists get the entries of both sides, and a later
//! value replaces an earlier one. [`special`] has the exceptions.

use std::collections::{HashMap, HashSet};

use crate::budget::Budget;
use crate::error::ComposeError;
use crate::settings;
use crate::yaml::{Key, Node, Tag, Value};

/// Merges the file `overlay` into `base`, which has no YAML tags. The tags of `overlay` stay, because they also apply
/// to earlier files.
pub(crate) fn merge(base: Node, overlay: Node, budget: &Budget) -> Result<Node, ComposeError> {
    budget.spend_at(base.bytes().min(overlay.bytes()), &overlay.at)?;
    merge_at(base, overlay, &[])
}

/// Like `merge`, for two services.
pub(crate) fn merge_services(
    base: Node,
    overlay: Node,
    budget: &Budget,
) -> Result<Node, ComposeError> {
    budget.spend_at(base.bytes(), &overlay.at)?;
    merge_at(base, overlay, &["services", ""])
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

/// How two values are merged.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Standard,
    /// The later value wins, even if it is empty.
    Replace,
    /// A map, or a list such as `- NAME=value`.
    Pairs,
    /// A map, or a list of its keys.
    Names,
    /// A map, or only the value of its `context`.
    Build,
    /// A list, or a single item.
    Items,
    /// Like `Items`, but duplicates are removed.
    Set,
    /// A list with one item for each path in the container.
    Devices,
}

fn special(path: &[&str], overlay: &Node) -> Rule {
    let key = match path {
        ["services", _, key @ ..] => key,
        ["networks" | "volumes", _, "labels"] => return Rule::Pairs,
        [settings::KEY, ..] if !matches!(overlay.value, Value::Map(_) | Value::Empty) => {
            return Rule::Replace;
        }
        _ => return Rule::Standard,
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
        _ => Rule::Standard,
    }
}

fn merge_at(base: Node, overlay: Node, path: &[&str]) -> Result<Node, ComposeError> {
    let rule = special(path, &overlay);
    let (base, overlay) = match (rule, &base.value, &overlay.value) {
        (Rule::Replace, ..) | (_, Value::Empty, _) => return Ok(overlay),
        (.., Value::Empty) => return Ok(base),
        (Rule::Pairs, ..) => (pairs(base)?, pairs(overlay)?),
        (Rule::Names, ..) => (names(base, path)?, names(overlay, path)?),
        (Rule::Build, ..) => (with_context(base), with_context(overlay)),
        (Rule::Set, Value::Map(_), Value::Map(_)) => (base, overlay),
        (Rule::Set, ..) => (lines(base)?, lines(overlay)?),
        (Rule::Items, ..) => (list(base), list(overlay)),
        (Rule::Standard | Rule::Devices, ..) => (base, overlay),
    };
    let value = match (base.value, overlay.value) {
        (Value::Map(first), Value::Map(second)) => Value::Map(maps(first, second, path)?),
        (Value::List(mut all), Value::List(second)) => {
            all.extend(second);
            Value::List(distinct(all, rule))
        }
        (Value::Text(_), value) => value,
        _ => {
            return Err(overlay.at.error(format!(
                "`{}` has another form at {}: write both in the same way, or put `!override` before this value",
                path.last().unwrap_or(&"the file"),
                base.at
            )));
        }
    };
    Ok(Node { at: overlay.at, value })
}

type Map = Vec<(Key, Node)>;

fn maps(mut all: Map, overlay: Map, path: &[&str]) -> Result<Map, ComposeError> {
    let mut indexes: HashMap<String, usize> =
        all.iter().enumerate().map(|(index, (key, _))| (key.name.clone(), index)).collect();
    for (key, node) in overlay {
        let Some(&index) = indexes.get(&key.name) else {
            indexes.insert(key.name.clone(), all.len());
            all.push((key, node));
            continue;
        };
        let (_, before) = &mut all[index];
        let base = Node { at: before.at.clone(), value: std::mem::take(&mut before.value) };
        let node = match key.tag {
            Some(_) => node,
            None => merge_at(base, node, &[path, &[&key.name]].concat())?,
        };
        all[index] = (key, node);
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
            *node = wrap_in_map("condition", node.clone());
        }
    }
    Ok(node)
}

/// `build: PATH` as a map.
pub(crate) fn with_context(node: Node) -> Node {
    if matches!(node.value, Value::Text(_)) { wrap_in_map("context", node) } else { node }
}

fn wrap_in_map(key: &str, node: Node) -> Node {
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
