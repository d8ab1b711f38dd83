//! A specification as lines for people: what the boards run, after all variables and options.

use hedgerow_copies::kept::undo_list;
use serde_json::{Value, json};

use super::redact::HIDDEN;
use super::{Hider, Revision};

/// The settings in which people write passwords.
const PRIVATE: [&str; 7] = ["env", "command", "entrypoint", "labels", "health", "files", "logins"];

impl Revision {
    /// One line for each setting that is given: as it is, and with its secrets hidden.
    pub fn settings(&self) -> Vec<(String, String)> {
        let hider = Hider::of(self);
        let files = self.written.files.iter().map(|file| hider.file(file));
        let public: Vec<String> =
            files.chain(self.written.options.iter().map(|it| hider.line(it))).collect();
        let mut lines = Vec::new();
        flatten(&mut Vec::new(), &self.described(), &mut |path, value| {
            let name = path.join(".");
            let line = format!("{name} = {value}");
            // A value that no file shows may come from a variable.
            let is_shown = |text: &str| public.iter().any(|file| file.contains(text));
            let is_private = path.iter().any(|part| PRIVATE.contains(&&**part));
            let words = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            let is_public = match public.is_empty() {
                true => path.last().is_some_and(|last| last == "command"),
                // The name must match too: a short value such as `true` may appear anywhere in a file.
                false if path.len() > 1 && path[path.len() - 2] == "env" => {
                    let (name, value) = (&path[path.len() - 1], value.as_str().unwrap_or_default());
                    public.iter().any(|file| assigns(file, name, value))
                }
                false => words.iter().filter_map(Value::as_str).all(is_shown),
            };
            let shown = match (is_private, is_public) {
                (true, false) => format!("{name} = {HIDDEN}"),
                (true, true) => hider.line(&line),
                (false, _) => line.clone(),
            };
            lines.push((line, shown));
        });
        lines
    }

    /// The specification with names in place of lists, and without what differs from board to board.
    fn described(&self) -> Value {
        // Long variables must not appear as the bytes of an extension, where nothing would hide them.
        let mut spec = self.spec.clone();
        let env = spec.take_variables();
        let mut value = json!(spec);
        let Some(fields) = value.as_object_mut() else { return value };
        if let Some(Value::Object(later)) = fields.remove("later") {
            fields.extend(later);
        }
        fields.remove("name");
        if self.spec.later.extensions.get(hedgerow_core::service::spec::NO_HISTORY).is_some() {
            fields.remove("extensions");
            fields.insert("keep_states".to_owned(), json!({"hourly": "0", "daily": "0"}));
        }
        if self.spec.later.extensions.get(undo_list::DAYS_TAG).is_some() {
            fields.remove("extensions");
            // As text, because a number that is 0 counts as not given.
            fields.insert(
                "keep_states.update_days".to_owned(),
                json!(undo_list::days_of(&self.spec).to_string()),
            );
        }
        if self.spec.wants_follower() {
            fields.remove("extensions");
            fields.insert("replicate.copies".to_owned(), json!(3));
        }
        if let Some(disk) = self.spec.disk() {
            fields.remove("extensions");
            fields.insert("disk".to_owned(), json!(disk));
        }
        fields.retain(|name, it| name != "health" || it["check"] != "None");
        fields.insert("env".to_owned(), json!(env));
        let Some(mut all) = self.spec.containers() else { return value };
        all.seeds.values_mut().for_each(|seed| seed.packer = None);
        let containers = std::mem::take(&mut all.containers);
        for generated in ["command", "state", "containers"] {
            fields.remove(generated);
        }
        fields.extend(json!(all).as_object().cloned().unwrap_or_default());
        for mut container in containers {
            let options = json!(container.options());
            container.change_options(|options| *options = Default::default());
            let mut one = json!(container).as_object().cloned().unwrap_or_default();
            one.remove("name");
            one.extend(options.as_object().cloned().unwrap_or_default());
            fields.insert(format!("containers.{}", container.name), one.into());
        }
        value
    }
}

/// Whether a text has this value right after this name.
fn assigns(text: &str, name: &str, value: &str) -> bool {
    let after = text.split(name).skip(1);
    after
        .map(|it| it.trim_start_matches([' ', '"', '\'', ':', '=']))
        .any(|it| it.starts_with(value))
}

/// Calls `each` for every value that is not empty. A list of plain values is one value.
fn flatten(path: &mut Vec<String>, value: &Value, each: &mut impl FnMut(&[String], &Value)) {
    let mut below = |name: String, value: &Value| {
        path.push(name);
        flatten(path, value, each);
        path.pop();
    };
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, it)| below(name.clone(), it)),
        Value::Array(items) if items.iter().all(Value::is_object) => {
            items.iter().enumerate().for_each(|(index, it)| below(index.to_string(), it));
        }
        _ if [Value::Null, json!(false), json!(0), json!("")].contains(value) => {}
        _ => each(path, value),
    }
}
