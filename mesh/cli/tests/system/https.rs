//! `examples/https` with Traefik, and Pebble as the certificate authority.

use std::fs;
use std::process::Stdio;

use hedgerow_testkit::{Running, TIMEOUT, board_number, finish_within, until, until_within};

use crate::harness::containers::{Home, PHONE};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/https");
const PEBBLE: &str = r#"{"pebble": {"listenAddress": "192.0.2.4:14000", "managementListenAddress": "192.0.2.4:15000",
  "certificate": "pebble.pem", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443}}"#;
/// These replace only the images. Traefik is the program of this computer.
const PROXY: &str = r#"
services:
  traefik:
    image: 127.0.0.1:5000/mosquitto:2
    entrypoint: [/traefik]
    environment: { LEGO_CA_CERTIFICATES: /pebble.pem }
    volumes: ["${TRAEFIK}:/traefik:ro", "${PWD}/pebble.pem:/pebble.pem:ro", "/usr:/usr:ro", "/lib:/lib:ro", "${LOADER}:${LOADER}:ro"]
"#;
const BLOG: &str = "services: { web: { image: '127.0.0.1:5000/mosquitto:2', command: httpd -f -h /www, expose: [80] } }";

#[test]
fn the_same_certificate_is_served_after_the_death_of_the_proxy() {
    let Some(home) = Home::new("sd", "traefik pebble dnsmasq openssl") else { return };
    let shell = |host, script: &str| {
        let mut command = home.lan.enter(host);
        command.args(["sh", "-ec", script]).current_dir(home.dir.path());
        command
    };
    let ask = |host, script: &str| finish_within(shell(host, script), "", 2 * TIMEOUT);
    for (name, text) in [("pebble.json", PEBBLE), ("proxy.yaml", PROXY), ("blog.yaml", BLOG)] {
        fs::write(home.dir.path().join(name), text).unwrap();
    }
    let _servers = [
        "exec dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --local=/test/ --address=/test/192.0.2.80",
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout pebble.key -out pebble.pem -subj /CN=pebble -addext subjectAltName=IP:192.0.2.4
         PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 exec pebble -config pebble.json -dnsserver 127.0.0.1:53",
    ]
    .map(|script| Running(shell(PHONE, script).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()));
    let root =
        "curl -sf --noproxy '*' --cacert pebble.pem -o root.pem https://192.0.2.4:15000/roots/0";
    until("Pebble answers", || ask(PHONE, root).code == Some(0));

    let hedgerow =
        format!("{} --home {}", home.boards[0].program.display(), home.boards[0].home.display());
    let ran = ask(0, &format!(
        "export DOMAIN=home.test ADDRESS=192.0.2.80/24 ACME_SERVER=https://192.0.2.4:14000/dir
         export TRAEFIK=$(command -v traefik) LOADER=$(ls -d /lib64 || echo /sbin)
         {hedgerow} run -f {EXAMPLE}/proxy/compose.yaml -f proxy.yaml $(printf ' --local %s' $TRAEFIK $PWD/pebble.pem /usr /lib $LOADER)
         {hedgerow} run -f {EXAMPLE}/blog/compose.yaml -f blog.yaml"
    ));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let page_and_certificate = || {
        let get = "curl -sfL -m 5 --noproxy '*' --cacert root.pem --connect-to ::192.0.2.80: -w '%{certs}' http://blog.home.test";
        let mut answer = String::new();
        until_within("the blog has a valid certificate", 2 * TIMEOUT, || {
            answer = ask(PHONE, get).out;
            answer.starts_with("from the image") && answer.contains("BEGIN CERTIFICATE")
        });
        answer
    };
    let before = page_and_certificate();

    let services = || home.boards[0].ps().as_array().unwrap().clone();
    until("both are protected", || services().iter().all(|it| it["ready"] == true));
    // Traefik does not sync its file, so the standby may be a second behind.
    home.boards[0].sync_standby("proxy");
    let proxy = services().into_iter().find(|it| it["instance"] == "proxy").unwrap();
    let active = board_number(&proxy["active"]);
    home.lan.kill_all(active);
    assert!(home.lan.plug(active, false));
    assert_eq!(page_and_certificate(), before);
}
