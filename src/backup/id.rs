//! The ids of backups, which begin with the time, so that their order is that of the backups.

use super::limits::CLOCK_ERROR_S;
use tetrarch_runtime::Env;
use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

/// Returns the id of a backup that is complete now. It ends with a number that tells backups of several
/// processes apart.
pub(super) fn new_id(env: &Env) -> String {
    let now_ms = env.clock.wall_ms();
    let seconds = i64::try_from(now_ms / 1_000).unwrap_or(0);
    let now = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (date, time) = (now.date(), now.time());
    format!(
        "{date}T{:02}{:02}{:02}.{:03}Z-{:04x}",
        time.hour(),
        time.minute(),
        time.second(),
        now_ms % 1_000,
        env.rng.next() & 0xffff
    )
}

/// Returns the time in an id, in seconds since 1970; `None` if it is none of ours.
pub(super) fn time_of(id: &str) -> Option<i64> {
    let (date, time) = id.split_once('T')?;
    let mut date = date.split('-');
    let year = date.next()?.parse().ok()?;
    let month = Month::try_from(date.next()?.parse::<u8>().ok()?).ok()?;
    let date = Date::from_calendar_date(year, month, date.next()?.parse().ok()?).ok()?;
    let number = |from: usize| time.get(from..from + 2)?.parse().ok();
    let time = Time::from_hms(number(0)?, number(2)?, number(4)?).ok()?;
    Some(PrimitiveDateTime::new(date, time).assume_utc().unix_timestamp())
}

/// Reports whether the time in an id has not come yet: the clock of the node that made the backup was wrong.
pub(super) fn is_of_future(id: &str, now_ms: u64) -> bool {
    let now = i64::try_from(now_ms / 1_000).unwrap_or(i64::MAX);
    time_of(id).is_some_and(|time| time > now.saturating_add(CLOCK_ERROR_S))
}

/// Returns the text of a time in milliseconds since 1970.
pub fn time_text(ms: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    time.ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{ms} ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_its_time() {
        let env = Env::system();
        let before = i64::try_from(env.clock.wall_ms() / 1_000).unwrap();
        let found = time_of(&new_id(&env)).unwrap();
        let after = i64::try_from(env.clock.wall_ms() / 1_000).unwrap();
        assert!((before..=after).contains(&found), "{before} {found} {after}");
        assert_eq!(time_of("2026-12-24T061504.123Z-00ff"), Some(1_798_092_904));
        for wrong in ["", "2026-13-24T061504", "2026-12-24T0615", "yesterday"] {
            assert_eq!(time_of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_time_is_written_in_utc() {
        assert_eq!(time_text(1_798_092_904_500), "2026-12-24T06:15:04.5Z");
    }
}
