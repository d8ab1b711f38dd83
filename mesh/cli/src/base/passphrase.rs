//! Passphrases: from the first line of a file, or from the terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::path::Path;
use std::thread;
use std::time::Duration;

use hedgerow::orders::decode;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::termios::{LocalModes, tcgetattr};
use zeroize::Zeroizing;

const FILE_BYTES_MAX: usize = 4096;
const COMMENT_MARKS: [&str; 3] = ["#", ";", "//"];
/// Editors on Windows put this before the first line, and do not show it.
pub(crate) const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A passphrase that is wiped when it is dropped.
pub(crate) type Passphrase = Zeroizing<String>;

/// The first line of a file. It may be empty.
pub(crate) fn read(path: &Path) -> io::Result<Passphrase> {
    Ok(Zeroizing::new(read_text(path)?.lines().next().unwrap_or_default().to_owned()))
}

/// As [`read`], for something new. The file may be a pipe, so it is read once.
pub(crate) fn read_new(path: &Path) -> io::Result<Passphrase> {
    let text = read_text(path)?;
    let mut lines = text.lines();
    let first = lines.next().unwrap_or_default();

    // A passphrase may begin with such a character, so a single line is never a comment.
    let is_comment = COMMENT_MARKS.iter().any(|mark| first.trim_start().starts_with(mark));
    if is_comment && lines.any(|line| !line.trim().is_empty()) {
        return Err(io::Error::other(
            "its first line looks like a comment, but would become the passphrase. Leave only the passphrase in the file. \
             If you have used this file before, that first line is the passphrase",
        ));
    }
    Ok(Zeroizing::new(first.to_owned()))
}

fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    if File::open(path)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > FILE_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let text = decode(&path.display().to_string(), &bytes);
    text.map(Zeroizing::new).map_err(|error| io::Error::other(error.to_string()))
}

/// The sentence for a file from which [`read`] gets nothing.
pub(crate) fn missing_in(path: &Path) -> String {
    format!("the first line of {} is empty; write the passphrase there", path.display())
}

/// A hint to append to the error message for a wrong passphrase.
pub(crate) fn remark(wrong: &str) -> &'static str {
    if wrong.trim() != wrong {
        ". The given passphrase begins or ends with a space, which counts as a part of it"
    } else if !wrong.is_ascii() {
        ". Computers store a letter with an accent in two ways, which count as different. Type the passphrase instead of \
         copying it, or convert its file with `uconv -x nfc` or `uconv -x nfd`"
    } else {
        ""
    }
}

/// Asks on the terminal. The error is a sentence for the user.
pub(crate) fn ask(question: &str) -> Result<Passphrase, String> {
    if !io::stdin().is_terminal() {
        return Err("a passphrase is needed; use a terminal, or give --passphrase-file".to_owned());
    }
    ask_hidden(question).map_err(|error| format!("cannot read the passphrase: {error}"))
}

/// Shows the question only when the terminal has stopped echoing. The prompt of `rpassword` comes earlier, so a quick answer
/// would be visible. The echo is left to `rpassword`, because that also restores it at Ctrl-C.
fn ask_hidden(question: &str) -> io::Result<Passphrase> {
    let mut terminal = File::options().write(true).open("/dev/tty")?;
    let reader =
        thread::Builder::new().spawn_boxed(|| rpassword::read_password().map(Zeroizing::new))?;
    while !reader.is_finished() {
        if !tcgetattr(&terminal).is_ok_and(|it| it.local_modes.contains(LocalModes::ECHO)) {
            terminal.write_all(format!("{question}: ").as_bytes())?;
            break;
        }
        thread::sleep(Duration::from_millis(1));
    }
    reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Asks twice, because nobody can find a mistyped passphrase again.
pub(crate) fn ask_new(question: &str) -> Result<Passphrase, String> {
    let passphrase = ask(question)?;
    match passphrase == ask("Repeat the passphrase")? {
        true => Ok(passphrase),
        false => Err("the two passphrases differ; try again".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_opens_an_old_backup_but_becomes_no_new_passphrase() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("phrase");
        for (text, first, is_accepted) in [
            ("\u{feff}# nightly\r\n\r\nsecret\r\n", "# nightly", false),
            ("#secret\n\n", "#secret", true),
            ("secret\n# nightly\n", "secret", true),
        ] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(*read(&path).unwrap(), first);
            assert_eq!(read_new(&path).is_ok_and(|new| *new == first), is_accepted, "{text}");
        }
    }

    #[test]
    fn utf_16_is_read_and_other_encodings_get_advice() {
        let folder = hedgerow_testkit::temp_dir();
        let path = folder.path().join("phrase");
        let units = "\u{feff}Küche\r\n".encode_utf16();
        std::fs::write(&path, Vec::from_iter(units.flat_map(u16::to_le_bytes))).unwrap();
        assert_eq!(*read_new(&path).unwrap(), "Küche");
        std::fs::write(&path, b"K\xfcche\n").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("Save it as UTF-8"));
        assert!(remark("Ku\u{308}che").contains("accent") && remark("kitchen").is_empty());
    }
}
