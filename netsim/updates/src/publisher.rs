//! The person who signs the releases of the package `app`.

use std::collections::BTreeMap;

use hedgerow_tuf::author::{Key, Repository};
use hedgerow_tuf::{Files, Target};
use hedgerow_updates::{Index, Release, Rollout};

use crate::Rng;

/// A repository with its key and its contents.
#[derive(Clone, Debug)]
pub struct Publisher {
    /// The repository.
    pub repository: Repository,
    /// The releases and their contents, by version.
    pub releases: BTreeMap<u64, (Release, Vec<u8>)>,
    key: [Key; 1],
}

impl Publisher {
    /// A publisher whose key is made from the seed `key`. Another seed than that of the mesh makes an untrusted one.
    pub fn new(key: u8) -> Self {
        let key = Key::from_seed([key; 32]);
        Self {
            repository: Repository::single(&key, &["all"]),
            releases: BTreeMap::new(),
            key: [key],
        }
    }

    /// Adds a version.
    pub fn add(&mut self, version: u64, content: Vec<u8>, rollout: Rollout) {
        let release = Release {
            channel: "all".into(),
            name: "app".into(),
            path: "app".into(),
            version,
            content: Index::of(&content[..]).expect("the content is small enough").id(),
            bytes: content.len() as u64,
            deadline_ms: 1_000,
            rollout,
            ..Release::default()
        };
        self.releases.insert(version, (release, content));
        self.change(version, |_| {});
    }

    /// Changes the signed fields of a version.
    pub fn change(&mut self, version: u64, change: impl FnOnce(&mut Release)) {
        let (release, content) = self.releases.get_mut(&version).expect("the version was added");
        change(release);
        let target = Target::of(&content[..], release.custom()).expect("memory is readable");
        self.repository.add(&release.target(), target).expect("the path is valid");
    }

    /// Signs all changes.
    pub fn sign(&mut self, unix: u64) -> Files {
        self.repository.sign(&self.key, unix).expect("the key has all roles");
        self.repository.files()
    }
}

/// Random bytes, so that no chunk repeats.
pub fn content(seed: u64, bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    Rng::new("content", seed).0.fill(&mut content);
    content
}
