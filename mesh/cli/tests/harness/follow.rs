//! A command `logs --follow` that runs beside a test.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::Child;

use super::board::{Board, Place, until};

pub(crate) struct Follow(Child, Place);

impl Follow {
    pub(crate) fn start(board: &Board, words: &[&str]) -> Self {
        let (place, mut command) = (Place::new(), board.command(&["logs", "-f"]));
        let file = |name| File::create(place.0.join(name)).unwrap();
        Self(command.args(words).stdout(file("out")).stderr(file("err")).spawn().unwrap(), place)
    }

    pub(crate) fn out(&self) -> String {
        fs::read_to_string(self.1.0.join("out")).unwrap()
    }

    pub(crate) fn err(&self) -> String {
        fs::read_to_string(self.1.0.join("err")).unwrap()
    }

    /// The last number of each run, for lines such as `count RUN 1`. Checks that none is missing, and that none comes twice.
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

    pub(crate) fn ends(&mut self) {
        until("`logs` ends", || self.0.try_wait().unwrap().is_some());
        assert!(self.0.wait().unwrap().success(), "{}", self.err());
    }
}

impl Drop for Follow {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
