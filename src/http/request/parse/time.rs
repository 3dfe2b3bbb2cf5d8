//! Times as text: durations, RFC 3339, the dates of HTTP.
//!
//! Promises: a duration is read with the grammar of [`tetrarch_units`], and written with digits and
//! one unit of `ms`, `s`, `m` and `h`. An instant out of range is shown
//! as the end of the range, since instants are for people.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::HttpDate;
use time::OffsetDateTime;

use crate::request::error::HttpError;
use tetrarch_units::{parse_age, parse_duration, parse_time, require_unit};

/// The last second of the year 9999: the formats have four digits for a year.
const LAST_SECOND: u64 = 253_402_300_799;

/// Parses a duration; `None` if the text is not one.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    parse_duration(text).ok()
}

/// Parses a duration; the error names the parameter.
pub(crate) fn duration_of(name: &str, text: &str) -> Result<Duration, HttpError> {
    duration(text).ok_or_else(|| {
        HttpError::invalid(format!(
            "{name} is a time such as 250ms, 30s, 1h30m or 7d, not {text:?}"
        ))
    })
}

/// Parses how long a namespace keeps its history. It needs a unit, since older changes are deleted.
pub(crate) fn history_of(text: &str) -> Result<Duration, HttpError> {
    let text =
        require_unit(text).map_err(|error| HttpError::invalid(format!("history: {error}")))?;
    duration_of("history", text)
}

/// Parses a time that is not in the future into milliseconds since 1970: one with a zone, or an age with a unit.
pub(crate) fn past_time(name: &str, text: &str, now_ms: u64) -> Result<u64, HttpError> {
    if let Some(age) = parse_age(text) {
        return Ok(now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)));
    }
    let ms = parse_time(text).map_err(|_no_time| {
        HttpError::invalid(format!(
            "{name} is a time such as 2026-12-24T06:15:00Z or an age such as 10m, not {text:?}"
        ))
    })?;
    if ms > now_ms {
        let now = rfc3339(now_ms);
        return Err(HttpError::invalid(format!(
            "{name} is in the future: this node's time is {now}"
        )));
    }
    Ok(ms)
}

/// Formats a duration in the largest unit that divides it.
pub(crate) fn duration_text(time: Duration) -> String {
    let ms = time.as_millis();
    for (each, unit) in [(3_600_000, "h"), (60_000, "m"), (1_000, "s")] {
        if ms >= each && ms.is_multiple_of(each) {
            return format!("{}{unit}", ms / each);
        }
    }
    if ms == 0 { "0s".to_owned() } else { format!("{ms}ms") }
}

/// Formats milliseconds since 1970 as RFC 3339.
pub(crate) fn rfc3339(ms: u64) -> String {
    with_rfc3339(ms, str::to_owned)
}

/// Passes that text to a function, without an allocation.
pub(crate) fn with_rfc3339<T>(ms: u64, read: impl FnOnce(&str) -> T) -> T {
    let ms = ms.min(LAST_SECOND * 1000 + 999);
    let instant = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(ms);
    let (year, month, day) = instant.to_calendar_date();
    // The library's own format of RFC 3339 leaves out trailing zeros of the fraction.
    let (hour, minute, second, part) = instant.to_hms_milli();
    // `format!` would take longer than all the rest of an envelope.
    let mut text = *b"0000-00-00T00:00:00.000Z";
    let mut write = |places: Range<usize>, mut number: u32| {
        for digit in text.get_mut(places).unwrap_or_default().iter_mut().rev() {
            *digit += (number % 10) as u8;
            number /= 10;
        }
    };
    write(0..4, year.unsigned_abs());
    write(5..7, u8::from(month).into());
    write(8..10, day.into());
    write(11..13, hour.into());
    write(14..16, minute.into());
    write(17..19, second.into());
    write(20..23, part.into());
    read(std::str::from_utf8(&text).expect("digits are UTF-8"))
}

/// Returns milliseconds since 1970 as an HTTP date, which has whole seconds only.
pub(crate) fn http_date(ms: u64) -> HttpDate {
    HttpDate::from(UNIX_EPOCH + Duration::from_secs((ms / 1000).min(LAST_SECOND)))
}

/// Parses an HTTP date into seconds since 1970; `None` if the text is not one.
pub(crate) fn http_seconds(text: &str) -> Option<u64> {
    let date = httpdate::parse_http_date(text).ok()?;
    Some(date.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_follow_the_common_grammar() {
        for (text, ms) in [
            ("250ms", Some(250)),
            ("30s", Some(30_000)),
            ("5m", Some(300_000)),
            ("2h", Some(7_200_000)),
            ("0s", Some(0)),
            ("5", Some(5_000)),
            ("1.5s", Some(1_500)),
            ("1h30m", Some(5_400_000)),
            ("30d", Some(2_592_000_000)),
            ("18446744073709551615ms", Some(u64::MAX)),
            ("", None),
            ("s", None),
            ("-5s", None),
            ("5S", None),
            ("99999999999999999999s", None),
            ("9999999999999999999h", None),
            ("18446744073709551615s1000ms", None),
            ("1844674407 3709551615s 500ms 500ms", None),
        ] {
            assert_eq!(duration(text), ms.map(Duration::from_millis), "{text}");
        }
    }

    #[test]
    fn instants_are_formatted_as_dates() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_210_096_789, "2024-02-29T12:34:56.789Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(rfc3339(ms), text);
        }
        assert_eq!(http_date(784_111_777_900).to_string(), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_seconds("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        assert_eq!(http_seconds("yesterday"), None);
        assert!(http_date(u64::MAX).to_string().contains("9999"));
    }

    proptest! {
        #[test]
        fn a_duration_reads_back_as_written(ms in 0u64..1 << 50) {
            let time = Duration::from_millis(ms);
            prop_assert_eq!(duration(&duration_text(time)), Some(time));
        }

        #[test]
        fn any_text_is_a_duration_or_none(text: String) {
            let _either = (duration(&text), http_seconds(&text));
        }

        #[test]
        fn the_two_formats_name_the_same_day(seconds in 0..LAST_SECOND) {
            let rfc = rfc3339(seconds * 1000);
            let http = http_date(seconds * 1000).to_string();
            prop_assert_eq!(&rfc[..4], &http[12..16]);
            prop_assert_eq!(&rfc[8..10], &http[5..7]);
            prop_assert_eq!(&rfc[11..19], &http[17..25]);
        }
    }
}
