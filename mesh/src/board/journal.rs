//! The journal on the disk: what this board has promised.
//!
//! Records are appended to a file. When the file has grown enough, a snapshot replaces it. Nothing in the driver waits for
//! a disk, so a [`Worker`] does all writes after the start.

mod file;
mod worker;

use std::path::PathBuf;
use std::{fs, io};

use hedgerow_core::interface::journal::{self, Durable, Record, ScanError};

use self::file::JournalFile;
pub(crate) use self::worker::{Persisted, Worker};
use super::home::advice;

/// Why a journal cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JournalError {
    /// A file operation failed.
    #[error("cannot {what} the journal {path}: {source}{}", advice(source))]
    Io {
        /// `read`, `write`, ….
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The content is damaged or of another version.
    #[error("{path}: {source}")]
    Scan {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: ScanError,
    },
}

/// An open journal.
#[derive(Debug)]
pub(crate) struct Journal {
    file: JournalFile,
    durable: Durable,
}

impl Journal {
    /// Reads the journal, writes its content to a new file, and opens that for appending.
    ///
    /// An fsync of the earlier process may have failed. Its last writes may still be readable, but
    /// the kernel has dropped them, and reports success for the next fsync. So the old file is never used
    /// again.
    pub(crate) fn open(path: PathBuf) -> Result<(Self, Durable), JournalError> {
        let io_error = |what| {
            let path = path.clone();
            move |source| JournalError::Io { what, path, source }
        };
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(io_error("read"))?,
        };
        let scan = journal::scan(&bytes)
            .map_err(|source| JournalError::Scan { path: path.clone(), source })?;
        let file = JournalFile::create(path.clone(), &scan.durable).map_err(io_error("write"))?;
        let durable = shortened(&scan.durable);
        Ok((Self { file, durable: durable.clone() }, durable))
    }

    /// Appends records and fsyncs once. After an error, the journal must be opened again.
    pub(crate) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        self.file.append(records)?;
        records.iter().for_each(|record| self.durable.apply(record.clone()));
        Ok(())
    }
}

/// Only what a snapshot contains.
fn shortened(durable: &Durable) -> Durable {
    let mut shorter = Durable::default();
    durable.records().into_iter().for_each(|record| shorter.apply(record));
    shorter
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write as _;

    use hedgerow_core::base::id::Incarnation;

    use super::*;

    fn record(n: u64) -> Record {
        Record::Incarnations { upto: Incarnation(n) }
    }

    #[test]
    fn appended_records_are_there_after_reopening_and_a_torn_tail_is_not() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("journal");
        let (mut journal, _) = Journal::open(path.clone()).unwrap();
        journal.append(&[record(1), record(2)]).unwrap();
        drop(journal);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(&journal::frame(&record(3), 8).unwrap()[..9]).unwrap();
        let (mut journal, durable) = Journal::open(path.clone()).unwrap();
        assert_eq!(durable.incarnation, Incarnation(2));
        journal.append(&[record(4)]).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(4));
    }

    #[test]
    fn an_opened_journal_does_not_depend_on_the_old_file() {
        let folder = hedgerow_testkit::temp_dir();
        let [path, on_disk] = ["journal", "platter"].map(|name| folder.path().join(name));
        let (mut journal, _) = Journal::open(path.clone()).unwrap();
        journal.append(&[record(1)]).unwrap();
        let safe = fs::metadata(&path).unwrap().len();
        journal.append(&[record(2)]).unwrap();
        drop(journal);
        fs::hard_link(&path, &on_disk).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(2));
        // Simulates a power cut after the fsync of the second record has failed.
        OpenOptions::new().write(true).open(&on_disk).unwrap().set_len(safe).unwrap();
        assert_eq!(Journal::open(path.clone()).unwrap().1.incarnation, Incarnation(2));
    }
}
