//! Parses YAML into a tree with the position of each value. Scalars keep their source text, because `1.10` and `022`
//! are strings for most programs. Aliases and merge keys are resolved.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use granit_parser::{Event, Parser, ScalarStyle, ScanError, Span, StrInput};

use crate::budget::Budget;
use crate::error::{ComposeError, Place};

/// The maximum number of values of a file. A few lines of aliases can expand to billions.
const NODES_MAX: usize = 100_000;
/// The deepest nesting of lists and maps.
const DEPTH_MAX: usize = 64;

/// A value and its position in the file.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) at: Place,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    /// Nothing after the colon, `null` or `~`.
    #[default]
    Empty,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Key, Node)>),
}

/// A key of a map.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) at: Place,
    pub(crate) name: String,
    /// The YAML tag of the key's value.
    pub(crate) tag: Option<Tag>,
}

impl Key {
    pub(crate) fn new(at: &Place, name: String) -> Self {
        Self { at: at.clone(), name, tag: None }
    }
}

/// A YAML tag that replaces the standard merge with an earlier file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tag {
    /// `!override` replaces the earlier value.
    Override,
    /// `!reset` removes the earlier value.
    Reset,
}

/// Reads the documents in the text of `file`. Empty ones are left out.
pub(crate) fn parse(
    file: &Arc<Path>,
    text: &str,
    budget: &Budget,
) -> Result<Vec<Node>, ComposeError> {
    let mut tree = Tree {
        text,
        events: Parser::new_from_str(text),
        file: file.clone(),
        anchors: HashMap::new(),
        tags: HashMap::new(),
        budget,
        nodes: 0,
        depth: 0,
    };
    let mut documents = Vec::new();
    while let Some((event, place)) = tree.next()? {
        if event.is_node() {
            documents.push(tree.node(event, place)?);
        }
    }
    documents.retain(|it| !matches!(it.value, Value::Empty));
    Ok(documents)
}

struct Tree<'a> {
    text: &'a str,
    events: Parser<'a, StrInput<'a>>,
    file: Arc<Path>,
    anchors: HashMap<usize, Node>,
    /// The tags of the anchors that have one.
    tags: HashMap<usize, Tag>,
    budget: &'a Budget,
    nodes: usize,
    depth: usize,
}

impl<'a> Tree<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Place)>, ComposeError> {
        match self.events.next() {
            None => Ok(None),
            Some(Ok((event, span))) => Ok(Some((event, self.place(&span)))),
            Some(Err(error)) => Err(self.error(&error)),
        }
    }

    fn place(&self, span: &Span) -> Place {
        Place { file: self.file.clone(), line: span.start.line(), column: span.start.col() + 1 }
    }

    fn error(&self, error: &ScanError) -> ComposeError {
        let marker = error.marker();
        let at = Place { file: self.file.clone(), line: marker.line(), column: marker.col() + 1 };
        let mut lines = self.text.lines().zip(1..).take(at.line);
        if let Some((_, line)) = lines.find(|(line, _)| line.starts_with("```")) {
            let problem = "this line is from a Markdown page: remove the lines with ```";
            return Place { line, column: 1, ..at }.error(problem);
        }
        // The parser stops before or after invalid whitespace.
        let lines = self.text.lines().take(at.line + 1).zip(1..);
        let invalid = lines.filter_map(|(line, number)| Some((number, invalid_whitespace(line)?)));
        match invalid.last() {
            Some((line, problem)) => Place { line, column: 1, ..at }.error(problem),
            None if self.text.lines().nth(at.line.saturating_sub(1)).is_some_and(needs_quotes) => {
                at.error(
                    "this value begins with `*` or `@`, so it needs quotes, as in \"*/5 * * * *\"",
                )
            }
            None if error.info().contains("while parsing a block") => at.error(format!(
                "this is not YAML: {}. Check the indentation of this line and of the line above",
                error.info()
            )),
            None => at.error(format!("this is not YAML: {}", error.info())),
        }
    }

    /// The tag of the node that begins with this event.
    fn tag(&self, event: &Event<'a>) -> Option<Tag> {
        match event.tag().map(granit_parser::Tag::original).as_deref() {
            Some("!override") => Some(Tag::Override),
            Some("!reset") => Some(Tag::Reset),
            _ => self.tags.get(&event.alias_id()?).copied(),
        }
    }

    /// The node that begins with this event.
    fn node(&mut self, event: Event<'a>, at: Place) -> Result<Node, ComposeError> {
        self.count(1, 0, &at)?;
        let anchor = event.anchor_id();
        self.tags.extend(anchor.zip(self.tag(&event)));
        let value = match event {
            Event::Alias { anchor_id, .. } => {
                let Some(node) = self.anchors.get(&anchor_id).cloned() else {
                    return Err(at.error("this alias refers to a value that contains it"));
                };
                self.count(node.size(), node.bytes(), &at)?;
                if self.depth + node.depth() > DEPTH_MAX {
                    return Err(too_deep(&at));
                }
                return Ok(node);
            }
            Event::Scalar { value, style, .. } => {
                let empty = matches!(&*value, "" | "~" | "null" | "Null" | "NULL");
                match style {
                    ScalarStyle::Plain { .. } if empty => Value::Empty,
                    _ => Value::Text(value.into_owned()),
                }
            }
            Event::SequenceStart { .. } => Value::List(self.nested(&at, Self::list)?),
            Event::MappingStart { .. } => Value::Map(self.nested(&at, Self::map)?),
            _ => return Err(at.error("this is not YAML")),
        };
        let node = Node { at, value };
        if let Some(anchor) = anchor {
            self.count(node.size(), node.bytes(), &node.at)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    /// Counts values, and the bytes of their copies.
    fn count(&mut self, nodes: usize, bytes: usize, at: &Place) -> Result<(), ComposeError> {
        self.nodes += nodes;
        match self.nodes {
            0..=NODES_MAX => self.budget.spend_at(bytes, at),
            _ => Err(at.error(format!("the file has more than {NODES_MAX} values, with aliases"))),
        }
    }

    /// Reads the content of a list or map.
    fn nested<T>(
        &mut self,
        at: &Place,
        read: fn(&mut Self) -> Result<T, ComposeError>,
    ) -> Result<T, ComposeError> {
        if self.depth == DEPTH_MAX {
            return Err(too_deep(at));
        }
        self.depth += 1;
        let content = read(self);
        self.depth -= 1;
        content
    }

    fn list(&mut self) -> Result<Vec<Node>, ComposeError> {
        let mut list = Vec::new();
        while let Some((event, at)) = self.next()? {
            match event {
                Event::SequenceEnd { .. } => break,
                event if self.tag(&event) == Some(Tag::Reset) => drop(self.node(event, at)?),
                event => list.push(self.node(event, at)?),
            }
        }
        Ok(list)
    }

    fn map(&mut self) -> Result<Vec<(Key, Node)>, ComposeError> {
        let mut map: Vec<(Key, Node)> = Vec::new();
        let (mut merged, mut lines) = (Vec::new(), HashMap::new());
        while let Some((event, at)) = self.next()? {
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }
            let key = self.node(event, at)?;
            let Value::Text(name) = key.value else {
                return Err(key.at.error("a key must be a string"));
            };
            let Some((event, at)) = self.next()? else { break };
            let tag = self.tag(&event);
            let value = self.node(event, at)?;
            if name == "<<" {
                merged.push(value);
                continue;
            }
            if let Some(line) = lines.insert(name.clone(), key.at.line) {
                return Err(key
                    .at
                    .error(format!("`{name}` is there twice, first in line {line}: remove one")));
            }
            map.push((Key { at: key.at, name, tag }, value));
        }
        // The map's own keys win. Among the merged maps, the first map with a key wins.
        for node in merged {
            let maps = match node.value {
                Value::List(maps) => maps,
                _ => vec![node],
            };
            for other in maps {
                for (key, value) in other.map()? {
                    if lines.insert(key.name.clone(), key.at.line).is_none() {
                        map.push((key.clone(), value.clone()));
                    }
                }
            }
        }
        Ok(map)
    }
}

fn too_deep(at: &Place) -> ComposeError {
    at.error(format!("more than {DEPTH_MAX} lists or maps are nested here"))
}

/// Whether the line has a value such as a schedule, which YAML takes for an alias or for a reserved sign.
fn needs_quotes(line: &str) -> bool {
    let value = line.split_once(": ").map_or("", |it| it.1.trim_start());
    ["*/", "* ", "@"].iter().any(|start| value.starts_with(start))
}

/// Describes the whitespace in this line that YAML does not accept.
fn invalid_whitespace(line: &str) -> Option<&'static str> {
    let text = line.trim_start_matches(' ');
    if text.starts_with('\t') && !text.trim().is_empty() {
        return Some("this line begins with a tab: use spaces only");
    }
    // Text that is copied from web pages contains these spaces.
    let copied = text.starts_with(['\u{a0}', '\u{3000}']) || text.contains(":\u{a0}");
    copied.then_some("this line contains a special space character that YAML does not accept: type the spaces again")
}

impl Node {
    fn size(&self) -> usize {
        1 + match &self.value {
            Value::Empty | Value::Text(_) => 0,
            Value::List(list) => list.iter().map(Self::size).sum(),
            Value::Map(map) => map.iter().map(|(_, node)| 1 + node.size()).sum(),
        }
    }

    /// The memory that a copy takes.
    pub(crate) fn bytes(&self) -> usize {
        let entry = |(key, node): &(Key, Self)| size_of::<Key>() + key.name.len() + node.bytes();
        size_of::<Self>()
            + match &self.value {
                Value::Empty => 0,
                Value::Text(text) => text.len(),
                Value::List(list) => list.iter().map(Self::bytes).sum(),
                Value::Map(map) => map.iter().map(entry).sum(),
            }
    }

    fn depth(&self) -> usize {
        match &self.value {
            Value::Empty | Value::Text(_) => 0,
            Value::List(list) => 1 + list.iter().map(Self::depth).max().unwrap_or(0),
            Value::Map(map) => 1 + map.iter().map(|(_, node)| node.depth()).max().unwrap_or(0),
        }
    }

    pub(crate) fn error(&self, problem: impl Into<String>) -> ComposeError {
        self.at.error(problem)
    }

    /// The value of this key. None: the key is missing, its value is empty, or this node is not a map.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(map) = &self.value else { return None };
        let (_, node) = map.iter().find(|(other, _)| other.name == key)?;
        (!matches!(node.value, Value::Empty)).then_some(node)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.entries_mut().iter_mut().find(|(other, _)| other.name == key).map(|(_, node)| node)
    }

    /// The entries of a map. Other values have none.
    pub(crate) fn entries_mut(&mut self) -> &mut [(Key, Self)] {
        match &mut self.value {
            Value::Map(map) => map,
            _ => &mut [],
        }
    }

    /// Takes a key out of a map.
    pub(crate) fn remove(&mut self, key: &str) -> Option<Self> {
        let Value::Map(map) = &mut self.value else { return None };
        let index = map.iter().position(|(other, _)| other.name == key)?;
        Some(map.remove(index).1)
    }

    pub(crate) fn text(&self) -> Result<&str, ComposeError> {
        match &self.value {
            Value::Text(text) => Ok(text),
            Value::Empty => Err(self.error("a value is missing here")),
            Value::List(_) => Err(self.error("expected one value here, not a list")),
            Value::Map(_) => Err(self.error(
                "expected one value here, not keys: put quotes around it if it contains `: `",
            )),
        }
    }

    pub(crate) fn map(&self) -> Result<&[(Key, Self)], ComposeError> {
        match &self.value {
            Value::Map(map) => Ok(map),
            Value::Empty => Ok(&[]),
            _ => Err(self.error("expected keys here, such as `key: value`")),
        }
    }

    /// The items of a list. A single value counts as a list with one item.
    pub(crate) fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(list) => list,
            Value::Empty => &[],
            _ => std::slice::from_ref(self),
        }
    }

    pub(crate) fn texts(&self) -> Result<Vec<String>, ComposeError> {
        self.items().iter().map(|item| item.text().map(str::to_owned)).collect()
    }

    pub(crate) fn flag(&self) -> Result<bool, ComposeError> {
        match &*self.text()?.to_ascii_lowercase() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            other => Err(self.error(format!("`{other}` must be `true` or `false`"))),
        }
    }

    pub(crate) fn number<T: std::str::FromStr>(&self) -> Result<T, ComposeError> {
        let text = self.text()?;
        text.trim().parse().map_err(|_| self.error(format!("`{text}` must be a whole number")))
    }

    /// The names and values of a map, or of a list such as `- NAME=value`. None: a name without a value.
    pub(crate) fn pairs(
        &self,
        separators: &[char],
    ) -> Result<Vec<(Place, String, Option<String>)>, ComposeError> {
        if let Value::Map(map) = &self.value {
            let pair = |(key, node): &(Key, Self)| {
                let value = match node.value {
                    Value::Empty => None,
                    _ => Some(node.text()?.to_owned()),
                };
                Ok((key.at.clone(), key.name.clone(), value))
            };
            return map.iter().map(pair).collect();
        }
        let pair = |item: &Self| {
            let text = item.text()?;
            let (name, value) = match text.split_once(separators) {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (text, None),
            };
            Ok((item.at.clone(), name.trim().to_owned(), value))
        };
        self.items().iter().map(pair).collect()
    }
}
