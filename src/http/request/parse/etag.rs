//! Entity tags and conditions with them (RFC 9110 §8.8.3, §13.1).
//!
//! Promises: `If-Match` compares strongly (a weak tag matches nothing), `If-None-Match` weakly. A
//! valid tag that this store did not create matches nothing; an invalid one is refused. A value and
//! its envelope have different tags, since a cache may hold both; both tags identify the same
//! write.

use std::fmt::Write;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use super::accept::Form;
use crate::limits::ETAGS_MAX;
use crate::request::error::HttpError;
use crate::request::header_text::formatted;
use tetrarch_model::GroupId;
use tetrarch_service::{Condition, EntityTag};

/// The suffix that distinguishes the tag of an envelope from that of its value.
const OF_ENVELOPE: &str = "-entry";

/// Explains why a weak tag does not match where only a strong one can.
pub(crate) const WEAK: &str = "a weak ETag (W/) never matches, and a proxy that compresses responses makes \
    ETags weak: leave the W/ out, or ask with Accept-Encoding: identity";

/// A tag that a client has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    /// The write that it identifies.
    tag: EntityTag,
    /// Whether it is the tag of the envelope and not of the value.
    is_envelope: bool,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// `*`: any existing value.
    Any,
    /// These tags; those that cannot match anything are left out.
    List(Vec<Named>),
}

impl Tags {
    /// Returns whether one of the tags identifies this write, by its value or its envelope.
    pub(crate) fn name_write(&self, tag: EntityTag) -> bool {
        match self {
            Self::Any => true,
            Self::List(all) => all.iter().any(|named| named.tag == tag),
        }
    }

    /// Returns whether one of the tags identifies this form of the write. A cached copy of one form
    /// does not answer a request for the other.
    pub(crate) fn name_form(&self, tag: EntityTag, form: Form) -> bool {
        match self {
            Self::Any => true,
            Self::List(all) => all.contains(&Named { tag, is_envelope: form.is_envelope() }),
        }
    }
}

/// How tags are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Strong,
    Weak,
}

/// Returns the ETag as text. It is strong: it identifies one write in the order of one group.
pub(crate) fn text(tag: EntityTag) -> String {
    let mut text = String::with_capacity(TEXT_BYTES);
    write!(text, "\"{}-{}\"", tag.group, tag.at).expect("a string takes any text");
    text
}

/// The length of most ETags.
const TEXT_BYTES: usize = 24;

/// Returns the ETag as a header value.
pub(crate) fn header_value(tag: EntityTag) -> HeaderValue {
    formatted(format_args!("\"{}-{}\"", tag.group, tag.at))
}

/// Returns the ETag of the envelope as a header value.
pub(crate) fn envelope_value(tag: EntityTag) -> HeaderValue {
    let text = format!("\"{}-{}{OF_ENVELOPE}\"", tag.group, tag.at);
    HeaderValue::try_from(text).expect("digits, letters and quotes are a header value")
}

/// Returns whether `If-Match` has a weak tag, which matches nothing.
pub(crate) fn demands_weak(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::IF_MATCH).iter();
    let mut values = values.map(|value| value.as_bytes().trim_ascii());
    values.any(|value| value.windows(3).any(|bytes| bytes == b"W/\""))
}

/// Returns the condition of a write from its headers.
pub(crate) fn condition(headers: &HeaderMap) -> Result<Condition, HttpError> {
    let if_match = listed(headers, &header::IF_MATCH, Comparison::Strong)?;
    let if_none_match = listed(headers, &header::IF_NONE_MATCH, Comparison::Weak)?;
    joined(if_match, if_none_match)
}

/// Returns the condition of a line of a batch.
pub(crate) fn line_condition(
    if_match: Option<&str>,
    if_none_match: Option<&str>,
) -> Result<Condition, HttpError> {
    let read = |text: Option<&str>, comparison| {
        text.map(|text| tags("if_match or if_none_match", text.as_bytes(), comparison)).transpose()
    };
    joined(read(if_match, Comparison::Strong)?, read(if_none_match, Comparison::Weak)?)
}

fn joined(if_match: Option<Tags>, if_none_match: Option<Tags>) -> Result<Condition, HttpError> {
    let writes = |all: Vec<Named>| all.into_iter().map(|named| named.tag).collect();
    match (if_match, if_none_match) {
        (None, None) => Ok(Condition::None),
        (Some(Tags::Any), None) => Ok(Condition::Exists),
        (Some(Tags::List(tags)), None) => Ok(Condition::Any(writes(tags))),
        (None, Some(Tags::Any)) => Ok(Condition::Missing),
        (None, Some(Tags::List(tags))) => Ok(Condition::NoneOf(writes(tags))),
        (Some(_), Some(_)) => {
            Err(HttpError::invalid("a write takes If-Match or If-None-Match, not both"))
        }
    }
}

/// Returns the tags of a header, which may occur several times.
pub(crate) fn listed(
    headers: &HeaderMap,
    name: &HeaderName,
    comparison: Comparison,
) -> Result<Option<Tags>, HttpError> {
    let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    if values.is_empty() {
        return Ok(None);
    }
    tags(name.as_str(), &values.join(&b", "[..]), comparison).map(Some)
}

/// Parses a single tag of this store, as JSON bodies have it.
pub(crate) fn single(text: &str) -> Result<EntityTag, HttpError> {
    if text.starts_with("W/") {
        return Err(HttpError::invalid(format!("{text:?} cannot be a condition: {WEAK}")));
    }
    let inner = text.strip_circumfix('"', '"');
    inner.and_then(|inner| parse_own_tag(inner.as_bytes())).map(|named| named.tag).ok_or_else(
        || {
            HttpError::invalid(format!(
                "{text:?} is not an ETag of this store, such as \"3-17\" in quotes"
            ))
        },
    )
}

fn tags(name: &str, text: &[u8], comparison: Comparison) -> Result<Tags, HttpError> {
    let wrong = || {
        HttpError::invalid(format!("{name} is * or a list of ETags in quotes, separated by commas"))
    };
    if text.trim_ascii() == b"*" {
        return Ok(Tags::Any);
    }
    let mut rest = text.trim_ascii();
    let (mut found, mut count) = (Vec::new(), 0usize);
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix(b",") {
            rest = after.trim_ascii_start();
            continue;
        }
        let (weak, quoted) = match rest.strip_prefix(b"W/") {
            Some(quoted) => (true, quoted),
            None => (false, rest),
        };
        let inner = quoted.strip_prefix(b"\"").ok_or_else(wrong)?;
        let end = inner.iter().position(|byte| *byte == b'"').ok_or_else(wrong)?;
        let (opaque, after) = inner.split_at(end);
        if opaque.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
            return Err(wrong());
        }
        count += 1;
        if count > ETAGS_MAX {
            return Err(HttpError::invalid(format!("{name} has more than {ETAGS_MAX} ETags")));
        }
        if !weak || comparison == Comparison::Weak {
            found.extend(parse_own_tag(opaque));
        }
        rest = after.get(1..).unwrap_or_default().trim_ascii_start();
        if !rest.is_empty() && !rest.starts_with(b",") {
            return Err(wrong());
        }
    }
    if count == 0 { Err(wrong()) } else { Ok(Tags::List(found)) }
}

/// Parses the text between the quotes, if this store could have created it. Only the canonical
/// spelling matches: tags are compared byte by byte.
fn parse_own_tag(opaque: &[u8]) -> Option<Named> {
    let text = std::str::from_utf8(opaque).ok()?;
    let of_value = text.strip_suffix(OF_ENVELOPE);
    let (group, at) = of_value.unwrap_or(text).split_once('-')?;
    let whole = |text: &str| text.parse::<u64>().ok().filter(|number| number.to_string() == text);
    let tag = EntityTag { group: GroupId(whole(group)?), at: whole(at)? };
    Some(Named { tag, is_envelope: of_value.is_some() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tag(group: u64, at: u64) -> EntityTag {
        EntityTag { group: GroupId(group), at }
    }

    #[test]
    fn lists_are_read_as_the_rfc_says() {
        use Comparison::{Strong, Weak};
        let named = |is_envelope| move |tag: &EntityTag| Named { tag: *tag, is_envelope };
        let list = |tags: &[EntityTag]| Some(Tags::List(tags.iter().map(named(false)).collect()));
        let entries = |tags: &[EntityTag]| Some(Tags::List(tags.iter().map(named(true)).collect()));
        for (text, comparison, if_match) in [
            ("*", Strong, Some(Tags::Any)),
            (" * ", Weak, Some(Tags::Any)),
            ("\"1-2\"", Strong, list(&[tag(1, 2)])),
            ("\"1-2\" , \"3-4\"", Strong, list(&[tag(1, 2), tag(3, 4)])),
            (",, \"1-2\",", Strong, list(&[tag(1, 2)])),
            ("\"1-2-entry\"", Strong, entries(&[tag(1, 2)])),
            ("W/\"1-2-entry\"", Weak, entries(&[tag(1, 2)])),
            ("\"1-2-entry-entry\"", Strong, list(&[])),
            ("\"1-entry\"", Strong, list(&[])),
            ("W/\"1-2\"", Strong, list(&[])),
            ("W/\"1-2\"", Weak, list(&[tag(1, 2)])),
            ("\"\"", Strong, list(&[])),
            ("\"a,b\"", Strong, list(&[])),
            ("\"01-2\"", Strong, list(&[])),
            ("\"+1-2\"", Strong, list(&[])),
            ("\"1-2-3\"", Strong, list(&[])),
            ("\"99999999999999999999-1\"", Strong, list(&[])),
            ("", Strong, None),
            (",", Strong, None),
            ("1-2", Strong, None),
            ("\"1-2", Strong, None),
            ("w/\"1-2\"", Weak, None),
            ("\"1-2\" \"3-4\"", Strong, None),
            ("\"1-2\"; x", Strong, None),
            ("*, \"1-2\"", Strong, None),
            ("\"1-2\", *", Strong, None),
            ("\"a b\"", Strong, None),
        ] {
            assert_eq!(tags("x", text.as_bytes(), comparison).ok(), if_match, "{text}");
        }
        let many = vec!["\"1-2\""; ETAGS_MAX + 1].join(",");
        assert!(tags("x", many.as_bytes(), Strong).is_err());
    }

    #[test]
    fn conditions_join_repeats_and_refuse_both_kinds() {
        let mut headers = HeaderMap::new();
        assert_eq!(condition(&headers).unwrap(), Condition::None);
        headers.append(header::IF_MATCH, HeaderValue::from_static("\"1-2\""));
        headers.append(header::IF_MATCH, HeaderValue::from_static("\"3-4\""));
        assert_eq!(condition(&headers).unwrap(), Condition::Any(vec![tag(1, 2), tag(3, 4)]));
        headers.append(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        assert_eq!(condition(&headers).unwrap_err().code.status(), 400);
        headers.remove(header::IF_MATCH);
        assert_eq!(condition(&headers).unwrap(), Condition::Missing);
    }

    #[test]
    fn tags_match_their_write_and_their_form() {
        let (value, envelope) = (header_value(tag(1, 2)), envelope_value(tag(1, 2)));
        assert_eq!(
            (value.to_str().unwrap(), envelope.to_str().unwrap()),
            ("\"1-2\"", "\"1-2-entry\"")
        );
        let forms = [Form::Value, Form::Envelope("application/json")];
        for (sent, named) in [(&value, [true, false]), (&envelope, [false, true])] {
            let sent_tags = tags("x", sent.as_bytes(), Comparison::Strong).unwrap();
            assert_eq!(forms.map(|form| sent_tags.name_form(tag(1, 2), form)), named);
            assert!(sent_tags.name_write(tag(1, 2)) && !sent_tags.name_write(tag(1, 3)));
            assert_eq!(single(sent.to_str().unwrap()).unwrap(), tag(1, 2));
            let condition = line_condition(sent.to_str().ok(), None).unwrap();
            assert_eq!(condition, Condition::Any(vec![tag(1, 2)]));
        }
        let weak = single("W/\"1-2\"").unwrap_err();
        assert!(weak.detail.contains("never matches"), "{}", weak.detail);
    }

    proptest! {
        #[test]
        fn any_bytes_are_tags_or_an_error(text: Vec<u8>, weak: bool) {
            let comparison = if weak { Comparison::Weak } else { Comparison::Strong };
            drop(tags("x", &text, comparison));
        }

        #[test]
        fn a_tag_reads_back_as_written(group: u64, at: u64) {
            prop_assert_eq!(single(&text(tag(group, at))).unwrap(), tag(group, at));
        }
    }
}
