use std::time::Duration;

use hedgerow::control::schema::BoardState;
use hedgerow_core::base::id::Keypair;

use super::*;
use crate::tools::experiment::energy::Model;
use crate::tools::experiment::record::{BoardSample, Kind, Note, Sample};
use crate::tools::experiment::tally::Ending;

const HOSTILE: &str = "=1+1,\"<script>alert(1)</script>\";@x\n\u{1b}";

/// Each text in it is [`HOSTILE`].
fn record(seconds: u32) -> Record {
    let (mut record, node) = (Record::default(), Keypair::from_seed(&[1; 32]).public());
    (record.title, record.seconds) = (HOSTILE.into(), seconds.into());
    record.flaws.push(HOSTILE.into());
    record.services.insert(HOSTILE.into());
    record.boards.insert(node, HOSTILE.into());
    record.notes.push(Note { second: 1.0, kind: Kind::Mark, text: HOSTILE.into() });
    record.models.fallback = Some(Model { idle: 3.0, busy: 6.0, asleep: None });
    let group = record.groups.entry(HOSTILE.into()).or_default();
    group.service = HOSTILE.into();
    for second in (0..seconds).step_by(2) {
        let tally = group.seconds.entry(second).or_default();
        tally.count(Ending::Ok, Duration::from_millis(20), Duration::ZERO);
        let boards = vec![BoardSample { node, state: BoardState::Up, cpu: Some(0.5), watts: None }];
        record.samples.push(Sample { second: second.into(), boards, services: Vec::new() });
    }
    record
}

fn written(record: &Record) -> impl Fn(&str) -> String + use<> {
    let dir = hedgerow_testkit::temp_dir();
    Folder::make(Some(dir.path().join("new")), "").unwrap().write(record).unwrap();
    move |name| fs::read_to_string(dir.path().join("new").join(name)).unwrap()
}

#[test]
fn text_stays_text() {
    let file = written(&record(2));
    let cell = "\"'=1+1,\"\"<script>alert(1)</script>\"\";'@x\"";
    assert_eq!(file("events.csv"), format!("second,kind,text\n1.000,mark,{cell}\n"));
    assert!(file("boards.csv").ends_with(&format!("\n0.000,{cell},up,0.500,4.500,modelled\n")));
    let rows = format!(
        "\n0,{cell},{cell},1,1,0,0,0,0,0,20.000,20.000,20.000,20.000,0.000\n1,{cell},{cell},0,0,0,0,0,0,0,,,,,\n"
    );
    assert!(file("requests.csv").contains(&rows), "{}", file("requests.csv"));
    let page = file(PAGE);
    assert!(!page.contains("<script") && !page.contains('\u{1b}'), "{page}");
    assert!(page.contains("<h1>=1+1,&quot;&lt;script&gt;alert(1)"), "{page}");
}

#[test]
fn a_page_is_small_and_has_only_numbers_however_long_the_experiment_was() {
    for record in [Record::default(), record(1), record(86_400)] {
        let page = written(&record)(PAGE);
        assert!(page.len() < 100_000 && !page.contains("NaN") && !page.contains("inf"), "{page}");
    }
    let page = written(&record(3602))(PAGE);
    assert!(page.contains("Energy: 4.5 Wh modelled.") && !page.contains(">measured<"), "{page}");
}

#[test]
fn earlier_results_are_not_overwritten() {
    let dir = hedgerow_testkit::temp_dir();
    let make = || Folder::make(Some(dir.path().into()), "");
    make().unwrap().write(&Record::default()).unwrap();
    assert_eq!(make().err().unwrap().code, "exists");
}
