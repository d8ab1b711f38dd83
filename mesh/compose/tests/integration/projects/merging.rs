//! Override files, `include` and `extends`.

use hedgerow_core::service::containers::Until;

use super::{Folder, container, env, names, volumes};

const BASE: &str = "
services:
  db: {image: postgres, ports: ['5432:5432'], environment: [A=1], command: [x]}
  debug: {image: busybox}
  web:
    image: nginx
    command: [a, b]
    environment: [A=1, B=1, C=1]
    dns: 192.0.2.1
    ports: ['80:80']
    volumes: [./one:/data, ./logs:/logs]
    devices: ['/dev/a:/dev/x']
    depends_on: [db]
    ulimits: {nofile: {soft: 1, hard: 2}}
";

const OVERRIDE: &str = "
name: shop
services:
  db: {ports: !reset [], environment: !override {B: 2}, command: null}
  debug: !reset null
  web:
    command: [c]
    environment: {B: 2, C: !reset null}
    dns: [192.0.2.1, 192.0.2.2]
    ports: ['80:80', '443:443']
    volumes: [./two:/data]
    devices: ['/dev/b:/dev/x']
    depends_on: {db: {condition: service_healthy}}
    ulimits: {nofile: 9}
";

#[test]
fn a_later_file_changes_the_earlier_ones() {
    let folder = Folder::new("merged", &[("a.yaml", BASE), ("sub/b.yaml", OVERRIDE)]);
    let compose = folder.listed("a.yaml", &["sub/b.yaml"]);
    assert_eq!((&*compose.name, names(&compose)), ("shop", vec!["db", "web"]));
    let (db, web) = (container(&compose, "db"), container(&compose, "web"));
    assert_eq!((env(db), db.ports.len(), &db.command), (vec!["B=2".to_owned()], 0, &None));
    assert_eq!(web.command.as_deref().unwrap(), ["c"]);
    assert_eq!(env(web), ["A=1", "B=2"]);
    assert_eq!((web.dns.len(), web.ports.len(), web.ulimits["nofile"]), (2, 2, (9, 9)));
    assert_eq!(volumes(web), ["logs", "two"], "paths begin beside the first file");
    assert!(web.devices.len() == 1 && web.devices[0].board == "/dev/b");
    assert_eq!(web.after[0].until, Until::Healthy);

    let documents = Folder::new("documents", &[("a.yaml", &format!("{BASE}---{OVERRIDE}"))]);
    assert_eq!(documents.read("a.yaml").unwrap().containers, compose.containers);
}

#[test]
fn a_usual_name_brings_the_override_file_or_those_of_compose_file() {
    let more = "services: {more: {image: redis}}";
    let mut files = vec![
        ("compose.yaml", BASE),
        ("other.yaml", BASE),
        ("compose.override.yaml", OVERRIDE),
        ("more.yaml", more),
    ];
    let folder = Folder::new("usual", &files);
    assert_eq!(names(&folder.read("").unwrap()), ["db", "web"]);
    assert_eq!(folder.read("compose.yaml"), folder.read(""));
    assert_eq!(names(&folder.read("other.yaml").unwrap()), ["db", "debug", "web"]);
    assert_eq!(names(&folder.listed("compose.yaml", &[])), ["db", "debug", "web"]);

    files.push((".env", "COMPOSE_FILE=compose.yaml:more.yaml"));
    let folder = Folder::new("usual", &files);
    assert_eq!(names(&folder.read("compose.yaml").unwrap()), ["db", "debug", "web", "more"]);

    files.push((".env", "COMPOSE_FILE=more.yaml"));
    files.push(("compose.override.yaml", "# nothing yet"));
    let folder = Folder::new("usual", &files);
    assert_eq!(names(&folder.read("").unwrap()), ["more"]);
    let named = folder.read("compose.yaml").unwrap();
    assert!(named.warnings[0].contains("COMPOSE_FILE does not name this file"));
    assert_eq!(names(&named), ["db", "debug", "web"]);
}

#[test]
fn an_included_file_has_its_own_folder_and_variables() {
    let folder = Folder::new(
        "included",
        &[
            (
                "compose.yaml",
                "include: [db/compose.yaml, {path: [x/a.yaml, b.yaml], project_directory: y, env_file: y.env}]
services: {web: {image: 'nginx${B:-}', depends_on: [db]}, db: {user: me}}",
            ),
            (".env", "A=outer"),
            (
                "db/compose.yaml",
                "name: other\nx-hedgerow: {heavy: true}
services: {db: {image: postgres, environment: [A, B, C=$B], env_file: db.env, volumes: [./data:/a, 'named:/b']}}
volumes: {named: }",
            ),
            ("db/.env", "A=inner\nB=inner"),
            ("db/db.env", "D=1"),
            ("x/a.yaml", "services: {cache: {image: redis, volumes: [./data:/a]}}"),
            ("b.yaml", "services: {cache: {user: $WHO}}"),
            ("y.env", "WHO=you"),
            ("y/.env", "WHO=nobody"),
        ],
    );
    let compose = folder.read("").unwrap();
    assert_eq!((&*compose.name, &compose.settings), ("included", &None));
    assert!(compose.warnings[0].contains("`x-hedgerow` has no effect in an included file"));
    let (db, cache) = (container(&compose, "db"), container(&compose, "cache"));
    assert_eq!(env(db), ["A=outer", "B=inner", "C=inner", "D=1"]);
    assert_eq!((volumes(db), db.user.as_deref()), (vec!["db-data", "named"], Some("me")));
    assert_eq!((volumes(cache), cache.user.as_deref()), (vec!["y-data"], Some("you")));
    assert_eq!(container(&compose, "web").image.name, "nginx");
}

#[test]
fn a_service_of_another_file_keeps_the_folder_of_that_file() {
    let folder = Folder::new(
        "extended",
        &[
            (
                "compose.yaml",
                "services:
  web:
    extends: {file: common/base.yaml, service: web}
    environment: {B: 2}
    volumes: [./own:/own]
    ports: !override ['81:80']",
            ),
            (
                "common/base.yaml",
                "services: {web: {extends: root, environment: [A=1, B=1], ports: ['80:80']}, root: {image: nginx, volumes: [./data:/data]}}",
            ),
        ],
    );
    let compose = folder.read("").unwrap();
    assert_eq!(names(&compose), ["web"]);
    assert_eq!(env(container(&compose, "web")), ["A=1", "B=2"]);
    assert_eq!(volumes(container(&compose, "web")), ["common-data", "own"]);
    assert_eq!(compose.ports[0].published, [81]);
}

#[test]
fn cycles_and_too_many_files_are_refused() {
    let extends = |file| format!("services: {{a: {{extends: {{file: {file}, service: a}}}}}}");
    for (first, second, expected) in [
        ("include: [b.yaml]", "include: [./compose.yaml]", "b.yaml:1:11: compose.yaml includes"),
        (&extends("b.yaml"), &extends("compose.yaml"), "compose.yaml:1:25: `a` extends itself"),
        (
            &extends("b.yaml"),
            "services: {}",
            "compose.yaml:1:25: there is no service `a` in b.yaml",
        ),
        ("include: [oci://example.org/a]", "", "compose.yaml:1:11: Hedgerow reads local files"),
        (&format!("include: [{}]", "b.yaml,".repeat(300)), "", "b.yaml: a project has 256"),
        (
            "include: [b.yaml]\nservices: {a: {ports: {}}}",
            "services: {a: {ports: []}}",
            "compose.yaml:2:23: `ports` has another form at b.yaml:1:23",
        ),
    ] {
        let folder = Folder::new("circle", &[("compose.yaml", first), ("b.yaml", second)]);
        let error = folder.read("").unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
    let chain: Vec<_> =
        (0..20).map(|n| (format!("{n}.yaml"), format!("include: [{}.yaml]", n + 1))).collect();
    let chain: Vec<_> = chain.iter().map(|(name, text)| (&**name, &**text)).collect();
    assert!(Folder::new("row", &chain).read("0.yaml").unwrap_err().contains("more than 16 files"));
}

/// A project that includes the stacks `a` and `b`. Each has one container with these mounts, and declares these volumes.
fn two_stacks(a: (&str, &str), b: (&str, &str)) -> Folder {
    let [a, b] = [("a", a), ("b", b)].map(|(name, (mounts, volumes))| {
        format!("services: {{{name}: {{image: x, volumes: [{mounts}]}}}}\nvolumes: {{{volumes}}}")
    });
    let top = "include: [a/compose.yaml, b/compose.yaml]";
    Folder::new("home", &[("compose.yaml", top), ("a/compose.yaml", &a), ("b/compose.yaml", &b)])
}

#[test]
fn included_files_share_a_volume_by_its_key_its_name_or_its_folder() {
    for (a, b, volume) in [
        (("'media:/m'", "media: "), ("'media:/m'", "media: {external: true}"), "media"),
        (("'own:/m'", "own: {name: pics}"), ("'an:/m'", "an: {external: true, name: pics}"), "own"),
        (("'own:/m'", "own: {name: pics}"), ("'pics:/m'", "pics: {external: true}"), "own"),
        (("'own:/m'", "own: "), ("'old:/m'", "old: {external: {name: home_own}}"), "own"),
        (("./media:/m", ""), ("../a/media:/m", ""), "a-media"),
    ] {
        let compose = two_stacks(a, b).read("").unwrap();
        let found = ["a", "b"].map(|name| volumes(container(&compose, name)));
        assert_eq!(found, [[volume], [volume]], "{a:?} {b:?}");
        assert_eq!(compose.warnings, [""; 0]);
    }
}

#[test]
fn a_key_that_two_included_files_may_have_by_chance_gets_a_warning() {
    let compose = two_stacks(("'db:/m'", "db: "), ("'db:/m'", "db: ")).read("").unwrap();
    assert!(compose.warnings[0].contains("so both are one volume"), "{:?}", compose.warnings);
}

#[test]
fn a_key_with_data_keeps_its_volume_when_it_gets_the_name_of_another() {
    let again = |before: Folder| {
        let mut known = hedgerow_compose::Known::default();
        known.before = before.read("").unwrap().containers;
        let folder = two_stacks(("'x:/m'", "x: {name: one}"), ("'y:/m'", "y: {name: one}"));
        let options = hedgerow_compose::Options::default();
        let compose =
            hedgerow_compose::read_again(&folder.path, &|_| None, &options, &known).unwrap();
        (["a", "b"].map(|name| volumes(container(&compose, name)).concat()), compose.warnings)
    };

    assert_eq!(again(two_stacks(("", ""), ("'y:/m'", "y: "))).0, ["y", "y"]);
    let (found, warnings) = again(two_stacks(("'x:/m'", "x: "), ("'y:/m'", "y: ")));
    assert_eq!(found, ["x", "y"]);
    assert!(warnings[0].contains("stay separate"), "{warnings:?}");
}
