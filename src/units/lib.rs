//! Parses durations, times and sizes, with one grammar for all flags, settings and parameters.
//!
//! Promises: no text causes a panic. The caller checks the range, and whether it allows zero.
//! Relies on: humantime, time, bytesize.

mod instant;

use std::time::Duration;

use bytesize::ByteSize;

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

/// Parses a duration such as `250ms`, `1.5s`, `1h30m` or `30d`. A number without a unit is seconds.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    if text.ends_with(|last: char| last.is_ascii_digit() || last == '.') {
        return one_unit(text, SECOND).ok_or(UnitError::Duration);
    }
    let simple = UNITS.iter().find_map(|(name, unit)| one_unit(text.strip_suffix(name)?, *unit));
    // humantime reads `M` as months, which is more likely a mistyped `m`.
    let is_safe = !text.contains('M') && !sum_may_overflow(text);
    let composed = || is_safe.then(|| humantime::parse_duration(text).ok()).flatten();
    simple.or_else(composed).ok_or(UnitError::Duration)
}

/// Refuses a plain number other than zero, and returns any other text for [`parse_duration`] to judge.
///
/// It guards each duration after which data is deleted: a user who means days by `7` must not get seconds.
pub fn require_unit(text: &str) -> Result<&str, UnitError> {
    match one_unit(text, SECOND) {
        Some(_) if text.contains(|digit| matches!(digit, '1'..='9')) => Err(UnitError::NoUnit),
        _ => Ok(text),
    }
}

/// Parses how long ago something was. It needs a unit, since a bare number could be a Unix time.
pub fn parse_age(text: &str) -> Option<Duration> {
    parse_duration(text).ok().filter(|_| text.ends_with(char::is_alphabetic))
}

/// Returns whether a text has several numbers whose sum may come near [`Duration::MAX`]. humantime
/// panics if they add up to exactly 2^64 seconds.
fn sum_may_overflow(text: &str) -> bool {
    let digits = |number: &str| number.bytes().filter(u8::is_ascii_digit).count();
    let mut numbers = text.split(char::is_alphabetic).map(digits).filter(|digits| *digits > 0);
    // 16 numbers of years with 10 digits each are less than 2^63 seconds.
    let count = numbers.clone().count();
    count > 16 || (count > 1 && numbers.any(|digits| digits > 10))
}

/// Parses a size in bytes, such as `4096`, `512KiB`, `100MB` or `1.5GiB`.
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let size = text.parse::<ByteSize>().ok().map(|size| size.as_u64());
    // bytesize saturates where a size is too large.
    let fits = |size: &u64| *size < u64::MAX || text.parse() == Ok(u64::MAX);
    size.filter(fits).ok_or(UnitError::Size)
}

/// One second in milliseconds.
const SECOND: u64 = 1_000;
/// The units that may follow any notation of a number, with their milliseconds.
const UNITS: [(&str, u64); 4] = [("ms", 1), ("s", SECOND), ("m", 60_000), ("h", 3_600_000)];

/// Parses a number of units of `unit_ms` milliseconds. It also accepts the notations that humantime
/// refuses, such as `+5`, `.5` and `0.0000000001`.
fn one_unit(number: &str, unit_ms: u64) -> Option<Duration> {
    if let Ok(whole) = number.parse::<u64>() {
        return match unit_ms / SECOND {
            0 => Some(Duration::from_millis(whole)),
            seconds => Some(Duration::from_secs(whole.checked_mul(seconds)?)),
        };
    }
    let is_decimal = !number.contains(|c: char| c.is_ascii_alphabetic() || c == '-');
    let fraction = number.parse::<f64>().ok().filter(|_| is_decimal)?;
    Duration::try_from_secs_f64(fraction * Duration::from_millis(unit_ms).as_secs_f64()).ok()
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
