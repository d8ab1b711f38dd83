//! Projects of several files, with builds, networks and ports. The expected values are those of `docker compose config`.

mod builds;
mod merging;
mod networks;
mod variables;

use std::path::PathBuf;

use hedgerow_compose::{Compose, Files, Known, Options};
use hedgerow_core::service::containers::Container;
use hedgerow_testkit::{TempDir, temp_dir, write_file};

/// A folder with files.
struct Folder {
    path: PathBuf,
    _temp: TempDir,
}

impl Folder {
    fn new(name: &str, files: &[(&str, &str)]) -> Self {
        let temp = temp_dir();
        let folder = temp.path().join(name);
        for (name, text) in files {
            write_file(&folder.join(name), text);
        }
        Self { path: folder, _temp: temp }
    }

    /// Reads the project at this relative path, which is a file or a folder.
    fn read(&self, path: &str) -> Result<Compose, String> {
        let read = hedgerow_compose::read(&self.path.join(path), &|_| None, &Options::default());
        read.map_err(|error| self.short(&error.to_string()))
    }

    /// Reads exactly these files.
    fn listed(&self, first: &str, others: &[&str]) -> Compose {
        let files =
            Files::listed(self.path.join(first), others.iter().map(|it| self.path.join(it)));
        hedgerow_compose::read_files(&files, &|_| None, &Options::default(), &Known::default())
            .unwrap()
    }

    fn short(&self, text: &str) -> String {
        text.replace(&format!("{}/", self.path.display()), "")
    }
}

/// Reads a project of one file.
fn read(name: &str, text: &str) -> Result<Compose, String> {
    Folder::new(name, &[("compose.yaml", text)]).read("")
}

pub(crate) fn container<'a>(compose: &'a Compose, name: &str) -> &'a Container {
    compose.containers.containers.iter().find(|it| it.name == name).unwrap()
}

fn names(compose: &Compose) -> Vec<&str> {
    compose.containers.containers.iter().map(|it| &*it.name).collect()
}

fn env(container: &Container) -> Vec<String> {
    container.env.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn volumes(container: &Container) -> Vec<&str> {
    container.mounts.iter().filter_map(|it| it.source.volume()).collect()
}

#[test]
fn a_value_without_its_quotes_and_a_name_without_letters_are_explained() {
    for (top, expected) in [
        ("x-hedgerow:\n  schedule: */5 * * * *", "needs quotes"),
        ("x-hedgerow:\n  schedule: @daily", "needs quotes"),
        ("name: 商店", "cannot be a name"),
    ] {
        let error = read("typed", &format!("{top}\nservices: {{a: {{image: x}}}}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
