//! The arguments of `run` that name its files.

use std::path::PathBuf;

use hedgerow::orders::{ComposeFiles, Error, Source};

#[derive(clap::Args, Debug)]
pub(crate) struct FileArgs {
    /// The service file (TOML), a compose file (.yaml) or its folder, or `-` to read a service file from standard input.
    /// The default is the compose file of the current folder.
    file: Option<PathBuf>,
    /// A compose file, without its override file. May be repeated: each file changes those before it.
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "file")]
    files: Vec<PathBuf>,
    /// Build each image that has `build` in the compose file, also if it exists.
    #[arg(long)]
    pub(super) build: bool,
}

impl FileArgs {
    /// A file or folder, or else the compose file of the current folder.
    pub(crate) fn of(file: Option<PathBuf>) -> Self {
        Self { file, files: Vec::new(), build: false }
    }

    pub(crate) fn source(self) -> Result<Source, Error> {
        let variable = |name: &str| std::env::var(name).ok();
        let mut listed = self.files.into_iter();
        Ok(match (self.file, listed.next()) {
            (Some(folder), _) if folder.is_dir() => {
                Source::Compose(ComposeFiles::at(&folder, &variable)?)
            }
            (Some(file), _) => Source::File(file),
            (None, Some(first)) if first.extension().is_some_and(|end| end == "toml") => {
                let advice = format!("-f is for compose files: write `run {}`", first.display());
                return Err(Error::Usage(advice));
            }
            (None, Some(first)) => Source::Compose(ComposeFiles::listed(first, listed)),
            (None, None) => Source::Compose(ComposeFiles::here(&variable)?.ok_or_else(|| {
                let none = "there is no compose.yaml in this folder or above it: name a file, or give `--image`";
                Error::Usage(none.to_owned())
            })?),
        })
    }
}
