//! A project after its files are merged and its variables are replaced, as `compose config` shows it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use hedgerow_core::words::plain::clean;

use crate::budget::Budget;
use crate::error::ComposeError;
use crate::files::Files;
use crate::volume_names::{docker_names, is_external};
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};
use crate::{project, service_name, services};

/// The merged files of a project. The keys of its services are not checked.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Resolved {
    /// The name of the project's service in the mesh.
    pub name: String,
    /// The entries below `services`, whatever their profiles are.
    pub services: Vec<ResolvedService>,
    /// The keys below `volumes`.
    pub volumes: Vec<String>,
    /// Those of `volumes` whose data does not belong to the project: they have `external` or `driver_opts`.
    pub external_volumes: Vec<String>,
    /// The name in Docker of each volume, by its key.
    #[doc(hidden)]
    pub docker_names: BTreeMap<String, String>,
    /// The absolute path of each file that an `include` names.
    #[doc(hidden)]
    pub included: Vec<PathBuf>,
    /// One compose file with the enabled services. Paths stay as they are written.
    pub yaml: String,
}

/// An entry below `services`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ResolvedService {
    /// Its key.
    pub name: String,
    /// Its `image`.
    pub image: Option<String>,
    /// Whether it has `build`.
    pub has_build: bool,
    /// Its `pull_policy`.
    pub pull_policy: Option<String>,
    /// Its `profiles`.
    pub profiles: Vec<String>,
    /// False: its profiles or 0 replicas leave it out.
    pub is_enabled: bool,
}

impl Files {
    /// Merges the files, and replaces their variables.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn resolve(
        &self,
        environment: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Resolved, ComposeError> {
        let (budget, mut warnings) = (Budget::on(&self.disk), Warnings::default());
        let project = project::load(self, environment, &budget, &mut warnings)?;
        let (mut file, name) = (project.file, service_name(&project.name));
        let enabled =
            file.get("services").map(|it| services(it, &project.variables, &mut warnings));
        let enabled = enabled.and_then(Result::ok).unwrap_or_default();
        let entries = |key| file.get(key).and_then(|it| it.map().ok()).unwrap_or_default();
        let services = entries("services").iter().map(|(key, node)| {
            let text = |key| Some(node.get(key)?.text().ok()?.trim().to_owned());
            ResolvedService {
                name: key.name.clone(),
                image: text("image").filter(|it| !it.is_empty()),
                has_build: node.get("build").is_some(),
                pull_policy: text("pull_policy"),
                profiles: node.get("profiles").and_then(|it| it.texts().ok()).unwrap_or_default(),
                is_enabled: enabled.iter().any(|(other, _)| other.name == key.name),
            }
        });
        let services = services.collect();
        let volumes = entries("volumes").iter().map(|(key, _)| key.name.clone()).collect();
        let external = entries("volumes")
            .iter()
            .filter(|(_, node)| is_external(node) || node.get("driver_opts").is_some());
        let external_volumes = external.map(|(key, _)| key.name.clone()).collect();
        let docker_names = docker_names(&file, &project.variables);

        file.remove("name");
        if let Some(all) = file.get_mut("services") {
            all.value = Value::Map(enabled);
        }
        // A shortened name may end with `-`, and would name another service when it is read again.
        let written = if service_name(&name) == name { &name } else { &project.name };
        let mut yaml = format!("name: {}", scalar(&written.replace('$', "$$")));
        write_value(&mut yaml, &file, 0);
        Ok(Resolved {
            name,
            services,
            volumes,
            external_volumes,
            docker_names,
            included: project.included,
            yaml: yaml + "\n",
        })
    }
}

/// Appends what follows a `key:` or a `-`.
fn write_value(yaml: &mut String, node: &Node, indent: usize) {
    match &node.value {
        Value::Empty => {}
        // Otherwise a reader would replace variables a second time.
        Value::Text(text) => yaml.extend([" ", &scalar(&text.replace('$', "$$"))]),
        Value::List(list) if list.is_empty() => yaml.push_str(" []"),
        Value::Map(map) if map.is_empty() && indent > 0 => yaml.push_str(" {}"),
        Value::List(list) => {
            for item in list {
                // Writing to a String cannot fail.
                let _ = write!(yaml, "\n{:indent$}-", "");
                write_value(yaml, item, indent + 2);
            }
        }
        Value::Map(map) => {
            for (key, value) in map {
                let _ = write!(yaml, "\n{:indent$}{}:", "", scalar(&key.name));
                write_value(yaml, value, indent + 2);
            }
        }
    }
}

/// A text, in quotes unless each reader of YAML keeps it as it is.
fn scalar(text: &str) -> String {
    let is_word = text.starts_with(|it: char| it.is_ascii_alphabetic() || it == '/')
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "/._-:=@".contains(it))
        && !text.ends_with(':')
        && (matches!(text, "true" | "false")
            || !["null", "true", "false", "yes", "no", "on", "off", "y", "n"]
                .contains(&&*text.to_lowercase()));
    if is_word || text.parse::<u32>().is_ok_and(|it| it.to_string() == text) {
        return text.to_owned();
    }
    let escaped = text.chars().map(|it| match it {
        '"' | '\\' => format!("\\{it}"),
        '\n' => "\\n".to_owned(),
        // The output for a terminal would drop an invisible character, such as the joiner in an emoji.
        _ if clean(&it.to_string()).is_empty() || matches!(it, '\u{fffe}' | '\u{ffff}') => {
            format!("\\u{:04x}", u32::from(it))
        }
        _ => it.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joined_emoji_survives_the_terminal() {
        assert_eq!(clean(&scalar("👩\u{200d}🌾")), r#""👩\u200d🌾""#);
    }
}
