//! Content negotiation: `Accept` and `Prefer` (RFC 9110 §12.5.1, RFC 7240).
//!
//! Promises: the most specific range decides about a type, then its weight. An invalid range is
//! ignored and never causes a refusal, since clients send many that the RFC does not define.
//! Unknown preferences are ignored, as their RFC demands.

use std::time::Duration;

use axum::http::{HeaderMap, header};

use super::is_token;
use crate::request::error::HttpError;
use tetrarch_service::ErrorCode;
use tetrarch_wire::{ENTRY_TYPE, PROBLEM_JSON};

const JSON: &str = "application/json";

/// A weight in thousandths.
type Weight = u16;

/// The form in which a value is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The stored bytes, with their media type.
    Value,
    /// A JSON envelope, with this media type.
    Envelope(&'static str),
}

impl Form {
    /// Returns whether it is an envelope.
    pub(crate) fn is_envelope(self) -> bool {
        matches!(self, Self::Envelope(_))
    }
}

/// Media types that a client accepts, with their weight.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Range {
    /// The type; `*` for any.
    kind: String,
    /// The subtype; `*` for any, `*+json` for all with this suffix.
    sub: String,
    weight: Weight,
}

impl Range {
    /// Returns whether the range names exactly this media type.
    fn names(&self, essence: &str) -> bool {
        let (kind, sub) = essence.split_once('/').unwrap_or((essence, ""));
        self.kind.eq_ignore_ascii_case(kind) && self.sub.eq_ignore_ascii_case(sub)
    }

    /// Returns how specifically the range matches a media type; `None` if it does not.
    fn takes(&self, essence: &str) -> Option<u8> {
        if self.names(essence) {
            return Some(3);
        }
        let (kind, sub) = essence.split_once('/').unwrap_or((essence, ""));
        match (self.kind.as_str(), self.sub.as_str()) {
            ("*", "*") => Some(0),
            (own, "*") => own.eq_ignore_ascii_case(kind).then_some(1),
            (own, range) => {
                let suffix = range.strip_prefix("*+")?;
                let (_, suffix_of) = sub.rsplit_once('+')?;
                let takes =
                    own.eq_ignore_ascii_case(kind) && suffix_of.eq_ignore_ascii_case(suffix);
                takes.then_some(2)
            }
        }
    }
}

/// The media types that a client accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Accept {
    /// Empty if the client accepts everything.
    ranges: Vec<Range>,
}

impl Accept {
    /// Parses the header. A missing header accepts everything, and so does one without a valid
    /// range.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let mut values = headers.get_all(header::ACCEPT).iter();
        // What most clients send accepts everything, as an empty list does.
        if let (Some(value), None) = (values.next(), values.next())
            && value == "*/*"
        {
            return Self::default();
        }
        let values = headers.get_all(header::ACCEPT).iter();
        Self {
            ranges: values
                .flat_map(|value| parts(value.as_bytes(), b','))
                .filter_map(range)
                .collect(),
        }
    }

    /// Returns the weight of a media type without parameters; 0 if it is not acceptable.
    fn weight(&self, essence: &str) -> Weight {
        if self.ranges.is_empty() {
            return 1000;
        }
        let taken =
            self.ranges.iter().filter_map(|range| Some((range.takes(essence)?, range.weight)));
        taken.max().map_or(0, |(_, weight)| weight)
    }

    /// Returns the weight of a media type that is named explicitly; `None` if it is not, or not
    /// acceptable.
    fn named(&self, essence: &str) -> Option<Weight> {
        let named = self.ranges.iter().filter(|range| range.names(essence));
        named.map(|range| range.weight).max().filter(|weight| *weight > 0)
    }

    /// Returns the offer that the client prefers; the earlier one if two are equal.
    pub(crate) fn best<'a>(&self, offers: &[&'a str]) -> Result<&'a str, HttpError> {
        let mut best: Option<(&str, Weight)> = None;
        for offer in offers {
            let weight = self.weight(offer);
            if weight > best.map_or(0, |(_, weight)| weight) {
                best = Some((offer, weight));
            }
        }
        best.map(|(offer, _)| offer).ok_or_else(|| {
            let detail = format!("this resource is available as {}", offers.join(" or "));
            HttpError::refused(ErrorCode::NotAcceptable, detail)
        })
    }

    /// Returns the form in which a value of this type is returned.
    ///
    /// A client gets an envelope if it names the envelope's own media type and does not prefer the
    /// value's. It also gets one if `application/json` is all that it accepts, or the only way to
    /// answer it. A list that includes the value's type gets the value: a client that reads,
    /// changes and writes back would otherwise store the envelope, nested deeper each time.
    pub(crate) fn form(&self, stored: &str) -> Form {
        if self.ranges.is_empty() {
            return Form::Value;
        }
        let essence = stored.split(';').next().unwrap_or_default().trim();
        let value = self.weight(essence);
        if self.named(ENTRY_TYPE).is_some_and(|weight| weight >= value) {
            return Form::Envelope(ENTRY_TYPE);
        }
        // The media type of errors says nothing about values.
        let json = |range: &Range| range.names(JSON) || range.names(PROBLEM_JSON);
        let alone = self.ranges.iter().filter(|range| range.weight > 0).all(json);
        if self.named(JSON).is_some() && (alone || value == 0) {
            Form::Envelope(JSON)
        } else {
            Form::Value
        }
    }
}

/// Splits a header's value at a separator; separators in quoted strings do not count.
fn parts(value: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = value.split(move |byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_quoted => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ => return !is_quoted && *byte == separator,
        }
        false
    });
    parts.map(<[u8]>::trim_ascii)
}

/// Parses a range; `None` if it is invalid. Parameters other than the weight are ignored.
fn range(part: &[u8]) -> Option<Range> {
    let mut pieces = parts(part, b';');
    let name = std::str::from_utf8(pieces.next()?).ok()?;
    // Java up to 16 sends `*` for `*/*`.
    let (kind, sub) = if name == "*" { ("*", "*") } else { name.split_once('/')? };
    if !is_token(kind) || !is_token(sub) || (kind == "*" && sub != "*") {
        return None;
    }
    let mut weight = 1000;
    for piece in pieces {
        let piece = String::from_utf8_lossy(piece);
        let (name, value) = piece.split_once('=').unwrap_or((&*piece, "1"));
        if name.trim().eq_ignore_ascii_case("q") {
            weight = thousandths(value.trim())?;
        }
    }
    Some(Range { kind: kind.to_owned(), sub: sub.to_owned(), weight })
}

/// Parses a weight: `0`, `0.5`, `1.000`, and `.2` as Java writes it; at most 1. Digits after the
/// third are ignored, but a weight above 0 stays above 0.
fn thousandths(text: &str) -> Option<Weight> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    if (whole.is_empty() && part.is_empty()) || !part.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let is_zero = part.bytes().all(|byte| byte == b'0');
    match whole {
        "1" if is_zero => Some(1000),
        "" | "0" => {
            let weight: Weight = format!("{part:0<3.3}").parse().ok()?;
            Some(weight.max(Weight::from(!is_zero)))
        }
        _ => None,
    }
}

/// The preferences of a client (`Prefer`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefer {
    /// Set by `return=representation`.
    pub(crate) representation: bool,
    /// Set by `return=minimal`.
    pub(crate) minimal: bool,
    /// Set by `wait=30`, in seconds.
    pub(crate) wait: Option<Duration>,
}

impl Prefer {
    /// Parses the header. If a preference occurs twice, the first one counts.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, HttpError> {
        if headers.is_empty() {
            return Ok(Self::default());
        }
        let (mut returns, mut wait) = (None, None);
        for value in headers.get_all("prefer") {
            for part in parts(value.as_bytes(), b',') {
                let part = parts(part, b';').next().unwrap_or_default();
                let part = String::from_utf8_lossy(part);
                let (name, value) = part.split_once('=').unwrap_or((&*part, ""));
                let value = value.trim().trim_matches('"');
                match name.trim().to_ascii_lowercase().as_str() {
                    "return" => {
                        returns = returns.or(Some((value == "representation", value == "minimal")));
                    }
                    "wait" => {
                        // Ignoring an invalid time would make the client wait for a different time
                        // than it requested.
                        let seconds = super::parse_u64(value).ok_or_else(|| {
                            let reason = "Prefer: wait= must be whole seconds, not";
                            HttpError::invalid(format!("{reason} {value:?}"))
                        })?;
                        wait = wait.or(Some(Duration::from_secs(seconds)));
                    }
                    _ => {}
                }
            }
        }
        let (representation, minimal) = returns.unwrap_or_default();
        Ok(Self { representation, minimal, wait })
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn accept(text: &[u8]) -> Accept {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_bytes(text).unwrap());
        Accept::of(&headers)
    }

    #[test]
    fn accept_selects_value_or_envelope() {
        let (value, json, entry) = (Form::Value, Form::Envelope(JSON), Form::Envelope(ENTRY_TYPE));
        assert_eq!(Accept::of(&HeaderMap::new()).form("text/plain"), value);
        for (text, stored, form) in [
            ("*/*", "text/plain", value),
            ("application/*", "application/json", value),
            ("text/plain", "image/png", value),
            // Sent by axios and Angular, jQuery, httpie, browsers.
            ("application/json, text/plain, */*", "text/plain", value),
            ("application/json, text/plain, */*", "application/json", value),
            ("application/json, text/javascript, */*; q=0.01", "application/json", value),
            ("application/json, */*;q=0.5", "image/png", value),
            ("text/html, application/json;q=0.9, */*;q=0.8", "text/plain", value),
            // Sent by Spring, which accepts only JSON.
            ("application/json, application/*+json", "application/json", value),
            ("application/json, application/*+json", "application/ld+json", value),
            ("application/json, application/*+json", "text/plain", json),
            ("application/json", "text/plain", json),
            ("application/json", "application/json", json),
            ("application/json;q=1", "application/json", json),
            ("Application/JSON; charset=utf-8", "application/json", json),
            ("application/json, application/problem+json", "application/json", json),
            ("application/json, */*;q=0", "application/json", json),
            ("application/json;q=0", "text/plain", value),
            ("application/json;q=0.5, text/plain", "text/plain; charset=utf-8", value),
            ("application/json, text/plain", "image/png", json),
            (ENTRY_TYPE, "application/json", entry),
            ("application/vnd.tetrarch.entry+json, */*", "text/plain", entry),
            ("application/json, application/vnd.tetrarch.entry+json", "text/plain", entry),
            ("application/vnd.tetrarch.entry+json;q=0.5, text/plain", "text/plain", value),
            ("application/vnd.tetrarch.entry+json;q=0.5, text/plain", "image/png", entry),
            ("application/vnd.tetrarch.entry+json;q=0, */*", "text/plain", value),
        ] {
            assert_eq!(accept(text.as_bytes()).form(stored), form, "{text} for {stored}");
        }
    }

    #[test]
    fn the_best_offer_wins_and_none_is_406() {
        let offers = ["application/json", "application/x-ndjson"];
        for (text, best) in [
            ("*/*", Some(offers[0])),
            ("application/x-ndjson", Some(offers[1])),
            ("application/json;q=0.1, application/*;q=0.2", Some(offers[1])),
            ("application/json;q=0, */*", Some(offers[1])),
            ("text/html", None),
            ("text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", Some(offers[0])),
        ] {
            assert_eq!(accept(text.as_bytes()).best(&offers).ok(), best, "{text}");
        }
        assert_eq!(accept(b"a/b").best(&offers).unwrap_err().code.status(), 406);
    }

    #[test]
    fn invalid_ranges_are_ignored() {
        let java = accept(b"text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2");
        assert_eq!((java.weight("text/html"), java.weight("text/plain")), (1000, 200));
        let quoted = accept(br#"text/html;level="1,2;q=0\", x/y";q=0.5, application/json"#);
        assert_eq!((quoted.weight("text/html"), quoted.weight("x/y")), (500, 0));
        assert_eq!(quoted.weight(JSON), 1000);
        for text in ["text", "text/", "/x", "*/x", "a/b;q=2", "a b/c", "a/b;q=-1", "a/b;q=0.x"] {
            assert_eq!(accept(text.as_bytes()), Accept::default(), "{text}");
            let beside = format!("{text}, c/d;q=0.5");
            assert_eq!(accept(beside.as_bytes()), accept(b"c/d;q=0.5"), "{beside}");
        }
        assert_eq!(accept(b"a/b\xff, c/d"), accept(b"c/d"));
        assert_eq!(accept(b"a/b;q=0.0001").weight("a/b"), 1);
        assert_eq!(accept(b"a/b;q=0.12345").weight("a/b"), 123);
    }

    #[test]
    fn preferences_are_found_among_others() {
        for (text, representation, wait) in [
            ("return=representation", true, None),
            ("respond-async, Return=\"representation\"; x=1", true, None),
            ("return=minimal, return=representation", false, None),
            ("wait=30", false, Some(30)),
            ("handling=lenient", false, None),
            ("note=\"a, wait=soon\", wait=5", false, Some(5)),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("prefer", HeaderValue::from_str(text).unwrap());
            let wait = wait.map(Duration::from_secs);
            let found = Prefer::of(&headers).unwrap();
            assert_eq!((found.representation, found.wait), (representation, wait), "{text}");
        }
        for text in ["wait=-1", "wait=soon", "wait"] {
            let mut headers = HeaderMap::new();
            headers.insert("prefer", HeaderValue::from_str(text).unwrap());
            assert!(Prefer::of(&headers).is_err(), "{text}");
        }
    }

    /// Generates a range as clients write it, with a parameter that contains separators, and its
    /// weight.
    fn ranges() -> impl Strategy<Value = (String, Range)> {
        let token = "[a-z][a-z0-9.+-]{0,6}";
        let parameter = proptest::option::of("[ -!#-\\[\\]-~]{0,6}");
        (token, token, parameter, 0u16..=1000).prop_map(|(kind, sub, parameter, weight)| {
            let parameter = parameter.map_or(String::new(), |text| format!(" ; x=\"{text}\""));
            let q = if weight == 1000 { "1".to_owned() } else { format!("0.{weight:03}") };
            (format!("{kind}/{sub}{parameter};q={q}"), Range { kind, sub, weight })
        })
    }

    proptest! {
        #[test]
        fn accept_parses_any_bytes(text in "[ -~\u{e9}]{0,80}") {
            let accept = accept(text.as_bytes());
            drop(accept.best(&[JSON]));
            accept.form("text/plain");
        }

        #[test]
        fn ranges_round_trip_among_invalid_ones(
            written in proptest::collection::vec(
                (ranges(), proptest::option::of("[a-z @?=]{0,8}|[a-z]/[a-z];q=[2-9]")), 0..8),
        ) {
            let parts = written.iter().flat_map(|((text, _), other)| {
                other.iter().map(String::as_str).chain([text.as_str()])
            });
            let text = parts.collect::<Vec<_>>().join(", ");
            let ranges = written.iter().map(|((_, range), _)| range.clone()).collect();
            prop_assert_eq!(accept(text.as_bytes()), Accept { ranges });
        }
    }
}
