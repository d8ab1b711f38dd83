//! The random key of a repository, the keys derived from it, and the files that store it encrypted with a passphrase.

use std::fmt;
use std::io;
use std::path::Path;

use argon2::{Algorithm, Argon2, Params, Version};
use data_encoding::HEXLOWER;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::error::if_intact;
use crate::{Error, Result, Target};

/// The folder with the key files.
pub(crate) const KEYS: &str = "keys";

/// The version of the format.
const FORMAT: u32 = 1;
/// The suffixes of the two identical copies of a key file.
const COPIES: [&str; 2] = [".1", ".2"];
const FILE_BYTES_MAX: usize = 4096;
/// Each key file costs one run of Argon2.
const KEY_FILES_MAX: usize = 16;
/// The highest Argon2 costs that a key file may specify.
const MEMORY_KIB_MAX: u32 = 1 << 20;
const PASSES_MAX: u32 = 16;
/// The number of hexadecimal digits in the name of a file or pack set.
const NAME_DIGITS: usize = 32;

/// The name of a blob.
pub(crate) type BlobId = [u8; 16];

/// The random key of a repository.
pub(crate) struct MasterKey {
    secret: Zeroizing<[u8; 32]>,
    for_blobs: Zeroizing<[u8; 32]>,
}

/// Encrypts the pieces of one file. A file is written once, so the offset of a piece is a unique nonce.
pub(crate) struct FileKey(LessSafeKey);

/// The content of the folder `keys`.
#[derive(Default)]
pub(crate) struct KeyFiles {
    /// The intact files: the name without its suffix, and the content.
    intact: Vec<(String, Vec<u8>)>,
    pub(crate) damaged: Vec<String>,
    pub(crate) missing: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Wrapped {
    format: u32,
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: String,
    key: String,
}

impl MasterKey {
    pub(crate) fn random() -> Self {
        Self::new(Zeroizing::new(random()))
    }

    fn new(secret: Zeroizing<[u8; 32]>) -> Self {
        let for_blobs = Zeroizing::new(blake3::derive_key("hedgerow backup 1 blob", &*secret));
        Self { secret, for_blobs }
    }

    /// The name of the blob whose content has this BLAKE3 hash.
    pub(crate) fn blob_id(&self, hash: &[u8; 32]) -> BlobId {
        let keyed = blake3::keyed_hash(&self.for_blobs, hash);
        *keyed.as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    /// The name of the folder of a pack set.
    pub(crate) fn pack_set_folder(&self, pack_set: &str) -> String {
        HEXLOWER.encode(&self.derive("hedgerow backup 1 shelf", pack_set)[..NAME_DIGITS / 2])
    }

    /// The key of the file with this path in the repository. The key depends on the path, so files cannot be swapped.
    pub(crate) fn of_file(&self, path: &str) -> FileKey {
        FileKey::new(&self.derive("hedgerow backup 1 file", path))
    }

    fn derive(&self, purpose: &str, name: &str) -> Zeroizing<[u8; 32]> {
        let key = Zeroizing::new(blake3::derive_key(purpose, &*self.secret));
        Zeroizing::new(blake3::keyed_hash(&key, name.as_bytes()).into())
    }

    /// Writes the two files that hold this key under a passphrase.
    pub(crate) fn store(&self, target: &Target, folder: &str, passphrase: &str) -> Result<()> {
        if passphrase.is_empty() {
            return Err(Error::EmptyPassphrase);
        }
        let (salt, key) = (random_name(), String::new());
        let mut wrapped =
            Wrapped { format: FORMAT, memory_kib: 64 << 10, passes: 3, lanes: 4, salt, key };
        let mut secret = Zeroizing::new(self.secret.to_vec());
        wrapped.cipher(target.path(), passphrase)?.seal(0, &[], &mut secret);
        wrapped.key = HEXLOWER.encode(&secret);
        let bytes = serde_json::to_vec(&wrapped).expect("all fields are texts and numbers");
        let names = COPIES.map(|suffix| checksum(&bytes) + suffix);
        names.iter().try_for_each(|name| write(target, folder, name, &bytes))
    }
}

impl FileKey {
    fn new(key: &[u8; 32]) -> Self {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes");
        Self(LessSafeKey::new(key))
    }

    /// Encrypts in place, and appends the tag.
    pub(crate) fn seal(&self, offset: u32, label: &[u8], bytes: &mut Vec<u8>) {
        let sealed = self.0.seal_in_place_append_tag(nonce(offset), Aad::from(label), bytes);
        sealed.expect("a piece is far below 256 GiB");
    }

    pub(crate) fn open<'a>(
        &self,
        offset: u32,
        label: &[u8],
        bytes: &'a mut [u8],
    ) -> Option<&'a [u8]> {
        self.0.open_in_place(nonce(offset), Aad::from(label), bytes).ok().map(|it| &*it)
    }
}

impl KeyFiles {
    /// The name of a key file is its checksum. This distinguishes damage from a wrong passphrase.
    pub(crate) fn read(target: &Target) -> Result<Self> {
        let (mut found, names) = (Self::default(), target.names(KEYS)?);
        for name in &names {
            let stem = COPIES.iter().find_map(|suffix| name.strip_suffix(suffix));
            let Some(stem) = stem.filter(|it| is_name(it)) else { continue };
            let bytes = if_intact(target.read(&format!("{KEYS}/{name}"), 0, FILE_BYTES_MAX))?;
            match bytes.filter(|bytes| checksum(bytes) == stem) {
                Some(_) if found.intact.iter().any(|(known, _)| known == stem) => {}
                Some(bytes) => found.intact.push((stem.to_owned(), bytes)),
                None => found.damaged.push(name.clone()),
            }
            let copies = COPIES.iter().map(|suffix| format!("{stem}{suffix}"));
            found.missing.extend(copies.filter(|copy| !names.contains(copy)));
        }
        Ok(found)
    }

    pub(crate) fn unlock(&self, keys: &Path, passphrase: &str) -> Result<MasterKey> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let mut failure = Error::NoKey(keys.to_owned());
        for (_, bytes) in self.intact.iter().take(KEY_FILES_MAX) {
            if let Ok(Head { format }) = serde_json::from_slice(bytes)
                && format > FORMAT
            {
                return Err(Error::Newer(format));
            }
            let wrapped = serde_json::from_slice::<Wrapped>(bytes).ok();
            let is_within_limits =
                |it: &Wrapped| it.memory_kib <= MEMORY_KIB_MAX && it.passes <= PASSES_MAX;
            let Some(wrapped) = wrapped.filter(is_within_limits) else { continue };
            let Ok(sealed) = HEXLOWER.decode(wrapped.key.as_bytes()) else { continue };
            let mut sealed = Zeroizing::new(sealed);
            let secret = wrapped.cipher(keys, passphrase)?.open(0, &[], &mut sealed);
            if let Some(secret) = secret.and_then(|it| it.try_into().ok()) {
                return Ok(MasterKey::new(Zeroizing::new(secret)));
            }
            failure = Error::WrongPassphrase(keys.parent().unwrap_or(keys).to_owned());
        }
        Err(failure)
    }

    pub(crate) fn has_key(&self) -> bool {
        !self.intact.is_empty()
    }

    pub(crate) fn needs_repair(&self) -> bool {
        !self.damaged.is_empty() || !self.missing.is_empty()
    }

    /// Writes each damaged or missing file again from its second copy.
    pub(crate) fn repair(&self, target: &Target) -> Result<()> {
        for name in self.damaged.iter().chain(&self.missing) {
            if let Some((_, bytes)) = self.intact.iter().find(|(stem, _)| name.starts_with(stem)) {
                target.remove(&format!("{KEYS}/{name}"))?;
                write(target, KEYS, name, bytes)?;
            }
        }
        Ok(())
    }
}

impl Wrapped {
    fn cipher(&self, keys: &Path, passphrase: &str) -> Result<FileKey> {
        let mut key = Zeroizing::new([0; 32]);
        Params::new(self.memory_kib, self.passes, self.lanes, None)
            .map(|params| Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
            .and_then(|it| {
                it.hash_password_into(passphrase.as_bytes(), self.salt.as_bytes(), &mut *key)
            })
            .map_err(|error| Error::io("unlock", keys)(io::Error::other(error.to_string())))?;
        Ok(FileKey::new(&key))
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MasterKey")
    }
}

impl fmt::Debug for FileKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileKey")
    }
}

/// A name that no file has had before.
pub(crate) fn random_name() -> String {
    HEXLOWER.encode(&random()[..NAME_DIGITS / 2])
}

/// Whether a name has the form that this crate gives its files. Other files are ignored.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() == NAME_DIGITS && name.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
}

fn random() -> [u8; 32] {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    random.expect("the operating system gives random bytes").expose()
}

fn write(target: &Target, folder: &str, name: &str, bytes: &[u8]) -> Result<()> {
    target.write(
        &format!("{folder}/.{}", random_name()),
        &format!("{folder}/{name}"),
        bytes.to_vec(),
    )
}

fn checksum(bytes: &[u8]) -> String {
    HEXLOWER.encode(&blake3::hash(bytes).as_bytes()[..NAME_DIGITS / 2])
}

fn nonce(offset: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..4].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
