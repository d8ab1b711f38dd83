//! Runs `logs --follow` in the background of a test.

use std::collections::BTreeMap;
use std::fs::{self, File};

use hedgerow_testkit::{Board, Running, TempDir, temp_dir, until};

pub(crate) struct Follow {
    process: Running,
    dir: TempDir,
}

impl Follow {
    pub(crate) fn start(board: &Board, args: &[&str]) -> Self {
        let (dir, mut command) = (temp_dir(), board.command(&["logs", "-f"]));
        let file = |name| File::create(dir.path().join(name)).unwrap();
        let child = command.args(args).stdout(file("out")).stderr(file("err")).spawn().unwrap();
        Self { process: Running(child), dir }
    }

    pub(crate) fn out(&self) -> String {
        fs::read_to_string(self.dir.path().join("out")).unwrap()
    }

    pub(crate) fn err(&self) -> String {
        fs::read_to_string(self.dir.path().join("err")).unwrap()
    }

    /// The last number of each run of the service, from lines such as `count RUN 1`. Checks that no number is missing
    /// or repeated.
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        let (out, mut all) = (self.out(), BTreeMap::new());
        for line in out.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let Some((_, rest)) = line.split_once("count ") else { continue };
            let words: Vec<&str> = rest.split_whitespace().collect();
            let last: &mut u64 = all.entry(words[0].to_owned()).or_default();
            *last += 1;
            assert_eq!(words[1], last.to_string(), "{}", self.err());
        }
        all
    }

    pub(crate) fn until_runs(&self, count: usize) {
        until(&format!("it shows {count} runs"), || self.counts().len() >= count);
        assert_eq!(self.counts().len(), count);
    }

    pub(crate) fn wait_exit(&mut self) {
        until("`logs` ends", || self.process.0.try_wait().unwrap().is_some());
        assert!(self.process.0.wait().unwrap().success(), "{}", self.err());
    }
}
