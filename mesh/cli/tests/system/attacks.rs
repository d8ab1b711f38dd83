//! Ten attacks on signed updates, by a member of the mesh, against each of three real boards on loopback.
//!
//! A hook records each installation. At the end, all boards have installed the honest versions and nothing else.

mod member;

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use futures::future::join_all;
use hedgerow::proto::ticket::Ticket;
use hedgerow_testkit::{Board, TempDir, temp_dir, until, until_formed, write_file};
use hedgerow_tuf::author::{Key, Repository, Signer as _};
use hedgerow_tuf::{Files, Target, canonical};
use hedgerow_updates::message::{Head, Versions};
use hedgerow_updates::{Hooks, Id, Index, Release, encode_files};
use serde_json::{Value, json};

use self::member::{Member, frame};
use crate::harness::program::HEDGEROW;

/// Indices into `Fixture::keys`. The release channel needs two signatures.
const OFFLINE: usize = 0;
const ONLINE: usize = 1;
const CHANNEL: [usize; 2] = [2, 3];
const NEW_ONLINE: usize = 4;

struct Fixture {
    boards: [Board; 3],
    ticket: Ticket,
    repository: Repository,
    keys: [Key; 5],
    dir: TempDir,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ten_attacks_install_nothing_and_block_no_honest_release() {
    let mut fixture = Fixture::new();
    let first = fixture.sign(1, "1");
    fixture.push_and_check("1");
    let before = fixture.repository.clone();
    fixture.sign(2, "2");
    fixture.push_and_check("12");

    println!("replay: an old release, unchanged");
    fixture.offer(&first, "version 1 of `timestamp` is older").await;

    println!("rollback: the stolen online key presents the old release as new");
    let mut files = first.clone();
    fixture.forge(&mut files, "timestamp.json", ONLINE, |it| it["version"] = 3.into());
    fixture.offer(&files, "version 1 of `snapshot` is older").await;

    println!("mix-and-match: a new snapshot with the channel of another signed release");
    let mut files = fixture.fork(fixture.repository.clone(), 3, "y");
    files.extend(fixture.fork(fixture.repository.clone(), 3, "x").remove_entry("3.all.json"));
    fixture.offer(&files, "`all` is not the expected document").await;

    println!("key compromise: the online key, and one of the two keys of the channel");
    let pin = json!({ "version": 3 });
    fixture.forge(&mut files, "3.all.json", CHANNEL[0], |_| {});
    fixture.forge(&mut files, "3.snapshot.json", ONLINE, |it| it["meta"]["all.json"] = pin.clone());
    fixture.forge(&mut files, "timestamp.json", ONLINE, |it| it["meta"]["snapshot.json"] = pin);
    fixture.offer(&files, "has 1 of the 2 valid signatures").await;

    println!("equivocation: a second release with the present timestamp version");
    let files = fixture.fork(before, 3, "x");
    fixture.offer(&files, "two different timestamps").await;
    let evidence =
        |board: &Board| fs::read(board.home.join("updates/equivocation.second.json")).unwrap();
    assert!(fixture.boards.iter().all(|board| evidence(board) == files["timestamp.json"]));

    endless_data(&fixture).await;
    wrong_target_and_slow_retrieval(&mut fixture).await;
    freeze(&mut fixture).await;
    fast_forward(&mut fixture).await;
}

async fn endless_data(fixture: &Fixture) {
    println!("endless data: in a document, and in a message");
    let files = [("timestamp.json".into(), vec![b' '; 20_000])].into();
    for mut member in fixture.offer(&files, "exceeds the limit").await {
        let mut sent = 0;
        while member.write(&[0xff; 1 << 16]).await {
            sent += 1 << 16;
            assert!(sent < 8 << 20, "the board takes a message of 4 GiB");
        }
    }
}

async fn wrong_target_and_slow_retrieval(fixture: &mut Fixture) {
    println!("wrong target: honest metadata, and other bytes");
    let files = fixture.sign(3, "3");
    fixture.offer(&files, r#""timestamp":3"#).await;
    let index = [&1_u32.to_le_bytes()[..], &Id::of(b"3").0].concat();
    let content = Id::of(&index);
    let chunk = |bytes| frame(Head::Chunk { content, chunk: 0 }, bytes);
    let bytes = [frame(Head::Index { content }, &index), chunk(b"x")].concat();
    fixture.send_until(&bytes, "a false chunk").await;

    println!("slow retrieval: the first source of a chunk never ends its message");
    let mut slow =
        join_all(fixture.boards.iter().map(|board| Member::join(board, &fixture.ticket))).await;
    let have = frame(Head::Have { content, asks: false, starves: false }, &[1]);
    for bytes in [&have[..]; 5].into_iter().chain(chunk(b"3").chunks(2).take(5)) {
        join_all(slow.iter_mut().map(|member| member.write(bytes))).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fixture.push_and_check("123");
}

async fn freeze(fixture: &mut Fixture) {
    println!("freeze: a release is withheld until it has expired, and arrives with its content");
    fixture.add(4, "x");
    fixture.repository.sign_for(&fixture.keys, now() - 60, Some(30)).unwrap();
    fixture.offer(&fixture.repository.files(), r#""state":"stale""#).await;
    fixture.push();
    until("all boards have the content and refuse it", || {
        let status = fixture.boards[0].updates();
        status["releases"][0]["boards"].to_string().matches("has expired").count() == 3
    });
    fixture.sign(5, "5");
    fixture.push_and_check("1235");
}

async fn fast_forward(fixture: &mut Fixture) {
    println!("fast-forward: the stolen online key takes the highest version, until a rotation");
    let mut files = fixture.repository.files();
    fixture.forge(&mut files, "timestamp.json", ONLINE, |it| it["version"] = u64::MAX.into());
    fixture.offer(&files, &format!(r#""timestamp":{}"#, u64::MAX)).await;
    fixture.repository.set_keys("timestamp", &[fixture.keys[NEW_ONLINE].public()], 1).unwrap();
    fixture.sign(6, "6");
    fixture.push_and_check("12356");
    fixture.offer(&files, "has 0 of the 1 valid signatures").await;
}

impl Fixture {
    fn new() -> Self {
        let mut boards = [Board::founder(HEDGEROW), Board::new(HEDGEROW), Board::new(HEDGEROW)];
        let ticket = boards[0].ticket();
        for (board, name) in boards[1..].iter_mut().zip(["second", "third"]) {
            board.join(&ticket);
            board.up(name);
        }
        until_formed(&boards);
        let keys = [0, 1, 2, 3, 4].map(|seed| Key::from_seed([seed; 32]));
        let mut repository = Repository::single(&keys[OFFLINE], &[]);
        repository.set_keys("all", &CHANNEL.map(|at| keys[at].public()), 2).unwrap();
        for role in ["snapshot", "timestamp"] {
            repository.set_keys(role, &[keys[ONLINE].public()], 1).unwrap();
        }
        Self { boards, ticket: Ticket::parse(&ticket).unwrap(), repository, keys, dir: temp_dir() }
    }

    fn add(&mut self, version: u64, text: &str) {
        let activate = r#"cd "$HEDGEROW_HOME" && cat files/app >> installed"#.into();
        let release = Release {
            channel: "all".into(),
            name: "app".into(),
            path: "app".into(),
            version,
            content: Index::of(text.as_bytes()).unwrap().id(),
            bytes: text.len() as u64,
            hooks: Hooks { activate, ..Hooks::default() },
            deadline_ms: 60_000,
            ..Release::default()
        };
        let target = Target::of(text.as_bytes(), release.custom()).unwrap();
        self.write(&format!("targets/{}", target.location(&release.target())), text.as_bytes());
        self.repository.add(&release.target(), target).unwrap();
    }

    fn sign(&mut self, version: u64, text: &str) -> Files {
        self.add(version, text);
        assert_eq!(self.repository.sign_for(&self.keys, now(), Some(3_600)).unwrap(), []);
        self.repository.files()
    }

    /// A signed release that the honest repository does not continue from.
    fn fork(&mut self, from: Repository, version: u64, text: &str) -> Files {
        let honest = std::mem::replace(&mut self.repository, from);
        let files = self.sign(version, text);
        self.repository = honest;
        files
    }

    /// Changes a document, and signs it with one stolen key.
    fn forge(&self, files: &mut Files, name: &str, key: usize, change: impl FnOnce(&mut Value)) {
        let mut document: Value = serde_json::from_slice(&files[name]).unwrap();
        change(&mut document["signed"]);
        let sig = HEXLOWER.encode(&self.keys[key].sign(&canonical(&document["signed"])).unwrap());
        document["signatures"] = json!([{ "keyid": self.keys[key].public().id(), "sig": sig }]);
        files.insert(name.into(), document.to_string().into());
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        write_file(&self.dir.path().join(name), bytes);
    }

    fn push(&self) {
        self.repository
            .files()
            .iter()
            .for_each(|(name, raw)| self.write(&format!("metadata/{name}"), raw));
        self.boards[0].json(&["update", "push", "--repo", self.dir.path().to_str().unwrap()]);
    }

    /// Pushes, and checks all contents that each board has ever installed.
    fn push_and_check(&self, all: &str) {
        self.push();
        for board in &self.boards {
            let installed = || fs::read_to_string(board.home.join("installed")).unwrap_or_default();
            until("the board installs", || installed().len() >= all.len());
            assert_eq!(installed(), all);
        }
    }

    /// Announces newer metadata to each board and sends these files, until the board's update status contains `wanted`.
    async fn offer(&self, files: &Files, wanted: &str) -> Vec<Member> {
        let versions = Versions { root: u64::MAX, ..Versions::default() };
        let summary = frame(Head::Summary { versions, notes: 0, asks: false }, &[]);
        self.send_until(&[summary, frame(Head::Metadata, &encode_files(files))].concat(), wanted)
            .await
    }

    async fn send_until(&self, bytes: &[u8], wanted: &str) -> Vec<Member> {
        join_all(
            self.boards.iter().map(|board| Member::send_until(board, &self.ticket, bytes, wanted)),
        )
        .await
    }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}
