//! Compose files in the style that people publish.

use std::path::{Path, PathBuf};

use hedgerow_compose::{Compose, Options, Port};
use hedgerow_core::service::containers::{Container, RestartContainer, Source, Until};

use crate::projects::container;

fn folder(stack: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stacks").join(stack)
}

fn read(stack: &str) -> Compose {
    let path = folder(stack).join("compose.yaml");
    hedgerow_compose::read(&path, &|_| None, &Options::default()).unwrap()
}

fn source<'a>(container: &'a Container, target: &str) -> &'a Source {
    &container.mounts.iter().find(|mount| mount.target == target).unwrap().source
}

fn volume(name: &str) -> Source {
    Source::Volume(name.to_owned())
}

fn published(ports: &[Port]) -> Vec<(&str, &[u16])> {
    ports.iter().map(|port| (&*port.name, &*port.published)).collect()
}

#[test]
fn sensors_keep_their_volumes_and_their_configuration() {
    let compose = read("sensors");
    assert_eq!(compose.name, "sensors");
    let broker = container(&compose, "mosquitto");
    assert_eq!(broker.image.name, "eclipse-mosquitto:2");
    assert_eq!(broker.restart, RestartContainer::Always);
    assert_eq!(source(broker, "/mosquitto/data"), &volume("mosquitto-data"));
    let configuration = source(broker, "/mosquitto/config/mosquitto.conf");
    assert_eq!(configuration, &volume("mosquitto-config-mosquitto.conf/mosquitto.conf"));
    assert_eq!(source(broker, "/etc/localtime"), &Source::Board("/etc/localtime".to_owned()));
    assert_eq!(compose.imports.len(), 1, "the folder `data` does not exist yet");
    assert_eq!(compose.imports[0].volume, "mosquitto-config-mosquitto.conf");
    assert_eq!(compose.imports[0].path, folder("sensors").join("mosquitto/config/mosquitto.conf"));
    let database = container(&compose, "influxdb");
    assert_eq!(database.env["DOCKER_INFLUXDB_INIT_VERSION"], "1.10", "as it is written");
    assert_eq!(database.env["INFLUXD_REPORTING_DISABLED"], "true");
    let after: Vec<&str> =
        container(&compose, "nodered").after.iter().map(|it| &*it.container).collect();
    assert_eq!(after, ["mosquitto", "influxdb"]);
    assert_eq!(published(&compose.ports)[0], ("mosquitto_1883", &[1883][..]));
    assert_eq!(compose.ports.len(), 3, "the port of the database is for loopback");
    assert_eq!(compose.warnings, [""; 0]);
}

#[test]
fn a_shop_waits_for_its_database_and_takes_its_passwords_from_files() {
    let compose = read("shop");
    assert_eq!(compose.name, "my-shop");
    let database = container(&compose, "db");
    assert_eq!(database.image.name, "mariadb:11.4");
    assert_eq!(database.env["MARIADB_PASSWORD"], "pa$$word#1");
    assert_eq!(
        database.command.as_deref().unwrap(),
        ["--transaction-isolation=READ-COMMITTED", "--binlog-format=ROW"]
    );
    assert_eq!(database.memory_bytes, 512 << 20);
    assert_eq!(
        source(database, "/run/secrets/root_password"),
        &volume("secrets-root_password/root_password")
    );
    let health = database.health.as_ref().unwrap();
    assert_eq!((health.every_ms, health.timeout_ms), (10_000, 5_000));
    assert_eq!(
        (health.retries, health.start_ms),
        (5, 120_000),
        "a slow first start must not be killed"
    );
    let web = container(&compose, "web");
    assert_eq!(
        web.after.iter().map(|it| it.until).collect::<Vec<_>>(),
        [Until::Healthy, Until::Done]
    );
    assert_eq!(web.env["GREETING"], "Hello,\nproduction");
    assert_eq!(web.env["DATABASE_URL"], "mysql://shop:pa$$word#1@db/shop");
    assert!(!web.env.contains_key("WORKERS"));
    let health = web.health.as_ref().unwrap();
    assert_eq!(health.command, ["/bin/sh", "-c", "curl -f http://localhost:8000/health || exit 1"]);
    assert_eq!((web.stop_grace_ms, web.ulimits["nofile"]), (90_000, (1024, 4096)));
    assert_eq!(published(&compose.ports), [("web_8000", &[80][..])]);
    assert!(compose.warnings[0].contains("`adminer` is left out"), "{:?}", compose.warnings);
}

#[test]
fn home_assistant_uses_the_network_and_the_devices_of_the_board() {
    let compose = read("home-assistant");
    let container = container(&compose, "homeassistant");
    assert!(container.host_network && container.privileged);
    assert_eq!(container.devices[0].board, "/dev/serial/by-id/usb-dresden_elektronik");
    assert_eq!(container.devices[0].container, "/dev/ttyACM0");
    assert_eq!(container.devices[1].container, "/dev/ttyUSB0");
    assert_eq!(source(container, "/config"), &volume("config"));
    assert_eq!(source(container, "/run/dbus"), &Source::Board("/run/dbus".to_owned()));
    assert_eq!(compose.warnings, [""; 0]);
}

#[test]
fn pi_hole_answers_over_tcp_and_udp_on_one_port() {
    let compose = read("pi-hole");
    assert_eq!(
        published(&compose.ports),
        [("pihole_53", &[53][..]), ("pihole_67", &[67]), ("pihole_80", &[8080])]
    );
    let container = container(&compose, "pihole");
    assert!(container.cap_add.iter().eq(["NET_ADMIN", "SYS_NICE"]));
    // The second folder is in the first one, so both are one volume.
    assert_eq!(source(container, "/etc/pihole"), &volume("etc-pihole"));
    assert_eq!(source(container, "/etc/dnsmasq.d"), &volume("etc-pihole/dnsmasq.d"));
    assert_eq!(compose.containers.containers[0].dns[0].to_string(), "127.0.0.1");
}

#[test]
fn nextcloud_shares_settings_through_anchors() {
    let compose = read("nextcloud");
    let app = container(&compose, "app");
    assert_eq!(app.env["MYSQL_PASSWORD"], "example");
    assert_eq!(app.env["REDIS_HOST"], "redis");
    assert_eq!(app.hosts["printer.local"], "192.168.1.20");
    let redis = container(&compose, "redis");
    assert_eq!(
        redis.command.as_deref().unwrap(),
        ["redis-server", "--save", "", "--appendonly", "no"]
    );
    assert_eq!(source(redis, "/data"), &Source::Tmpfs(64 << 20));
    let cron = container(&compose, "cron");
    assert_eq!(cron.image, app.image);
    assert_eq!(cron.mounts, app.mounts);
    assert_eq!(cron.entrypoint.as_deref().unwrap(), ["/cron.sh"]);
    assert_eq!(cron.command.as_deref(), Some(&[][..]), "that of the image is for its entry point");
    assert_eq!(cron.env.len(), 1, "a merge key adds no variables to a map that is there");
    assert_eq!(published(&compose.ports), [("app_80", &[8080][..])]);
    assert_eq!(compose.warnings, [""; 0]);
}
