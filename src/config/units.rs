//! The durations and sizes of flags and settings, in the grammar of [`tetrarch_units`].
//!
//! Promises: a duration is a whole number of milliseconds, the resolution of nodes. It is rounded
//! up, so a positive one never becomes zero. It is at most `u64::MAX` milliseconds, so it can be
//! added to an instant or to another duration.

use std::ops::RangeInclusive;
use std::time::Duration;

use tetrarch_units::{UnitError, parse_duration, parse_size};

/// Why a text is not a valid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct ValueError {
    pub(crate) problem: String,
    pub(crate) remedy: String,
}

impl ValueError {
    pub(crate) fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { problem: problem.into(), remedy: remedy.into() }
    }
}

/// Parses a positive duration. A number without a unit is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    match milliseconds(text).map_err(|error| error.to_string())? {
        0 => Err("not a duration above zero; give for example 500ms, 5s or 2m".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// Parses a duration that may be zero. A number without a unit is seconds.
pub fn duration_or_zero(text: &str) -> Result<Duration, UnitError> {
    milliseconds(text).map(Duration::from_millis)
}

/// Parses a duration, including zero, to milliseconds.
fn milliseconds(text: &str) -> Result<u64, UnitError> {
    let duration = match parse_duration(text) {
        Ok(duration) => duration,
        // The number of minutes or hours is valid, and only its seconds overflow.
        Err(_) if number_of_one_unit(text).is_some_and(|n| n.parse::<u64>().is_ok()) => {
            Duration::MAX
        }
        Err(error) => return Err(error),
    };
    let ms = u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    // A fraction of a nanosecond is parsed as zero.
    let is_positive = text.contains(|c| matches!(c, '1'..='9'));
    Ok(ms.max(u64::from(is_positive)))
}

/// Returns the text before a final `ms`, `s`, `m` or `h`.
fn number_of_one_unit(text: &str) -> Option<&str> {
    ["ms", "s", "m", "h"].iter().find_map(|unit| text.strip_suffix(unit))
}

/// Parses a whole number within a range.
pub(crate) fn number(text: &str, range: &RangeInclusive<u64>) -> Result<u64, ValueError> {
    let remedy = format!("give a number from {} to {}", range.start(), range.end());
    match text.parse::<u64>() {
        Ok(number) if range.contains(&number) => Ok(number),
        Ok(_) => Err(ValueError::new("it is out of bounds", remedy)),
        Err(_) => Err(ValueError::new("it is not a whole number", remedy)),
    }
}

/// The unit of a plain number, for a flag or setting such as `--segment-mib`.
#[derive(Clone, Copy, Debug)]
pub struct Unit {
    symbol: &'static str,
    /// The milliseconds or bytes of one unit.
    pub(crate) factor: u64,
    /// Parses a text that has its own unit, to milliseconds or bytes.
    parse_with_unit: fn(&str) -> Result<u64, UnitError>,
}

/// Milliseconds.
pub const MS: Unit = Unit { symbol: "ms", factor: 1, parse_with_unit: milliseconds };
/// Days.
pub const DAYS: Unit = Unit { symbol: "d", factor: 86_400_000, ..MS };
pub(crate) const KIB: Unit = Unit { symbol: "KiB", factor: 1 << 10, parse_with_unit: parse_size };
pub(crate) const BYTES: Unit = Unit { symbol: "B", factor: 1, ..KIB };
/// Mebibytes.
pub const MIB: Unit = Unit { symbol: "MiB", factor: 1 << 20, ..KIB };

impl Unit {
    /// Parses a whole number of this unit, or a text with its own unit, to milliseconds or bytes.
    /// The range is in this unit.
    pub fn parse(self, text: &str, range: &RangeInclusive<u64>) -> Result<u64, ValueError> {
        let Self { symbol, factor, parse_with_unit } = self;
        if !text.ends_with(char::is_alphabetic) {
            return number(text, range).map(|number| number.saturating_mul(factor));
        }
        let (min, max) = (*range.start(), *range.end());
        let bounds = min.saturating_mul(factor)..=max.saturating_mul(factor);
        match parse_with_unit(text) {
            Ok(amount) if bounds.contains(&amount) => Ok(amount),
            Ok(_) => {
                let remedy = format!("give {min}{symbol} to {max}{symbol}");
                Err(ValueError::new("it is out of bounds", remedy))
            }
            Err(_) => number(text, range),
        }
    }
}

/// Returns a parser of durations whose plain numbers and range are in `unit`.
pub fn duration_in(
    unit: Unit,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<Duration, ValueError> + Clone {
    move |text| unit.parse(text, &range).map(Duration::from_millis)
}

/// Parses a duration to milliseconds, including zero. A number without a unit is milliseconds.
pub fn duration_ms(text: &str) -> Result<u64, ValueError> {
    MS.parse(text, &(0..=u64::MAX))
}

/// Returns a parser of sizes whose plain numbers and range are in `unit`. It returns bytes.
pub fn size_in(
    unit: Unit,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, ValueError> + Clone {
    move |text| unit.parse(text, &range)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_positive_whole_milliseconds() {
        for (text, ms) in [
            ("500ms", 500),
            ("5", 5_000),
            ("2m", 120_000),
            ("1.1s", 1_100),
            ("1h30m", 5_400_000),
            ("30d", 2_592_000_000),
            ("1500us", 2),
            ("1ns", 1),
            ("0.0000000001", 1),
            ("18446744073709551615h", u64::MAX),
            ("500000000000y", u64::MAX),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "0", "0.0s", "-1s", "five", "5M", "1GiB"] {
            duration(text).unwrap_err();
        }
    }

    #[test]
    fn plain_numbers_have_the_unit_of_the_flag() {
        let size = size_in(MIB, 9..=1024);
        assert_eq!((size("16"), size("1GiB")), (Ok(16 << 20), Ok(1 << 30)));
        let days = duration_in(DAYS, 1..=3_650);
        assert_eq!(days("2"), Ok(Duration::from_secs(172_800)));
        assert_eq!(days("48h"), days("2"));
        for (text, error) in [
            ("8", "it is out of bounds; give a number from 9 to 1024"),
            ("9MB", "it is out of bounds; give 9MiB to 1024MiB"),
            ("16.5", "it is not a whole number; give a number from 9 to 1024"),
            ("big", "it is not a whole number; give a number from 9 to 1024"),
        ] {
            assert_eq!(size(text).unwrap_err().to_string(), error);
        }
    }

    proptest! {
        #[test]
        fn one_unit_is_exact_or_saturates(number in 1_u64.., shift in 0_u32..64) {
            let number = (number >> shift).max(1);
            for (unit, ms) in [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("", 1_000)] {
                let expected = Duration::from_millis(number.saturating_mul(ms));
                prop_assert_eq!(duration(&format!("{number}{unit}")), Ok(expected));
            }
        }

        #[test]
        fn no_text_causes_a_panic(text in "([0-9]{0,21}(\\.[0-9]{0,21})? ?(ns|ms|s|m|h|d|y|PiB|)){1,3}") {
            drop(duration(&text));
            drop((DAYS.parse(&text, &(0..=u64::MAX)), MIB.parse(&text, &(0..=u64::MAX))));
        }
    }
}
