//! Reads the keys of a copy with their deadlines: from a namespace, or with an export.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::TryStreamExt;
use tetrarch::client::{Exported, ScanRequest};
use tokio::time::sleep;

use super::Stop;
use super::model::{CopiedExpiry, CopiedKey, Copy, Promise};
use super::writer::Writer;
use crate::simulation::call::Call;
use crate::simulation::node_run::chain;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// Reads a namespace that nobody writes. It asks the leases, and so does not rely on the deadlines of scans.
pub(super) async fn keys_of(user: &User, namespace: &str) -> Verdict<BTreeMap<String, CopiedKey>> {
    let page = user.decide(&Call::get(&format!("/v1/ns/{namespace}/keys"))).await?.json();
    let mut keys = BTreeMap::new();
    for item in page["items"].as_array().unwrap() {
        let mut expiry = None;
        if let Some(id) = item["lease"].as_str() {
            expiry = expiry_of(user, id).await?;
            if expiry.is_none() {
                continue;
            }
        }
        let [key, value] = ["key", "value"].map(|field| item[field].as_str().unwrap().to_owned());
        keys.insert(key, CopiedKey { value, expiry });
    }
    Ok(keys)
}

/// Returns the expiry of a lease; `None` if it has ended.
async fn expiry_of(user: &User, id: &str) -> Verdict<Option<CopiedExpiry>> {
    user.until_ok(async || {
        let sent = user.now();
        let lease = match user.try_at(user.node(), &Call::get(&format!("/v1/leases/{id}"))).await {
            Err(why) if why.contains("lease_not_found") => return Ok(None),
            read => read?.json(),
        };
        let [left, ttl] = ["expires_in_ms", "ttl_ms"]
            .map(|field| lease[field].as_u64().map(Duration::from_millis));
        let left = left.ok_or_else(|| format!("the time left is not known yet: {lease}"))?;
        Ok(Some(CopiedExpiry { earliest: sent + left, latest: user.now() + left, ttl }))
    })
    .await
}

/// Exports the namespace at a random time.
pub(super) async fn export(user: &User, writer: &Writer<'_>) -> Result<Copy, Stop> {
    sleep(Duration::from_millis(user.rng().u64(..1_000))).await;
    let began = user.now();
    let mut is_snapshot = user.rng().bool();
    let client = user.client(user.rng().bool());
    let exported: Vec<_> = loop {
        let client = client.clone().with_snapshot_scans(is_snapshot);
        let stream = client.export(&writer.namespace, ScanRequest::default(), 1);
        let may_be_erasing = || is_snapshot && writer.erasure.get().is_some();
        match Box::pin(stream.try_collect()).await {
            // A snapshot is refused while the history is off.
            Err(error) if error.code() == Some("watch_off") && may_be_erasing() => {
                is_snapshot = false;
            }
            exported => break exported.map_err(|error| chain(&error))?,
        }
    };
    let keys = exported.into_iter().map(|key| copied_key(user, key)).collect::<Verdict<_>>()?;
    // A namespace without a history has no views, but its few keys are one page.
    let is_one_state = writer.is_in_one_group() || is_snapshot;
    let promise = if is_one_state { Promise::KeysOfOneState } else { Promise::EachKey };
    let read = user.now();
    Ok(Copy {
        what: "an export",
        keys,
        promise,
        period: began..=read,
        paused: Duration::ZERO,
        read,
    })
}

fn copied_key(user: &User, key: Exported) -> Verdict<(String, CopiedKey)> {
    // The command reports any other result.
    let Exported::Value(row, found) = key else {
        return Err(format!("the export has {key:?}"));
    };
    ensure!(row.value.is_some(), "the export has no value: {row:?}");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let start_ms = user.env().clock.wall_ms() - u64::try_from(user.now().as_millis()).unwrap();
    let expiry = found.deadline_ms.map(|ms| {
        let deadline = Duration::from_millis(ms.saturating_sub(start_ms));
        CopiedExpiry {
            earliest: deadline,
            latest: deadline,
            ttl: found.ttl_ms.map(Duration::from_millis),
        }
    });
    Ok((text(&row.key), CopiedKey { value: text(&row.value.unwrap_or_default()), expiry }))
}
