//! What the steps of an installation tell an application, and what it answers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_updates::{Installed, Kind, Release};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Application {
    /// The package whose file is this program.
    pub(crate) program: Option<String>,
    /// The last change of each package.
    pub(crate) offers: watch::Sender<BTreeMap<String, Arc<Offer>>>,
}

#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) name: String,
    pub(crate) version: u64,
    pub(crate) path: PathBuf,
    pub(crate) is_trial: bool,
    /// None until the application has confirmed or rejected the version.
    pub(crate) verdict: watch::Sender<Option<Result<(), String>>>,
}

impl Application {
    /// A release has the kind `program` only for `hedgerow`, which other boards of the mesh may run. So the program of an
    /// application travels as a file, and gets that kind here.
    pub(super) fn adopt(&self, Installed { release, .. }: &mut Installed) {
        if self.is_program(release) {
            (release.kind, release.executable) = (Kind::Program, true);
        }
    }

    pub(super) fn is_program(&self, release: &Release) -> bool {
        release.kind == Kind::File
            && !release.is_removal()
            && self.program.as_ref() == Some(&release.name)
    }

    pub(super) fn offer(&self, name: &str, version: u64, path: PathBuf, is_trial: bool) {
        let offer = Offer {
            name: name.to_owned(),
            version,
            path,
            is_trial,
            verdict: watch::Sender::default(),
        };
        self.offers.send_modify(|all| drop(all.insert(name.to_owned(), offer.into())));
    }

    pub(super) fn verdict(&self, name: &str) -> Option<Result<(), String>> {
        self.offers.borrow().get(name)?.verdict.borrow().clone()
    }
}
