//! Measures the requests per second of the HTTP balancer, of HAProxy and of nginx, in front of the same two instances.
//!
//! The instances are nginx servers with a short response, on the first of three boards. All routes exist at once, and
//! each round measures them one after the other. A ratio is the median of the ratios within each round. Meanwhile each
//! board holds a lease with the preset `lan`, which has the shortest leases.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use hedgerow_testkit::{Board, Lan, form_mesh, skip, until};
use serde_json::Value;

use crate::client::median;
use crate::harness::program::HEDGEROW;

const ROUNDS: usize = 5;
const LOAD: [&str; 3] = ["--threads=1", "--connections=64", "--duration=3s"];
/// The other routes are compared with the first route.
const ROUTES: [(&str, &str); 4] = [
    ("HAProxy", "127.0.0.1:8081"),
    ("nginx", "127.0.0.1:8082"),
    ("Hedgerow", "127.0.0.1:8080"),
    ("Hedgerow through the tunnel", "127.0.0.2:8080"),
];
const WEB: &str = r#"
name = "web"
replicas = 2
spare = 0
place = { constraints = ["node.hostname == pi-0"] }
port = [{ name = "http", publish = 8080, protocol = "http" }]
command = ["sh", "-c", "sed s/NUMBER/$PORT_HTTP/ FOLDER/web.conf > nginx.conf; exec nginx -e stderr -p . -c nginx.conf"]
"#;
const WITNESS: &str = r#"
name = "witness"
replicas = 3
command = ["sh", "-c", "echo >> FOLDER/starts; exec sleep 3600"]
"#;
const NGINX: &str = "daemon off; pid nginx.pid; events { worker_connections 1024; }
    http { access_log off; keepalive_requests 100000000; SERVER }";
const INSTANCE: &str = r#"server { listen NUMBER; return 200 "hello\n"; }"#;
const NGINX_PROXY: &str = r#"
    upstream web { server FIRST; server SECOND; keepalive 128; keepalive_requests 100000000; }
    server { listen 127.0.0.1:8082; location / {
        proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection "";
        proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto http;
    } }"#;
const HAPROXY: &str = "global
    maxconn 400
listen web
    mode http
    bind 127.0.0.1:8081
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    option forwardfor
    http-request set-header X-Forwarded-Proto http
    balance roundrobin
    server first FIRST
    server second SECOND
";

/// A running HAProxy or nginx. The process stops when this value is dropped.
struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        // nginx stops its workers on SIGTERM, but not on SIGKILL.
        let id = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process(id, rustix::process::Signal::TERM);
        let _ = self.0.wait();
    }
}

fn mesh() -> Vec<Board> {
    let boards = form_mesh(HEDGEROW, 3, |board, number| {
        let listen = format!("/ip4/127.0.0.{}/udp/0/quic-v1", number + 1);
        let name = format!("pi-{number}");
        let args = ["up", "--name", &name, "--no-mdns", "--preset", "lan", "--listen", &listen];
        board.up_as(board.command(&args));
    });
    boards[0].until_three_voters();
    boards
}

fn instances(board: &Board, service: &str) -> Vec<Value> {
    let all = board.ps().as_array().unwrap().clone();
    all.into_iter().filter(|it| it["instance"].as_str().unwrap().starts_with(service)).collect()
}

fn start_proxies(folder: &Path, web: &[Value]) -> [Proxy; 2] {
    let address = |at: usize| web[at]["endpoints"][0].as_str().unwrap().split_once('=').unwrap().1;
    let nginx = format!("worker_processes auto; {}", NGINX.replace("SERVER", NGINX_PROXY));
    [("haproxy -f", HAPROXY), ("nginx -e stderr -p . -c", &nginx)].map(|(line, text)| {
        let args: Vec<&str> = line.split(' ').collect();
        let text = text.replace("FIRST", address(0)).replace("SECOND", address(1));
        fs::write(folder.join(args[0]), text).unwrap();
        let mut command = Command::new(args[0]);
        command.args(&args[1..]).arg(args[0]).current_dir(folder).stdout(Stdio::null());
        Proxy(command.spawn().unwrap())
    })
}

/// None if a request has failed.
fn request_rate(address: &str, load: &[&str]) -> Option<f64> {
    let output = Command::new("wrk").args(load).arg(format!("http://{address}/")).output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    if report.contains("Non-2xx") || report.contains("Socket errors") {
        eprintln!("{report}");
        return None;
    }
    report.lines().find_map(|it| it.strip_prefix("Requests/sec:")?.trim().parse().ok())
}

pub(crate) fn versus_haproxy() {
    let Some(lan) = Lan::new(1) else { return };
    if !lan.output(0, "command -v wrk && command -v haproxy && command -v nginx").status.success() {
        return skip("wrk, haproxy or nginx is not installed");
    }
    lan.go_to(0);
    let boards = mesh();
    let (first, folder) = (&boards[0], boards[0].home.parent().unwrap());
    let instance = format!("master_process off; {}", NGINX.replace("SERVER", INSTANCE));
    fs::write(folder.join("web.conf"), instance).unwrap();
    for text in [WITNESS, WEB] {
        let file = folder.join("service.toml");
        fs::write(&file, text.replace("FOLDER", folder.to_str().unwrap())).unwrap();
        first.json(&["run", file.to_str().unwrap()]);
    }
    let count = |service, key: &str, value: Value| {
        instances(first, service).iter().filter(|it| it[key] == value).count()
    };
    until("the instances run", || count("web", "state", "running".into()) == 2);
    until("each board holds a lease", || count("witness", "ready", true.into()) == 3);
    let _proxies = start_proxies(folder, &instances(first, "web"));
    for (name, address) in ROUTES {
        until(name, || request_rate(address, &["--duration=1s"]).is_some_and(|it| it > 0.0));
    }
    // An instance that has lost its lease starts again, on the same board or on its standby.
    let starts = || fs::read(folder.join("starts")).unwrap().len();
    let before = starts();
    let round = |_| ROUTES.map(|(name, address)| request_rate(address, &LOAD).expect(name));
    let rounds: Vec<_> = (0..ROUNDS).map(round).collect();
    for (at, (name, _)) in ROUTES.iter().enumerate() {
        let speed = median(rounds.iter().map(|it| it[at]));
        let ratio = median(rounds.iter().map(|it| it[at] / it[0]));
        println!("balancer: {name}: {speed:.0} requests/s, {ratio:.2} × HAProxy");
    }
    until("each board holds a lease", || count("witness", "ready", true.into()) == 3);
    let lost = starts() - before;
    println!("balancer: {lost} leases lost");
    assert_eq!(lost, 0);
}
