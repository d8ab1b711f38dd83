//! Reads `hedgerow.toml` without its wrong alerts and thresholds. They only report, so they must not stop a board.

use hedgerow::orders::{Mistake, Statement, nearest};

use super::File;

const ALERT: &str = "alert";
const THRESHOLDS: &str = "thresholds";

/// Skips each wrong `[[alert]]` as a whole, and each wrong threshold. [`File::skipped`] lists them.
///
/// # Errors
/// Another setting is wrong, or is written inside one of these tables.
pub(super) fn parse(text: &str) -> Result<File, Mistake> {
    if let Ok(file) = toml::from_str(text) {
        return Ok(file);
    }
    let all = Statement::split(text);
    let parse_only = |kept: &[bool]| {
        let text = Statement::join(&all, |index| kept[index]);
        toml::from_str::<File>(&text).map_err(|error| Mistake::of(&text, error))
    };
    let mut kept: Vec<bool> = all.iter().map(|it| optional_table(it).is_none()).collect();
    let mut file = parse_only(&kept)?;
    refuse_misplaced(text, &all)?;
    let (mut start, mut skipped) = (0, Vec::new());
    while let Some(first) = all.get(start) {
        let body = all[start + 1..].iter().take_while(|it| first.is_header() && !it.is_header());
        let table_end = start + 1 + body.count();
        let mut end = if first.root() == THRESHOLDS { start + 1 } else { table_end };
        if !kept[start] {
            kept[start..end].fill(true);
            match parse_only(&kept) {
                Ok(more) => file = more,
                Err(mistake) => {
                    // Without their header, the keys would belong to the table before.
                    end = table_end;
                    kept[start..end].fill(false);
                    skipped.push(mistake);
                }
            }
        }
        start = end;
    }
    Ok(File { skipped, ..file })
}

/// The table that may be skipped and has this statement, also if its name is misspelt.
fn optional_table(statement: &Statement<'_>) -> Option<&'static str> {
    nearest(&statement.root().to_lowercase(), [ALERT, THRESHOLDS].into_iter())
}

/// A line such as `remote = "off"` at the end of the file belongs to the last table. The board must not start without it.
fn refuse_misplaced(text: &str, all: &[Statement<'_>]) -> Result<(), Mistake> {
    let mut offset = 0;
    for statement in all {
        match (optional_table(statement), statement.key()) {
            (_, "" | ALERT | THRESHOLDS) | (Some(ALERT), "name") | (Some(THRESHOLDS), "memory") => {
            }
            (Some(table), key) if is_setting(key) => {
                let message = format!(
                    "`{key}` is no key of `{table}`: move it above the first table, or into its own table"
                );
                return Err(Mistake::at(text, offset, message));
            }
            _ => {}
        }
        offset += statement.text.len();
    }
    Ok(())
}

/// Whether the top level or another table has this key.
fn is_setting(key: &str) -> bool {
    ["", "power.", "registries."].iter().any(|table| {
        let parsed = toml::from_str::<File>(&format!("{table}{key} = 0"));
        !parsed.is_err_and(|error| error.message().contains("unknown field"))
    })
}

#[cfg(test)]
mod tests {
    use hedgerow::net::{Threshold, Thresholds};

    use super::*;

    const VALID: &str = "[[alert]]\ncommand = [\n'true',\n]\n[power]\nwatchdog = '/dev/a'";

    #[test]
    fn a_wrong_alert_or_threshold_is_skipped_and_the_rest_applies() {
        for wrong in [
            "[[alert]]\nname = 'a'\nulr = 'https://example.org'",
            "[[alert]]\nurl = 'example.org'",
            "[[alert]]\nurl = 'https://example.org",
            "[[alert]]\ncommand = ['true']",
            "[[alert]]\ncommand = [\n'a',",
            "[[alert]\ncommand = ['a']",
            "[[alerts]]\nname = 'a'",
            "[alert]\ncommand = ['a']",
            "[thresholds]\ndisk = 90%",
            "[thresholds\nmemory = '1 GiB'",
            "[tresholds]\ndisk = 90",
            "thresholds.disk = 900",
        ] {
            let file = parse(&format!("mdns = false\n{wrong}\n{VALID}")).expect(wrong);
            assert_eq!((file.skipped.len(), file.alert.0.len()), (1, 1), "{wrong}");
            assert!(file.mdns == Some(false) && file.power.watchdog.is_some(), "{wrong}");
            assert!(file.name.is_none() && file.memory.is_none(), "{wrong}");
        }
    }

    #[test]
    fn each_threshold_counts_by_itself() {
        let file = parse("[thresholds]\ndsik = 5\nmemory = 7\n\ntemperature = 'hot'").unwrap();
        assert_eq!(Vec::from_iter(file.skipped.iter().map(|it| it.line)), [2, 5]);
        assert_eq!(Thresholds::from(file.thresholds).memory, Threshold::At(7.0));
    }

    #[test]
    fn no_other_setting_is_ever_skipped() {
        for (text, line) in [
            ("remot = 'off'\n[thresholds]\ndisk = 0", 1),
            ("[[alert]]\ncommand = ['a']\nremote = 'off'", 3),
            ("[thresholds]\n#[power]\nwatchdog = '/dev/a'", 3),
            ("[thresholds]\ndisk = 0\n[power\n", 3),
        ] {
            assert_eq!(parse(text).unwrap_err().line, line, "{text}");
        }
        let file = parse("[power]\nsuspend = '''\n[[alert]]\n'''\n[thresholds]\ndisk = 0").unwrap();
        assert!(file.power.suspend.is_some() && file.skipped.len() == 1);
    }
}
