//! What every layer needs: the context of a command, the client of the control API, settings, exit codes and output.

pub(crate) mod child;
pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod exit;
pub(crate) mod folder;
pub(crate) mod hook;
pub(crate) mod instances;
pub(crate) mod meshes;
pub(crate) mod names;
pub(crate) mod output;
pub(crate) mod passphrase;
pub(crate) mod runtime;
pub(crate) mod settings;
pub(crate) mod text;
