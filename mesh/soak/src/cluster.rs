//! The boards with their applications. Each wait also records what happens.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, anyhow, ensure};
use hedgerow_testkit::{
    Hardware, Running, Speed, TempDir, WeakMesh, finish_within, get_within, has_programs, temp_dir,
};
use serde_json::Value;

use crate::clients::{Client, Clients};
use crate::record::{Record, Sample, runs_overlap};
use crate::resources;

pub(crate) const BOARDS: usize = 3;
pub(crate) const SERVICES: [&str; 6] =
    ["postgres", "etcd", "prometheus", "syncthing", "proxy", "photos"];
/// The services that have a third copy. `stacks/prepare` names the same ones.
const WITH_FOLLOWER: [&str; 2] = ["postgres", "photos"];
/// A follower with a shorter lag has caught up.
const FOLLOWER_LAG_MS: u64 = 5000;
const PROGRAMS: &str =
    "runc nft umoci busybox psql pg_ctlcluster etcd prometheus syncthing traefik";
/// After this time, the mesh needs an operator. A whole copy of 5 GB takes about half as long.
const TIMEOUT: Duration = Duration::from_secs(20 * 60);
const TICK: Duration = Duration::from_millis(250);
const SAMPLE_SECONDS: f64 = 2.0;
const PHOTO_MEGABYTES: u64 = 4;

pub(crate) struct Cluster {
    pub(crate) record: Record,
    /// The board that is asked for the status. It has no fault.
    pub(crate) observer: usize,
    clients: Option<Clients>,
    /// The last note about each service.
    states: BTreeMap<String, String>,
    logs: Vec<File>,
    _laptop: Running,
    pub(crate) mesh: WeakMesh,
    folder: TempDir,
}

impl Cluster {
    /// Also moves this thread to the client host.
    pub(crate) fn new(program: &Path, megabytes: u64, out: &Path) -> Result<Self> {
        ensure!(has_programs(&Vec::from_iter(PROGRAMS.split(' '))), "see docs/develop/soak.md");
        let hardware =
            Hardware { card_bytes: (megabytes * 3 / 2 + 4096) << 20, ..Hardware::default() };
        let mesh = WeakMesh::new(program, &[hardware; BOARDS]).context("no weak boards here")?;
        mesh.lan.go_to(BOARDS);
        let folder = temp_dir();
        let mut prepare = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/stacks/prepare"));
        let output = prepare.current_dir(&folder).output()?;
        ensure!(output.status.success(), "cannot make the images: {output:?}");
        let home = format!("--home={}/laptop", folder.path().display());
        // Otherwise Syncthing runs as a child process, which would survive.
        let laptop = ["env", "STMONITORED=1", "syncthing", "serve", "--no-browser", &home];
        let logs = (0..BOARDS).map(|board| File::create(out.join(format!("pi-{board}.log"))));
        Ok(Self {
            record: Record::new(),
            observer: 0,
            clients: None,
            states: BTreeMap::new(),
            logs: logs.collect::<Result<_, _>>()?,
            _laptop: Running(mesh.lan.spawn(BOARDS, &laptop)),
            mesh,
            folder,
        })
    }

    /// Starts applications and clients. Returns the checksums of the large volume.
    pub(crate) fn install(&mut self, megabytes: u64) -> Result<String> {
        self.set_limits(false);
        self.mesh.start(&["--preset", "auto"]);
        self.hedgerow(&["update", "init"])?;
        SERVICES.iter().try_for_each(|it| self.run_service(it))?;
        self.until_protected()?;
        let script = format!(
            "for i in $(seq {}); do dd if=/dev/urandom bs={PHOTO_MEGABYTES}MB count=1 iflag=fullblock status=none \
             | tee /data/old/$i | md5sum; done; sync /data/old/* /data/old",
            megabytes.div_ceil(PHOTO_MEGABYTES)
        );
        let photos = self.exec("photos", &script)?;
        ensure!(
            photos.lines().count() as u64 * PHOTO_MEGABYTES >= megabytes,
            "checksums are missing"
        );
        self.back_up()?;
        self.until_protected()?;
        self.until_followers_catch_up()?;
        for client in Client::ALL {
            self.until(&format!("{client:?} writes"), |it| {
                client.write(0, it.folder.path()).is_some()
            })?;
        }
        self.set_limits(true);
        (self.record, self.states) = (Record::new(), BTreeMap::new());
        self.clients = Some(Clients::start(self.folder.path(), self.record.start));
        let date = Command::new("date").args(["-u", "+%FT%T.%1NZ"]).output()?.stdout;
        self.record.note(format!("the clients start at {}", String::from_utf8(date)?.trim()));
        Ok(photos)
    }

    /// Without limits, cards and cables are fast. That shortens the set-up and the last audit.
    fn set_limits(&self, is_limited: bool) {
        for (board, hardware) in self.mesh.hardware.iter().enumerate() {
            let (speed, factor) =
                if is_limited { (hardware.card_speed, 1) } else { (Speed::UNLIMITED, 50) };
            self.mesh.card(board).set_speed(speed);
            self.mesh.lan.limit_rate(board, hardware.link_bits_per_second * factor);
        }
    }

    /// Runs a command on the board with the operator's key.
    pub(crate) fn hedgerow(&mut self, args: &[&str]) -> Result<String> {
        let mut command = self.mesh.boards[0].command(args);
        command.current_dir(&self.folder).env("REVISION", self.record.rounds.len().to_string());
        let running = thread::spawn(|| finish_within(command, "", TIMEOUT));
        let line = format!("`hedgerow {}`", args.join(" "));
        self.until(&format!("{line} ends"), |_| running.is_finished())?;
        let outcome = running.join().map_err(|_| anyhow!("{line} hangs"))?;
        ensure!(
            outcome.code == Some(0),
            "{line} has failed: {:.900} {:.900}",
            outcome.err,
            outcome.out
        );
        Ok(outcome.out)
    }

    fn exec(&mut self, service: &str, script: &str) -> Result<String> {
        self.hedgerow(&["exec", service, "--", "sh", "-eo", "pipefail", "-c", script])
    }

    /// Each round gives the service another environment.
    pub(crate) fn run_service(&mut self, name: &str) -> Result<()> {
        let heartbeats = format!("--local={}/heartbeats", self.folder.path().display());
        self.hedgerow(&["run", name, &heartbeats]).map(drop)
    }

    pub(crate) fn back_up(&mut self) -> Result<()> {
        self.hedgerow(&["backup", "./backups", "--keep-last=2", "--passphrase-file=passphrase"])
            .map(drop)
    }

    pub(crate) fn boot(&mut self, board: usize) {
        self.save_log(board);
        self.mesh.boot(board);
    }

    fn save_log(&mut self, board: usize) {
        self.logs[board].write_all(self.mesh.boards[board].log().as_bytes()).unwrap();
    }

    pub(crate) fn wait(&mut self, seconds: u64) {
        let start = Instant::now();
        while start.elapsed().as_secs() < seconds {
            self.tick();
        }
    }

    pub(crate) fn until(
        &mut self,
        what: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<()> {
        let start = Instant::now();
        while !is_done(self) {
            ensure!(start.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
            self.tick();
        }
        Ok(())
    }

    pub(crate) fn until_protected(&mut self) -> Result<()> {
        self.until("all boards see all services protected", |it| {
            it.wait(1);
            (0..BOARDS).all(|board| count_protected(&it.services(board)) == SERVICES.len())
        })
    }

    pub(crate) fn until_followers_catch_up(&mut self) -> Result<()> {
        self.until("the followers have caught up", |it| {
            // Only the active of a service knows the lag.
            let statuses = Vec::from_iter((0..BOARDS).map(|board| it.status(board)));
            WITH_FOLLOWER
                .iter()
                .all(|name| statuses.iter().any(|status| has_caught_up(&status["followers"][name])))
        })
    }

    /// The active and the standby of a service.
    pub(crate) fn boards_of(&mut self, name: &str) -> Result<[usize; 2]> {
        let mut found = None;
        self.until(&format!("{name} has a standby"), |it| {
            let row = it.services(it.observer).into_iter().find(|row| row["instance"] == name);
            let board = |role| row.as_ref()?.get(role)?.as_str()?.strip_prefix("pi-")?.parse().ok();
            found = board("active").zip(board("standby"));
            found.is_some()
        })?;
        Ok(found.unwrap().into())
    }

    fn status(&self, board: usize) -> Value {
        let body = get_within(&self.mesh.boards[board].home, "/v1/status", TICK * 8);
        serde_json::from_str(&body.unwrap_or_default()).unwrap_or_default()
    }

    fn services(&self, board: usize) -> Vec<Value> {
        self.status(board)["workloads"].as_array().cloned().unwrap_or_default()
    }

    fn tick(&mut self) {
        thread::sleep(TICK);
        for (client, write) in self.clients.iter().flat_map(|it| it.writes.try_iter()) {
            self.record.add_write(client, write);
        }
        let at = self.record.now();
        if self.record.samples.last().is_some_and(|it| at - it.at < SAMPLE_SECONDS) {
            return;
        }
        let services = self.services(self.observer);
        for service in &services {
            let [name, state, active, standby, why] =
                ["instance", "state", "active", "standby", "why"]
                    .map(|it| service[it].as_str().unwrap_or("-"));
            let not = if is_protected(service) { "" } else { "not " };
            let text = format!("{name}: {state} on {active}, {not}protected by {standby}");
            if self.states.insert(name.to_owned(), text.clone()).as_ref() != Some(&text) {
                self.record.note(format!("{text} ({why})"));
            }
        }
        let usage = |board: usize| {
            resources::measure(
                self.mesh.boards[board].daemon.as_ref()?.id(),
                &self.mesh.card(board).path(),
            )
        };
        let boards = (0..BOARDS).map(usage).collect();
        self.record.samples.push(Sample { at, boards, protected: count_protected(&services) });
    }

    /// Waits until each client writes again, and reads all acknowledged writes back.
    pub(crate) fn audit(&mut self) -> Result<()> {
        let (start, date) = (self.record.now(), SystemTime::now());
        for client in Client::ALL {
            self.until(&format!("{client:?} writes again"), |it| {
                it.record.writes.get(&client).into_iter().flatten().any(|it| it.at > start)
            })?;
            if client != Client::Proxy {
                self.until(&format!("{client:?} reads"), |it| {
                    let read_at = it.record.now();
                    let found = client.read(|service, script| it.exec(service, script).ok());
                    found.map(|found| it.record.compare(client, read_at, &found)).is_some()
                })?;
            }
        }
        for name in SERVICES {
            let file = self.folder.path().join("heartbeats").join(name);
            let is_fresh = |_: &mut Self| {
                file.metadata().and_then(|it| it.modified()).is_ok_and(|it| it > date)
            };
            self.until(&format!("{name} writes a heartbeat"), is_fresh)?;
            if runs_overlap(&fs::read_to_string(file)?) {
                self.record.fail(format!("{name} had two active copies"));
            }
        }
        Ok(())
    }

    fn stop_clients(&mut self) {
        if self.clients.take().is_some() {
            self.record.end = self.record.now();
        }
    }

    /// Verifies the large volume and the backups.
    pub(crate) fn last_audit(&mut self, photos: &str) -> Result<()> {
        self.stop_clients();
        for resource in self.record.growing() {
            self.record.fail(format!("this resource keeps growing: {resource}"));
        }
        self.set_limits(false);
        let script =
            format!("for i in $(seq {}); do md5sum </data/old/$i; done", photos.lines().count());
        ensure!(self.exec("photos", &script)? == photos, "the large volume has changed");
        self.hedgerow(&["backup", "check", "./backups", "--passphrase-file=passphrase"]).map(drop)
    }

    pub(crate) fn finish(mut self) -> Record {
        self.stop_clients();
        (0..BOARDS).for_each(|board| self.save_log(board));
        self.record.samples.retain(|it| it.at <= self.record.end);
        self.record
    }
}

fn is_protected(service: &Value) -> bool {
    service["state"] == "running" && service["ready"] == true && service["fsync"] == "protected"
}

fn has_caught_up(follower: &Value) -> bool {
    follower["up"] == true && follower["lag_ms"].as_u64().is_some_and(|ms| ms < FOLLOWER_LAG_MS)
}

fn count_protected(services: &[Value]) -> usize {
    services.iter().filter(|it| is_protected(it)).count()
}
