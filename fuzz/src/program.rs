//! Fuzzes the scripts and traces of experiments.
//!
//! The program is no library, so this module compiles the files of their parser. Stand-ins replace the imports that need
//! the rest of the program.

#![allow(dead_code, reason = "the program uses the rest of these files")]

pub(crate) use self::experiment::{SCRIPT, TRACE};

#[path = "../../mesh/cli/src/base"]
pub(crate) mod base {
    pub(crate) mod names;
}

pub(crate) mod operations {
    pub(crate) mod power {
        #[derive(Clone, PartialEq, Debug, clap::ValueEnum)]
        pub(crate) enum Verb {
            Sleep,
            Wake,
            Cycle,
        }
    }

    pub(crate) mod service {
        pub(crate) mod route {
            use hedgerow::orders::Steering;
            use hedgerow_core::interface::io::ReplyError;

            pub(crate) fn steering<T>(_: &T, _: &[String]) -> Result<Steering, ReplyError> {
                Ok(Steering::Auto)
            }
        }
    }
}

#[path = "../../mesh/cli/src/tools/experiment"]
mod experiment {
    mod rate;
    mod script;

    mod energy {
        #[derive(Clone, PartialEq, Debug)]
        pub(super) struct Model {
            pub(super) idle: f64,
            pub(super) busy: f64,
            pub(super) asleep: Option<f64>,
        }
    }

    mod protocol {
        #[derive(Clone, PartialEq, Debug)]
        pub(super) struct Requests {
            pub(super) path: String,
            pub(super) timeout: std::time::Duration,
            pub(super) connections: u16,
            pub(super) spacing: super::rate::Spacing,
        }
    }

    use std::path::Path;

    use self::rate::Rate;
    use self::script::{Verb, parse};
    use crate::group::{Parser, scratch, texts};

    pub(crate) const SCRIPT: Parser = ("script", script, || texts(&super::SCRIPTS));
    pub(crate) const TRACE: Parser = ("trace", trace, || texts(&super::TRACES));

    fn script(data: &[u8]) {
        let text = String::from_utf8_lossy(data);
        // That word could open any file of this computer.
        if !text.contains("trace") {
            check(&text, Path::new(""));
        }
    }

    fn trace(data: &[u8]) {
        let scratch = scratch();
        std::fs::write(scratch.path().join("rows"), data).expect("the folder is writable");
        check("clients a web on pi\nrps a trace rows", scratch.path());
    }

    /// The lines that an experiment records give the same verbs. Times rise, and rates stay within their limit.
    fn check(text: &str, folder: &Path) {
        let Ok(lines) = parse(text, folder) else { return };
        let recorded = Vec::from_iter(lines.iter().map(|it| &*it.text)).join("\n");
        let again = parse(&recorded, folder).expect("recorded lines are valid");
        assert!(again.iter().map(|it| &it.verb).eq(lines.iter().map(|it| &it.verb)));
        for line in lines {
            let Verb::Rps(_, rate) = line.verb else { continue };
            if let Rate::Lines(points) | Rate::Steps(points) = &rate {
                assert!(points[0].0 == 0.0 && points.is_sorted_by_key(|it| it.0));
            }
            for second in [0.0, 0.001, 1.0, 60.0, 86_400.0] {
                assert!((0.0..=100_000.0).contains(&rate.at(second).round()), "{rate:?}");
            }
        }
    }
}

const SCRIPTS: [&str; 3] = [
    "clients a web:80/b on c,d timeout=2s connections=9 arrivals=poisson # e\nrps a ramp 1 9 over=1m30s",
    "clients a web on b\nrps a 1.5\nrps a sine 1 9 period=5s\nrps a flash 1 9 rise=0s hold=1s fall=2ms",
    "title a #1\nsleep 1h\nscale a 2\npolicy a auto\npower b wake\ntarget 9ms\nwatts b idle=1W busy=2",
];
const TRACES: [&str; 2] =
    ["0,1\n1.5,2 # a\r3 4", "sep=;\n\"time (ms)\";b;rate\n0;;1,5\n1,200;;2\n"];
