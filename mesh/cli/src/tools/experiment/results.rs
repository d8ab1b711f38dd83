//! The result files of an experiment: four CSV tables, and one HTML page.

mod charts;
mod csv;
mod page;
mod plot;
pub(crate) mod summary;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::tz::TimeZone;

use self::summary::Summary;
use super::record::Record;
use crate::base::exit::{Exit, Failure, Outcome};

type Writer = fn(&Record, &mut dyn Write) -> io::Result<()>;

const TABLES: [(&str, Writer); 4] = [
    ("requests.csv", csv::requests),
    ("services.csv", csv::services),
    ("boards.csv", csv::boards),
    ("events.csv", csv::events),
];
const PAGE: &str = "report.html";

/// The folder for the results.
pub(super) struct Folder {
    path: PathBuf,
    begun: Timestamp,
}

impl Folder {
    /// Makes the folder before the experiment, so that no run is wasted.
    ///
    /// # Errors
    /// The folder cannot be written, or it has results already.
    pub(super) fn make(requested: Option<PathBuf>, name: &str) -> Outcome<Self> {
        let begun = Timestamp::now();
        let time = begun.to_zoned_datetime(TimeZone::system());
        let path = requested
            .unwrap_or_else(|| format!("{name}-{}", time.strftime("%Y%m%d-%H%M%S")).into());
        let mut files = TABLES.iter().map(|it| it.0).chain([PAGE]);
        if let Some(file) = files.find(|it| path.join(it).exists()) {
            let message = format!("{} has a {file} already: {ADVICE}", path.display());
            return Err(Failure::new(Exit::Usage, "exists", message));
        }
        let is_writable = fs::create_dir_all(&path).and_then(|()| tempfile::tempfile_in(&path));
        is_writable.map_err(|error| cannot_write(&path, &error))?;
        Ok(Self { path, begun })
    }

    /// # Errors
    /// A file cannot be written.
    pub(super) fn write(&self, record: &Record) -> Outcome<Summary> {
        let summary = Summary::of(record, &self.path, self.begun);
        for (name, table) in TABLES {
            self.file(name, |to| table(record, to))?;
        }
        self.file(PAGE, |to| to.write_all(page::render(record, &summary).as_bytes()))?;
        Ok(summary)
    }

    fn file(
        &self,
        name: &str,
        write_content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Outcome {
        let path = self.path.join(name);
        let written = File::create(&path).map(BufWriter::new).and_then(|mut file| {
            write_content(&mut file)?;
            file.flush()
        });
        written.map_err(|error| cannot_write(&path, &error))
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write to {}: {error}; {ADVICE}", path.display()))
}

const ADVICE: &str = "choose another folder with --to";
