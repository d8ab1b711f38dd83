//! The due times of a schedule, with the time zones of this computer.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use hedgerow_core::service::job::{DueTimes, NEVER, Question, Schedule};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// The only zone that needs no database.
pub(crate) const UTC: &str = "UTC";

/// A schedule that can be read here.
#[derive(Debug)]
pub(crate) struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

/// Why this computer cannot read a schedule.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CalendarError {
    #[error(
        "`{0}` is not a valid schedule: write five fields for minute (0-59), hour (0-23), day (1-31), month (1-12) and weekday (0-7), \
         such as \"0 3 * * *\" for 03:00 each day. Or write \"@daily\" or \"once\""
    )]
    Cron(String),
    #[error(
        "`{0}` is not a valid schedule: its {1} is `{2}`. Write `*`, a number, a rising range such as `1-5`, a step such as `*/2` \
         or `1-5/2`, or several of them with commas"
    )]
    Field(String, &'static str, String),
    #[error(
        "the time zone `{0}` is unknown here: write a name such as \"Europe/Berlin\", or install the package tzdata"
    )]
    Zone(String),
}

/// The name of a field with its range, and how many values it has.
type Field = (&'static str, u32);

const FIELDS: [Field; 6] = [
    ("second (0-59)", 60),
    ("minute (0-59)", 60),
    ("hour (0-23)", 24),
    ("day (1-31)", 31),
    ("month (1-12)", 12),
    ("weekday (0-7)", 7),
];

/// The fields of a schedule, without its year. Nothing if it has too few or too many.
fn fields(cron: &str) -> impl Iterator<Item = (Field, &str)> {
    let skipped = match cron.split_whitespace().count() {
        5 => 1,
        6 | 7 => 0,
        _ => FIELDS.len(),
    };
    FIELDS.into_iter().skip(skipped).zip(cron.split_whitespace())
}

/// The warning about a step as in `*/90`, which cron does not count across the hour.
#[cfg(any(test, feature = "orders"))]
pub(crate) fn step_warning(cron: &str) -> Option<String> {
    fields(cron).find_map(|((name, count), text)| {
        text.strip_prefix("*/")?.parse().ok().filter(|step: &u32| *step > count)?;
        Some(format!(
            "the step of `{text}` is longer than the range of the {name}, so only the first value of that range matches"
        ))
    })
}

impl CalendarError {
    /// Names the first field that is wrong by itself.
    fn of(cron: &str) -> Self {
        let is_wrong = |(field, text): &(Field, &str)| {
            let alone = FIELDS.map(|it| if it == *field { *text } else { "*" });
            CronParser::new().parse(&alone.join(" ")).is_err()
        };
        match fields(cron).find(is_wrong) {
            Some(((name, _), text)) => Self::Field(cron.to_owned(), name, text.to_owned()),
            None => Self::Cron(cron.to_owned()),
        }
    }
}

impl Calendar {
    /// May read a file.
    pub(crate) fn of(Schedule { cron, time_zone, .. }: &Schedule) -> Result<Self, CalendarError> {
        // As in cron, `30 2,14 * * *` runs once in a night in which the clocks change.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
        // Also as in cron: if a day field begins with a star, both day fields must match.
        let has_star = fields(cron).any(|(it, text)| it.0.contains("day") && text.starts_with('*'));
        let parser = parser.dom_and_dow(has_star).build();
        let zone = match &**time_zone {
            UTC => Some(TimeZone::UTC),
            name => TimeZone::get(name).ok().filter(|zone| !zone.is_unknown()),
        };
        Ok(Self {
            cron: parser.parse(cron).map_err(|_| CalendarError::of(cron))?,
            zone: zone.ok_or_else(|| CalendarError::Zone(time_zone.to_string()))?,
        })
    }

    pub(super) fn answer(question: &Question) -> Result<DueTimes, CalendarError> {
        let calendar = Self::of(&question.schedule)?;
        Ok(question.answer(|after| calendar.next_after(after)))
    }

    /// The first due time after this one, or [`NEVER`]. Both are unix seconds.
    pub(crate) fn next_after(&self, after: u64) -> u64 {
        let next = self.local(after).and_then(|it| self.cron.find_next_occurrence(&it, false).ok());
        let next = next.and_then(|next| u64::try_from(next.timestamp().as_second()).ok());
        next.filter(|next| *next > after).unwrap_or(NEVER)
    }

    /// A time as `2026-12-27T03:00:00+01:00`.
    pub(crate) fn text(calendar: Option<&Self>, unix: u64) -> String {
        let time = timestamp(unix).unwrap_or(Timestamp::MAX);
        let zone = calendar.map_or(TimeZone::UTC, |it| it.zone.clone());
        time.to_zoned_datetime(zone).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    }

    fn local(&self, unix: u64) -> Option<ZonedDateTime> {
        Some(timestamp(unix)?.to_zoned_datetime(self.zone.clone()))
    }
}

fn timestamp(unix: u64) -> Option<Timestamp> {
    Timestamp::from_second(unix.try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::bounded::Text;
    use proptest::prelude::*;

    use super::*;

    /// Rules in place of names, so that the tests need no database: Berlin, Lord Howe Island, and Santiago, where midnight
    /// is left out.
    const ZONES: [&str; 3] = [
        "CET-1CEST,M3.5.0,M10.5.0/3",
        "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
        "<-04>4<-03>,M9.1.6/24,M4.1.6/24",
    ];
    /// 2027-01-01 00:00 UTC.
    const NEW_YEAR: u64 = 1_798_761_600;
    const DAY: u64 = 86_400;

    fn calendar(cron: &str, zone: &str) -> Calendar {
        let calendar = Calendar::of(&Schedule::new(Text::capped(cron), Text::capped(UTC))).unwrap();
        Calendar { zone: TimeZone::posix(zone).unwrap(), ..calendar }
    }

    fn due_times(calendar: &Calendar, after: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(after), |due| Some(calendar.next_after(*due))).skip(1)
    }

    #[test]
    fn half_past_two_runs_once_in_the_nights_in_which_the_clocks_change() {
        let calendar = calendar("30 2 * * *", ZONES[0]);
        let texts = |day: u64| {
            let all = due_times(&calendar, NEW_YEAR + day * DAY).take(3);
            all.map(|due| Calendar::text(Some(&calendar), due)).collect::<Vec<_>>().join(" ")
        };
        let spring =
            "2027-03-27T02:30:00+01:00 2027-03-28T03:00:00+02:00 2027-03-29T02:30:00+02:00";
        let autumn =
            "2027-10-30T02:30:00+02:00 2027-10-31T02:30:00+02:00 2027-11-01T02:30:00+01:00";
        assert_eq!([texts(85), texts(302)], [spring, autumn]);
    }

    #[test]
    fn a_job_of_each_minute_ignores_the_change_of_the_clocks() {
        let calendar = calendar("* * * * *", ZONES[0]);
        for night in [NEW_YEAR + 86 * DAY, NEW_YEAR + 303 * DAY] {
            let minutes = (1..=180).map(|minute| night + minute * 60);
            assert!(due_times(&calendar, night).take(180).eq(minutes));
        }
    }

    #[test]
    fn a_day_field_with_a_star_restricts_the_other_one() {
        // The year begins on a Friday.
        let days = |cron| {
            let all: Vec<_> = due_times(&calendar(cron, "UTC0"), NEW_YEAR).take(2).collect();
            [0, 1].map(|at| (all[at] - NEW_YEAR) / DAY + 1)
        };
        assert_eq!([days("0 3 */2 * 1"), days("0 3 1-31/2 * 1")], [[11, 25], [1, 3]]);
    }

    #[test]
    fn a_wrong_field_and_a_long_step_are_named() {
        for (cron, expected) in [
            ("0/15 * * * *", "minute (0-59) is `0/15`"),
            ("0 22-2 * * *", "hour (0-23) is `22-2`"),
            ("0 3", "five fields"),
        ] {
            let schedule = Schedule::new(Text::capped(cron), Text::capped(UTC));
            let error = Calendar::of(&schedule).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let warns = ["*/90 * * * *", "0 */36 * * *", "*/30 */24 * * *"].map(step_warning);
        assert_eq!(warns.map(|it| it.is_some()), [true, true, false]);
    }

    #[test]
    fn a_zone_that_is_missing_is_not_guessed() {
        for zone in ["Europe/Atlantis", "", "Etc/Unknown", "../../etc/passwd"] {
            let schedule = Schedule::new(Text::capped("@daily"), Text::capped(zone));
            assert!(matches!(Calendar::of(&schedule), Err(CalendarError::Zone(_))), "{zone}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Another board asks at another moment, and must not find another due time.
        #[test]
        fn a_time_of_day_is_due_once_a_day_whenever_a_board_asks(
            zone in 0..ZONES.len(), hour in prop::sample::select(&[0, 1, 2, 3, 23][..]), minute in 0..60, asks in 0..7200_u64,
        ) {
            let calendar = calendar(&format!("{minute} {hour} * * *"), ZONES[zone]);
            let all: Vec<u64> = due_times(&calendar, NEW_YEAR).take(366).collect();
            for pair in all.windows(2) {
                prop_assert!((DAY - 3600..=DAY + 3600).contains(&(pair[1] - pair[0])), "{pair:?}");
                for asked in [pair[0] + asks, pair[1] - 1 - asks] {
                    prop_assert_eq!(calendar.next_after(asked), pair[1]);
                }
            }
        }
    }
}
