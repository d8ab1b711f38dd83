//! The errors about images, with messages for users.

use std::io;
use std::path::{Path, PathBuf};

use crate::free_space::RESERVED_BYTES;

/// Why an image is not available. Each message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImageError {
    /// The name is invalid.
    #[error(
        "{name:?} is not the name of an image: {cause}. Write it like `redis:7` or `ghcr.io/owner/program:1.2`"
    )]
    Name {
        /// The input.
        name: String,
        /// What is wrong with the name.
        cause: String,
    },
    /// The image came from a file, so no registry has it.
    #[error(
        "no board that answers has the whole image {0}, which came from a file. Start the board that has the file, and run the \
         service there again"
    )]
    OnlyOnBoards(String),
    /// No other board provides the packed files.
    #[error(
        "the board with these files does not answer, or has removed them. Start the board on which `hedgerow run` read them, and run the service there again"
    )]
    FilesGone,
    /// A program writes into files that are being packed.
    #[error("{} changed while it was copied. Stop the program that uses it, for example with `docker compose down`", .0.display())]
    Changing(PathBuf),
    /// The files to pack include the store, and so the keys of the board.
    #[error("{} contains the data folder of this board, and cannot be a volume. Mount a smaller folder", .0.display())]
    HoldsTheStore(PathBuf),
    /// The files to pack could not be copied to a standby.
    #[error(
        "{} is too large for a volume: a standby gets at most {limit}. Keep it on each board, and name it with `--local`",
        .path.display()
    )]
    TooLargeForState {
        /// The file or folder.
        path: PathBuf,
        /// The limit.
        limit: String,
    },
    /// An archive lacks the folder of a volume.
    #[error(
        "{0} has no folder for `{volume}`. Its folders: {1}. Name one of them as {0}:FOLDER, or take all as {0}:.",
        .path.display(), if folders.is_empty() { "none".to_owned() } else { folders.join(", ") }
    )]
    NoVolume {
        /// The archive.
        path: PathBuf,
        /// The volume, or the folder that the user has named.
        volume: String,
        /// The folders at the top of the archive.
        folders: Vec<String>,
    },
    /// The certificate of the registry is not accepted.
    #[error(
        "this board does not trust the registry {registry}: {cause}. Check the clock of this board. For a registry of your own, \
         save the certificate of its authority as /etc/docker/certs.d/{registry}/ca.crt, or set `certs_dir` or \
         `insecure_registries` under [registries] in hedgerow.toml"
    )]
    Untrusted {
        /// The registry that was asked.
        registry: String,
        /// What is wrong with the certificate.
        cause: String,
    },
    /// The registry answers without TLS, and the settings do not allow that.
    #[error(
        "the registry {registry} has no TLS. If you trust the network, write `insecure_registries = [\"{registry}\"]` under \
         [registries] in hedgerow.toml, on this computer and on each board. A mirror needs http://"
    )]
    NoTls {
        /// The registry that was asked.
        registry: String,
    },
    /// The settings for registries, or a certificate among them, cannot be used.
    #[error("cannot use {} for registries: {cause}", file.display())]
    Settings {
        /// The file with the fault.
        file: PathBuf,
        /// What is wrong with the file.
        cause: String,
    },
    /// The digest is invalid.
    #[error("{0:?} is not a digest: write `sha256:` and 64 hexadecimal digits")]
    Digest(String),
    /// The registry answers, but it does not have the image.
    #[error("the registry {registry} has no image {name}. Check the name and the tag")]
    NoSuchImage {
        /// The registry that was asked.
        registry: String,
        /// The image.
        name: String,
    },
    /// The image is for other processors.
    #[error("{image} has no variant for this board ({here}). It has: {there}")]
    NoVariant {
        /// The image.
        image: String,
        /// The processor of this board, such as `linux/arm64`.
        here: String,
        /// The processors for which the image has a variant.
        there: String,
    },
    /// The registry wants credentials, or hides that it does not have the image.
    #[error(
        "the registry {registry} wants credentials for {name}, or has no such image. Check the name. \
         For a private image, run `docker login {registry}` on this board, as the user that runs this program"
    )]
    CredentialsNeeded {
        /// The registry that was asked.
        registry: String,
        /// The image.
        name: String,
    },
    /// The registry does not accept the credentials of this board.
    #[error(
        "the registry {registry} refused the credentials for {name}. Run `docker login {registry}` on this board again"
    )]
    CredentialsRefused {
        /// The registry that was asked.
        registry: String,
        /// The image.
        name: String,
    },
    /// No answer, or a broken one.
    #[error(
        "cannot reach the registry {registry}: {cause}. Check the name and the network of this board. If it needs a proxy, \
         or the registry has no TLS, set `https_proxy` or `insecure_registries` under [registries] in hedgerow.toml"
    )]
    Unreachable {
        /// The registry that was asked.
        registry: String,
        /// What happened.
        cause: String,
    },
    /// The registry answers with an error of its own.
    #[error("the registry {registry} cannot give {name} now: {cause}. Try again later")]
    Registry {
        /// The registry that was asked.
        registry: String,
        /// The image.
        name: String,
        /// The registry's message.
        cause: String,
    },
    /// The disk is full, or would be.
    #[error(
        "not enough disk space for the image: {} has {} MB free, and {} MB are needed. Remove files or images that no service needs",
        folder.display(), free / 1_000_000, needed.div_ceil(1_000_000)
    )]
    NoRoom {
        /// The folder on the full disk.
        folder: PathBuf,
        /// The free bytes.
        free: u64,
        /// The bytes that have to be free.
        needed: u64,
    },
    /// The content does not match its digest, or is truncated.
    #[error("{what} is damaged: {cause}. Get it again")]
    Damaged {
        /// The file or blob.
        what: String,
        /// The kind of damage.
        cause: String,
    },
    /// The input is not a container image.
    #[error("{what} is not a container image: {cause}")]
    NotAnImage {
        /// The file or digest.
        what: String,
        /// The reason.
        cause: String,
    },
    /// The image exceeds one of the limits of this crate.
    #[error("{what} is too large: at most {limit} are allowed")]
    TooLarge {
        /// The image or a blob of it.
        what: String,
        /// The limit, with its unit.
        limit: String,
    },
    /// Another process uses the store.
    #[error("another program uses the images in {}. Stop it, or ask it for the image", .0.display())]
    InUse(PathBuf),
    /// A file or folder of this board cannot be read or written.
    #[error("cannot {what}: {source}")]
    Disk {
        /// What was tried.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
}

impl ImageError {
    /// For `map_err`: the failure of doing `what` to `path`.
    pub(crate) fn disk<E: Into<io::Error>>(
        what: &str,
        path: &Path,
    ) -> impl FnOnce(E) -> ImageError {
        move |source| {
            let source = source.into();
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
                let folder = path.to_owned();
                return ImageError::NoRoom { folder, free: 0, needed: RESERVED_BYTES };
            }
            ImageError::Disk { what: format!("{what} {}", path.display()), source }
        }
    }

    /// For `map_err`: the file at `path` cannot be read to its end.
    pub(crate) fn damaged_file(path: &Path) -> impl FnOnce(io::Error) -> ImageError {
        move |cause| Self::damaged(&path.display().to_string())(cause)
    }

    /// For `map_err`: `what` cannot be read to its end.
    pub(crate) fn damaged(what: &str) -> impl FnOnce(io::Error) -> ImageError {
        move |cause| {
            let cause = match cause.kind() {
                io::ErrorKind::UnexpectedEof => "it is cut short".to_owned(),
                _ => cause.to_string(),
            };
            ImageError::Damaged { what: what.to_owned(), cause }
        }
    }
}
