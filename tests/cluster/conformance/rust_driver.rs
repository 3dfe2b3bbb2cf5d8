//! The driver of the Rust client, which runs in the test's process.
//!
//! The operations that create or use handles are here, and those on keys in [`connection`].

mod connection;
mod request;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{BoxStream, iter};
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};
use tetrarch::client::{
    ClientError, Event, LeaseKeeper, LockGuard, LockOptions, Mirror, Since, Transaction, Txn,
    WatchRequest, ops,
};

use super::driver::latin1;
use crate::support::wait::GIVE_UP_AFTER;
use connection::{Connection, value_of};
use request::Request;

type Reply = Result<Value, ClientError>;
type Events = BoxStream<'static, Result<Event, ClientError>>;

enum Handle {
    Client(Box<Connection>),
    Watch(Events),
    Mirror(Mirror),
    Lease(Box<LeaseKeeper>),
    /// With the name of the lock.
    Lock(Box<LockGuard>, String),
}

#[derive(Default)]
pub(super) struct RustDriver {
    handles: BTreeMap<String, Handle>,
}

impl RustDriver {
    pub(super) async fn reply(&mut self, request: &Value) -> Value {
        let request: Request = serde_json::from_value(request.clone()).unwrap();
        let call = match request.op.as_str() {
            _ if !request.new_handle.is_empty() => self.open(&request).boxed_local(),
            "close" => self.close(&request.on).boxed_local(),
            "txn" => self.txn(&request).boxed_local(),
            "transfer" => self.transfer(&request).boxed_local(),
            _ => self.call_handle(&request).boxed_local(),
        };
        let error = match call.await {
            Ok(result) => return json!({"ok": result}),
            Err(error) => error,
        };
        let code = code_of(&error);
        json!({"error": {"code": code, "outcome": error.outcome(), "detail": error.to_string()}})
    }

    fn connection(&self, handle: &str) -> &Connection {
        let Handle::Client(connection) = &self.handles[handle] else {
            panic!("{handle} is no client")
        };
        connection
    }

    fn lock(&self, handle: &str) -> (&LockGuard, &str) {
        let Handle::Lock(guard, name) = &self.handles[handle] else {
            panic!("{handle} is no lock")
        };
        (guard.as_ref(), name.as_str())
    }

    async fn open(&mut self, request: &Request) -> Reply {
        let handle = if request.op == "connect" {
            let timeout = Duration::from_millis(request.timeout_ms);
            Handle::Client(Box::new(Connection::new(request.env.clone(), timeout)))
        } else {
            Box::pin(open_at(self.connection(&request.on), request)).await?
        };
        let result = match &handle {
            Handle::Lease(lease) => json!({"id": lease.id()}),
            Handle::Lock(lock, _) => json!({"token": lock.token(), "lease": lock.lease()}),
            _ => Value::Null,
        };
        self.handles.insert(request.new_handle.clone(), handle);
        Ok(result)
    }

    async fn close(&mut self, handle: &str) -> Reply {
        match self.handles.remove(handle).expect("the handle is open") {
            Handle::Lease(lease) if lease.is_live() => lease.revoke().await.map(drop)?,
            Handle::Lock(lock, _) if lock.is_held() => lock.release().await?,
            _ => {}
        }
        Ok(Value::Null)
    }

    async fn call_handle(&mut self, request: &Request) -> Reply {
        match (self.handles.get_mut(&request.on).expect("the handle is open"), request.op.as_str())
        {
            (Handle::Client(connection), _) => connection.call(request).await,
            (Handle::Watch(events), "next") => next_events(events, request.count).await,
            (Handle::Mirror(mirror), "snapshots") => snapshots(mirror, request).await,
            (Handle::Mirror(mirror), "wait_current") => {
                mirror.wait_current().await.map(|()| json!(true))
            }
            (Handle::Mirror(mirror), "status") => {
                let error = mirror.error();
                let code = error.as_ref().map(|error| code_of(error).unwrap_or("no_response"));
                Ok(json!({"is_stale": mirror.is_stale(), "error": code}))
            }
            (Handle::Lease(lease), "alive") => Ok(json!(lease.is_live())),
            (Handle::Lock(lock, _), "alive") => Ok(json!(lock.is_held())),
            (Handle::Lease(lease), "wait_lost") => lease.lost().map(|_| Ok(Value::Null)).await,
            (Handle::Lock(lock, _), "wait_lost") => lock.lost().map(|_| Ok(Value::Null)).await,
            (_, op) => panic!("{} has no operation {op}", request.on),
        }
    }

    async fn txn(&self, request: &Request) -> Reply {
        let mut txn = request.when.iter().fold(Txn::new(), |txn, it| self.with_condition(txn, it));
        txn = request.then.iter().map(Request::to_op).fold(txn, Txn::then);
        txn = request.otherwise.iter().map(Request::to_op).fold(txn, Txn::or_else);
        let Connection { client, ns, .. } = self.connection(&request.on);
        let reply = client.txn(ns, &txn).await?;
        let values = Vec::from_iter(reply.results.iter().map(|it| value_of(&it.row)));
        Ok(json!({"succeeded": reply.succeeded, "values": values}))
    }

    fn with_condition(&self, txn: Txn, condition: &Request) -> Txn {
        if let Some(handle) = &condition.lock {
            let (lock, name) = self.lock(handle);
            txn.when_lock_held(name, lock.lease(), lock.token())
        } else if let Some(exists) = condition.exists {
            txn.when(ops::exists(&condition.key, exists))
        } else if let Some(etag) = &condition.etag {
            txn.when(ops::etag(&condition.key, etag))
        } else {
            txn.when_number(&condition.key, condition.compare_op(), condition.number())
        }
    }

    /// Moves an amount between two keys, and returns how often the function ran.
    async fn transfer(&self, request: &Request) -> Reply {
        let (keys, mut runs) = ([&request.from[..], &request.to[..]], 0_u64);
        let function = |transaction: &mut Transaction| -> Reply {
            runs += 1;
            for (key, change) in keys.into_iter().zip([-request.number(), request.number()]) {
                let old = transaction.get(key).and_then(|row| row.value.as_deref());
                let old: i64 = old.map_or(0, |value| latin1(value).parse().unwrap());
                transaction.put(key, (old + change).to_string().as_bytes());
            }
            Ok(json!(runs))
        };
        let Connection { client, ns, .. } = self.connection(&request.on);
        match &request.lock {
            Some(handle) => self.lock(handle).0.transact(&keys, function).await,
            None => client.transact(ns, &keys, function).await,
        }
    }
}

fn code_of(error: &ClientError) -> Option<&str> {
    match error {
        ClientError::Key | ClientError::IdempotencyKey => Some("argument"),
        ClientError::LeaseLost { .. } => Some("lease_lost"),
        ClientError::Strange { .. } => Some("bad_response"),
        other => other.code(),
    }
}

async fn open_at(connection: &Connection, request: &Request) -> Result<Handle, ClientError> {
    let Connection { client, ns, .. } = connection;
    let ttl = Duration::from_millis(request.ttl_ms.unwrap_or_default());
    let reader = client.clone().with_range_reads(request.read_mode());
    Ok(match request.op.as_str() {
        "session" => Handle::Client(Box::new(connection.session(request.token.as_deref()))),
        "watch" => {
            let watch = WatchRequest {
                prefix: request.prefix.clone(),
                since: request.since.clone().map_or(Since::Now, Since::Cursor),
                initial: request.initial,
                ..WatchRequest::default()
            };
            // The stream connects only when it is read.
            let mut events: Events = reader.watch(ns, watch).boxed();
            let first = events.next().await.expect("a watch ends only after an error")?;
            Handle::Watch(iter([Ok(first)]).chain(events).boxed())
        }
        "mirror" if request.wait == Some(false) => {
            Handle::Mirror(reader.mirror_in_background(ns, &request.prefix))
        }
        "mirror" => Handle::Mirror(reader.mirror(ns, &request.prefix).await?),
        "lease" => Handle::Lease(Box::new(client.keep_lease_in(ns, ttl).await?)),
        "lock" => {
            let wait = request.wait_ms.map_or(GIVE_UP_AFTER, Duration::from_millis);
            let options = LockOptions { ttl, wait, owner: request.owner.clone() };
            let lock = client.lock(ns, &request.name, &options).await?;
            Handle::Lock(Box::new(lock), request.name.clone())
        }
        op => panic!("{op} creates no handle"),
    })
}

async fn next_events(events: &mut Events, count: usize) -> Reply {
    let mut found = Vec::new();
    while found.len() < count {
        let event = events.next().await.expect("a watch ends only after an error")?;
        let (kind, key, value, cursor) = match event {
            Event::Change(it) => (it.kind.name(), latin1(&it.row.key), it.row.value, it.cursor),
            Event::Synced { cursor } => ("synced", String::new(), None, cursor),
            Event::Restarted => ("reset", String::new(), None, None),
            Event::Bookmark { .. } => continue,
        };
        let value = value.as_deref().map(latin1);
        found.push(json!({"type": kind, "key": key, "value": value, "cursor": cursor}));
    }
    Ok(json!(found))
}

/// Returns all snapshots up to the first that has the request's key and value.
async fn snapshots(mirror: &mut Mirror, request: &Request) -> Reply {
    let mut seen = Vec::new();
    loop {
        let rows = mirror.snapshot()?;
        let pairs = rows.iter().map(|(key, row)| (latin1(key), row.value.as_deref().map(latin1)));
        seen.push(BTreeMap::from_iter(pairs));
        if rows.get(&request.key).and_then(|row| row.value.as_ref()) == Some(&request.value) {
            return Ok(json!(seen));
        }
        mirror.changed().await?;
    }
}
