//! Decides which response headers an HTTP/2 connection adds to its header index (HPACK).
//!
//! Why it exists: the HTTP/2 library indexes every value, and compares each new one with all indexed
//! values of its name. Most responses have values of their own, which would fill the index and
//! displace what all responses share.
//!
//! Promises: a value of one response is in the index only once for each name, so that later
//! responses can refer to the name. Relies on: `header_text`, which marks such values.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderValue, header};
use parking_lot::Mutex;
use tetrarch_runtime::Clock;
use tetrarch_wire::{KV_INDEX, KV_REVISION, KV_SESSION, REQUEST_ID};

/// The names whose values differ from response to response.
const NAMES: [&str; 4] = [REQUEST_ID, KV_REVISION, KV_SESSION, KV_INDEX];

const ALL_NAMES: u8 = (1 << NAMES.len()) - 1;

/// What is known of the header index of one connection.
#[derive(Debug, Default)]
pub(super) struct HeaderIndex {
    /// A bit for each of [`NAMES`] that is in the index.
    names: AtomicU8,
    /// The last `Date` header, and the second that it names.
    date: Mutex<Option<(u64, HeaderValue)>>,
}

impl HeaderIndex {
    /// Prepares the headers of a response.
    pub(super) fn prepare(&self, headers: &mut HeaderMap, clock: &dyn Clock) {
        let known = self.names.load(Ordering::Relaxed);
        if known != ALL_NAMES {
            let mut now_known = known;
            for (number, name) in NAMES.into_iter().enumerate() {
                let bit = 1 << number;
                if known & bit == 0
                    && let Some(value) = headers.get_mut(name)
                {
                    value.set_sensitive(false);
                    now_known |= bit;
                }
            }
            self.names.store(now_known, Ordering::Relaxed);
        }
        headers.entry(header::DATE).or_insert_with(|| self.date(clock));
    }

    fn date(&self, clock: &dyn Clock) -> HeaderValue {
        let second = clock.wall_ms() / 1_000;
        let mut last = self.date.lock();
        if let Some((known, date)) = &*last
            && *known == second
        {
            return date.clone();
        }
        let text = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(second));
        let mut date = HeaderValue::try_from(text).expect("a date is a header value");
        date.set_sensitive(true);
        *last = Some((second, date.clone()));
        date
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderName;
    use tetrarch_runtime::clock::ManualClock;

    use crate::request::header_text::formatted;

    #[test]
    fn only_first_value_of_a_header_is_indexed() {
        let (index, clock) = (HeaderIndex::default(), ManualClock::default());
        let response = |names: &[&'static str]| {
            let value = formatted(format_args!("a"));
            let all = names.iter().map(|name| (HeaderName::from_static(name), value.clone()));
            let mut headers: HeaderMap = all.collect();
            index.prepare(&mut headers, &clock);
            names.iter().map(|name| !headers[*name].is_sensitive()).collect::<Vec<_>>()
        };
        let [id, revision, session, position] = NAMES;
        assert_eq!(response(&[id]), [true]);
        assert_eq!(response(&[id, revision, session]), [false, true, true]);
        assert_eq!(response(&[position, id, session]), [true, false, false]);
        assert_eq!(response(&[position, id, session, revision]), [false; 4]);
    }

    #[test]
    fn a_response_has_the_date_of_its_second() {
        let (index, clock) = (HeaderIndex::default(), ManualClock::default());
        let date = || {
            let mut headers = HeaderMap::new();
            index.prepare(&mut headers, &clock);
            assert!(headers[header::DATE].is_sensitive());
            headers[header::DATE].to_str().unwrap().to_owned()
        };
        assert_eq!(date(), "Thu, 01 Jan 1970 00:00:00 GMT");
        clock.advance(Duration::from_millis(999));
        assert_eq!(date(), "Thu, 01 Jan 1970 00:00:00 GMT");
        clock.advance(Duration::from_millis(1));
        assert_eq!(date(), "Thu, 01 Jan 1970 00:00:01 GMT");
    }
}
