//! Parses durations, times and sizes, with one grammar for all flags, settings and parameters.
//!
//! Promises: no text causes a panic. The caller checks the range, and whether it allows zero.
//! Relies on: fundu, time, bytesize.

mod instant;

use std::sync::LazyLock;
use std::time::Duration;

use bytesize::ByteSize;
use fundu::{CustomDurationParser, CustomTimeUnit, Multiplier, TimeUnit};

pub use instant::parse_time;

/// The error of a text that is no duration, time or size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text is no duration.
    #[error("not a duration; give for example 500ms, 5s, 1h30m or 30d")]
    Duration,
    /// The text is a plain number, where a duration needs a unit.
    #[error(
        "this duration needs a unit, since a wrong guess loses data; give for example 30m, 24h or 7d"
    )]
    NoUnit,
    /// The text is no size.
    #[error("not a size; give for example 4096, 512KiB, 100MB or 1GiB")]
    Size,
    /// The text is no point in time.
    #[error(
        "not a time with a zone; give for example 2026-12-24T06:15:00Z or 2026-12-24T08:15+02:00"
    )]
    Time,
}

/// The units of a duration. A month has 30.44 days. `M` is none of them, since it is more likely a mistyped `m`.
const UNITS: [CustomTimeUnit<'static>; 10] = [
    CustomTimeUnit::with_default(TimeUnit::NanoSecond, &["ns", "nsec", "nanos"]),
    CustomTimeUnit::with_default(TimeUnit::MicroSecond, &["us", "µs", "usec"]),
    CustomTimeUnit::with_default(TimeUnit::MilliSecond, &["ms", "msec", "millis"]),
    CustomTimeUnit::with_default(TimeUnit::Second, &["s", "sec", "secs", "second", "seconds"]),
    CustomTimeUnit::with_default(TimeUnit::Minute, &["m", "min", "mins", "minute", "minutes"]),
    CustomTimeUnit::with_default(TimeUnit::Hour, &["h", "hr", "hrs", "hour", "hours"]),
    CustomTimeUnit::with_default(TimeUnit::Day, &["d", "day", "days"]),
    CustomTimeUnit::with_default(TimeUnit::Week, &["w", "wk", "wks", "week", "weeks"]),
    CustomTimeUnit::new(TimeUnit::Second, &["month", "months"], Some(Multiplier(2_630_016, 0))),
    CustomTimeUnit::with_default(TimeUnit::Year, &["y", "yr", "yrs", "year", "years"]),
];

static DURATION_PARSER: LazyLock<CustomDurationParser<'static>> = LazyLock::new(|| {
    CustomDurationParser::builder()
        .time_units(&UNITS)
        .allow_time_unit_delimiter()
        .parse_multiple(None)
        .disable_exponent()
        .disable_infinity()
        .build()
});

/// Parses a duration such as `250ms`, `1.5s`, `1h30m` or `30d`. A number without a unit is seconds.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    // Clients send their timeout in this form with every request, so it skips the general parser.
    if let Some(number) = text.strip_suffix("ms")
        && let Ok(milliseconds) = number.parse()
    {
        return Ok(Duration::from_millis(milliseconds));
    }
    if !is_plain_number(text) && !has_unit_after_each_number(text) {
        return Err(UnitError::Duration);
    }
    let parsed = DURATION_PARSER.parse(text.trim()).ok();
    let duration = parsed.and_then(|parsed| Duration::try_from(parsed).ok());
    // fundu saturates where a duration is too long.
    duration.filter(|duration| *duration < Duration::MAX).ok_or(UnitError::Duration)
}

fn is_plain_number(text: &str) -> bool {
    !text.contains(|c: char| c.is_alphabetic() || c == '-') && text.parse::<f64>().is_ok()
}

/// Returns `false` for texts such as `1h30` and `1.000.000s`, in which fundu would take a part for seconds.
fn has_unit_after_each_number(text: &str) -> bool {
    let mut numbers = text.split(char::is_alphabetic).map(str::trim);
    text.trim_end().ends_with(char::is_alphabetic)
        && numbers.all(|number| number.is_empty() || is_plain_number(number))
}

/// Refuses a plain number other than zero, and returns any other text for [`parse_duration`] to judge.
///
/// It guards each duration after which data is deleted: a user who means days by `7` must not get seconds.
pub fn require_unit(text: &str) -> Result<&str, UnitError> {
    if is_plain_number(text) && text.contains(|digit| matches!(digit, '1'..='9')) {
        return Err(UnitError::NoUnit);
    }
    Ok(text)
}

/// Parses how long ago something was. It needs a unit, since a bare number could be a Unix time.
pub fn parse_age(text: &str) -> Option<Duration> {
    parse_duration(text).ok().filter(|_| text.ends_with(char::is_alphabetic))
}

/// Parses a size in bytes, such as `4096`, `512KiB`, `100MB` or `1.5GiB`.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let size = text.parse::<ByteSize>().ok().map(|size| size.as_u64());
    // bytesize saturates where a size is too large.
    let fits = |size: &u64| *size < u64::MAX || text.parse() == Ok(u64::MAX);
    size.filter(fits).ok_or(UnitError::Size)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_have_units_or_are_seconds() {
        let cases = [
            ("0", 0),
            ("0s", 0),
            ("250ms", 250),
            ("90", 90_000),
            ("+5s", 5_000),
            ("1.5", 1_500),
            ("1.5s", 1_500),
            (".5m", 30_000),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("30d", 2_592_000_000),
            ("7.", 7_000),
            ("5min", 300_000),
            ("2 hours 5 secs ", 7_205_000),
            ("30m1h", 5_400_000),
            ("1000000ns 1000us 1000µs", 3),
            ("1.5d", 129_600_000),
            ("1w", 604_800_000),
            ("1month", 2_630_016_000),
            ("1y", 31_557_600_000),
        ];
        for (text, ms) in cases {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn only_zero_needs_no_unit_where_data_is_deleted() {
        for text in ["1", "24", "+7", "0.5", "7.", "0.0000000001"] {
            assert_eq!(require_unit(text), Err(UnitError::NoUnit), "{text}");
        }
        for text in ["0", "0.0", "0s", "1s", "1h30m", "7d", "never"] {
            assert_eq!(require_unit(text), Ok(text));
        }
    }

    #[test]
    fn other_texts_are_no_durations() {
        for text in
            ["", "s", "-1s", "-0", "5M", "1h30", "1e3", "inf", "5x", "18446744073709551615h"]
        {
            assert_eq!(parse_duration(text), Err(UnitError::Duration), "{text}");
        }
    }

    #[test]
    fn no_part_of_a_text_is_taken_for_seconds() {
        for text in
            ["1.000.000", "1.2.3s", "5 5s", "1+2s", "1,5s", "1h 30 ", "7 ", "1e3s", "-0s", "5S"]
        {
            assert_eq!(parse_duration(text), Err(UnitError::Duration), "{text}");
        }
    }

    #[test]
    fn sum_beyond_the_largest_duration_is_refused() {
        for text in ["18446744073709551615s1000ms", "18446744073709551615s 0.5s 0.5s"] {
            assert_eq!(parse_duration(text), Err(UnitError::Duration), "{text}");
        }
    }

    #[test]
    fn sizes_have_units_or_are_bytes() {
        let cases = [("0", 0), ("4096", 4_096), ("100MB", 100_000_000), ("1.5GiB", 3 << 29)];
        for (text, bytes) in cases {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "GiB", "-1", "1XB", "99999999999PiB"] {
            assert_eq!(parse_size(text), Err(UnitError::Size), "{text}");
        }
    }

    proptest! {
        #[test]
        fn whole_numbers_are_exact(number: u64) {
            prop_assert_eq!(parse_size(&number.to_string()), Ok(number));
            prop_assert_eq!(parse_duration(&number.to_string()), Ok(Duration::from_secs(number)));
            prop_assert_eq!(parse_duration(&format!("{number}ms")), Ok(Duration::from_millis(number)));
        }

        #[test]
        fn arbitrary_text_is_parsed_alike_with_spaces_in_front(
            text in "([0-9]{1,22}(\\.[0-9]{1,22})? ?(ns|µs|ms|s|m|h|d|w|y|x)){2,4}"
        ) {
            prop_assert_eq!(parse_duration(&text), parse_duration(&format!(" {text}")));
        }

        #[test]
        fn composed_durations_are_the_sum_of_their_parts(days: u32, minutes: u32, ms: u32) {
            let seconds = u64::from(days) * 86_400 + u64::from(minutes) * 60;
            let sum = Duration::from_secs(seconds) + Duration::from_millis(ms.into());
            prop_assert_eq!(parse_duration(&format!("{days}d{minutes}m{ms}ms")), Ok(sum));
        }
    }
}
