//! The parameters and JSON fields in `/openapi.json`, including those that are rarely present.
//!
//! A field is listed by its path in the JSON value, so the Rust types may change their names.

use serde_json::Value;

use super::list::List;

pub(super) fn fields(description: &Value) -> List {
    let list = List::open("api-fields.txt");
    let mut walk = Walk { description, list, open_references: Vec::new() };
    for (method, path, operation) in operations(description) {
        let route = format!("{method} {path}");
        for parameter in elements(&operation["parameters"]).filter(|it| it["in"] != "path") {
            let subject = format!("{route} {}", parameter["in"].as_str().unwrap());
            walk.list.add(&subject, parameter["name"].as_str().unwrap());
        }
        walk.body(&format!("{route} request"), &operation["requestBody"]);
        for (status, response) in members(&operation["responses"]) {
            match status.starts_with('2') {
                true => walk.body(&format!("{route} {status}"), response),
                false => walk.body("error", response),
            }
        }
    }
    walk.list
}

/// Method, path and description of each operation.
pub(super) fn operations(description: &Value) -> impl Iterator<Item = (String, &String, &Value)> {
    members(&description["paths"]).flat_map(|(path, item)| {
        members(item).map(move |(method, operation)| (method.to_uppercase(), path, operation))
    })
}

struct Walk<'a> {
    description: &'a Value,
    list: List,
    /// The references that are being expanded. This list stops the walk through a recursive type.
    open_references: Vec<&'a str>,
}

impl<'a> Walk<'a> {
    fn body(&mut self, subject: &str, body: &'a Value) {
        for (media_type, content) in members(&body["content"]) {
            self.list.add(subject, media_type);
            self.schema(&format!("{subject} $"), &content["schema"]);
        }
    }

    /// Adds the fields and constants at and below `path`. Returns the JSON types that the value may have.
    fn schema(&mut self, path: &str, schema: &'a Value) -> Vec<&'a str> {
        let declared = elements(&schema["type"]).chain([&schema["type"]]);
        let mut types: Vec<&str> = declared.filter_map(Value::as_str).collect();
        if let Some(target) =
            schema["$ref"].as_str().filter(|it| !self.open_references.contains(it))
        {
            self.open_references.push(target);
            types.extend(self.schema(path, self.description.pointer(&target[1..]).unwrap()));
            self.open_references.pop();
        }
        for part in ["allOf", "anyOf", "oneOf"].iter().flat_map(|key| elements(&schema[key])) {
            types.extend(self.schema(path, part));
        }
        for constant in elements(&schema["enum"]).chain(schema.get("const")) {
            self.list.add(path, &constant.to_string());
        }
        for (name, field) in members(&schema["properties"]) {
            let types = self.schema(&format!("{path}.{name}"), field).join("|");
            self.list.add(path, format!("{name}={types}").trim_end_matches('='));
        }
        for item in elements(&schema["prefixItems"]).chain(schema.get("items")) {
            self.schema(&format!("{path}[]"), item);
        }
        let by_pattern = members(&schema["patternProperties"]).map(|(_, value)| value);
        for value in by_pattern.chain(schema.get("additionalProperties")) {
            self.schema(&format!("{path}.*"), value);
        }
        types.sort_unstable();
        types.dedup();
        types
    }
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
