//! The folder with secret keys.
//!
//! A key file holds the public key in the clear, so a command asks for a passphrase only if it needs that key.
//! A passphrase becomes a key by Argon2id, and ChaCha20-Poly1305 encrypts the seed with that key.

use std::cell::RefCell;
use std::fs::DirBuilder;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use argon2::{Algorithm, Argon2, Params, Version};
use data_encoding::HEXLOWER;
use hedgerow_tuf::PublicKey;
use hedgerow_tuf::author::{AuthorError, Key, Signer};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use serde_json::json;
use zeroize::{Zeroize as _, Zeroizing};

use super::store::{self, PUBLIC, fault};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::passphrase::{self, Passphrase};

/// The folder, and the passphrase that was given last.
pub(super) struct Keyring {
    pub(super) folder: PathBuf,
    passphrase: RefCell<Option<Passphrase>>,
    passphrase_file: Option<PathBuf>,
}

/// A key of the [`Keyring`].
pub(super) struct KeyFile<'a> {
    pub(super) path: PathBuf,
    stored: Stored,
    keyring: &'a Keyring,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    public: PublicKey,
    /// The seed in hexadecimal, encrypted if there is a salt.
    secret: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    argon2id_salt: Option<String>,
}

impl Keyring {
    pub(super) fn new(folder: PathBuf, passphrase_file: Option<&Path>) -> Outcome<Self> {
        let first_line = |path| passphrase::read(path).map_err(fault("read", path));
        let passphrase = passphrase_file.map(first_line).transpose()?.into();
        Ok(Self { folder, passphrase, passphrase_file: passphrase_file.map(Path::to_owned) })
    }

    /// An empty file is a mistake only if a key needs a passphrase.
    fn refuse_empty_file(&self, given: Option<&Passphrase>) -> Result<(), AuthorError> {
        match (&self.passphrase_file, given) {
            (Some(file), Some(given)) if given.is_empty() => {
                Err(signer_error(passphrase::missing_in(file)))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn keys(&self) -> Outcome<Vec<KeyFile<'_>>> {
        let open = |path: PathBuf| {
            let stored =
                serde_json::from_slice(&Zeroizing::new(store::read(&path, FILE_BYTES_MAX)?));
            let stored =
                stored.map_err(|_| bad_key(&path, "a secret key; restore it or move it away"))?;
            Ok(KeyFile { path, stored, keyring: self })
        };
        store::list(&self.folder, "key")?.into_iter().map(open).collect()
    }

    /// Creates `NAME-ID.key` and `NAME-ID.pub`, and returns the public key and its file. A given passphrase
    /// always encrypts the key; `encrypt` asks for one.
    pub(super) fn generate(&self, name: &str, encrypt: bool) -> Outcome<(PublicKey, PathBuf)> {
        hedgerow_tuf::author::check_name(name)?;
        if encrypt && self.passphrase.borrow().is_none() {
            let passphrase =
                passphrase::ask_new("Passphrase for the new keys").map_err(signer_error)?;
            self.passphrase.replace(Some(passphrase));
        }
        self.refuse_empty_file(self.passphrase.borrow().as_ref())?;
        // A pipe cannot be read again.
        if let Some(file) = self.passphrase_file.as_deref().filter(|file| file.is_file()) {
            passphrase::read_new(file).map_err(fault("use", file))?;
        }
        let stored = Stored::new(self.passphrase.borrow().as_ref().map(|it| it.as_str()))?;
        if !self.folder.exists() {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
            made.map_err(fault("create", &self.folder))?;
            store::write(&self.folder.join(".gitignore"), &b"*\n"[..], PUBLIC)?;
        }
        let path = self.folder.join(format!("{name}-{}.pub", short(&stored.public.id())));
        let secret = Zeroizing::new(serde_json::to_vec(&stored).expect("all fields are text"));
        store::write(&path.with_extension("key"), &secret[..], 0o600)?;
        store::write(&path, format!("{}\n", json!(stored.public)).as_bytes(), PUBLIC)?;
        Ok((stored.public.clone(), path))
    }

    /// Binds the keys to the first repository that they are used with. Otherwise an attacker could replace the whole
    /// repository, and get a signature for targets that look published and so appear in no list of changes.
    pub(super) fn bind(&self, first_root: Option<&Vec<u8>>) -> Outcome {
        let path = self.folder.join("root.json");
        if !path.exists() {
            // The keys may be on a read-only medium.
            let root = first_root.filter(|_| self.folder.exists());
            let _ = root.map(|root| store::write(&path, &root[..], PUBLIC));
        } else if first_root != Some(&store::read(&path, hedgerow_tuf::DOCUMENT_BYTES_MAX)?) {
            let message = format!(
                "the keys in {} belong to another repository; give the right folders with --repo and --keys",
                self.folder.display()
            );
            return Err(Failure::new(Exit::Failed, "other-repository", message));
        }
        Ok(())
    }
}

impl KeyFile<'_> {
    pub(super) fn is_encrypted(&self) -> bool {
        self.stored.argon2id_salt.is_some()
    }

    fn unlock(&self) -> Result<Key, AuthorError> {
        let (path, mut last) = (self.path.display(), self.keyring.passphrase.borrow_mut());
        if !self.is_encrypted() {
            return self
                .stored
                .open("")
                .ok_or_else(|| signer_error(format!("{path} is damaged; restore it")));
        }
        let mut key = last.as_ref().and_then(|passphrase| self.stored.decrypt(passphrase));
        if key.is_none() && !io::stdin().is_terminal() {
            self.keyring.refuse_empty_file(last.as_ref())?;
        }
        if key.is_none() && (last.is_none() || io::stdin().is_terminal()) {
            let asked = passphrase::ask(&format!("Passphrase for {:?}", self.path));
            key = self.stored.decrypt(last.insert(asked.map_err(signer_error)?));
        }
        key.ok_or_else(|| {
            let remark = last.as_ref().map_or("", |it| passphrase::remark(it));
            signer_error(format!(
                "the passphrase for {path} is wrong, or the file is damaged{remark}"
            ))
        })
    }
}

impl Signer for KeyFile<'_> {
    fn public(&self) -> PublicKey {
        self.stored.public.clone()
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorError> {
        self.unlock()?.sign(message)
    }
}

impl Stored {
    fn new(passphrase: Option<&str>) -> Result<Self, AuthorError> {
        let seed = Zeroizing::new(random()?);
        let (mut secret, mut argon2id_salt) = (Zeroizing::new(seed.to_vec()), None);
        if let Some(passphrase) = passphrase {
            if passphrase.is_empty() {
                return Err(signer_error("the passphrase is empty; give a longer one"));
            }
            cipher(passphrase, argon2id_salt.insert(HEXLOWER.encode(&random()?)))
                .and_then(|(key, nonce)| {
                    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut *secret).ok()
                })
                .ok_or_else(|| {
                    signer_error("cannot encrypt the key: Argon2 needs 64 MiB of memory")
                })?;
        }
        Ok(Self {
            public: Key::from_seed(*seed).public(),
            secret: HEXLOWER.encode(&secret),
            argon2id_salt,
        })
    }

    /// Release 0.3.0 takes the byte order mark of a file as a part of the passphrase.
    fn decrypt(&self, given: &str) -> Option<Key> {
        let marked = || Zeroizing::new([passphrase::BYTE_ORDER_MARK, given].concat());
        self.open(given).or_else(|| self.open(&marked()))
    }

    fn open(&self, passphrase: &str) -> Option<Key> {
        let mut secret = Zeroizing::new(HEXLOWER.decode(self.secret.as_bytes()).ok()?);
        if let Some(salt) = &self.argon2id_salt {
            let (key, nonce) = cipher(passphrase, salt)?;
            key.open_in_place(nonce, Aad::empty(), &mut secret).ok()?;
        }
        Some(Key::from_seed(*secret.first_chunk()?)).filter(|key| key.public() == self.public)
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

/// Reads a `.pub` file.
pub(super) fn read_public(path: &Path) -> Outcome<PublicKey> {
    let key = serde_json::from_slice(&store::read(path, FILE_BYTES_MAX)?).ok();
    let wanted = "a public ed25519 key; give the .pub file of `hedgerow update keygen`";
    key.filter(PublicKey::is_ed25519).ok_or_else(|| bad_key(path, wanted))
}

/// The beginning of a key id.
pub(super) fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// 64 MiB, three passes and four lanes. Each salt encrypts one message, so the nonce can be constant.
fn cipher(passphrase: &str, salt: &str) -> Option<(LessSafeKey, Nonce)> {
    let argon =
        Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(64 << 10, 3, 4, None).ok()?);
    let mut key = Zeroizing::new([0; 32]);
    argon.hash_password_into(passphrase.as_bytes(), salt.as_bytes(), &mut *key).ok()?;
    let key = UnboundKey::new(&CHACHA20_POLY1305, &*key).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}

fn random() -> Result<[u8; 32], AuthorError> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(random.map_err(|_| signer_error("the operating system gives no random bytes"))?.expose())
}

fn signer_error(why: impl Into<String>) -> AuthorError {
    AuthorError::Signer(why.into())
}

fn bad_key(path: &Path, wanted: &str) -> Failure {
    Failure::new(Exit::Failed, "signing-key", format!("{} is not {wanted}", path.display()))
}

const FILE_BYTES_MAX: usize = 4096;
