//! Tests with small compose files: errors, warnings and text encodings.

use std::fs;

use hedgerow_compose::{Compose, Options};
use hedgerow_core::service::containers::Source;
use hedgerow_core::service::placement::Placement;
use hedgerow_testkit::temp_dir;

/// Reads this compose file in a folder of its own.
fn read(name: &str, content: impl AsRef<[u8]>) -> Result<Compose, String> {
    read_with(name, content, &Options::default())
}

fn read_with(name: &str, content: impl AsRef<[u8]>, options: &Options) -> Result<Compose, String> {
    let temp = temp_dir();
    let folder = temp.path().join(name.replace([' ', '/'], "-"));
    fs::create_dir_all(&folder).unwrap();
    let path = folder.join("compose.yaml");
    fs::write(&path, content).unwrap();
    let environment = |name: &str| (name == "HOME").then(|| "/home/pi".to_owned());
    hedgerow_compose::read(&path, &environment, options).map_err(|error| {
        let text = error.to_string();
        text.replace(&format!("{}/", folder.display()), "")
    })
}

/// A file with one service, which has these extra lines.
fn service(lines: &str) -> String {
    let lines = lines.replace('\n', "\n    ");
    format!("services:\n  web:\n    image: nginx\n    {lines}\nvolumes:\n  data:\n")
}

#[test]
fn an_error_names_the_place_and_what_to_write() {
    let many: String = (1..=65).map(|port| format!("\n  - {port}:{port}")).collect();
    for (lines, expected) in [
        ("\tuser: root", "4:1: this line begins with a tab: use spaces only"),
        ("image: apache", "4:5: `image` is there twice, first in line 3: remove one"),
        ("enviroment: {A: 1}", "4:5: `enviroment` is unknown: write `environment`"),
        ("envFile: a.env", "4:5: `envFile` is unknown: write `env_file`"),
        ("user: [1000, 1000]", "4:11: expected one value here, not a list"),
        ("privileged: maybe", "4:17: `maybe` must be `true` or `false`"),
        (
            "user: ${USER_ID:?run `id -u`}",
            "4:11: the variable `USER_ID` has no value (run `id -u`)",
        ),
        ("user: ${USER_ID", "4:11: `${` has no `}`: write `$$` for a dollar sign"),
        ("command: sh -c 'ls", "4:14: the closing ' is missing in this command"),
        ("mem_limit: much", "4:16: `much` must be a size, such as `512m`"),
        ("cpus: 0,5", "4:11: `0,5` must be a number of cores"),
        ("dns: pi.hole", "4:10: `pi.hole` must be an IP address"),
        ("stop_grace_period: 30", "4:24: `30` must be a time with a unit, such as `30s`"),
        ("restart: sometimes", "4:14: write `always`"),
        ("network_mode: service:vpn", "4:19: `vpn` does not run in this file"),
        ("env_file: none.env", "4:15: there is no file"),
        ("depends_on: [web]", "2:3: `web` never starts"),
        ("depends_on: [wbe]", "4:18: there is no service `wbe` in this file"),
        ("devices: [ttyUSB0]", "4:15: write a device like `/dev/ttyUSB0:/dev/ttyUSB0`"),
        ("healthcheck: {test: [curl, localhost]}", "4:25: begin the list with `CMD`"),
        ("ports: [\"80000:80\"]", "4:13: `80000` is not a valid port"),
        ("ports: [\"80:80/http\"]", "4:13: `http` is not a valid protocol"),
        ("ports: [\"80:80\", \"80:81\"]", "4:22: port 80 is already the port of `web_80`"),
        (&format!("ports:{many}"), "69:9: a service of the mesh has 64 ports at most"),
        (
            "ports: [1000-1999:1000-1999, \"1500:80\"]",
            "4:34: port 1500 is already the port of `web_1000..1999`",
        ),
        ("ports: [1000-5999:1000-5999]", "4:13: the ranges of a service have 4096 ports at most"),
        ("volumes: [\"cache:/cache\"]", "4:15: the volume `cache` is not declared"),
        ("volumes: [\"data:cache\"]", "4:15: `cache` must be an absolute path in the container"),
        ("volumes: [\"site/html:/html\"]", "4:15: write `./site/html`"),
        ("volumes: ['.\\site:/html']", "4:15: write paths with `/`"),
        ("volumes: [\"./site.conf:/x\"]", "4:15: there is no "),
        ("volumes: [\"./data:/a\", \"data:/b\"]", "4:15: the volume `data` and the path "),
        ("volumes: [\"~/tv:/a\"]", " Hedgerow cannot tell whether the standby needs a copy"),
        ("secrets: [password]", "4:15: `password` is missing in `secrets`"),
        ("extra_hosts: [\"nas:nas.lan\"]", "4:19: `nas.lan` must be an IP address"),
        ("volumes_from: [db]", "4:19: Hedgerow does not know `volumes_from`"),
        ("extends: {file: base.yaml, service: web}", "4:21: there is no file base.yaml"),
        ("extends: app", "4:14: there is no service `app` in this file"),
        ("extends: web", "4:14: `web` extends itself in a cycle"),
    ] {
        let error = read("wrong", service(lines)).expect_err(lines);
        assert!(error.starts_with(&format!("compose.yaml:{expected}")), "{lines}\n{error}");
    }
    for (file, expected) in [
        ("", ": this file is empty"),
        ("web:\n  image: nginx", ":1:1: there is no `services`"),
        ("services:\n  web:\n    user: root", ":2:3: the service `web` has no `image`"),
        ("services:\n  -web:\n    image: nginx", ":2:3: `-web` cannot be the name"),
        ("services: {}", ":1:11: there is no service to run"),
        ("include: [a.yaml]\nservices: {}", ":1:11: there is no file a.yaml"),
        ("```yaml\nservices: {}\n```", ":1:1: this line is from a Markdown page"),
        ("services:\n  web: [", ":2:8: this is not YAML: "),
        (
            "services:\n  web:\n    image:\u{a0}nginx\n    user: me",
            ":3:1: this line contains a special space",
        ),
    ] {
        let error = read("wrong", file).expect_err(file);
        assert!(error.starts_with(&format!("compose.yaml{expected}")), "{file}\n{error}");
    }
}

#[test]
fn a_key_without_effect_is_named() {
    for (lines, expected) in [
        ("cpu_shares: 512", "4:5: `cpu_shares` has no effect: use `cpus`"),
        ("security_opt: [seccomp=own.json]", "4:20: `seccomp=own.json` has no effect"),
        ("expose: ['80:80']", "4:14: `80:80` has no effect: write a port of the container"),
        ("frobnicate: 1", "4:5: `frobnicate` is unknown and has no effect"),
        ("user: ${NOBODY}", "4:11: the variable `NOBODY` has no value"),
        ("command: a && b", "4:14: the command ends before the `&`"),
        ("logging: {driver: syslog}", "4:23: `driver` has no effect"),
        ("scale: 65", "4:12: the container runs once, not 65 times. A service has 1 to 64"),
        ("scale: 3\nvolumes: ['data:/x']", "4:12: the container runs once, not 3 times. Replicas"),
        ("deploy: {mode: global}", "4:20: `global` has no effect"),
        ("mem_reservation: much", "4:22: no memory is reserved"),
        ("deploy: {placement: {preferences: []}}", "4:26: `preferences` has no effect"),
        (
            "deploy: {placement: {constraints: [node.role==manager]}}",
            "4:40: this constraint has no",
        ),
        (
            "volumes: [/run/user/1000/docker.sock:/x]",
            "4:15: the container sees the containers of docker",
        ),
        ("network_mode: host\nports: [80]", "5:12: `ports` has no effect with"),
    ] {
        let compose = read("warned", service(lines)).unwrap();
        let [warning] = &compose.warnings[..] else {
            panic!(
                "{lines}
{:?}",
                compose.warnings
            )
        };
        assert!(warning.contains(&format!("compose.yaml:{expected}")), "{lines}\n{warning}");
        assert_eq!(compose.placement, Placement::default(), "{lines}");
    }
    for silent in ["labels: [a=b]", "x-note: 1", "logging: {driver: local}", "init: false"] {
        assert_eq!(read("silent", service(silent)).unwrap().warnings, [""; 0], "{silent}");
    }
}

#[test]
fn labels_come_from_files_and_keys_and_exposed_ports_have_a_protocol() {
    let temp = temp_dir();
    let file = temp.path().join("web.labels");
    fs::write(&file, "a=file\nb.c=file\n").unwrap();
    let lines = format!(
        "label_file: {}\nlabels: [a=x=y, bare]\nexpose: [80, 53-54/UDP]\ndns_search: lan",
        file.display()
    );
    let options = read("labels", service(&lines)).unwrap().containers.containers[0].options();
    let labels: Vec<_> = options.labels.iter().map(|(name, it)| format!("{name}:{it}")).collect();
    assert_eq!(labels, ["a:x=y", "b.c:file", "bare:"]);
    assert_eq!(Vec::from_iter(options.expose), ["53/udp", "54/udp", "80/tcp"]);
    assert_eq!(options.dns_search, ["lan"]);
    assert!(read("labels", service("label_file: none")).unwrap_err().contains("there is no file"));
}

#[test]
fn limits_of_deploy_come_before_those_of_the_service() {
    let limits = |lines: &str| {
        let web = read("limits", service(lines)).unwrap().containers.containers.remove(0);
        (web.memory_bytes, web.millicores, web.pids)
    };
    let plain = "mem_limit: 1m\ncpus: 1.5\npids_limit: -1";
    assert_eq!(limits(plain), (1 << 20, 1500, 0));
    let deploy = "deploy: {resources: {limits: {cpus: '0.25', pids: 9}}}";
    assert_eq!(limits(&format!("{plain}\n{deploy}")), (1 << 20, 250, 9));
}

#[test]
fn the_containers_of_a_file_are_placed_together() {
    let count = |lines: &str| read("replicas", service(lines)).unwrap().placement.count;
    assert_eq!(count("scale: 2\ndeploy: {replicas: 3}\nvolumes: ['data:/x:ro']"), 3);
    assert_eq!((count("scale: 2"), count("deploy: {replicas: 1}")), (2, 0));
    let text = "services:
      web:
        image: nginx
        mem_reservation: 16m
        deploy: {replicas: 2, placement: {constraints: [node.hostname != pi-3]}}
      db:
        image: redis
        mem_reservation: 1g
        deploy:
          resources: {reservations: {memory: 64M}}
          placement: {constraints: [node.hostname!=pi-3, node.labels.disk == ssd]}";
    let Compose { placement, warnings, .. } = read("together", text).unwrap();
    assert_eq!((placement.count, placement.reserve_bytes), (0, 80 << 20));
    let constraints: Vec<_> = placement.constraints.iter().map(ToString::to_string).collect();
    assert_eq!(constraints, ["node.hostname != pi-3", "node.labels.disk == ssd"]);
    assert!(warnings[0].contains("move this one to a file of its own"), "{warnings:?}");
}

#[test]
fn a_service_with_a_profile_is_left_out() {
    let debug = "  debug:\n    image: busybox\n    profiles: [debug]\n";
    let file = service("depends_on: [debug]").replace("volumes:", &format!("{debug}volumes:"));
    let compose = read("profile", file).unwrap();
    assert_eq!(compose.containers.containers.len(), 1);
    assert_eq!(compose.containers.containers[0].after, []);
    assert!(compose.warnings[0].contains("yaml:5:3: `debug` is left out: it has the profile"));
    assert!(compose.warnings[1].contains("yaml:4:18: `debug` is left out, so nothing waits"));
}

#[test]
fn editors_save_the_same_file_in_different_forms() {
    let plain = service("environment:\n  CITY: Düsseldorf");
    let expected = read("saved", &plain).unwrap();
    assert_eq!(expected.containers.containers[0].env["CITY"], "Düsseldorf");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{plain}").encode_utf16().flat_map(bytes).collect()
    };
    for saved in [
        format!("\u{feff}{plain}").into_bytes(),
        plain.replace('\n', "\r\n").into_bytes(),
        plain.trim_end().as_bytes().to_vec(),
        format!("---\n{plain}...\n").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        // The sources are the texts as they were saved.
        let read =
            read("saved", &saved).map(|it| Compose { sources: expected.sources.clone(), ..it });
        assert_eq!(read.as_ref(), Ok(&expected), "{saved:?}");
    }
    let latin1: Vec<u8> = plain.chars().map(|c| c as u8).collect();
    assert!(read("saved", latin1).unwrap_err().ends_with("save it as UTF-8"));
}

#[test]
fn paths_outside_of_the_folder_are_state_or_local_as_the_user_says() {
    let file = service("volumes: [/srv/www/html:/html, /mnt/films:/films]");
    let options = Options { state: vec!["/srv".into()], local: vec!["/mnt/films".into()] };
    let compose = read_with("outside", file, &options).unwrap();
    let sources: Vec<&Source> =
        compose.containers.containers[0].mounts.iter().map(|mount| &mount.source).collect();
    let volume = Source::Volume("srv-www-html".to_owned());
    assert_eq!(sources, [&volume, &Source::Board("/mnt/films".to_owned())]);
}

#[test]
fn a_service_that_extends_another_one_has_the_keys_of_both() {
    let compose = read(
        "extends",
        "services:
  base:
    image: nginx
    command: [a, b]
    environment: [A=1, B=1]
    volumes: [\"data:/data\"]
  web:
    extends:
      service: base
    command: [c]
    environment: [B=2]
    volumes: [\"data:/data:ro\"]
volumes: {data: }
",
    )
    .unwrap();
    let web = &compose.containers.containers[1];
    assert_eq!(
        (&*web.image.name, web.command.as_deref().unwrap()),
        ("nginx", &["c".to_owned()][..])
    );
    assert_eq!((&*web.env["A"], &*web.env["B"]), ("1", "2"));
    assert!(web.mounts.len() == 1 && web.mounts[0].read_only);
}

#[test]
fn a_few_lines_cannot_fill_the_memory() {
    let mut file = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let aliases = format!("*a{}, ", level - 1).repeat(10);
        file += &format!("a{level}: &a{level} [{aliases}]\n");
    }
    assert!(read("many", file).unwrap_err().contains("more than 100000 values"));
}

#[test]
fn the_default_apparmor_profile_is_named_only_where_an_old_order_gets_none() {
    for (lines, expected) in [
        ("volumes: ['/etc/localtime:/etc/localtime:ro']", None),
        ("cap_add: [SYS_ADMIN]\nprivileged: true", None),
        ("cap_add: [SYS_ADMIN]", Some("")),
        ("volumes: ['/run/dbus:/run/dbus:ro']", Some("")),
        ("volumes: ['/:/host:ro']", Some("")),
        ("cap_add: [SYS_ADMIN]\nsecurity_opt: ['apparmor:unconfined']", Some("unconfined")),
        ("security_opt: [apparmor=own]", Some("own")),
    ] {
        let all = read("apparmor", service(lines)).unwrap().containers.containers;
        assert_eq!(all[0].options().apparmor.as_deref(), expected, "{lines}");
    }
}

#[test]
fn a_file_of_variables_may_have_latin_1_only_in_its_comments() {
    let read_env = |format: &str, content: &[u8]| {
        let temp = temp_dir();
        let path = temp.path().join("compose.yaml");
        fs::write(&path, service(&format!("env_file: [{{path: .env{format}}}]"))).unwrap();
        fs::write(temp.path().join(".env"), content).unwrap();
        let compose = hedgerow_compose::read(&path, &|_| None, &Options::default());
        compose.map(|it| it.containers.containers[0].env["A"].clone()).map_err(|it| it.to_string())
    };
    assert_eq!(read_env("", b"A=1 # K\xfcche\nB='2' # \xe4\n").unwrap(), "1");
    for format in ["", ", format: raw"] {
        assert_eq!(read_env(format, b"# K\xfcche\r\nA=\xc3\xbc\r\n").unwrap(), "ü");
        let error = read_env(format, b"# K\xfcche\nA=K\xfcche\n").unwrap_err();
        assert!(error.contains(".env:2:1: this variable is not UTF-8"), "{error}");
    }
}
