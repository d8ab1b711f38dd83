//! `extends`: a service that begins with the keys of another one.

use crate::budget::Budget;
use crate::error::ComposeError;
use crate::yaml::{Node, Value};

/// The service with the keys of those that it extends.
pub(crate) fn resolve(
    service: &Node,
    services: &Node,
    budget: &Budget,
) -> Result<Node, ComposeError> {
    let mut whole = service.clone();
    let mut names = Vec::new();
    let mut current = service;
    while let Some(extends) = current.get("extends") {
        if let Some(file) = extends.get("file") {
            return Err(file.error(
                "Hedgerow reads one file: copy the service from the other file to this one",
            ));
        }
        let name = extends.get("service").unwrap_or(extends).text()?;
        let Some(base) = services.get(name) else {
            return Err(extends.error(format!("there is no service `{name}` in this file")));
        };
        if names.contains(&name) {
            return Err(extends.error(format!("`{name}` extends itself in a circle")));
        }
        names.push(name);
        budget.spend_at(base.bytes() + whole.bytes(), &extends.at)?;
        whole = merge(base, &whole, "")?;
        current = base;
    }
    Ok(whole)
}

/// `own` goes before `base`. Maps and lists get the entries of both.
fn merge(base: &Node, own: &Node, key: &str) -> Result<Node, ComposeError> {
    let value = match (&base.value, &own.value) {
        // A command is one whole.
        (Value::List(_), Value::List(_)) if matches!(key, "command" | "entrypoint" | "test") => {
            own.value.clone()
        }
        (Value::List(first), Value::List(second)) => {
            Value::List(first.iter().chain(second).cloned().collect())
        }
        (Value::Map(first), Value::Map(second)) => {
            let mut all = second.clone();
            for (key, value) in first {
                match all.iter_mut().find(|(other, _)| other.name == key.name) {
                    Some((_, own)) => *own = merge(value, own, &key.name)?,
                    None => all.push((key.clone(), value.clone())),
                }
            }
            Value::Map(all)
        }
        (Value::List(_), Value::Map(_)) | (Value::Map(_), Value::List(_)) => {
            let line = base.at.line;
            return Err(own.error(format!(
                "`{key}` is a list in one service and keys in the other (line {line}): write both in the same way"
            )));
        }
        _ => own.value.clone(),
    };
    Ok(Node { at: own.at.clone(), value })
}
