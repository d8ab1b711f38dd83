//! The JSON fields that commands and the socket really print.

use std::fs;

use hedgerow_testkit::{Board, get, until};
use serde_json::Value;

use super::list::List;
use super::run;

/// The engine `folder` works the same with and without root.
const NOTES: &str = r#"
name = "notes"
command = ["/bin/sh", "-c", "echo first | tee state/note; exec sleep 600"]
state = "state"
port = [{ name = "http" }]
replicate = { engine = "folder" }
"#;

/// Commands that need no service.
const GENERAL: &str = "version; nodes; ping b --count 1; why b; mesh ls; bundle bundle.tar.gz; \
    ticket new; ticket ls; token new --name reader; token ls; token rm reader; drain b; undrain b; \
    delta make notes.toml second.toml --out delta; delta inspect delta; delta apply notes.toml delta --out third.toml; \
    update init; update keygen spare; update keys; update channel beta; update rotate timestamp; \
    update add secret --to site --soak 0s; update sign --dry-run; update sign; update export site.update; \
    update push --wait; update status; update import site.update; update remove site; update discard; \
    run --dry-run notes.toml; run notes.toml";

/// Each of these commands starts when `notes` runs and has a standby.
const WITH_SERVICE: &str = "status; ps; why notes; resolve notes; logs notes; stats --no-stream; route; rebalance --dry-run; \
    checkpoint notes; states notes; export notes notes.tar; show notes; diff second.toml; \
    backup usb --passphrase-file secret; backup list usb --passphrase-file secret; \
    backup check usb --passphrase-file secret; backup prune usb --keep-last 1 --passphrase-file secret; \
    restore --from usb --to plain --passphrase-file secret; \
    backup passphrase usb --passphrase-file secret --new-passphrase-file secret; \
    run second.toml; history notes; rollback notes; restart notes; failover notes; scale notes 1; stop notes";

const SOCKET: &str = "status nodes why/notes ping/b version instances details telemetry resolve/notes states/notes \
    routes updates alerts";

/// Whether these fields are present depends on timing or on the computer. `api-fields.txt` has them.
const OPTIONAL: &str = "bound deltas drill exposed not_copied notices published update";
/// The content of these fields depends on timing or on the computer.
const OPAQUE: &str = "fill missing paths problems traffic values";

pub(super) struct Recorder(List);

impl Recorder {
    pub(super) fn new() -> Self {
        Self(List::open("output-fields.txt"))
    }

    pub(super) fn run_all(mut self, founder: &Board, guest: &Board) -> List {
        let second = NOTES.replace("first", "second");
        for (name, text) in
            [("notes.toml", NOTES), ("second.toml", &second), ("secret", "only for this test")]
        {
            fs::write(founder.home.with_file_name(name), text).unwrap();
        }
        // The exit code of `doctor` depends on the computer.
        self.add("doctor", &serde_json::from_str(&run(founder, "doctor").out).unwrap());
        GENERAL.split("; ").for_each(|line| self.command(founder, line));
        wait_for_standby(founder);
        until("the founder has the details of the service", || {
            get(&founder.home, "/v1/details").is_some_and(|it| it.contains("uptime_ms"))
        });
        for path in SOCKET.split(' ').map(|it| format!("/v1/{it}")) {
            let body = get(&founder.home, &path).expect(&path);
            self.add(&format!("GET {path}"), &serde_json::from_str(&body).unwrap());
        }
        for line in WITH_SERVICE.split("; ") {
            wait_for_standby(founder);
            self.command(founder, line);
        }
        self.command(founder, "start notes");
        self.command(founder, "rm notes");
        self.command(guest, "leave --force");
        self.0
    }

    pub(super) fn command(&mut self, board: &Board, line: &str) {
        let outcome = run(board, line);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        for value in serde_json::Deserializer::from_str(&outcome.out).into_iter() {
            self.add(line.split(" --passphrase").next().unwrap(), &value.expect(line));
        }
    }

    pub(super) fn add(&mut self, source: &str, value: &Value) {
        self.walk(&format!("{source} $"), value);
    }

    fn walk(&mut self, path: &str, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.walk(&format!("{path}[]"), item);
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            let is_in = |names: &str| names.split(' ').any(|it| it == name);
            // A status has `warnings` only if there are some.
            if !is_in(OPTIONAL) && (name != "warnings" || value["view"].is_null()) {
                self.0.add(path, name);
                // These maps have a service only while its metrics are fresh.
                let has_metrics = is_in("instances services") && field.is_object();
                if !is_in(OPAQUE) && !has_metrics {
                    self.walk(&format!("{path}.{name}"), field);
                }
            }
        }
    }
}

fn wait_for_standby(board: &Board) {
    until("`notes` runs and has a standby", || {
        let notes = &board.ps()[0];
        notes["state"] == "running" && notes["ready"] == true && notes["fill"].is_null()
    });
}
