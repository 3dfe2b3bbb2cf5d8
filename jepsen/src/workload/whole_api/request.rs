//! Writes a call as an HTTP request.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Method;
use serde_json::{Value as Json, json};

use super::call::{
    Call, Change, Condition, Expiry, Get, Idempotency, KEYS, Line, Op, Patch, Proof, Returns,
    STALENESS, Scan, Space, Test, Txn, Write,
};
use super::malformed::{self, date};
use super::model::with;
use super::text::{self, escaped};
use crate::api::Request;

/// How long a request waits for a lock.
const WAIT: &str = "400ms";

/// Returns the request of a call, without the token of its user.
pub(super) fn of(call: &Call) -> Request {
    let space = &call.space;
    let under = |method, rest: &str| Request::new(method, format!("/v1/ns/{}/{rest}", space.name));
    let lock =
        |method, name: &str, query: &str| under(method, &format!("locks/{}{query}", escaped(name)));
    let lease = |method, rest: &str| Request::new(method, format!("/v1/leases{rest}"));
    let request = match &call.op {
        Op::Get(get) => of_get(space, get),
        Op::Write(write, returns) => of_write(space, write, *returns),
        Op::Txn(txn) => under(Method::POST, "txn").body(txn_json(txn).to_string()),
        Op::Batch(lines) => under(Method::POST, "batch")
            .header("content-type", "application/x-ndjson")
            .body(lines.iter().map(|it| line_json(it).to_string() + "\n").collect::<String>()),
        Op::Scan(scan) => of_scan(space, scan),
        Op::Settle => of_scan(space, &Scan::default()),
        Op::DeletePrefix(prefix) => {
            under(Method::DELETE, &format!("keys?prefix={}", escaped(prefix)))
                .header("kv-confirm", "prefix")
        }
        Op::Grant { ttl, is_near } => {
            let near = is_near.then(|| json!({ "ns": space.name, "key": KEYS[1] }));
            let body = with(json!({ "ttl": format!("{ttl}ms") }), "near", near);
            lease(Method::POST, "").body(body.to_string())
        }
        Op::Renew(it) => lease(Method::POST, &format!("/{}/renew", it.id)),
        Op::ReadLease(it) => lease(Method::GET, &format!("/{}", it.id)),
        Op::Revoke(it) => lease(Method::DELETE, &format!("/{}", it.id)),
        Op::Acquire { name, expiry, owner, waits } => {
            let body = with(json!({ "owner": owner }), "wait", waits.then_some(WAIT));
            lock(Method::POST, name, "").body(with_expiry(body, expiry).to_string())
        }
        Op::ReadLock(name) => lock(Method::GET, name, ""),
        Op::Release(name, Proof::Token(it)) => lock(Method::DELETE, name, &format!("?token={it}")),
        Op::Release(name, Proof::Lease(it)) => {
            lock(Method::DELETE, name, &format!("?lease={}", it.id))
        }
        Op::Malformed(name) => malformed::request(name, space),
        Op::Create => {
            Request::new(Method::POST, "/v1/namespaces").body(settings(space).to_string())
        }
        Op::Drop => Request::new(Method::DELETE, format!("/v1/namespaces/{}", space.name)),
    };
    match &call.idempotency {
        Idempotency::None => request,
        Idempotency::New(key) | Idempotency::Mismatch(key) => {
            request.header("idempotency-key", key)
        }
        // A key in quotes is the same key.
        Idempotency::Repeat(key) if key.ends_with(['0', '5']) => {
            request.header("idempotency-key", format!("\"{key}\""))
        }
        Idempotency::Repeat(key) => request.header("idempotency-key", key),
    }
}

fn settings(space: &Space) -> Json {
    let settings = json!({
        "name": space.name,
        "layout": if space.is_ordered { "ordered" } else { "spread" },
        "limits": { "key_bytes": super::call::KEY_BYTES, "value_bytes": space.value_bytes },
        "history": if space.has_history { "5m" } else { "0s" },
    });
    with(settings, "quota", space.quota)
}

fn at_key(method: Method, space: &Space, key: &str, mut query: Vec<String>) -> Request {
    let path = if key.is_ascii() {
        format!("keys/{}", escaped(key))
    } else {
        query.push(format!("key64={}", URL_SAFE_NO_PAD.encode(text::bytes(key))));
        "key".to_owned()
    };
    let mark = if query.is_empty() { "" } else { "?" };
    Request::new(method, format!("/v1/ns/{}/{path}{mark}{}", space.name, query.join("&")))
}

/// Returns the header of a condition.
fn header(condition: &Condition) -> Option<(&'static str, String)> {
    let list = |etags: &[String]| format!("\"{}\"", etags.join("\", \""));
    Some(match condition {
        Condition::None => return None,
        Condition::Exists => ("if-match", "*".to_owned()),
        Condition::Missing => ("if-none-match", "*".to_owned()),
        Condition::Match(etags) => ("if-match", list(etags)),
        Condition::NoneMatch(etags) => ("if-none-match", list(etags)),
        Condition::WeakMatch(etag) => ("if-match", format!("W/\"{etag}\"")),
        Condition::ModifiedSince { is_future } => ("if-modified-since", date(*is_future).into()),
        Condition::UnmodifiedSince { is_future } => {
            ("if-unmodified-since", date(*is_future).into())
        }
    })
}

fn of_get(space: &Space, get: &Get) -> Request {
    let query = get.read.iter().map(|read| match read.as_str() {
        "bounded" => format!("read=bounded&max_staleness={STALENESS}ms"),
        read => format!("read={read}"),
    });
    let method = if get.is_head { Method::HEAD } else { Method::GET };
    let mut request = at_key(method, space, &get.key, query.collect());
    request.headers.extend(header(&get.condition));
    request.headers.extend(get.session.iter().map(|(session, _)| ("kv-session", session.clone())));
    if get.is_envelope {
        request = request.header("accept", "application/vnd.tetrarch.entry+json");
    }
    request
}

fn of_write(space: &Space, write: &Write, returns: Returns) -> Request {
    let mut query = Vec::from_iter((returns == Returns::Previous).then(|| "prev=1".to_owned()));
    let mut headers = Vec::from_iter(header(&write.condition));
    if returns == Returns::Representation {
        headers.push(("prefer", "return=representation".to_owned()));
    }
    let (method, body) = match &write.change {
        Change::Delete => (Method::DELETE, Vec::new()),
        Change::Put { value, content_type, expiry } => {
            headers.extend(content_type.clone().map(|it| ("content-type", it)));
            match expiry {
                Expiry::Never => {}
                Expiry::Ttl(ttl) => query.push(format!("ttl={ttl}ms")),
                Expiry::Lease(lease) => headers.push(("kv-lease", lease.id.clone())),
            }
            (Method::PUT, text::bytes(value))
        }
        Change::Patch(patch) => {
            let (kind, body) = match patch_json(patch) {
                ("merge", body) => ("application/merge-patch+json", body),
                ("json", body) => ("application/json-patch+json", body),
                (name, operand) => ("application/kv-op+json", json!({ name: operand })),
            };
            headers.push(("content-type", kind.to_owned()));
            (Method::PATCH, body.to_string().into_bytes())
        }
    };
    Request { headers, body, ..at_key(method, space, &write.key, query) }
}

fn of_scan(space: &Space, scan: &Scan) -> Request {
    let parameters = [
        ("prefix", scan.prefix.as_deref().map(escaped)),
        ("start", scan.start.as_deref().map(escaped)),
        ("end", scan.end.as_deref().map(escaped)),
        ("fields", Some(if scan.fields.is_empty() { "value" } else { &scan.fields }.to_owned())),
        ("limit", scan.limit.map(|limit| limit.to_string())),
        ("reverse", scan.is_reverse.then(|| "1".to_owned())),
        ("delimiter", scan.has_delimiter.then(|| "/".to_owned())),
        ("read", scan.is_stale.then(|| "stale".to_owned())),
    ];
    let given = parameters.into_iter().filter_map(|(name, it)| Some(format!("{name}={}", it?)));
    let path = format!("/v1/ns/{}/keys?{}", space.name, given.collect::<Vec<_>>().join("&"));
    let request = Request::new(Method::GET, path);
    if scan.is_stream { request.header("accept", "application/x-ndjson") } else { request }
}

/// Returns the member of an operation that has a patch, and its value.
fn patch_json(patch: &Patch) -> (&str, Json) {
    match patch {
        Patch::Number(op, operand) => {
            (op, operand.parse::<i64>().map_or_else(|_| json!(operand), Json::from))
        }
        Patch::Append(text) => ("append", json!(text)),
        Patch::Merge(members) => ("merge", members.iter().cloned().collect()),
        Patch::Json(steps) => {
            let steps = steps.iter().map(|step| {
                let named = json!({ "op": step.op, "path": format!("/{}", step.member) });
                match step.op.as_str() {
                    "remove" => named,
                    "move" | "copy" => with(named, "from", format!("/{}", step.from)),
                    _ => with(named, "value", step.value),
                }
            });
            ("json", steps.collect())
        }
    }
}

/// Adds bytes to an object: as text, or in base64url under the name with `64`.
fn with_bytes(object: Json, name: &str, short: &str) -> Json {
    match String::from_utf8(text::bytes(short)) {
        Ok(text) => with(object, name, text),
        Err(error) => with(object, &format!("{name}64"), URL_SAFE_NO_PAD.encode(error.as_bytes())),
    }
}

fn with_expiry(object: Json, expiry: &Expiry) -> Json {
    match expiry {
        Expiry::Never => object,
        Expiry::Ttl(ttl) => with(object, "ttl", format!("{ttl}ms")),
        Expiry::Lease(lease) => with(object, "lease", lease.id.as_str()),
    }
}

fn line_json(line: &Line) -> Json {
    let named = |verb| with_bytes(json!({}), verb, line.key());
    let Some(write) = line.write() else { return named("get") };
    let op = match &write.change {
        Change::Delete => named("delete"),
        Change::Put { value, content_type, expiry } => {
            let put = with_expiry(with_bytes(named("put"), "value", value), expiry);
            with(put, "content_type", content_type.clone())
        }
        Change::Patch(patch) => {
            let (name, operand) = patch_json(patch);
            with(named("patch"), name, operand)
        }
    };
    match header(&write.condition) {
        Some((name, etag)) => with(op, &name.replace('-', "_"), etag),
        None => op,
    }
}

fn txn_json(txn: &Txn) -> Json {
    let tests = txn.tests.iter().map(|(key, test)| {
        let named = with_bytes(json!({}), "key", key);
        match test {
            Test::Exists(exists) => with(named, "exists", *exists),
            Test::Etag(etag) => with(named, "etag", format!("\"{etag}\"")),
            Test::Value(op, value) => with_bytes(with(named, "op", op.as_str()), "value", value),
            Test::Number(op, member, given) => with(with(named, "op", op.as_str()), member, *given),
        }
    });
    let steps = |lines: &[Line]| lines.iter().map(line_json).collect::<Json>();
    json!({ "if": tests.collect::<Json>(), "then": steps(&txn.then), "else": steps(&txn.otherwise) })
}
