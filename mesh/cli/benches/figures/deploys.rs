//! Measures deploys of a web container beside PostgreSQL, with Hedgerow and with Docker, from the same compose file.
//!
//! First a variable changes, several times. Then two lines of the source change, which gives a new image with a small
//! top layer. Docker has ended before the boards start, so that neither slows the other.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Mutex;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::{status_and_body, until, write_file};
use serde_json::Value;

use crate::client::median;
use crate::harness::database::find_postgres;
use crate::harness::docker::Docker;
use crate::harness::site::{PHONE, Site, address};

const DEPLOYS: u32 = 5;
const BASE_LAYER_BYTES: u64 = 100_000_000;
/// The time between two requests of the client.
const STEP: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the copies and removals that follow a deploy.
const SETTLE: Duration = Duration::from_secs(15);
/// As the first process of a container, `httpd` ignores SIGTERM. A drill would add to the bytes of a deploy.
const FILE: &str = r#"
name: shop
services:
  db: {image: "127.0.0.1:5000/postgres", command: sh -e /start, stop_signal: SIGINT, ports: ["5432:5432"], volumes: ["data:/data"]}
  web:
    image: 127.0.0.1:5000/web:RELEASE
    command: sh -e /serve
    environment: {PRICE: "AMOUNT"}
    stop_signal: SIGKILL
    ports: ["8080:80"]
    depends_on: [db]
volumes: {data: {}}
x-hedgerow: {drill: "off"}
"#;
const SOURCE: &str = r#"
title="Shop RELEASE"
release=RELEASE
echo "$title: release $release, price $PRICE." >/www/index.html
exec httpd -f -p 80 -h /www
"#;
const START_POSTGRES: &str = r#"
busybox --install -s /bin
echo postgres:x:70:70::/:/bin/sh >>/etc/passwd
echo host all all all trust >/hba
chown 70 /data
ln -sf /usr/lib/postgresql/*/lib/*.so /lib
exec /bin/setpriv --reuid 70 --regid 70 --clear-groups sh -ec "
  [ -e /data/db ] || initdb -D /data/db
  exec postgres -D /data/db -h 0.0.0.0 -k /dev/shm -c hba_file=/hba"
"#;

pub(crate) fn versus_docker() {
    let Some(mut plain) = Shop::new() else { return };
    let Some(docker) = Docker::start(&plain.site.lan, 0) else { return };
    plain.docker = Some(docker);
    let with_docker = plain.change_variable("Docker");
    plain.change_source("Docker");
    drop(plain);

    let Some(mut shop) = Shop::new() else { return };
    shop.site.start("sd");
    let ratio = shop.change_variable("Hedgerow") / with_docker;
    println!("deploys: a variable: Hedgerow's outage is {ratio:.2} times Docker's");
    report_bytes(&shop.site, || shop.change_source("Hedgerow"));
}

/// The compose project, on Docker or else on the boards of the site.
struct Shop {
    docker: Option<Docker>,
    site: Site,
    /// The folder with the programs of PostgreSQL.
    postgres: PathBuf,
}

impl Shop {
    /// Pushes the database and two releases of the web server, which share all layers but the top one.
    fn new() -> Option<Self> {
        let (site, postgres) = (Site::new("setpriv tar")?, find_postgres()?);
        let (bin, lib) = (postgres.display(), postgres.with_file_name("lib"));
        let lib = lib.display();
        fs::write(site.path("start"), START_POSTGRES).unwrap();
        site.shell(&format!(
            r#"PATH={bin}:$PATH "$STACKS/../system/containers/image.sh" db "" postgres initdb setpriv
            umoci insert --image db/image:new start /start
            for path in {lib}/plpgsql.so {lib}/dict_snowball.so /usr/share/postgresql /usr/share/zoneinfo; do
              umoci insert --image db/image:new $path $path
            done
            skopeo copy --dest-tls-verify=false oci:db/image:new docker://127.0.0.1:5000/postgres
            "$STACKS/../system/containers/image.sh" web ""
            head -c {BASE_LAYER_BYTES} /dev/urandom >noise
            tar cf layer.tar noise
            umoci raw add-layer --image web/image:new --tag base layer.tar"#
        ));

        for release in ["1", "2"] {
            fs::write(site.path("serve"), SOURCE.replace("RELEASE", release)).unwrap();
            site.shell(&format!(
                "umoci insert --image web/image:base --tag top serve /serve
                skopeo copy --dest-tls-verify=false oci:web/image:top docker://127.0.0.1:5000/web:{release}"
            ));
        }
        Some(Self { docker: None, site, postgres })
    }

    /// Starts the project, and deploys it with other prices. Returns the median outage in seconds.
    fn change_variable(&self, name: &str) -> f64 {
        self.up(1, 0);
        let started = self.database_start();
        let outages = Vec::from_iter((1..=DEPLOYS).map(|price| self.outage(1, price)));
        let is_kept = self.database_start() == started;
        let seconds = median(outages.iter().copied());
        println!(
            "deploys: a variable: {name}: median outage {seconds:.3} s of {outages:.3?}; \
             the database kept its process: {is_kept}"
        );
        seconds
    }

    /// Keeps the last price, so that only the image changes.
    fn change_source(&self, name: &str) {
        let started = self.database_start();
        let seconds = self.outage(2, DEPLOYS);
        let is_kept = self.database_start() == started;
        println!(
            "deploys: two lines: {name}: outage {seconds:.3} s; the database kept its process: {is_kept}"
        );
    }

    /// Runs `compose up -d`, and waits for the page of this version.
    fn up(&self, release: u32, price: u32) {
        let file = self.site.path("shop/compose.yaml");
        let text = FILE.replace("RELEASE", &release.to_string());
        let text = text.replace("AMOUNT", &price.to_string());
        write_file(&file, text.as_str());
        if let Some(docker) = &self.docker {
            docker.compose(&file, &["up", "-d"]);
        } else {
            let board = &self.site.boards[0];
            let (home, program) = (board.home.display(), board.program.display());
            self.site.shell(&format!("cd shop; HEDGEROW_HOME='{home}' '{program}' compose up -d"));
        }
        let ask = format!("curl -s -m 5 http://{}:8080/", self.host());
        self.site.poll(PHONE, &ask, &format!("release {release}, price {price}."));
    }

    /// The address of the host that runs the containers. With Hedgerow, this waits until they are protected.
    fn host(&self) -> String {
        address(if self.docker.is_some() { 0 } else { self.site.protected().0 })
    }

    fn database_start(&self) -> String {
        let (bin, host) = (self.postgres.display(), self.host());
        let ask = format!(
            "timeout 10 {bin}/psql -XAt -h {host} -p 5432 -U postgres -d postgres \
             -c \"SELECT 'since', pg_postmaster_start_time()\""
        );
        self.site.poll(PHONE, &ask, "since")
    }

    /// Deploys a version. Returns the longest time between two answers, in seconds.
    fn outage(&self, release: u32, price: u32) -> f64 {
        let web: SocketAddr = format!("{}:8080", self.host()).parse().unwrap();
        let answers = Mutex::new(Vec::<Instant>::new());
        let ask = || {
            let Ok(stream) = TcpStream::connect_timeout(&web, REQUEST_TIMEOUT) else { return };
            if let Some((200, _)) =
                status_and_body(stream, "GET / HTTP/1.0\r\n\r\n", REQUEST_TIMEOUT)
            {
                answers.lock().unwrap().push(Instant::now());
            }
        };
        let more_answers = || {
            let before = answers.lock().unwrap().len();
            until("the web server answers", || answers.lock().unwrap().len() > before + 100);
        };

        scope(|scope| {
            let deploying = scope.spawn(|| {
                more_answers();
                self.up(release, price);
                more_answers();
            });
            scope.spawn(move || {
                self.site.lan.go_to(PHONE);
                // Each request has a thread, so that the timeout of a lost one does not count as outage.
                while !deploying.is_finished() {
                    scope.spawn(ask);
                    sleep(STEP);
                }
            });
        });
        let answers = answers.into_inner().unwrap();
        answers.windows(2).map(|two| two[1] - two[0]).max().unwrap().as_secs_f64()
    }
}

/// Prints what `deploy` adds to the disk of each board, and to the link of the standby.
fn report_bytes(site: &Site, deploy: impl FnOnce()) {
    sleep(SETTLE);
    let (active, standby) = site.protected();
    let received = || {
        let links: Value =
            serde_json::from_str(&site.lan.shell(standby, "ip -j -s link show cable")).unwrap();
        links[0]["stats64"]["rx"]["bytes"].as_u64().unwrap()
    };
    let disks = || [0, 1, 2].map(|board| ["", "images"].map(|it| disk_bytes(site, board, it)));
    let (disks_before, link_before, began) = (disks(), received(), Instant::now());

    deploy();
    sleep(SETTLE);
    let (link_after, took) = (received(), began.elapsed());
    for (board, (before, after)) in disks_before.into_iter().zip(disks()).enumerate() {
        let [all, images] = [after[0] - before[0], after[1] - before[1]];
        println!(
            "deploys: two lines: disk of pi-{board}: {all:+} bytes, of which {images:+} in images"
        );
    }

    // Heartbeats use the link, too.
    let idle_before = received();
    sleep(took);
    let (link, idle) = (link_after - link_before, received() - idle_before);
    println!(
        "deploys: two lines: link to the standby pi-{standby} (the active is pi-{active}): \
         {link} bytes in {took:.0?}, and {idle} bytes in as much idle time"
    );
}

/// The allocated bytes in a folder of a board's home, without mounts. Zero if the board has no such folder.
fn disk_bytes(site: &Site, board: usize, folder: &str) -> i64 {
    let line = format!("du -sxB1 '{}'", site.boards[board].home.join(folder).display());
    // `du` fails if a file disappears meanwhile, but still prints the sum.
    let output = String::from_utf8(site.lan.output(board, &line).stdout).unwrap();
    output.split_whitespace().next().map_or(0, |bytes| bytes.parse().unwrap())
}
