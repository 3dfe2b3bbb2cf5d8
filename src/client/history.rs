//! The versions of a key, and reads of its past states.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::UtcDateTime;

use super::call::Call;
use super::encoding::{Query, duration_text, key_path, space_path};
use super::keys::get_response;
use super::row::Row;
use super::{Client, ClientError, GetResponse};
use tetrarch_wire::{ENTRY_TYPE, KeyHistory};

/// The time from 1970 to the last second that RFC 3339 can express.
const LAST_SECOND: Duration = Duration::from_secs(253_402_300_799);

/// A point in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The version of a key with this id, from [`Client::history_page`].
    Version(u64),
    /// A time, to the millisecond.
    Time(SystemTime),
    /// So long ago, by the clock of the node that gets the request.
    Ago(Duration),
}

impl At {
    /// Returns the name and the value of the API's parameter.
    pub(crate) fn parameter(&self) -> (&'static str, String) {
        match *self {
            Self::Version(id) => ("version", id.to_string()),
            Self::Time(time) => {
                let time = time.clamp(UNIX_EPOCH, UNIX_EPOCH + LAST_SECOND);
                ("at", rfc3339_millis(time))
            }
            Self::Ago(age) => ("at", duration_text(age)),
        }
    }
}

/// Formats a time of the years 1970 to 9999, cut to milliseconds.
fn rfc3339_millis(time: SystemTime) -> String {
    let time = UtcDateTime::from(time);
    let (hour, minute, second, millisecond) = time.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z", time.date())
}

impl Client {
    /// Returns a page of a key's versions, the newest first: the first page, or that of a cursor.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the namespace is eventual or keeps no history.
    pub async fn history_page(
        &self,
        ns: &str,
        key: &[u8],
        cursor: Option<&str>,
    ) -> Result<KeyHistory, ClientError> {
        let mut query = Query::after(format!("{}/history", space_path(ns)));
        query.add_bytes("key", key);
        cursor.into_iter().for_each(|cursor| query.add("cursor", cursor));
        self.call(Call::read(query.path())).await?.json()
    }

    /// Reads a past state of a key; `None` when the key did not exist then.
    ///
    /// # Errors
    ///
    /// As [`Client::history_page`]; [`ClientError::Gone`] when the history does not reach back that far.
    pub async fn get_at(
        &self,
        ns: &str,
        key: &[u8],
        at: At,
    ) -> Result<Option<GetResponse>, ClientError> {
        match self.call(past_read(ns, key, at)).await {
            Ok(answer) => get_response(answer).map(Some),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads a past state of a key with its value and all its metadata.
    ///
    /// # Errors
    ///
    /// As [`Client::get_at`].
    pub async fn get_row_at(
        &self,
        ns: &str,
        key: &[u8],
        at: At,
    ) -> Result<Option<Row>, ClientError> {
        match self.call(past_read(ns, key, at).header("accept", ENTRY_TYPE)).await {
            Ok(answer) => answer.json().map(Some),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn past_read<'a>(ns: &'a str, key: &'a [u8], at: At) -> Call<'a> {
    let (mut query, (name, value)) = (Query::after(key_path(ns, key)), at.parameter());
    query.add(name, value);
    Call::read(query.path()).target(ns, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_has_a_parameter() {
        for (time, text) in [
            (UNIX_EPOCH + Duration::from_millis(1_709_210_096_789), "2024-02-29T12:34:56.789Z"),
            (UNIX_EPOCH - Duration::from_secs(1), "1970-01-01T00:00:00.000Z"),
            (UNIX_EPOCH + 2 * LAST_SECOND, "9999-12-31T23:59:59.000Z"),
        ] {
            assert_eq!(At::Time(time).parameter(), ("at", text.to_owned()));
        }
    }
}
