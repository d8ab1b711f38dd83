//! A real server for backups on loopback: rclone for S3, or OpenSSH. The link to it counts bytes, and can fail.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use hedgerow_testkit::{Lan, Running, TempDir, finish, has_programs, temp_dir, until};

const SERVER: &str = "127.0.0.1:9001";
const LINK: &str = "127.0.0.1:9000";
pub(crate) const SECRET: &str = "the/secret+of-the-bucket";
const BUSY: &[u8] = b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
/// The keys, and an `ssh` whose only configuration has the computer `nas`.
const SSH_FILES: &str = r#"
for key in host user other; do ssh-keygen -q -t ed25519 -N '' -f $key; done
echo "[127.0.0.1]:9000 $(cat host.pub)" > known_hosts
cp user.pub authorized_keys
printf '%s\n' 'Host nas' 'HostName 127.0.0.1' 'Port 9000' 'BatchMode yes' 'IdentityAgent none' \
  "IdentityFile $PWD/user" "UserKnownHostsFile $PWD/known_hosts" > config
printf '%s\n' 'ListenAddress 127.0.0.1:9001' 'StrictModes no' 'PidFile none' 'Subsystem sftp internal-sftp' \
  "HostKey $PWD/host" "AuthorizedKeysFile $PWD/authorized_keys" > sshd_config
printf '#!/bin/sh\nexec %s -F %s/config "$@"\n' "$(command -v ssh)" "$PWD" > ssh
chmod +x ssh
mkdir -p /run/sshd
"#;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Protocol {
    S3,
    /// With the self-signed certificate `cert` in [`Server::dir`].
    S3OverTls,
    Sftp,
}

pub(crate) struct Server {
    pub(crate) protocol: Protocol,
    /// The folder that holds the targets.
    pub(crate) bucket: PathBuf,
    link: Arc<Link>,
    _process: Running,
    pub(crate) dir: TempDir,
    _lan: Lan,
}

#[derive(Default)]
struct Link {
    bytes: AtomicU64,
    cut_at: AtomicU64,
    /// A cut ends all connections. Otherwise a client could avoid the refusals on a spare one.
    cuts: AtomicU64,
    refusals_after_cut: AtomicU64,
    /// So many further connections get only the answer 503.
    refusals: AtomicU64,
}

impl Server {
    /// Moves this thread into a network namespace with the server.
    pub(crate) fn start(protocol: Protocol, disk: &Path) -> Option<Self> {
        let (lan, dir, bucket) = (Lan::new(1)?, temp_dir(), disk.join("bucket"));
        let program = if protocol == Protocol::Sftp { "/usr/sbin/sshd" } else { "rclone" };
        has_programs(&[program]).then_some(())?;
        lan.go_to(0);
        fs::create_dir(&bucket).unwrap();
        let mut command = Command::new(program);
        if protocol != Protocol::Sftp {
            command.args(["serve", "s3", "--config=", "--dir-cache-time=200ms", "--addr", SERVER]);
            command.arg("--etag-hash=").arg(format!("--auth-key=orchard,{SECRET}")).arg(disk);
        } else {
            let mut files = Command::new("sh");
            files.args(["-ec", SSH_FILES]).current_dir(dir.path());
            assert_eq!(finish(files, "").code, Some(0));
            command.arg("-Def").arg(dir.path().join("sshd_config"));
        }
        if protocol == Protocol::S3OverTls {
            let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
            let files = [
                ("cert", "CERTIFICATE", made.cert.der().to_vec()),
                ("key", "PRIVATE KEY", made.key_pair.serialize_der()),
            ];
            for (name, label, der) in files {
                let text = data_encoding::BASE64_MIME.encode(&der);
                let pem = format!("-----BEGIN {label}-----\n{text}-----END {label}-----\n");
                fs::write(dir.path().join(name), pem).unwrap();
                command.arg(format!("--{name}")).arg(dir.path().join(name));
            }
        }
        let process = Running(command.stderr(Stdio::null()).spawn().unwrap());
        until("the server listens", || TcpStream::connect(SERVER).is_ok());
        let (link, listener) = (Arc::new(Link::default()), TcpListener::bind(LINK).unwrap());
        let shared = link.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|it| shared.accept(it)));
        Some(Self { protocol, bucket, link, _process: process, dir, _lan: lan })
    }

    /// The address of a folder in the bucket, as restic also reads it.
    pub(crate) fn target(&self, name: &str) -> String {
        match self.protocol {
            Protocol::S3 => format!("s3:http://{LINK}/bucket/{name}"),
            Protocol::S3OverTls => format!("s3:https://{LINK}/bucket/{name}"),
            Protocol::Sftp => format!("sftp:nas:{}/{name}", self.bucket.display()),
        }
    }

    /// Gives a command the credentials.
    pub(crate) fn set_env(&self, command: &mut Command) {
        command.env(
            "PATH",
            format!("{}:{}", self.dir.path().display(), std::env::var("PATH").unwrap()),
        );
        command
            .env("AWS_ACCESS_KEY_ID", "orchard")
            .env("AWS_SECRET_ACCESS_KEY", SECRET)
            .env("SSL_CERT_FILE", self.dir.path().join("trusted"))
            .env_remove("AWS_SESSION_TOKEN");
    }

    /// The bytes in both directions so far.
    pub(crate) fn traffic(&self) -> u64 {
        self.link.bytes.load(SeqCst)
    }

    /// Breaks all connections after so many further bytes, and refuses so many new ones.
    pub(crate) fn cut_after(&self, bytes: u64, refusals: u64) {
        self.link.refusals_after_cut.store(refusals, SeqCst);
        self.link.cut_at.store(self.traffic() + bytes, SeqCst);
    }
}

impl Link {
    fn accept(self: &Arc<Self>, mut client: TcpStream) {
        if self.refusals.try_update(SeqCst, SeqCst, |it| it.checked_sub(1)).is_ok() {
            let _ = client.read(&mut [0; 4096]).and_then(|_| client.write_all(BUSY));
            return;
        }
        let server = TcpStream::connect(SERVER).unwrap();
        for (from, to) in [(&client, &server), (&server, &client)] {
            let (link, from, to) =
                (self.clone(), from.try_clone().unwrap(), to.try_clone().unwrap());
            thread::spawn(move || link.forward(&from, &to));
        }
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let (mut buffer, _) = (vec![0; 256 << 10], to.set_nodelay(true));
        let cuts = self.cuts.load(SeqCst);
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && self.cuts.load(SeqCst) == cuts
        {
            let before = self.bytes.fetch_add(count as u64, SeqCst);
            if (before + 1..=before + count as u64).contains(&self.cut_at.load(SeqCst)) {
                self.refusals.store(self.refusals_after_cut.load(SeqCst), SeqCst);
                self.cuts.fetch_add(1, SeqCst);
                break;
            }
            // A server may answer before it has read the whole request. The other direction ends the connection then.
            let _ = to.write_all(&buffer[..count]);
        }
        let _ = [from, to].map(|it| it.shutdown(Shutdown::Both));
    }
}
