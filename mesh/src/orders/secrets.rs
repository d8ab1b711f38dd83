//! The key `secrets` of a service file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hedgerow_compose::not_pasted;
use hedgerow_core::service::containers::ContainersError;
use hedgerow_core::service::spec::{EnvTooLarge, ServiceSpec};
use hedgerow_core::trust::record::Name;
use serde::Deserialize;

use super::specs::set_containers;
use super::syntax::read_text;
use super::{Error, FileKind, Pasted, Result, Written};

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

/// Why a secret cannot be added to a service. No message shows a value.
#[derive(Debug, thiserror::Error)]
enum SecretError {
    #[error(transparent)]
    File(Error),
    #[error("set the variable {0} in the shell that runs this command")]
    NoVariable(String),
    #[error("{}", not_pasted(.0))]
    NotPasted(String),
    #[error("it has a zero byte, which no variable can have: encode it as text")]
    ZeroByte,
    #[error(transparent)]
    TooLarge(#[from] EnvTooLarge),
    #[error(transparent)]
    Containers(#[from] ContainersError),
}

impl Secrets {
    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    /// Adds the secrets to the environment of the service, and records where they come from. `file` is the service file.
    ///
    /// # Errors
    /// A secret cannot be read, or is too long. No message shows a value.
    pub(super) fn add_to(
        &self,
        spec: &mut ServiceSpec,
        file: &Path,
        pasted: Option<&Pasted>,
        written: &mut Written,
    ) -> Result<()> {
        let folder = file.parent().unwrap_or(Path::new(""));
        for (name, secret) in &self.0 {
            let failed = |why| Error::Secrets(format!("the secret {name}: {why}"));
            let value = pasted
                .map_or_else(|| secret.value(folder), |it| secret.stored_value(it))
                .map_err(failed)?;
            match secret {
                Secret::Text(_) => {}
                Secret::File { file } => written.add_file(file, FileKind::Secret, value.clone()),
                Secret::Variable { env } => {
                    drop(written.variables.insert(env.clone(), value.clone()))
                }
            }
            add(spec, name, value).map_err(failed)?;
        }
        Ok(())
    }
}

impl Secret {
    /// The value in the revision that a pasted file edits.
    fn stored_value(&self, pasted: &Pasted) -> Result<String, SecretError> {
        let stored = match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File { file } => pasted.secret(file).ok_or_else(|| file.display().to_string()),
            Self::Variable { env } => {
                pasted.variable(env).ok_or_else(|| format!("the variable {env}"))
            }
        };
        stored.map_err(SecretError::NotPasted)
    }

    fn value(&self, folder: &Path) -> Result<String, SecretError> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File { file } => {
                let (_, text) = read_text(&folder.join(file)).map_err(SecretError::File)?;
                // Editors end a file with a line break.
                Ok(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            Self::Variable { env } => {
                std::env::var(env).map_err(|_| SecretError::NoVariable(env.clone()))
            }
        }
    }
}

fn add(spec: &mut ServiceSpec, name: &Name, value: String) -> Result<(), SecretError> {
    if value.contains('\0') {
        return Err(SecretError::ZeroByte);
    }
    if let Some(mut all) = spec.containers() {
        all.containers[0].env.insert(name.to_string(), value);
        set_containers(spec, &all)?;
        return Ok(());
    }
    Ok(spec.set_variable(name, &value)?)
}
