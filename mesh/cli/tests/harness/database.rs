//! An unmodified database in a container on three weak boards.

mod client;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) use client::Writer;
use hedgerow_testkit::{
    Card, Hardware, Health, Running, TempDir, WeakMesh, board_number, finish_within, has_programs,
    skip, temp_dir, until_within,
};
use serde_json::Value;

use super::program::HEDGEROW;
use super::registry::start_registries;

/// Slow cards on a busy computer need longer than the usual timeout.
pub(crate) const SLOW: Duration = Duration::from_secs(240);
pub(crate) const IMAGE: &str = "127.0.0.1:5000/tools:1";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Engine {
    Sqlite,
    Postgres,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CardFault {
    ReadOnly,
    Errors,
    Full,
    Stalled,
}

impl CardFault {
    pub(crate) fn begin(self, card: &Card) {
        match self {
            Self::ReadOnly => card.turn_read_only(),
            Self::Errors => card.set_health(Health::WritesFail),
            Self::Full => card.fill(),
            Self::Stalled => card.set_health(Health::Stalled),
        }
    }
}

/// The boards of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Roles {
    pub(crate) active: usize,
    pub(crate) standby: usize,
    pub(crate) idle: usize,
    pub(crate) epoch: u64,
}

/// Three weak boards with an image registry each.
pub(crate) struct Cluster {
    _registries: Vec<Running>,
    pub(crate) mesh: WeakMesh,
    pub(crate) dir: TempDir,
    /// The keys of `x-hedgerow` in the next compose files.
    pub(crate) extensions: &'static str,
}

impl Cluster {
    pub(crate) fn new() -> Option<Self> {
        Self::with(Hardware::default(), |_| ())
    }

    /// `prepare` gets the boards before their mesh is formed.
    pub(crate) fn with(hardware: Hardware, prepare: impl FnOnce(&WeakMesh)) -> Option<Self> {
        let mut mesh = WeakMesh::new(HEDGEROW, &[hardware; 3])?;
        hedgerow_files::check().inspect_err(|reason| skip(reason)).ok()?;
        let tools = "runc nft docker-registry umoci skopeo busybox curl sqlite3";
        has_programs(&Vec::from_iter(tools.split(' '))).then_some(())?;
        let dir = temp_dir();
        let registries = start_registries(&mesh.lan, dir.path());
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh");
        mesh.lan.shell(0, &format!("{script} {}/tools {IMAGE} sqlite3", dir.path().display()));
        prepare(&mesh);
        mesh.start(&[]);
        Some(Self { _registries: registries, mesh, dir, extensions: "" })
    }

    /// Runs a compose file with one container, which has these `keys`.
    pub(crate) fn run(&self, name: &str, keys: &str, options: &[&str]) {
        let folder = self.dir.path().join(name);
        let file = folder.join("compose.yaml");
        let text = format!(
            "services: {{ main: {{ restart: unless-stopped, stop_grace_period: 1s, {keys} }} }}\n\
             volumes: {{ data: }}\nx-hedgerow: {{ {} }}",
            self.extensions
        );
        fs::create_dir_all(&folder).and_then(|()| fs::write(&file, text)).unwrap();
        let mut command = self.mesh.boards[0].command(&["-o", "json", "run"]);
        command.arg(file).args(options);
        finish_within(command, "", SLOW).json();
    }

    /// Starts a database, and a client that commits rows. Waits until the rows are protected.
    pub(crate) fn run_database(&self, name: &str, engine: Engine) -> Option<Writer> {
        let client = match engine {
            Engine::Sqlite => self.run_sqlite(name),
            Engine::Postgres => self.run_postgres(name)?,
        };
        let writer = Writer::start(&self.mesh.lan, client);
        writer.until_commit_after(Instant::now());
        self.until_protected(name, 0, |_| true);
        Some(writer)
    }

    /// Returns the command line of a client. `$0` is the address.
    fn run_sqlite(&self, name: &str) -> String {
        let command = "nc -ll -p 7001 -e /bin/sqlite3 -bail -cmd '.timeout 9000' /data/db";
        let keys = "ports: ['7001:7001'], volumes: [data:/data]";
        self.run(name, &format!("image: {IMAGE}, command: \"{command}\", {keys}"), &[]);
        "exec busybox nc $0 7001".to_owned()
    }

    /// Like `run_sqlite`. The container uses the programs of this computer.
    fn run_postgres(&self, name: &str) -> Option<String> {
        let programs = find_postgres()?.display().to_string();
        let loader = ["/lib64", "/sbin"].into_iter().find(|it| Path::new(it).exists()).unwrap();
        let start = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/database/start-postgres");
        let keys = format!(
            "image: {IMAGE}, command: /start, environment: {{ PATH: '{programs}:/bin:/usr/bin' }}, \
             ports: ['5432:5432'], \
             volumes: [data:/data, /usr:/usr:ro, /lib:/lib:ro, {loader}:{loader}:ro, '{start}:/start:ro']"
        );
        let local = ["/usr", "/lib", loader, start].map(|it| ["--local", it]);
        self.run(name, &keys, local.as_flattened());
        Some(format!("exec {programs}/psql -XqAt -v ON_ERROR_STOP=1 -U postgres -h $0"))
    }

    /// The row of a service in `ps` on this board.
    pub(crate) fn service(&self, name: &str, board: usize) -> Value {
        self.mesh.boards[board].instance(name)
    }

    /// Waits until this board sees the service protected, on boards that meet the condition.
    pub(crate) fn until_protected(
        &self,
        name: &str,
        board: usize,
        condition: impl Fn(Roles) -> bool,
    ) -> Roles {
        let mut found = None;
        until_within("the service is protected", SLOW, || {
            let row = self.service(name, board);
            if row["state"] == "running" && row["ready"] == true && row["fsync"] == "protected" {
                let active = board_number(&row["active"]);
                let standby = board_number(&row["standby"]);
                let epoch = row["epoch"].as_u64().unwrap();
                found = Some(Roles { active, standby, idle: 3 - active - standby, epoch });
            }
            found.is_some_and(&condition)
        });
        found.unwrap()
    }

    /// Waits until the service is protected on the two other boards, and `status` there names the card.
    pub(crate) fn until_replaced(&self, name: &str, sick: usize) {
        let healthy = (sick + 1) % 3;
        self.until_protected(name, healthy, |roles| roles.idle == sick);
        until_within("status names the card", SLOW, || {
            // A full card gets space when its service leaves. The board then recovers, which is a notice.
            let status = self.mesh.boards[healthy].status().unwrap();
            let entries = format!("{} {}", status["problems"], status["notices"]);
            entries.contains(self.mesh.card(sick).device())
        });
    }

    pub(crate) fn master(&self) -> usize {
        board_number(&self.mesh.boards[0].status().unwrap()["master"]["name"])
    }
}

/// The folder with the programs of PostgreSQL. Skips the test if there is none.
pub(crate) fn find_postgres() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found = versions.map(|it| it.path().join("bin")).find(|it| it.join("initdb").exists());
    if found.is_none() {
        skip("postgresql is not installed");
    }
    found
}
