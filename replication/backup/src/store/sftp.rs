//! A folder of another computer, through the user's own `ssh` with its keys and its configuration.

use std::io::{self, ErrorKind, SeekFrom};
use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use openssh_sftp_client::error::SftpErrorKind;
use openssh_sftp_client::file::File;
use openssh_sftp_client::{Error, Sftp as Session, SftpOptions};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

use super::remote::{Retries, one_line, transient};
use super::{Entry, NAMES_MAX, Store, push};

/// So many pieces are on their way at once. That fills the 2 MiB window of ssh.
const PIECE_BYTES: usize = 64 << 10;
const PIECES: usize = 32;
const MESSAGE_BYTES_MAX: u64 = 16 << 10;
const OPTIONS: [&str; 6] = [
    "-oServerAliveInterval=15",
    "-oConnectTimeout=20",
    // As `sftp` does, it ignores what the configuration sets up for a shell.
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
    "-axTs",
];

#[derive(Debug)]
pub(crate) struct Sftp {
    /// As `ssh` takes it.
    host: String,
    root: PathBuf,
    connection: Mutex<Option<Arc<Connection>>>,
    /// Why the login has failed. It is not repeated, because the server may then block this address.
    refused: OnceLock<String>,
    retries: Retries,
}

#[derive(Debug)]
struct Connection {
    session: Session,
    is_broken: AtomicBool,
    _ssh: Child,
}

/// Marks the connection as broken if it is dropped before the answer, as at a timeout.
struct Unanswered<'a>(&'a Connection);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.is_broken.store(true, Ordering::Relaxed);
    }
}

impl Sftp {
    /// A relative path begins in the home folder. Sends nothing.
    pub(crate) fn new(host: String, path: &str) -> Self {
        let root = PathBuf::from(".").join(path.strip_prefix("~/").unwrap_or(path));
        Self {
            host,
            root,
            connection: Mutex::default(),
            refused: OnceLock::new(),
            retries: Retries::default(),
        }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.root.join(file).components().collect()
    }

    fn call<T: Send>(
        &self,
        bytes: usize,
        request: impl AsyncFn(&Session) -> Result<T, Error> + Sync,
    ) -> io::Result<T> {
        self.retries.run(bytes, async || {
            let connection = self.connection().await?;
            let unanswered = Unanswered(&connection);
            let answer = match request(&connection.session).await {
                Ok(answer) => Ok(answer),
                Err(Error::SftpError(kind, message)) => Err(match kind {
                    SftpErrorKind::NoSuchFile => ErrorKind::NotFound.into(),
                    SftpErrorKind::PermDenied => ErrorKind::PermissionDenied.into(),
                    _ => io::Error::other(one_line(&format!(
                        "the server answers: {}",
                        message.get().0
                    ))),
                }),
                Err(_) => return Err(transient("the connection has ended")),
            };
            std::mem::forget(unanswered);
            answer
        })
    }

    async fn connection(&self) -> io::Result<Arc<Connection>> {
        let mut known = self.connection.lock().await;
        let usable = known.take().filter(|it| !it.is_broken.load(Ordering::Relaxed));
        let connection = match usable {
            Some(connection) => connection,
            None => Arc::new(self.connect().await?),
        };
        Ok(known.insert(connection).clone())
    }

    async fn connect(&self) -> io::Result<Connection> {
        if let Some(why) = self.refused.get() {
            return Err(io::Error::other(why.clone()));
        }
        let mut command = Command::new("ssh");
        command.args(OPTIONS).args(["--", &self.host, "sftp"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh = command.spawn().map_err(|error| {
            io::Error::other(format!("cannot start ssh: {error}. Install openssh-client"))
        })?;
        let pipes = ssh.stdin.take().zip(ssh.stdout.take()).zip(ssh.stderr.take());
        let ((input, output), mut errors) = pipes.expect("all three are pipes");
        let said = tokio::spawn(async move {
            let mut bytes = Vec::new();
            let _ = (&mut errors).take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).await;
            let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
            String::from_utf8_lossy(&bytes).into_owned()
        });
        let options = SftpOptions::new().flush_interval(Duration::ZERO);
        let error = match Session::new(input, output, options).await {
            Ok(session) => {
                return Ok(Connection { session, is_broken: AtomicBool::new(false), _ssh: ssh });
            }
            Err(error) => error,
        };
        let said = tokio::time::timeout(Duration::from_secs(2), said).await;
        Err(self.refusal(&error, &said.ok().and_then(Result::ok).unwrap_or_default()))
    }

    /// Why no session has begun. `said` is the error output of `ssh`.
    fn refusal(&self, error: &Error, said: &str) -> io::Error {
        let last =
            said.lines().rfind(|it| !it.trim().is_empty()).unwrap_or("the server has no SFTP");
        let (last, host) = (one_line(last), &self.host);
        let is_final = ["Host key", "Permission denied", "authentication", "subsystem"];
        let refuse = |why| io::Error::other(self.refused.get_or_init(|| why).clone());
        // Any text reads as a huge length of the first message.
        if matches!(error, Error::SftpServerHelloMsgTooLong { .. }) {
            refuse(format!(
                "its login prints text before SFTP begins. Remove that greeting, for example from .bashrc: `ssh {host} true` must print nothing"
            ))
        } else if said.contains("IDENTIFICATION HAS CHANGED") {
            refuse(format!(
                "its host key has changed, so it may be another computer. `ssh {host}` shows the new key"
            ))
        } else if is_final.iter().any(|it| said.contains(it)) {
            refuse(format!(
                "{last}. `ssh {host}` must work for the user of this command, which is root with sudo or on a schedule"
            ))
        } else {
            transient(&last)
        }
    }

    /// The protocol has no error for a full disk.
    fn or_full(&self, error: io::Error) -> io::Error {
        let free_bytes = async |session: &Session| match session.support_statvfs() {
            true => {
                session.fs().statvfs(&self.root).await.map(|it| it.bavail.saturating_mul(it.frsize))
            }
            false => Ok(u64::MAX),
        };
        let is_full = error.kind() == ErrorKind::Other
            && self.call(0, free_bytes).is_ok_and(|it| it < (PIECES * PIECE_BYTES) as u64);
        if is_full { ErrorKind::StorageFull.into() } else { error }
    }
}

impl Store for Sftp {
    fn retries(&self) -> Option<&Retries> {
        Some(&self.retries)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let found: Vec<_> = self.call(0, async |session| {
            let all = session.fs().open_dir(self.path(folder)).await?.read_dir();
            all.take(NAMES_MAX + 1).try_collect().await
        })?;
        let mut entries = Vec::new();
        for entry in found {
            let (name, status) =
                (entry.filename().to_string_lossy().into_owned(), entry.metadata());
            let modified = status.modified().map(|it| it.as_system_time());
            push(&mut entries, Entry { name, bytes: status.len(), modified })?;
        }
        Ok(entries)
    }

    fn read(&self, file: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.call(length, async |session| {
            let (file, mut bytes) = (session.open(self.path(file)).await?, Vec::new());
            let read =
                |at: usize| read_piece(&file, offset + at as u64, PIECE_BYTES.min(length - at));
            let mut pieces =
                pin!(stream::iter((0..length).step_by(PIECE_BYTES)).map(read).buffered(PIECES));
            while let Some(piece) = pieces.next().await {
                let piece = match piece {
                    // That is all which the protocol says about a bad sector.
                    Err(Error::SftpError(SftpErrorKind::Failure, _)) => {
                        return Ok(Err(rustix::io::Errno::IO.into()));
                    }
                    piece => piece?,
                };
                bytes.extend_from_slice(&piece);
                if piece.len() < PIECE_BYTES {
                    break;
                }
            }
            Ok(Ok(bytes))
        })?
    }

    fn write(&self, draft: &str, file: &str, bytes: &Bytes) -> io::Result<()> {
        let written = self.call(bytes.len(), async |session| {
            // It does not truncate: a request of a broken connection may arrive late.
            let mut new = session.options().write(true).create(true).open(self.path(draft)).await?;
            let write = async |(index, piece): (usize, &[u8])| {
                at(&new, (index * PIECE_BYTES) as u64).await?.write_all(piece).await
            };
            let pieces = stream::iter(bytes.chunks(PIECE_BYTES).enumerate());
            pieces.map(write).buffered(PIECES).try_collect::<()>().await?;
            if session.support_fsync() {
                new.sync_all().await?;
            }
            new.close().await
        });
        let renamed = written.and_then(|()| self.rename(draft, file));
        // If the removal fails, the next backup removes the file.
        renamed.map_err(|error| self.or_full(error)).inspect_err(|_| drop(self.remove(draft)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.call(0, async |session| {
            match session.fs().rename(self.path(from), self.path(to)).await {
                // The answer to an earlier attempt may have been lost.
                Err(Error::SftpError(SftpErrorKind::NoSuchFile, _)) => {
                    session.fs().metadata(self.path(to)).await.map(drop)
                }
                renamed => renamed,
            }
        })
    }

    fn remove(&self, file: &str) -> io::Result<()> {
        self.call(0, async |session| session.fs().remove_file(self.path(file)).await)
    }

    fn create_folder(&self, folder: &str) -> io::Result<()> {
        let made =
            self.call(0, async |session| match session.fs().create_dir(self.path(folder)).await {
                Ok(()) => Ok(()),
                // The protocol has no error for a folder that exists.
                Err(error) => match session.fs().metadata(self.path(folder)).await {
                    Err(Error::SftpError(..)) => Err(error),
                    found => found.map(drop),
                },
            });
        made.map_err(|error| self.or_full(error))
    }

    fn remove_folder(&self, folder: &str) -> io::Result<()> {
        self.call(0, async |session| session.fs().remove_dir(self.path(folder)).await)
    }

    /// The protocol has no such request. With a journal, the sync of the next file includes these changes.
    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

async fn at(file: &File, offset: u64) -> Result<File, Error> {
    let mut file = file.clone();
    file.seek(SeekFrom::Start(offset)).await?;
    Ok(file)
}

/// A server may send less than it was asked for. The position of a `File` is wrong then.
async fn read_piece(file: &File, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let mut file = at(file, offset + bytes.len() as u64).await?;
        let more = file.read((length - bytes.len()) as u32, BytesMut::new()).await?;
        let Some(more) = more.filter(|it| !it.is_empty()) else { break };
        bytes.extend_from_slice(&more);
    }
    bytes.truncate(length);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greeting_of_the_login_is_named_and_not_retried() {
        let store = Sftp::new("nas".to_owned(), "saved");
        let login = async || {
            let greeting = &b"Welcome to the NAS\n"[..];
            let session = Session::new(tokio::io::sink(), greeting, SftpOptions::new()).await;
            Err::<(), _>(store.refusal(&session.unwrap_err(), ""))
        };
        let error = store.retries.run(0, login).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Other);
        assert!(error.to_string().contains("its login prints text"), "{error}");
    }
}
