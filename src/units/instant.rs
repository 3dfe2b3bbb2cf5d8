//! Parses a point in time, as people and the usual tools write it.
//!
//! Promises: a text without a zone is refused, since it means another time on each machine.

use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use super::UnitError;

/// Parses a time into milliseconds since 1970: RFC 3339, also with a space for the `T`, without seconds, and with a
/// zone such as `+0200`, `+02` or `UTC`; RFC 2822; or `@` and the seconds since 1970. An earlier time is 0.
pub fn parse_time(text: &str) -> Result<u64, UnitError> {
    let text = text.trim();
    let time = match text.strip_prefix('@') {
        Some(seconds) => {
            seconds.parse().ok().and_then(|it| OffsetDateTime::from_unix_timestamp(it).ok())
        }
        None => as_rfc3339(text)
            .and_then(|text| OffsetDateTime::parse(&text, &Rfc3339).ok())
            .or_else(|| OffsetDateTime::parse(text, &Rfc2822).ok()),
    };
    Ok(u64::try_from(time.ok_or(UnitError::Time)?.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
}

fn as_rfc3339(text: &str) -> Option<String> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let (clock, zone) =
        rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && !":.,".contains(it))?);
    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    let zone = zone.trim_start().to_ascii_uppercase();
    // Go writes the name of the zone after its offset.
    let offset = match zone.split_once(' ') {
        Some((offset, name))
            if offset.starts_with(['+', '-']) && name.bytes().all(|it| it.is_ascii_uppercase()) =>
        {
            offset
        }
        _ => &zone,
    };
    let offset = match offset {
        "UTC" | "GMT" => "Z".to_owned(),
        _ if offset.len() == "+00".len() => format!("{offset}:00"),
        _ if offset.len() == "+0000".len() => format!("{}:{}", offset.get(..3)?, offset.get(3..)?),
        _ => offset.to_owned(),
    };
    Some(format!("{date}T{}{seconds}{offset}", clock.replace(',', ".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_name_one_time() {
        for text in [
            "2026-12-24T06:15:00Z",
            "2026-12-24T08:15:00+0200",
            "2026-12-24 06:15:00 UTC",
            "2026-12-24T07:15+01:00",
            "2026-12-24 01:15:00-05",
            "2026-12-24 07:15:00.000 +0100 CET",
            "2026-12-24T06:15:00,000000000+00:00",
            "Thu, 24 Dec 2026 07:15:00 +0100",
            "@1798092900",
        ] {
            assert_eq!(parse_time(text), Ok(1_798_092_900_000), "{text}");
        }
    }

    #[test]
    fn ambiguous_spellings_are_refused() {
        for text in [
            "2026-12-24",
            "2026-12-24 06:15:00",
            "2026-12-24 06:15:00 CST",
            "2026-12-24 06:15:00 UTC+2",
            "2026-12-24 06:15:00 UTC +02",
            "12/24/2026 06:15Z",
            "1798092900",
        ] {
            assert_eq!(parse_time(text), Err(UnitError::Time), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_a_time_or_an_error(text in "(2026-12-24[T ]06:15)?[0-9:., +ZUTCé-]{0,12}") {
            let _either = parse_time(&text);
        }
    }
}
