//! A Rust client with its namespace, and the operations that need no other handle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{FutureExt, TryStreamExt, stream};
use serde::Serialize;
use serde_json::{Value, json};
use tetrarch::client::{
    At, BatchOp, BatchResult, Client, ClientFiles, ClientOptions, ClientTls, ConnectionOptions,
    Expiry, Item, Patch, RollbackRequest, RollbackStep, ScanRequest, from_text,
};
use tetrarch::runtime::Env;
use tetrarch::wire::{Outcome, Sibling};

use super::Reply;
use super::request::Request;
use crate::conformance::driver::{from_latin1, latin1};

pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) ns: String,
    env: BTreeMap<String, String>,
    timeout: Duration,
}

impl Connection {
    /// Creates a client from variables, which the Rust library does not read by itself.
    pub(super) fn new(env: BTreeMap<String, String>, timeout: Duration) -> Self {
        let mut connections = ConnectionOptions::default();
        if let Some(authority) = env.get("TETRARCH_CA_FILE") {
            let mut files = ClientFiles::default().authority(authority);
            files.certificate = env.get("TETRARCH_CERT_FILE").map(Into::into);
            files.key = env.get("TETRARCH_KEY_FILE").map(Into::into);
            connections.tls = Some(ClientTls::load(&files).unwrap());
        }
        let scheme = if connections.tls.is_some() { "https://" } else { "" };
        let endpoints =
            env["TETRARCH_ENDPOINTS"].split(',').map(|at| format!("{scheme}{at}")).collect();
        let pinned = env.contains_key("TETRARCH_ENDPOINTS_ONLY");
        let options = ClientOptions { endpoints, timeout, pinned };
        let mut client = Client::with_connections(connections, options, &Env::system()).unwrap();
        if let Some(file) = env.get("TETRARCH_TOKEN_FILE") {
            client = client.with_token_file(file).unwrap();
        } else if let Some(token) = env.get("TETRARCH_TOKEN") {
            client = client.with_token(token).unwrap();
        }
        Self { client, ns: env["TETRARCH_NS"].clone(), env, timeout }
    }

    /// Returns a new client, since each has one session.
    pub(super) fn session(&self, token: Option<&str>) -> Self {
        let session = Self::new(self.env.clone(), self.timeout);
        if let Some(token) = token {
            session.client.adopt_session(token);
        }
        session
    }

    pub(super) fn call<'a>(&'a self, request: &'a Request) -> LocalBoxFuture<'a, Reply> {
        match request.op.as_str() {
            "get" => self.get(request).boxed_local(),
            "put" => self.put(request).boxed_local(),
            "add" | "merge" | "set_add" | "set_remove" => self.patch(request).boxed_local(),
            "set_ttl" => self.set_ttl(request).boxed_local(),
            "add_each" => self.add_each(request).boxed_local(),
            "scan" => self.scan(request).boxed_local(),
            "history" => self.history(request).boxed_local(),
            "rollback" => self.rollback(request).boxed_local(),
            "batch" => self.batch(request).boxed_local(),
            _ => self.call_directly(request).boxed_local(),
        }
    }

    async fn call_directly(&self, request: &Request) -> Reply {
        let (client, ns, key) = (&self.client, &self.ns, &request.key);
        Ok(match request.op.as_str() {
            "session_token" => client.session().into(),
            "delete" => client.delete_with(ns, key, &request.write_options()).await?.existed.into(),
            "delete_prefix" => client.delete_prefix(ns, &request.prefix).await?.into(),
            "count" => client.count(ns, &range(request)).await?.into(),
            "resolve" => client.resolve(ns, key, join_sorted).await?.as_deref().map(latin1).into(),
            "holder" => json!(client.lock_state(ns, &request.name).await?.holder),
            "ttl" => match client.expiry(ns, key).await? {
                None => Value::Null,
                Some(Expiry::Never) => json!(-1),
                Some(Expiry::In(left)) => json!(left.as_millis()),
            },
            op => panic!("a client has no operation {op}"),
        })
    }

    async fn get(&self, request: &Request) -> Reply {
        let (client, ns, key) = (&self.client, &self.ns, &request.key);
        let found = match request.version {
            Some(version) => client.get_at(ns, key, At::Version(version)).await?,
            None => client.get(ns, key, request.read_mode()).await?,
        };
        Ok(found.map(|it| entry(key, Some(it.value), [it.etag, it.context], it.siblings)).into())
    }

    async fn put(&self, request: &Request) -> Reply {
        let duplicate = Arc::new(AtomicBool::new(false));
        let reported = Arc::clone(&duplicate);
        let client = self
            .client
            .clone()
            .on_possible_duplicate(move |_| reported.store(true, Ordering::Relaxed));
        let (value, options) = (request.value.clone(), request.write_options());
        let written = client.put_with(&self.ns, &request.key, value, &options).await?;
        Ok(json!({
            "etag": written.etag,
            "replayed": written.replayed,
            "maybe_duplicate": duplicate.load(Ordering::Relaxed),
        }))
    }

    async fn set_ttl(&self, request: &Request) -> Reply {
        let ttl = request.ttl_ms.map(Duration::from_millis);
        let if_match = request.if_match.as_deref();
        let written = self.client.set_ttl(&self.ns, &request.key, ttl, if_match).await?;
        Ok(written.map(|written| json!({"etag": written.etag})).into())
    }

    async fn patch(&self, request: &Request) -> Reply {
        let patch = match request.op.as_str() {
            "add" => Patch::Add(request.number().into()),
            "merge" => Patch::Merge(request.patch.clone()),
            "set_add" => Patch::SetEdit { add: request.members.clone(), remove: Vec::new() },
            _ => Patch::SetEdit { add: Vec::new(), remove: request.members.clone() },
        };
        let client =
            self.client.clone().with_minimal_patches(matches!(patch, Patch::SetEdit { .. }));
        let options = request.write_options();
        let written = client.patch_with(&self.ns, &request.key, &patch, &options).await?;
        Ok(written.value.as_deref().map(latin1).into())
    }

    /// Adds 1 to all keys concurrently, and returns the outcomes.
    async fn add_each(&self, request: &Request) -> Reply {
        let additions = request.keys.iter().map(|key| async move {
            let added = self.client.patch(&self.ns, &from_latin1(key), &Patch::Add(json!(1))).await;
            added.map_or_else(|error| error.outcome(), |_| Outcome::Applied)
        });
        Ok(json!(join_all(additions).await))
    }

    /// Reads page by page, since `Client::scan` chooses the size of its pages.
    async fn scan(&self, request: &Request) -> Reply {
        let (range, limit) = (range(request), request.limit.unwrap_or(usize::MAX));
        let (mut entries, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let page = self.client.scan_page(&self.ns, &range, cursor.as_deref()).await?;
            for item in page.items {
                let Item::Row(row) = item else { panic!("a prefix without a delimiter") };
                entries.push(entry(&row.key, row.value, [row.etag, row.context], row.siblings));
            }
            cursor = page.next;
            if cursor.is_none() || entries.len() >= limit {
                return Ok(entries.into_iter().take(limit).collect());
            }
        }
    }

    async fn history(&self, request: &Request) -> Reply {
        let (mut versions, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let page = self.client.history_page(&self.ns, &request.key, cursor.as_deref()).await?;
            for it in page.versions {
                versions.push(json!({"id": it.id, "type": it.kind, "value": value_of(&it.row)}));
            }
            cursor = page.next;
            if cursor.is_none() {
                return Ok(json!(versions));
            }
        }
    }

    async fn rollback(&self, request: &Request) -> Reply {
        let rollback = RollbackRequest::key(&request.key, At::Version(request.version.unwrap()));
        let steps: Vec<RollbackStep> =
            self.client.rollback(&self.ns, rollback).try_collect().await?;
        let changes = steps.into_iter().flat_map(|step| step.changes).map(|change| {
            let key = from_text(change.key.as_deref(), change.key64.as_deref()).unwrap();
            json!({"key": latin1(&key), "action": change.action, "status": change.status})
        });
        Ok(changes.collect())
    }

    async fn batch(&self, request: &Request) -> Reply {
        let ops = request.ops.iter().map(|it| BatchOp { op: it.to_op(), ..BatchOp::default() });
        let results = self.client.batch(&self.ns, stream::iter(Vec::from_iter(ops)));
        let results = results.try_collect::<Vec<BatchResult>>().boxed_local().await?;
        let results = results.into_iter().map(|result| {
            let code = result.code.as_deref().filter(|code| *code != "key_not_found");
            let error = code.map(|code| json!({"code": code, "outcome": result.outcome}));
            json!({"value": value_of(&result), "error": error})
        });
        Ok(results.collect())
    }
}

fn range(request: &Request) -> ScanRequest {
    let (prefix, reverse) = (request.prefix.clone(), request.reverse);
    ScanRequest { prefix, reverse, limit: request.page_size, ..ScanRequest::default() }
}

fn entry(
    key: &[u8],
    value: Option<Bytes>,
    [etag, context]: [Option<String>; 2],
    siblings: Option<Vec<Sibling>>,
) -> Value {
    let siblings = Vec::from_iter(siblings.into_iter().flatten().map(|it| value_of(&it)));
    json!({
        "key": latin1(key),
        "value": value.filter(|_| siblings.is_empty()).as_deref().map(latin1),
        "etag": etag,
        "context": context,
        "siblings": siblings,
    })
}

/// Returns the `value` or `value64` of a type of the wire format.
pub(super) fn value_of(item: &impl Serialize) -> Option<String> {
    let fields = json!(item);
    from_text(fields["value"].as_str(), fields["value64"].as_str()).as_deref().map(latin1)
}

fn join_sorted(values: &[Bytes]) -> Bytes {
    let mut values = Vec::from_iter(values.iter().map(|value| latin1(value)));
    values.sort();
    from_latin1(&values.join(",")).into()
}
