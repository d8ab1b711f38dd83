//! The revisions that this board keeps: what operators have ordered for a service, with its files and its secrets.
//!
//! An operator signs each revision, so a board can store it and pass it on, but cannot change it. A board reads only the
//! [`Head`]. Each revision is one file, `SERVICE/NUMBER-DIGEST-ID`, that never changes. It is encrypted with a key derived
//! from the board's key, so a search of the disk finds no password. All functions block.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chacha20poly1305::aead::Aead as _;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit as _, Nonce};
use data_encoding::BASE64;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Digest16, Domain, PublicKey, Signature};
use hedgerow_core::trust::ticket::{Credential, Revoked};
use hedgerow_sys::files::{RESERVED, sync_folder, write_durably};
use hedgerow_sys::random_seed;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::home::{Home, KeyFile};

/// The revisions that a board keeps of one service.
pub(crate) const REVISIONS_MAX: usize = 20;
/// The largest revision with its signature, bytes.
pub(crate) const REVISION_BYTES_MAX: usize = 2 << 20;
/// The folder for services that run everywhere. No service has this name.
const EVERYWHERE: &str = "@everywhere";

/// A revision as JSON, and its signature.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sealed {
    /// A [`Seal`], see [`to_text`].
    seal: String,
    pub(crate) body: String,
}

#[derive(Serialize, Deserialize)]
struct Seal {
    signer: PublicKey,
    credential: Credential,
    signature: Signature,
}

/// The fields of a revision that a board reads.
#[derive(Debug, Deserialize)]
pub(crate) struct Head {
    service: String,
    pub(crate) number: u32,
    pub(crate) digest: Digest16,
    is_everywhere: bool,
    pub(crate) previous: Option<u32>,
    #[serde(default)]
    pub(crate) cause: String,
    #[serde(default)]
    pub(crate) at: u64,
}

/// The request of `Verb::GetRevisions`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Wanted {
    /// The names of the revisions that the requester has.
    pub(crate) have: Vec<String>,
    /// The digests of archives about which the requester wants to know whether the board has them.
    pub(crate) parts: Vec<String>,
}

/// The answer to [`Wanted`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Held {
    /// The id of the mesh is the hash of this key.
    pub(crate) root: PublicKey,
    pub(crate) revisions: Vec<Sealed>,
    /// All revocations. They also count for the revisions of other boards.
    pub(crate) revoked: Vec<Revoked>,
    /// The current order and the key for its secrets, see [`to_text`].
    pub(crate) order: Option<String>,
    /// The specification of a service that runs everywhere. No signature comes with it.
    pub(crate) everywhere: Option<serde_json::Value>,
    /// The wanted archives that the board has.
    pub(crate) parts: Vec<String>,
}

/// The revisions in a data folder.
#[derive(Clone, Debug)]
pub(crate) struct RevisionStore {
    home: Home,
    folder: PathBuf,
}

impl Sealed {
    #[cfg(any(feature = "orders", test))]
    pub(crate) fn new(
        body: String,
        key: &hedgerow_core::base::id::Keypair,
        credential: Credential,
    ) -> Self {
        let signature = key.sign(Domain::Revision, body.as_bytes());
        Self { seal: to_text(&Seal { signer: key.public(), credential, signature }), body }
    }

    /// The head, if an operator of this mesh has signed the revision for this service (rule `revisions-are-signed`).
    pub(crate) fn open(&self, root: &PublicKey, service: &str) -> Option<Head> {
        let Seal { signer, credential, signature } = from_text(&self.seal)?;
        credential.verify_operator(root, &signer).ok()?;
        signer.verify(Domain::Revision, self.body.as_bytes(), &signature).then_some(())?;
        serde_json::from_str(&self.body).ok().filter(|head: &Head| head.service == service)
    }

    /// The ids whose revocation would invalidate the signer.
    #[cfg(feature = "orders")]
    pub(crate) fn ended_by(&self) -> Option<Vec<Revoked>> {
        let Seal { signer, credential, .. } = from_text(&self.seal)?;
        Some(credential.ended_by().chain([Revoked::Node(signer)]).collect())
    }
}

impl RevisionStore {
    pub(crate) fn of(home: &Path) -> Self {
        Self { home: Home::at(home), folder: home.join(format!("{RESERVED}-revisions")) }
    }

    /// The names of the revisions of a service that the placement table names, oldest first.
    pub(crate) fn names(&self, service: &str) -> Vec<String> {
        names_in(&self.folder.join(service))
    }

    /// Whether one of these names belongs to the specification with this digest.
    pub(crate) fn has(names: &[String], digest: Digest16) -> bool {
        names.iter().any(|name| name.split('-').nth(1) == Some(&digest.to_string()))
    }

    /// The number of the last revision of a service with this digest.
    pub(crate) fn number_of(&self, service: &str, digest: Digest16) -> Option<u32> {
        let names = self.names(service);
        let last = names.iter().rfind(|name| Self::has(std::slice::from_ref(name), digest))?;
        last.split('-').next()?.parse().ok()
    }

    /// Whether the newest revision of a service is a rollback, and has this digest.
    pub(crate) fn is_rollback(&self, service: &str, digest: Digest16) -> bool {
        let all = self.read(service, &[]);
        let heads = all.iter().filter_map(|it| serde_json::from_str::<Head>(&it.body).ok());
        let newest = heads.max_by_key(|it| it.number);
        newest.is_some_and(|it| it.digest == digest && it.cause.starts_with("rollback to "))
    }

    /// The revisions of a service, apart from those with the names in `have`. A damaged file is skipped.
    pub(crate) fn read(&self, service: &str, have: &[String]) -> Vec<Sealed> {
        let folders = [self.folder.join(service), self.folder.join(EVERYWHERE).join(service)];
        let files = folders.iter().flat_map(|folder| {
            let names = names_in(folder).into_iter().filter(|name| !have.contains(name));
            names.map(|name| folder.join(name))
        });
        files.filter_map(|file| serde_json::from_slice(&self.decrypt(&file)?).ok()).collect()
    }

    /// Stores a revision whose signature is checked, and removes the oldest ones. The newest revision of the `current`
    /// specification stays.
    pub(crate) fn keep(
        &self,
        sealed: &Sealed,
        head: &Head,
        current: Option<Digest16>,
    ) -> io::Result<()> {
        let json = serde_json::to_vec(sealed)?;
        if json.len() > REVISION_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let top =
            if head.is_everywhere { self.folder.join(EVERYWHERE) } else { self.folder.clone() };
        let folder = top.join(&head.service);
        if !folder.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            [&folder, &top, &self.folder].into_iter().try_for_each(|new| sync_folder(new))?;
        }
        let id = Digest16::of(sealed.body.as_bytes());
        let file = folder.join(format!("{:010}-{}-{id}", head.number, head.digest));
        if self.decrypt(&file).is_some_and(|stored| stored == json) {
            return Ok(());
        }
        let salt = *random_seed();
        let encrypted = self.cipher(&salt)?.encrypt(&Nonce::default(), &*json);
        write_durably(
            &file,
            &[&salt[..], &encrypted.map_err(|_| io::ErrorKind::FileTooLarge)?].concat(),
        )?;
        let mut names = names_in(&folder);
        let surplus = names.len().saturating_sub(REVISIONS_MAX);
        let is_current =
            |name: &String| current.is_some_and(|it| Self::has(std::slice::from_ref(name), it));
        if let Some(newest) = names.iter().rposition(is_current) {
            names.remove(newest);
        }
        names[..surplus].iter().try_for_each(|name| fs::remove_file(folder.join(name)))
    }

    /// Removes the revisions of each service for which `is_gone` is true. It gets the time since the last revision came.
    pub(crate) fn forget(&self, is_gone: impl Fn(&str, Duration) -> bool) {
        for entry in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let changed = entry.metadata().and_then(|it| it.modified()).ok();
            let age = changed.and_then(|at| at.elapsed().ok()).unwrap_or(Duration::MAX);
            if name != EVERYWHERE
                && is_gone(&name, age)
                && let Err(error) = fs::remove_dir_all(entry.path())
            {
                tracing::warn!(service = name, %error, "cannot remove the revisions of a removed service");
            }
        }
    }

    fn decrypt(&self, file: &Path) -> Option<Vec<u8>> {
        let bytes = fs::read(file).ok()?;
        let (salt, encrypted) = bytes.split_first_chunk()?;
        self.cipher(salt).ok()?.decrypt(&Nonce::default(), encrypted).ok()
    }

    /// Each file has a key of its own, so the nonce is fixed.
    fn cipher(&self, salt: &[u8; 32]) -> io::Result<ChaCha20Poly1305> {
        let identity = self.home.key(KeyFile::Identity).map_err(io::Error::other)?;
        let key = blake3::derive_key("hedgerow/revisions-key/1", &*identity.seed());
        Ok(ChaCha20Poly1305::new(blake3::keyed_hash(&key, salt).as_bytes().into()))
    }
}

/// A value in the node's codec, as text for JSON.
pub(crate) fn to_text(value: &impl Serialize) -> String {
    BASE64.encode(&codec::encode(value).unwrap_or_default())
}

/// The reverse of [`to_text`].
pub(crate) fn from_text<T: DeserializeOwned>(text: &str) -> Option<T> {
    codec::decode(&BASE64.decode(text.as_bytes()).ok()?).ok()
}

/// A file that is being written has a dot in its name.
fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| !name.contains('.')).collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::{List, Text};
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::trust::ticket::{Role, Ticket, TicketRequest};

    use super::*;

    fn key(seed: u8) -> Keypair {
        Keypair::from_seed(&[seed; 32])
    }

    fn sealed(role: Role, number: u8) -> Sealed {
        let (mesh_name, bootstrap) = (Text::capped("m"), List::new());
        let request = TicketRequest { mesh_name, role, issued: 0, expires: 0, bootstrap };
        let ticket = Ticket::issue(&key(1), request, [3; 32].into()).unwrap();
        let digest = Digest16([number; 16]);
        let body = serde_json::json!({"service": "kv", "number": number, "digest": digest, "is_everywhere": false,
            "cause": if number == 2 { "rollback to 1" } else { "run" }});
        Sealed::new(body.to_string(), &key(2), ticket.bind_operator(&key(2).public()))
    }

    #[test]
    fn only_an_operator_of_this_mesh_writes_a_revision_and_only_for_one_service() {
        let (root, good) = (key(1).public(), sealed(Role::Operator, 1));
        assert!(good.open(&root, "kv").is_some());
        assert!(good.open(&root, "web").is_none());
        assert!(good.open(&key(9).public(), "kv").is_none());
        assert!(sealed(Role::Member, 1).open(&root, "kv").is_none());
        let changed = Sealed { body: sealed(Role::Operator, 2).body, ..good };
        assert!(changed.open(&root, "kv").is_none());
    }

    #[test]
    fn failed_trials_do_not_push_the_present_revision_out() {
        let home = hedgerow_testkit::temp_dir();
        Home::open(home.path()).unwrap().make_key(KeyFile::Identity).unwrap();
        let (store, current) = (RevisionStore::of(home.path()), Digest16([1; 16]));
        for number in 1..=25 {
            let sealed = sealed(Role::Operator, number);
            let head = sealed.open(&key(1).public(), "kv").unwrap();
            store.keep(&sealed, &head, Some(current)).unwrap();
            for digest in [head.digest, Digest16([2; 16])] {
                assert_eq!(store.is_rollback("kv", digest), number == 2);
            }
        }
        let names = store.names("kv");
        assert_eq!(names.len(), REVISIONS_MAX);
        let has = |number| RevisionStore::has(&names, Digest16([number; 16]));
        assert!(has(1) && !has(6) && has(7) && has(25));
        assert_eq!(store.read("kv", &names[1..]).len(), 1);
    }
}
