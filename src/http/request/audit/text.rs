//! The texts of a record: what they take from a request, and how tokens are kept out of them.
//!
//! Promises: only the fields in [`BODY_FIELDS`] are taken from a body. A token of the cluster that a client
//! gives in place of a name is replaced by its id. The place of a token's id has an id, or nothing.

use axum::http::Uri;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::limits::AUDIT_PARAMETERS_MAX;
use crate::limits::AUDIT_TARGET_BYTES;
use crate::request::access::is_token;
use crate::request::parameters::query::{
    END, END64, KEY, KEY64, LEASE, NAME64, NAMESPACE, PREFIX, PREFIX64, START, START64, TOKEN,
};
use tetrarch_placement::{AccessState, TokenHash};
use tetrarch_runtime::token_candidates;
use tetrarch_service::token_hash;

/// The fields of administrative bodies that are recorded: all but `token`.
pub(super) const BODY_FIELDS: &[&str] = &[
    "address",
    "bytes",
    "cluster",
    "copy_bytes_per_s",
    "drop_writes",
    "etcd_revisions_above",
    "every_s",
    "forked",
    "from",
    "group",
    "groups",
    "history",
    "home",
    "id",
    "incarnation",
    "label",
    "layout",
    "leader_zone",
    "limits",
    "mode",
    "name",
    "namespaces",
    "new",
    "node",
    "old",
    "pattern",
    "place",
    "quota",
    "read_zones",
    "reader",
    "replace_after_s",
    "replicas",
    "requires_proof",
    "revisions_above",
    "roles",
    "rules",
    "siblings",
    "to",
    "topology",
    "ttl",
    "type",
    "user",
    "without",
    "zone",
];

const TOKENS_PATH: &str = "/v1/auth/tokens/";

/// The characters at which a text is divided into the words that may be tokens.
const SEPARATORS: [char; 6] = ['/', '?', '&', '=', '"', ' '];

/// Returns the path, with the parameters that name keys, locks and their holders. Each part is cut by itself, so that
/// a long start of a range does not hide its end.
pub(super) fn target(uri: &Uri, access: &AccessState) -> String {
    let mut target = match uri.path().strip_prefix(TOKENS_PATH) {
        Some(id) if !TokenHash::is_id(id) => format!("{TOKENS_PATH}(not an id)"),
        _ => without_tokens(uri.path(), access),
    };
    let names_target = |pair: &&str| {
        let keys = [KEY, KEY64, PREFIX, PREFIX64, START, START64, END, END64, NAME64];
        keys.iter().any(|known| known.value_in(pair).is_some())
            || NAMESPACE.value_in(pair).or(LEASE.value_in(pair)).is_some()
            // A fencing token is a number. Anything else under this name may be a secret.
            || TOKEN.value_in(pair).is_some_and(|raw| TOKEN.parse(raw).is_ok())
    };
    let pairs = uri.query().unwrap_or_default().split('&').filter(names_target);
    for (number, pair) in pairs.take(AUDIT_PARAMETERS_MAX).enumerate() {
        target.push(if number == 0 { '?' } else { '&' });
        target.push_str(&without_tokens(pair, access));
    }
    target
}

/// Returns a key as text, with `\xNN` for each byte that is not UTF-8.
pub(super) fn key_text(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Returns the recorded fields of a body; none if it is no JSON object.
pub(super) fn body_fields(body: &[u8]) -> Map<String, Value> {
    let mut fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    fields.retain(|name, _| BODY_FIELDS.contains(&name.as_str()));
    fields
}

/// Cuts a text to [`AUDIT_TARGET_BYTES`], between characters.
pub(super) fn cut(mut text: String) -> String {
    let end = (0..=AUDIT_TARGET_BYTES.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or_default());
    text
}

/// Returns a text in which each token of the cluster is replaced by its id, cut to the limit.
pub(super) fn without_tokens(text: &str, access: &AccessState) -> String {
    let id_of = |word: &[u8]| {
        let hash = is_token(word).then(|| token_hash(word))?;
        access.tokens.contains_key(&hash).then(|| format!("(token {})", hash.id()))
    };
    if let Some(id) = id_of(text.as_bytes()) {
        return id;
    }
    let mut clean = String::with_capacity(text.len());
    for part in text.split_inclusive(SEPARATORS) {
        let word = part.trim_end_matches(SEPARATORS);
        let decoded = std::borrow::Cow::from(percent_decode_str(word));
        match id_of(&decoded) {
            Some(id) => clean.push_str(&part.replacen(word, &id, 1)),
            None => clean.push_str(part),
        }
    }
    for candidate in token_candidates(text) {
        if let Some(id) = id_of(candidate.as_bytes()) {
            clean = clean.replace(candidate, &id);
        }
    }
    cut(clean)
}

/// Applies [`without_tokens`] to each text in a value.
pub(super) fn remove_tokens(value: &mut Value, access: &AccessState) {
    match value {
        Value::String(text) => *text = without_tokens(text, access),
        Value::Array(items) => items.iter_mut().for_each(|item| remove_tokens(item, access)),
        Value::Object(fields) => fields.values_mut().for_each(|item| remove_tokens(item, access)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
