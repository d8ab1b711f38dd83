//! Measures complete applications, and a large image. The first run builds the images from packages, which takes some
//! minutes.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Once;
use std::time::Instant;

use hedgerow_testkit::until_within;
use serde_json::Value;

use crate::harness::site::{PHONE, SLOW_TIMEOUT, STACKS, Site, address};

/// Running boards, whose registry has these images.
fn site_with(images: &[&str]) -> Option<Site> {
    static MADE: Once = Once::new();
    let mut site = Site::new("mmdebstrap npm mosquitto_pub")?;
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("images");
    MADE.call_once(|| {
        assert!(Command::new(format!("{STACKS}/images")).arg(&folder).status().unwrap().success())
    });
    images.iter().for_each(|name| site.push(&folder.join("layout"), name));
    site.start("lan");
    Some(site)
}

pub(crate) fn sensors() {
    let Some(site) = site_with(&["mosquitto", "influxdb", "node-red"]) else { return };
    site.shell(r#"cp -r "$STACKS/sensors" . && chown -R 1000:1000 sensors/node-red"#);
    site.run("sensors/compose.yaml").json();
    let query = |board: &str, text: &str| {
        format!("curl -s -m 5 'http://{board}:8086/query?db=yard' -d 'q={text}'")
    };
    // Publishes a sensor reading, and waits until it has passed all three containers. Returns all stored readings.
    let measure = |board: &str, heat: &str| {
        let publish = format!("timeout 5 mosquitto_pub -h {board} -t yard/heat -m {heat}");
        site.poll(
            PHONE,
            &format!("{publish}; {}", query(board, "SELECT * FROM heat")),
            &format!(",{heat}]"),
        )
    };
    let board = address(0);
    site.poll(PHONE, &query(&board, "CREATE DATABASE yard"), "results");
    site.poll(
        PHONE,
        &format!("mosquitto_pub -h {board} -t yard/gate -r -q 1 -m open && echo sent"),
        "sent",
    );
    measure(&board, "21.5");
    let flow = r#"-H 'Content-Type: application/json' -d '{"label": "Barn", "nodes": []}'"#;
    site.poll(PHONE, &format!("curl -sf -m 30 http://{board}:1880/flow {flow}"), "id");
    let saved = site.boards[site.protected().0]
        .home
        .join("services/sensors/volumes/mosquitto-data/mosquitto.db");
    site.poll(PHONE, &format!("cat {saved:?}"), "yard/gate");

    let (board, died) = (site.lose_active("sensors"), Instant::now());
    assert!(measure(&board, "22.5").contains(",21.5]"));
    let took = died.elapsed();
    site.poll(PHONE, &format!("curl -s -m 5 http://{board}:1880/flows"), "Barn");
    site.poll(PHONE, &format!("mosquitto_sub -h {board} -t yard/gate -C 1 -W 5"), "open");
    println!("\nstack: Mosquitto, Node-RED and InfluxDB {:.1} s", took.as_secs_f64());
}

pub(crate) fn blog() {
    let Some(site) = site_with(&["mariadb", "wordpress"]) else { return };
    site.shell(r#"cp -r "$STACKS/blog" ."#);
    site.run("blog/compose.yaml").json();
    let page = |board: &str, path: &str, options: &str, wanted: &str| {
        site.poll(
            PHONE,
            &format!(
                "curl -s -m 120 -H 'Host: blog.example' {options} 'http://{board}:8080/{path}'"
            ),
            wanted,
        )
    };
    let form = "-d weblog_title=Orchard -d user_name=admin -d admin_email=admin@blog.example";
    page(&address(0), "wp-admin/install.php?step=2", form, "Success!");

    let (board, died) = (site.lose_active("blog"), Instant::now());
    page(&board, "?feed=rss2", "", "<title>Orchard");
    let took = died.elapsed();
    let comment =
        "-i -d comment_post_ID=1 -d author=reader -d email=reader@blog.example -d comment=ripe";
    page(&board, "wp-comments-post.php", comment, "#comment-2");
    println!("\nstack: WordPress and MariaDB {:.1} s", took.as_secs_f64());
}

pub(crate) fn the_registry_sends_an_image_once_for_three_boards() {
    const BYTES: u64 = 200_000_000;
    let Some(mut site) = Site::new("") else { return };
    site.push_tools("");
    site.shell(&format!(
        "head -c {BYTES} /dev/urandom > noise && tar cf layer.tar noise
        umoci raw add-layer --image tools/image:new --tag large layer.tar"
    ));
    site.push(&site.path("tools/image"), "large");
    site.start("lan");
    site.run("--image 127.0.0.1:5000/large --volume data:/data -- sleep 1000").json();
    let has_image = |host: usize| {
        fs::read_dir(site.boards[host].home.join("images/layered"))
            .is_ok_and(|roots| roots.count() > 0)
    };
    let (_, standby) = site.protected();
    until_within("the standby has the image", SLOW_TIMEOUT, || has_image(standby));
    // The third board becomes the standby.
    site.crash(standby);
    until_within("all boards have the image", SLOW_TIMEOUT, || (0..3).all(has_image));
    let log = fs::read_to_string(site.path("registry.log")).unwrap();
    let answers = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let sent: u64 = answers.filter_map(|answer| answer["http.response.written"].as_u64()).sum();
    assert_eq!(sent / BYTES, 1, "{sent} bytes");
    println!("\nregistry: {} MB", sent / 1_000_000);
}
