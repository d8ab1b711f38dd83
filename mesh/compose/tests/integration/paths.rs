//! Tests which mounted paths are replicated, and the mounts without a source path.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use hedgerow_compose::{Compose, Kept, Known, Options, Reason};
use hedgerow_core::service::containers::{Container, Source};
use hedgerow_testkit::{TempDir, temp_dir};

/// A fake computer with the compose file in the folder `app`. `HERE` in a compose file is replaced with `root`.
struct Computer {
    root: PathBuf,
    options: Options,
    known: Known,
    _temp: TempDir,
}

impl Computer {
    fn new(name: &str) -> Self {
        let temp = temp_dir();
        let root = temp.path().join(name);
        fs::create_dir_all(root.join("app")).unwrap();
        Self { root, options: Options::default(), known: Known::default(), _temp: temp }
    }

    fn file(&self, name: &str, bytes: u64) {
        let path = self.root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::File::create(path).unwrap().set_len(bytes).unwrap();
    }

    /// Reads a file whose only service has these `keys`. `rest` is appended at the top level.
    fn read(&self, keys: &str, rest: &str) -> Result<Compose, String> {
        let text = format!("services:\n  web: {{image: nginx, {keys}}}\n{rest}");
        let file = self.root.join("app/compose.yaml");
        fs::write(&file, text.replace("HERE", self.root.to_str().unwrap())).unwrap();
        let variable = |name: &str| (name == "TOKEN").then(|| "secret".to_owned());
        hedgerow_compose::read_again(&file, &variable, &self.options, &self.known)
            .map_err(|error| error.problem)
    }

    fn mounts(&self, volumes: &str) -> Compose {
        self.read(&format!("volumes: [{volumes}]"), "").unwrap()
    }

    /// The decision about the last of the paths.
    fn decides(&self, volumes: &str) -> (Kept, Reason) {
        let last = self.mounts(volumes).paths.pop().unwrap();
        (last.kept, last.reason)
    }
}

fn web(compose: &Compose) -> &Container {
    &compose.containers.containers[0]
}

#[test]
fn the_first_rule_that_fits_decides() {
    let mut pi = Computer::new("rules");
    pi.file("large/deep/file", (2 << 30) + 1);
    pi.file("small/file", 10);
    let _socket = UnixListener::bind(pi.root.join("door")).unwrap();
    pi.known.others.insert("other".into(), pi.mounts("HERE/theirs:/x").containers);
    pi.file("near-by/file", 1);
    let inner = pi.mounts("HERE/above/db:/x, HERE/near-by:/y").containers;
    pi.known.others.insert("inner".into(), inner);
    pi.known.data_folder = Some(pi.root.join("lib/hedgerow"));
    let other = || Reason::Shared("other".into());
    for (volumes, kept, reason) in [
        ("/etc:/host/etc", Kept::Local, Reason::System),
        ("/etc/resolv.conf:/etc/resolv.conf", Kept::Local, Reason::System),
        ("HERE/door:/door", Kept::Local, Reason::System),
        ("HERE/proxy/logs:/x:ro", Kept::Local, Reason::Renewed),
        ("HERE/proxy/logs:/x", Kept::State, Reason::Default),
        ("/etc:/host/etc, /etc/pihole:/x", Kept::State, Reason::Default),
        ("HERE/small:/x:ro", Kept::State, Reason::Default),
        ("./media:/media", Kept::State, Reason::Beside),
        ("HERE/large:/x", Kept::Undecided, Reason::Large),
        ("HERE/large:/x:ro", Kept::Local, Reason::Large),
        ("HERE/my_Movies:/x", Kept::Undecided, Reason::Collection),
        ("HERE/small:/music:ro", Kept::Local, Reason::Collection),
        ("HERE/small:/music:ro, HERE/small:/x", Kept::Undecided, Reason::Collection),
        ("HERE/theirs/part:/x", Kept::Undecided, other()),
        ("HERE/theirs:/x:ro", Kept::Local, other()),
        ("HERE/theirs-not:/x", Kept::State, Reason::Default),
        ("HERE/above:/x", Kept::Undecided, Reason::Shared("inner".into())),
        ("HERE/near:/x", Kept::State, Reason::Default),
        ("/home/nobody-here:/x", Kept::Undecided, Reason::Secret),
        ("/home/nobody-here/.ssh/id:/x:ro", Kept::Local, Reason::Secret),
        ("/home/nobody-here/app:/x", Kept::State, Reason::Default),
        ("/etc/wireguard:/x", Kept::Undecided, Reason::Secret),
        ("HERE/lib:/x", Kept::Undecided, Reason::DataFolder),
        ("HERE/small:/x, HERE/small/db:/y", Kept::State, Reason::Inside(pi.root.join("small"))),
        ("HERE/large:/x:ro, HERE/large/db:/y", Kept::State, Reason::Default),
    ] {
        assert_eq!(pi.decides(volumes), (kept, reason), "{volumes}");
    }
    let tree = pi.mounts("HERE/tree:/x, HERE/tree/tv:/y").paths;
    assert_eq!([tree[0].is_question(), tree[1].is_question()], [true, false]);
}

#[test]
fn a_later_run_keeps_each_decision() {
    let mut pi = Computer::new("again");
    pi.file("grows/db", 10);
    pi.file("site.conf", 10);
    pi.options = Options { state: vec![pi.root.join("photos")], local: vec![pi.root.join("own")] };
    let volumes = "HERE/grows:/a, HERE/photos:/b, HERE/own/cache:/c, HERE/site.conf:/d";
    let first = pi.mounts(volumes);
    assert_eq!(web(&first).options().create, ["/c".to_owned()].into());

    (pi.options, pi.known.before) = (Options::default(), first.containers.clone());
    pi.file("grows/db", 3 << 30);
    pi.file("own/cache/file", 1);
    fs::remove_file(pi.root.join("site.conf")).unwrap();
    let second = pi.mounts(volumes);
    assert_eq!(web(&second).mounts, web(&first).mounts);
    assert_eq!(web(&second).options().create, web(&first).options().create);
    assert!(second.paths.iter().all(|it| it.reason == Reason::Earlier), "{:?}", second.paths);
    let with_outer = pi.mounts(&format!("{volumes}, HERE/own:/e"));
    assert_eq!(web(&with_outer).mounts[..4], web(&first).mounts);
    let part = pi.mounts("HERE/photos/2020:/b");
    let photos = web(&first).mounts[1].source.volume().unwrap();
    assert_eq!(web(&part).mounts[0].source, Source::Volume(format!("{photos}/2020")));

    pi.options.local = vec![pi.root.join("grows")];
    assert_eq!(pi.decides("HERE/grows:/a"), (Kept::Local, Reason::Given));
}

#[test]
fn a_local_mount_that_overlaps_replicated_data_gets_a_warning() {
    let mut pi = Computer::new("stale");
    pi.options.local = vec![pi.root.join("srv")];
    let backup = pi.mounts("HERE/srv:/source:ro").containers;
    pi.options.state = vec![pi.root.join("srv/app")];
    let warnings = pi.mounts("HERE/srv:/source:ro, HERE/srv/app:/x").warnings;
    assert!(warnings[0].contains("/source shows the original files"), "{warnings:?}");
    assert_eq!(pi.mounts("HERE/srv:/source:ro, HERE/srv/app:/source/app").warnings, [""; 0]);

    pi.options = Options::default();
    pi.known.others.insert("backup".into(), backup);
    let app = pi.mounts("HERE/srv/app:/x");
    assert!(app.warnings[0].contains("the service backup sees the original"));
    pi.known.others = [("app".into(), app.containers)].into();
    assert!(pi.mounts("HERE/srv:/source:ro").warnings[0].ends_with("of the service app"));
}

#[test]
fn the_nearest_option_wins_and_an_unused_option_disables_the_default() {
    let mut pi = Computer::new("options");
    pi.options.local = vec![pi.root.join("app/../srv")];
    assert_eq!(pi.decides("../srv/db:/x"), (Kept::Local, Reason::Given));
    assert_eq!(pi.decides("../other:/x"), (Kept::Undecided, Reason::Stray(pi.root.join("srv"))));
    assert!(pi.mounts("./data:/x").warnings[0].contains("has no effect"));
    pi.known.before = pi.mounts("../srv/db:/x").containers;
    pi.options.state = vec![pi.root.join("srv/db")];
    assert_eq!(pi.decides("../srv/db:/x"), (Kept::State, Reason::Given));
}

#[test]
fn an_earlier_decision_that_is_not_sure_is_a_question() {
    let mut pi = Computer::new("unsure");
    pi.known.before = pi.mounts("./films:/x").containers;
    for volume in ["/films:/x", "/films:/x:ro"] {
        assert_eq!(pi.decides(volume), (Kept::Undecided, Reason::Collection));
    }
    pi.known.state = vec!["/films".into()];
    assert_eq!(pi.decides("/films:/x"), (Kept::State, Reason::Earlier));

    pi.known = Known::default();
    pi.known.is_untold = true;
    assert_eq!(pi.decides("HERE/db:/x:ro"), (Kept::Undecided, Reason::Untold));
    assert_eq!(pi.decides("./db:/x"), (Kept::State, Reason::Beside));
    let everywhere = pi.read("volumes: [HERE/db:/x]", "x-hedgerow: {everywhere: true}").unwrap();
    assert_eq!(everywhere.paths[0].kept, Kept::Local);
}

#[test]
fn what_docker_reads_unlike_a_shell_gets_a_warning() {
    let pi = Computer::new("shell");
    let warns = |keys: &str| pi.read(keys, "").unwrap().warnings.len();
    for command in [r#"'a "\d"'"#, r"'a \n'", r"'a \t'", r#""a \\\n b""#] {
        assert_eq!(warns(&format!("command: {command}")), 1, "{command}");
    }
    assert_eq!(warns(r#"command: 'a\ b \d "\""'"#), 0);
    fs::write(pi.root.join("app/env"), "A=abc\t# note\nB=#x\nC='#x'\nD=a#b # note").unwrap();
    assert_eq!(warns("env_file: env"), 2);
}

#[test]
fn only_a_missing_or_empty_folder_is_made_on_each_board() {
    let mut pi = Computer::new("made");
    pi.file("own/full/file", 1);
    pi.options.local = vec![pi.root.join("own")];
    let never = "{type: bind, source: HERE/own/new, target: /x, bind: {create_host_path: false}}";
    for (volume, is_made) in [
        ("HERE/own/new:/x", true),
        ("/var/log/hedgerow-test:/x", true),
        ("HERE/own/full:/x", false),
        ("HERE/own/site.conf:/x", false),
        ("HERE/own/app.sock:/x", false),
        ("/dev/no-such:/x", false),
        ("/sys/no-such:/x", false),
        ("/run/user/4711/pulse:/x", false),
        (never, false),
    ] {
        assert_eq!(web(&pi.mounts(volume)).options().create.contains("/x"), is_made, "{volume}");
    }
    pi.options = Options::default();
    for folder in
        ["./example.org:/www/example.org", "./app-1.2:/a-1.2", "./x.y.de:/www", "./a.js/:/x"]
    {
        assert_eq!(pi.decides(folder).0, Kept::State, "{folder}");
    }
    for file in ["./site.conf:/x", "./logo.png:/www/logo.png", "HERE/acme.json:/x"] {
        assert!(pi.read(&format!("volumes: [{file}]"), "").unwrap_err().starts_with("there is no"));
    }
}

#[test]
fn a_tmpfs_keeps_its_options() {
    let keys = "tmpfs: ['/a:size=1m,uid=1000,exec,ro,what'], \
                volumes: [{type: tmpfs, target: /b, tmpfs: {mode: 0o750}}, 'fast:/c']";
    let rest = "volumes: {fast: {driver_opts: {type: tmpfs, device: tmpfs, o: 'size=2m,gid=5'}}}";
    let compose = Computer::new("tmpfs").read(keys, rest).unwrap();
    let options = web(&compose).options().tmpfs.into_values().map(|it| it.join(","));
    assert_eq!(options.collect::<Vec<_>>(), ["uid=1000,exec", "mode=750", "exec,gid=5"]);
    let mounts = web(&compose).mounts.iter().map(|it| (it.source.clone(), it.read_only));
    let sizes = [(0, false), (2 << 20, false), (1 << 20, true)];
    assert!(mounts.eq(sizes.map(|(bytes, read_only)| (Source::Tmpfs(bytes), read_only))));
    assert!(compose.warnings.iter().any(|it| it.contains("`what` is unknown")));
}

#[test]
fn a_volume_with_a_driver_is_a_path_or_names_the_cause() {
    let pi = Computer::new("driver");
    pi.file("app/db/file", 1);
    let read = |options: &str| {
        pi.read("volumes: ['db:/db']", &format!("volumes: {{db: {{driver_opts: {{{options}}}}}}}"))
    };
    let bound = read("type: none, o: bind, device: ./db").unwrap();
    assert_eq!(web(&bound).mounts[0].source, Source::Volume("db".into()));
    assert_eq!(bound.imports[0].path, pi.root.join("app/db"));
    let error = read("type: nfs, o: 'addr=nas', device: ':/db'").unwrap_err();
    assert!(error.starts_with("the volume `db` needs nfs"), "{error}");
}

#[test]
fn secrets_and_configs_without_a_file_travel_as_texts() {
    let pi = Computer::new("texts");
    let keys = "secrets: [token], configs: [{source: site, target: /etc/site}]";
    let rest = "secrets: {token: {environment: TOKEN}}\nconfigs: {site: {content: 'a=$TOKEN $$b'}}";
    let all = pi.read(keys, rest).unwrap().containers;
    let text = |number: usize| match &all.containers[0].mounts[number].source {
        Source::Volume(path) => &all.files[path],
        other => panic!("{other:?}"),
    };
    assert_eq!([text(0), text(1)], ["secret", "a=secret $b"]);
    assert!(!all.outline().to_json().unwrap().contains("a=secret"));
    let unset = pi.read(keys, &rest.replace("t: TOKEN", "t: OTHER")).unwrap_err();
    assert!(unset.starts_with("the variable `OTHER` has no value"), "{unset}");
}
