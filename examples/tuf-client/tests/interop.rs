//! The client against a web server on loopback, and python-tuf in both directions.
#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, thread};

use hedgerow_testkit::write_file;
use hedgerow_tuf::author::{Key, Repository, Signer as _};
use hedgerow_tuf::{Files, Target, Trusted};
use serde_json::{Value, json};

#[test]
fn we_accept_the_repositories_of_python_tuf() {
    for kind in ["ed25519", "ecdsa"] {
        let Some(mut python) = python() else { return };
        let site = Site::new(kind);
        run(python.arg("make").arg(&site.0).arg(kind)).unwrap();
        site.download(&site.serve(|_| {}), "team/app", "60").unwrap();
        assert_eq!(fs::read(site.0.join("got/team%2Fapp")).unwrap(), b"from python");

        let entries = fs::read_dir(&site.0).unwrap().flatten();
        let files: Files = entries
            .filter_map(|it| Some((it.file_name().into_string().ok()?, fs::read(it.path()).ok()?)))
            .collect();
        let mut board = Trusted::new(&files["1.root.json"]).unwrap();
        board.absorb(&files).unwrap();
        assert_eq!(board.versions().root, 2);
        assert_eq!(board.target("team/app", now()).unwrap().unwrap().custom, custom());
    }
}

#[test]
fn python_tuf_follows_our_repository_through_the_rotation_of_each_role() {
    let site = Site::new("ours");
    let (url, keys) =
        (site.serve(|_| {}), Vec::from_iter((0..16).map(|n| Key::from_seed([n; 32]))));
    let mut repository = Repository::single(&keys[0], &["all", "site=barn"]);
    site.publish(&mut repository, &keys, "all/web/1");
    let roles = ["root", "targets", "site=barn", "snapshot", "timestamp"];
    for (version, (role, new)) in roles.into_iter().zip(keys[1..].chunks(3)).enumerate() {
        let Some(mut python) = python() else { return };
        repository.set_keys(role, &Vec::from_iter(new.iter().map(Key::public)), 2).unwrap();
        let path = format!("site=barn/web/{version}");
        site.publish(&mut repository, &keys, &path);
        python.arg("fetch").arg(site.0.join("python")).arg(&url).arg(site.0.join("1.root.json"));
        let seen: Value = serde_json::from_str(&run(python.arg(&path)).unwrap()).unwrap();
        assert_eq!(seen, json!([path, custom()]));
    }
}

#[test]
fn endless_data_slow_retrieval_and_wrong_content_end_with_an_error() {
    let (site, key) = (Site::new("hostile"), Key::from_seed([1; 32]));
    site.publish(&mut Repository::single(&key, &["all"]), &[key], "all/a-long-name-is-the-content");
    let download =
        |url: String, timeout| site.download(&url, "all/a-long-name-is-the-content", timeout);
    let endless = site.serve(|to| while to.write_all(&[0; 4096]).is_ok() {});
    assert!(download(endless, "60").unwrap_err().contains("is longer than 30 bytes"));
    let slow = site.serve(|to| {
        while to.write_all(b"x").is_ok() {
            thread::sleep(Duration::from_millis(500));
        }
    });
    assert!(download(slow, "3").unwrap_err().contains("is too slow"));
    let wrong =
        site.serve(|to| _ = (to.write_all(&[0; 30]), to.shutdown(std::net::Shutdown::Write)));
    assert!(download(wrong, "60").unwrap_err().contains("its hash differs"));
    assert!(!site.0.join("got").exists());
    download(site.serve(|_| {}), "60").unwrap();
}

/// A folder with metadata and targets.
struct Site(PathBuf);

impl Site {
    fn new(name: &str) -> Self {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("tuf-{name}"));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(folder.join("python")).unwrap();
        Self(folder)
    }

    /// The content of the target is its path.
    fn publish(&self, repository: &mut Repository, keys: &[Key], path: &str) {
        let target = Target::of(path.as_bytes(), custom()).unwrap();
        write_file(&self.0.join(target.location(path)), path);
        repository.add(path, target).unwrap();
        assert_eq!(repository.sign(keys, now()).unwrap(), []);
        repository
            .files()
            .iter()
            .for_each(|(name, raw)| fs::write(self.0.join(name), raw).unwrap());
    }

    /// Starts a web server and returns its URL. `before_target` runs between the head and the body of a target.
    fn serve(&self, before_target: fn(&mut TcpStream)) -> String {
        let (listener, folder) = (TcpListener::bind("127.0.0.1:0").unwrap(), self.0.clone());
        let url = format!("http://{}/", listener.local_addr().unwrap());
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let name = percent_encoding::percent_decode_str(head[0].split(' ').nth(1).unwrap());
                let body = fs::read(folder.join(&name.decode_utf8_lossy()[1..]));
                let _ =
                    write!(stream, "HTTP/1.0 {} -\r\n\r\n", if body.is_ok() { 200 } else { 404 });
                if !head[0].contains(".json") {
                    before_target(&mut stream);
                }
                let _ = stream.write_all(&body.unwrap_or_default());
            }
        });
        url
    }

    fn download(&self, url: &str, path: &str, timeout: &str) -> Result<String, String> {
        let client = |words: &str| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_tuf-client"));
            run(command
                .current_dir(&self.0)
                .args(["--metadata-dir", "trusted"])
                .args(words.split(' ')))
        };
        client("init 1.root.json")?;
        client(&format!(
            "--timeout {timeout} --metadata-url {url} --target-base-url {url} --target-dir got --target-name {path} download"
        ))
    }
}

fn python() -> Option<Command> {
    let Some(python) = env::var_os("HEDGEROW_PYTHON_TUF").filter(|path| !path.is_empty()) else {
        hedgerow_testkit::skip("set HEDGEROW_PYTHON_TUF=$(.ci/python-tuf)");
        return None;
    };
    let mut command = Command::new(python);
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/peer.py"));
    Some(command)
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.env("no_proxy", "127.0.0.1").output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// The cases in which implementations of canonical JSON differ: escapes, normalisation, and the order of keys.
fn custom() -> Value {
    json!({ "note": "a\"\\\n\u{e9}e\u{301}\u{1f333}", "\u{ffff}": -1, "\u{1f333}": null })
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}
