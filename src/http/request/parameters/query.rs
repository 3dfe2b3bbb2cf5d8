//! All query parameters: name, type, parser and description. `sets` says where they apply.

use std::time::Duration;

use bytes::Bytes;

use super::path::{LEASE_PATTERN, NAMESPACE_PATTERN};
use super::{Location, Parameter, Parser, QueryParameter};
use crate::limits::DELIMITER_BYTES_MAX;
use crate::request::error::HttpError;
use crate::request::parse::time::duration_of;
use crate::request::parse::{base64url, form_decoded, form_text, key_ttl, lease_id, parse_u64};
use tetrarch_admin::timeline::TimeRange;
use tetrarch_model::eventual::Vector;
use tetrarch_model::{KeyExpiry, LeaseId};
use tetrarch_placement::Mode;
use tetrarch_runtime::limits::{KEY_BYTES_MAX, TRACE_RECORDS_MAX};
use tetrarch_service::Kinds;
use tetrarch_service::limits::SCAN_LIMIT_MAX;

/// The longest cursor that is described.
pub(super) const CURSOR_LENGTH_MAX: u64 = 32_768;

/// The longest bound of a range. One byte more than a key names the next key.
pub(super) const BOUND_BYTES_MAX: usize = KEY_BYTES_MAX + 1;

// Keys and ranges.
pub(crate) const KEY: QueryParameter<Bytes> =
    key("key").describe("The key, percent-encoded.").min(1);
pub(crate) const KEY64: QueryParameter<Bytes> = key64("key64").describe("The key in base64url.");
pub(crate) const PREFIX: QueryParameter<Bytes> =
    bound("prefix").describe("Only keys with this prefix.");
pub(crate) const PREFIX64: QueryParameter<Bytes> =
    bound64("prefix64").describe("The prefix in base64url, instead of `prefix`.");
pub(crate) const START: QueryParameter<Bytes> =
    bound("start").describe("Only this key and later ones.");
pub(crate) const START64: QueryParameter<Bytes> =
    bound64("start64").describe("The first key in base64url, instead of `start`.");
pub(crate) const END: QueryParameter<Bytes> = bound("end").describe("Only keys before this one.");
pub(crate) const END64: QueryParameter<Bytes> =
    bound64("end64").describe("The end in base64url, instead of `end`.");
pub(crate) const NAMESPACE: QueryParameter<String> =
    text("ns").describe("The namespace; `default` when left out.").pattern(NAMESPACE_PATTERN);

// Reads.
pub(crate) const READ: QueryParameter<String> = text("read")
    .describe(
        "`linearizable` (the default), `stale`, `bounded` (with `max_staleness`) or `session`.",
    )
    .pattern("^(linearizable|stale|bounded|session)$");
pub(crate) const MAX_STALENESS: QueryParameter<Duration> =
    duration("max_staleness").describe("The maximum age of the data; only with `read=bounded`.");
pub(crate) const MIN_VECTOR: QueryParameter<Vector> = vector("min_vector")
    .describe("Eventual namespaces: the minimum that the response must reflect, a `KV-Vector`.")
    .eventual_only();
pub(crate) const VERSION: QueryParameter<u64> =
    number("version").describe("Reads the version with this `id` in the key's history.");
pub(crate) const AT: QueryParameter<String> = text("at")
    .describe("Reads the key as it was at a time (RFC 3339), or so long ago, such as `10m`.");

// Writes.
pub(crate) const TTL: QueryParameter<KeyExpiry> = custom("ttl", |_, raw| key_ttl(&form_text(raw)?))
    .describe(
        "The key's TTL, such as `30s`. `keep` keeps its TTL or lease, and `keep,30s` also gives a TTL to a key \
         without either. `6s/30s` gives a TTL of 30 s with 6 s left. `none` removes its TTL or lease.",
    )
    .pattern("^(none|keep|(keep,|[0-9]{1,15}(ms|s|m|h)/)?[0-9]{1,15}(ms|s|m|h))$");
pub(crate) const RAW: QueryParameter<bool> =
    flag("raw").describe("`1`: returns the stored bytes, whatever `Accept` says.");
pub(crate) const IGNORED_RAW: QueryParameter<bool> =
    flag("raw").describe("Ignored, so that one URL serves reads and writes.");
pub(crate) const PREV: QueryParameter<bool> =
    flag("prev").describe("`1`: returns the previous value.");
pub(crate) const ACK: QueryParameter<u64> = number("ack")
    .describe("Eventual namespaces: on how many nodes the write is flushed before the response.")
    .min(1)
    .eventual_only();

// Transactions.
pub(crate) const SINGLE_GROUP: QueryParameter<bool> = flag("single_group")
    .describe("`1`: refuses keys of several groups with `cross_group`, so that the transaction is one log entry.");

// Scans and watches.
pub(crate) const REVERSE: QueryParameter<bool> = flag("reverse").describe("`1`: in reverse order.");
pub(crate) const SNAPSHOT: QueryParameter<bool> = flag("snapshot")
    .describe("`1`: reads all groups at one instant, which keeps separate writes in their order.");
pub(crate) const DEADLINES: QueryParameter<bool> = flag("deadlines").describe(
    "`1`: each value with a TTL or lease has `expires_at_ms` and `ttl_ms`. Eventual namespaces always give the first.",
);
pub(crate) const SIBLINGS: QueryParameter<bool> = flag("siblings")
    .describe("Namespaces of the type `mv`, `1`: only keys that have several values.")
    .eventual_only();
pub(crate) const FIELD_TYPES: QueryParameter<bool> = flag("field_types")
    .describe("Namespaces of the type `map`, `1`: each item has `field_types`, which names its counters and sets.")
    .eventual_only();
pub(crate) const LIMIT: QueryParameter<usize> = custom("limit", parse_limit)
    .describe("Maximum number of items on a page.")
    .integer()
    .min(1)
    .max(SCAN_LIMIT_MAX as u64);
pub(crate) const FIELDS: QueryParameter<Fields> = custom("fields", parse_fields)
    .describe(
        "What to return of each key: `value` (everything, the default), `meta`, `key`, or only \
     their\n`count`.",
    )
    .pattern("^(key|meta|value|count)$");
pub(crate) const DELIMITER: QueryParameter<Option<Bytes>> = custom("delimiter", parse_delimiter)
    .describe(
        "Groups the keys that are equal up to the first delimiter after the prefix into one item.",
    )
    .max(DELIMITER_BYTES_MAX as u64);
pub(crate) const CURSOR: QueryParameter<String> = text("cursor")
    .describe("The pagination cursor, `next` of the previous page; the rest of the query must be the same.")
    .max(CURSOR_LENGTH_MAX);
pub(crate) const SINCE: QueryParameter<String> =
    text("since").describe("`now` (the default), `start`, or a cursor.").max(CURSOR_LENGTH_MAX);
pub(crate) const INITIAL: QueryParameter<bool> =
    flag("initial").describe("`1`: begins with the current rows.");
pub(crate) const UNITS: QueryParameter<bool> = flag("units").describe(
    "`1`: sends whole transactions, each followed by `commit`. Only in linearizable namespaces.",
);
pub(crate) const KINDS: QueryParameter<Kinds> = custom("kinds", parse_kinds)
    .describe("Only these kinds, separated by commas: `put`, `delete`, `expire`.")
    .pattern("^(put|delete|expire)(,(put|delete|expire))*$");
pub(crate) const FOLLOW: QueryParameter<bool> =
    flag("follow").describe("`1`: returns one line per loss, and continues with new losses.");

// Locks.
pub(crate) const TOKEN: QueryParameter<u64> =
    number("token").describe("The holder or waiter with this token.");
pub(crate) const LEASE: QueryParameter<LeaseId> =
    custom("lease", |_, raw| lease_id(&form_text(raw)?))
        .describe("The holder or waiter with this lease.")
        .pattern(LEASE_PATTERN);

// Exports, imports and links.
pub(crate) const SINCE_VECTOR: QueryParameter<Vector> = vector("since").describe(
    "A `KV-Vector`: leaves out what its node has received. Without it the export is complete.",
);
pub(crate) const NEW: QueryParameter<bool> = flag("new").describe(
    "`1`: also a copy of another namespace of the same cluster; its writes get new names \
     if theirs are taken.",
);
pub(crate) const DIFFERENT: QueryParameter<bool> = flag("different").describe(
    "`1`: the source was never merged with this namespace, so equal names stand for different writes.",
);
pub(crate) const SAME: QueryParameter<bool> = flag("same").describe(
    "`1`: the source was merged with this namespace before, so equal names stand for equal writes.",
);
pub(crate) const FROM: QueryParameter<u64> =
    number("from").describe("The node that the link leads from.").required();

// Traces, backups and probes.
pub(crate) const DURATION: QueryParameter<Duration> = duration("duration")
    .describe("How long to record, at most an hour; the default is a minute.")
    .pattern("^([1-9]|[1-5][0-9])s$");
pub(crate) const RECORDS: QueryParameter<u64> =
    number("records").describe("Maximum number of requests.").min(1).max(TRACE_RECORDS_MAX);
pub(crate) const SALT: QueryParameter<String> = text("salt")
    .describe("Replaces keys, clients and tags by hashes, which are salted with this text.")
    .min(1)
    .pattern("^[A-Za-z0-9]+$");
pub(crate) const EXTENDED: QueryParameter<bool> = flag("extended").describe(
    "Has no effect: every export has the lengths of TTLs and the records of counter resets.",
);
pub(crate) const REQUESTS: QueryParameter<bool> = flag("requests").describe(
    "`1`: a file of rows has the idempotency records of its writes. Older releases cannot import these.",
);
pub(crate) const KNOWN_TIME: QueryParameter<bool> = flag("known_time")
    .describe("`1`: a node that does not know the cluster time responds with 503.");
pub(crate) const MISSING_HOMES: QueryParameter<bool> = flag("missing_homes")
    .describe("`1`: a home that does not respond is named in the response, instead of a 503.");
pub(crate) const AFTER: QueryParameter<u64> =
    number("after").describe("The last index that is known; 0 if omitted");
pub(crate) const NODE: QueryParameter<u64> = number("node")
    .describe("The node to read from; the node that gets the request relays its response.");
pub(crate) const SERVES: QueryParameter<Mode> = custom("serves", parse_serves)
    .describe(
        "What the node must be able to serve: `linearizable` or `eventual` namespaces. Both if \
     omitted.",
    )
    .pattern("^(linearizable|eventual)$");
pub(crate) const SERVED_NAMESPACE: QueryParameter<String> = text("ns")
    .describe("The one namespace that the node must be able to serve, whatever else it cannot.")
    .pattern(NAMESPACE_PATTERN);

// The lists of leases and locks.
pub(crate) const PARTIAL: QueryParameter<bool> = flag("partial").describe(
    "`1`: the list goes without the groups that do not respond, and names them in `missing`. Otherwise such a group \
     causes 503. Give it for every page.",
);

// The status and the timeline.
pub(crate) const LINEARIZABLE: QueryParameter<bool> = flag("linearizable").describe(
    "`1`: the lists of nodes and groups reflect every change that was acknowledged before the request. Without a \
     quorum of the system group, the node responds with 503.",
);
pub(crate) const RANGE: QueryParameter<TimeRange> = custom("range", parse_range)
    .describe("How far the load goes back: `5m` (the default), `1h`, `6h` or `24h`.")
    .pattern("^(5m|1h|6h|24h)$");

/// The key of `/v1/ns/{ns}/key`, whose operations are otherwise those of a key in the path.
pub(crate) const TARGET_KEY64: QueryParameter<Bytes> = KEY64
    .describe("The key in base64url, with or without padding.")
    .min(2)
    .pattern("^[A-Za-z0-9_-]+=*$")
    .required();

/// The name of a lock that is not in the path.
pub(crate) const NAME64: QueryParameter<Bytes> = key64("name64")
    .describe("The lock's name in base64url, with or without padding.")
    .min(2)
    .pattern("^[A-Za-z0-9_-]+=*$")
    .required();

/// Which part of each key a scan returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fields {
    #[default]
    Value,
    Meta,
    Key,
    Count,
}

/// Declares a parameter with a parser of its own.
const fn custom<T>(name: &'static str, parser: Parser<T>) -> QueryParameter<T> {
    Parameter::new(Location::Query, name, parser)
}

/// Declares a parameter whose value is any UTF-8.
const fn text(name: &'static str) -> QueryParameter<String> {
    custom(name, |_, raw| form_text(raw))
}

/// Declares a parameter whose value is a key, percent-encoded.
const fn key(name: &'static str) -> QueryParameter<Bytes> {
    custom(name, |_, raw| form_decoded(raw)).max(KEY_BYTES_MAX as u64)
}

/// Declares a parameter whose value is a key in base64url.
const fn key64(name: &'static str) -> QueryParameter<Bytes> {
    custom(name, |name, raw| base64url(name, &form_text(raw)?))
        .max(KEY_BYTES_MAX.div_ceil(3) as u64 * 4)
        .pattern("^[A-Za-z0-9_-]*$")
}

/// Declares a bound of a range of keys, percent-encoded.
const fn bound(name: &'static str) -> QueryParameter<Bytes> {
    let parser: Parser<Bytes> = |name, raw| checked_bound(name, form_decoded(raw)?);
    Parameter { parser, ..key(name) }.max(BOUND_BYTES_MAX as u64)
}

/// Declares a bound of a range of keys in base64url.
const fn bound64(name: &'static str) -> QueryParameter<Bytes> {
    let parser: Parser<Bytes> = |name, raw| checked_bound(name, base64url(name, &form_text(raw)?)?);
    Parameter { parser, ..key64(name) }
}

/// Declares a parameter whose value is `1` or `0`.
const fn flag(name: &'static str) -> QueryParameter<bool> {
    custom(name, parse_flag).pattern("^(0|1|true|false)$")
}

/// Declares a parameter whose value is a whole number.
const fn number(name: &'static str) -> QueryParameter<u64> {
    custom(name, parse_number).integer()
}

/// Declares a parameter whose value is a duration.
const fn duration(name: &'static str) -> QueryParameter<Duration> {
    custom(name, |name, raw| duration_of(name, &form_text(raw)?)).pattern("^[0-9]{1,15}(ms|s|m|h)$")
}

/// Declares a parameter whose value is a `KV-Vector`.
const fn vector(name: &'static str) -> QueryParameter<Vector> {
    custom(name, parse_vector).max(65_536)
}

/// Refuses a bound that is longer than any key: streams keep copies of it.
pub(crate) fn checked_bound(name: &str, bound: Bytes) -> Result<Bytes, HttpError> {
    if bound.len() > BOUND_BYTES_MAX {
        let length = bound.len();
        let detail = format!(
            "{name} has {length} bytes, and no key has more than {KEY_BYTES_MAX}: shorten it"
        );
        return Err(HttpError::invalid(detail));
    }
    Ok(bound)
}

fn parse_flag(name: &str, raw: &str) -> Result<bool, HttpError> {
    match form_text(raw)?.as_str() {
        "0" | "false" => Ok(false),
        "1" | "true" => Ok(true),
        other => Err(HttpError::invalid(format!("{name} is 1 or 0, not {other:?}"))),
    }
}

fn parse_number(name: &str, raw: &str) -> Result<u64, HttpError> {
    let text = form_text(raw)?;
    parse_u64(&text).ok_or_else(|| HttpError::invalid(format!("{name} is a number, not {text:?}")))
}

fn parse_vector(name: &str, raw: &str) -> Result<Vector, HttpError> {
    form_text(raw)?.parse().map_err(|error| HttpError::invalid(format!("{name}: {error}")))
}

fn parse_limit(name: &str, raw: &str) -> Result<usize, HttpError> {
    let limit = usize::try_from(parse_number(name, raw)?).ok();
    limit
        .filter(|limit| (1..=SCAN_LIMIT_MAX).contains(limit))
        .ok_or_else(|| HttpError::invalid(format!("{name} is between 1 and {SCAN_LIMIT_MAX}")))
}

fn parse_fields(name: &str, raw: &str) -> Result<Fields, HttpError> {
    match form_text(raw)?.as_str() {
        "value" => Ok(Fields::Value),
        "meta" => Ok(Fields::Meta),
        "key" => Ok(Fields::Key),
        "count" => Ok(Fields::Count),
        other => Err(HttpError::invalid(format!(
            "{name}={other} is not known (known: key, meta, value, count)"
        ))),
    }
}

/// Parses a delimiter; an empty one is none.
fn parse_delimiter(name: &str, raw: &str) -> Result<Option<Bytes>, HttpError> {
    let delimiter = form_decoded(raw)?;
    if delimiter.len() > DELIMITER_BYTES_MAX {
        return Err(HttpError::invalid(format!("{name} has at most {DELIMITER_BYTES_MAX} bytes")));
    }
    Ok(Some(delimiter).filter(|delimiter| !delimiter.is_empty()))
}

/// Parses a list of kinds; an empty one means all.
fn parse_kinds(name: &str, raw: &str) -> Result<Kinds, HttpError> {
    if raw.is_empty() {
        return Ok(Kinds::ALL);
    }
    let mut kinds = Kinds { put: false, delete: false, expire: false };
    for kind in form_text(raw)?.split(',') {
        match kind {
            "put" => kinds.put = true,
            "delete" => kinds.delete = true,
            "expire" => kinds.expire = true,
            other => {
                let detail = format!("{name}={other} is not known (known: put, delete, expire)");
                return Err(HttpError::invalid(detail));
            }
        }
    }
    Ok(kinds)
}

fn parse_range(name: &str, raw: &str) -> Result<TimeRange, HttpError> {
    match form_text(raw)?.as_str() {
        "5m" => Ok(TimeRange::FiveMinutes),
        "1h" => Ok(TimeRange::Hour),
        "6h" => Ok(TimeRange::SixHours),
        "24h" => Ok(TimeRange::Day),
        _ => Err(HttpError::invalid(format!("{name} must be 5m, 1h, 6h or 24h"))),
    }
}

fn parse_serves(name: &str, raw: &str) -> Result<Mode, HttpError> {
    match raw {
        "" | "linearizable" => Ok(Mode::Linearizable),
        "eventual" => Ok(Mode::Eventual),
        _ => Err(HttpError::invalid(format!("{name} is linearizable (everything) or eventual"))),
    }
}
