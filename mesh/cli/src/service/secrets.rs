//! The key `secrets` of a service file, and the encryption of an order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hedgerow::net::{Home, KeyFile};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::spec::{ENV_MAX, ServiceSpec, Word};
use hedgerow_core::trust::record::Name;
use serde::Deserialize;

use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::schema::Version;

/// Environment variables whose values only the boards of the service can read.
#[derive(Deserialize, Debug, Default)]
pub(super) struct Secrets(BTreeMap<Name, Secret>);

#[derive(Deserialize, Debug)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "a secret is a text, { file = \"password.txt\" } or { env = \"VARIABLE\" }")]
enum Secret {
    Text(String),
    File { file: PathBuf },
    Variable { env: String },
}

impl Secrets {
    /// The secrets of a service file that has no mistakes.
    pub(super) fn of(text: &str) -> Self {
        #[derive(Deserialize)]
        struct File {
            secrets: Secrets,
        }
        toml::from_str::<File>(text).map(|file| file.secrets).unwrap_or_default()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    /// Adds the secrets to the environment of the service, and encrypts its specification. Containers are always encrypted,
    /// because compose files have passwords in many places. `file` is the service file.
    ///
    /// # Errors
    /// A secret cannot be read, or is too long. No message shows a value.
    pub(super) async fn encrypt(
        &self,
        context: &Context,
        mut spec: ServiceSpec,
        file: Option<&Path>,
    ) -> Outcome<ServiceSpec> {
        if self.0.is_empty() && spec.later.containers.is_empty() {
            return Ok(spec);
        }
        let wrong = |why: String| Failure::new(Exit::Config, "secrets", why);
        let folder = file.and_then(Path::parent).unwrap_or(Path::new(""));
        for (name, secret) in &self.0 {
            let added = secret.value(folder).and_then(|value| add(&mut spec, name, value));
            added.map_err(|why| wrong(format!("the secret {name}: {why}")))?;
        }
        // Without a running board, that is the error to show, and not a missing key.
        context.client().get::<Version>("/v1/version").await?;
        let origin = Home::at(&context.home).key(KeyFile::Identity)?;
        spec.encrypt(&origin).map_err(|error| wrong(error.to_string()))
    }
}

impl Secret {
    fn value(&self, folder: &Path) -> Result<String, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File { file } => {
                let (_, text) =
                    super::read(&folder.join(file)).map_err(|failure| failure.message)?;
                // Editors end a file with a line break.
                Ok(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            Self::Variable { env } => std::env::var(env)
                .map_err(|_| format!("set the variable {env} in the shell that runs this command")),
        }
    }
}

fn add(spec: &mut ServiceSpec, name: &Name, value: String) -> Result<(), String> {
    if value.contains('\0') {
        return Err("it has a zero byte, which no variable can have: encode it as text".to_owned());
    }
    if let Some(mut all) = spec.containers() {
        all.containers[0].env.insert(name.to_string(), value);
        spec.later.containers = Text::capped(&all.to_json().map_err(|error| error.to_string())?);
        return Ok(());
    }
    let value = Word::try_from(&*value).map_err(|over| format!("it is too long: {over}"))?;
    let full = |_| format!("`env` and `secrets` have {ENV_MAX} variables together at most");
    spec.env.push((name.clone(), value)).map_err(full)
}
