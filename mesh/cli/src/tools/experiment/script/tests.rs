use std::fs;

use super::*;

const CLIENTS: &str = "clients crowd web on pi-1\n";

fn verbs(text: &str) -> Vec<Verb> {
    parse(text, Path::new("")).unwrap().into_iter().map(|it| it.verb).collect()
}

fn rate_of(words: &str) -> Rate {
    match verbs(&format!("{CLIENTS}rps crowd {words}")).pop() {
        Some(Verb::Rps(_, rate)) => rate,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_shape_has_its_rates() {
    let at = |words, seconds: [f64; 4]| seconds.map(|it| rate_of(words).at(it).round());
    assert_eq!(at("12", [0.0, 1.0, 9.0, 1e6]), [12.0; 4]);
    assert_eq!(rate_of("constant 12"), rate_of("12"));
    assert_eq!(at("ramp 100 0 over=10s", [0.0, 2.0, 10.0, 99.0]), [100.0, 80.0, 0.0, 0.0]);
    assert_eq!(at("sine 10 30 period=1m", [0.0, 15.0, 30.0, 60.0]), [10.0, 20.0, 30.0, 10.0]);
    let flash = "flash 10 110 hold=20s rise=4s";
    assert_eq!(at(flash, [1.0, 23.0, 26.0, 29.0]), [35.0, 110.0, 60.0, 10.0]);
    assert_eq!(at("flash 1 9 rise=0s hold=2s", [0.0, 1.9, 2.0, 3.0]), [9.0, 9.0, 1.0, 1.0]);
}

#[test]
fn clients_have_a_port_a_path_and_options() {
    let line = "clients a web:http/x?y=1:2 on pi-1, pi-2 arrivals=poisson timeout=2s # two boards";
    let [Verb::Clients(group)] = &verbs(line)[..] else { panic!() };
    assert_eq!((group.service.to_string(), group.port.as_deref()), ("web".into(), Some("http")));
    assert_eq!(group.boards, ["pi-1", "pi-2"]);
    let (timeout, spacing) = (Duration::from_secs(2), Spacing::Poisson);
    let path = "/x?y=1:2".to_owned();
    assert_eq!(group.requests, Requests { path, timeout, connections: 256, spacing });
}

#[test]
fn text_keeps_its_signs() {
    let text = "#comment\n\n\tmark run #2: a=b, \"c\"  # comment";
    assert_eq!(verbs(text), [Verb::Mark("run #2: a=b, \"c\"".into())]);
}

#[test]
fn a_wrong_line_is_named_with_advice() {
    for (line, advice) in [
        ("slep 5s", "write one of clients, rps, sleep"),
        ("sleep", "TIME is missing: write `sleep TIME`"),
        ("sleep 5", "has no unit"),
        ("sleep 5s 6s", "`6s` does not belong here"),
        ("sleep 25h", "at most 24 h"),
        ("rps other 5", "no clients are called `other`"),
        ("rps crowd -1", "from 0 to 100000"),
        ("rps crowd 1e9", "from 0 to 100000"),
        ("rps crowd ramp NaN 1 over=1s", "`NaN` is not a number"),
        ("rps crowd ramp 1 2", "`over=` is missing"),
        ("rps crowd ramp 1 2 over=1s over=2s", "`over=2s` does not belong"),
        ("rps crowd sine 1 2 period=0s", "too short"),
        ("rps crowd wave 1 2", "not `wave`"),
        ("rps crowd trace no such file", "cannot read no such file"),
        ("clients crowd web on pi-2", "already"),
        ("clients b web pi-2", "`on` is missing"),
        ("clients b web on timeout=1s", "BOARD is missing"),
        ("clients b web on pi-2 timeout=2m", "at most 60s"),
        ("clients b web on pi-2 conections=2", "does not belong"),
        ("clients b http://web/ on pi-2", "not a URL"),
        ("scale web 65", "from 1 to 64"),
        ("policy web Fast!", "Fast!"),
        ("power pi-2 off", "write `power BOARD sleep|wake|cycle`"),
        ("route web fastest", "is not a valid policy"),
        ("watts idle=3", "`busy=` is missing"),
        ("watts idle=3 busy=2", "at least"),
    ] {
        let text = format!("{CLIENTS}\r\n{line}\nsleep 1s");
        let (number, why) = parse(&text, Path::new("")).unwrap_err();
        assert!(number == 3 && why.contains(advice), "{line}: {number}: {why}");
    }
}

#[test]
fn files_are_read_as_editors_and_spreadsheets_save_them() {
    let folder = hedgerow_testkit::temp_dir();
    let (script, trace) = (folder.path().join("script"), folder.path().join("my day.csv"));
    let text = "\u{feff}clients a web on pi-1\r\nrps a trace my day.csv\r\n";
    let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (bytes, rows) in [
        (text.as_bytes(), "\u{feff}time,rate\r\n0,1.5\r\n30,4\r\n"),
        (&wide[..], "Zeit;Rate\r0;1,5\r30;4\r;\r"),
        (text.as_bytes(), "sep=;\nrate;note;second\n1,500;;0\n4;peak;30"),
        (text.as_bytes(), "time (ms),req/s\n0,1.5\n30000,4"),
        (text.as_bytes(), "1798329600000,1.5\n#1798329610000,9\n1798329630000,4"),
        (text.as_bytes(), "time (s) rate\n0 1.5\n30 4"),
        (text.as_bytes(), "# unix\n1798329600  1.5\n\"1798329630\",\"4\""),
    ] {
        fs::write(&script, bytes).unwrap();
        fs::write(&trace, rows).unwrap();
        let lines = parse(&read(&script).unwrap(), folder.path()).unwrap();
        let rate = Rate::Steps(vec![(0.0, 1.5), (30.0, 4.0)]);
        assert_eq!(lines[1].verb, Verb::Rps("a".parse().unwrap(), rate), "{rows}");
    }
    fs::write(&script, vec![b'#'; FILE_BYTES_MAX + 1]).unwrap();
    assert!(read(&script).unwrap_err().contains("larger than 1 MiB"));
}

#[test]
fn a_wrong_row_of_a_trace_is_named() {
    for (rows, line) in [
        ("1;25,5\n2;1.200", 2),
        ("0\t1,200", 1),
        ("0,1\n#DIV/0!,4", 2),
        ("a,b,c\n1,2,3", 1),
        ("t,r\n", 1),
        ("0,x\n1,1", 1),
        ("0,1\n0,2", 2),
        ("0,1\nt,r", 2),
        ("0,1\n\n1,2,3", 3),
    ] {
        assert_eq!(trace::parse(rows).unwrap_err().0, line, "{rows}");
    }
}

#[test]
fn the_examples_and_the_guide_follow_the_language() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let folder = root.join("examples/experiment");
    for script in ["crowd.experiment", "shapes.experiment"] {
        parse(&read(&folder.join(script)).unwrap(), &folder).unwrap();
    }
    let guide = read(&root.join("docs/reference/experiments.md")).unwrap().replace("\\|", "|");
    for form in FORMS {
        assert!(guide.contains(form), "the guide lacks `{form}`");
    }
}
