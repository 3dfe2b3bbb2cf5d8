//! Switches a namespace to the eventual mode and back. It keeps its keys and TTLs, and no version id from before. So does
//! a namespace that imports its export meanwhile.

use std::time::Duration;

use serde_json::json;

use super::model::{Copy, Promise, Tolerance};
use super::rollback::newest_version;
use super::writer::Writer;
use super::{IMPORTS, SWITCHES, Stop, delete_namespace, read};
use crate::simulation::call::Call;
use crate::simulation::node_run::chain;
use crate::simulation::swarm::user::{User, Verdict, ensure};

pub(super) async fn there_and_back(
    user: &User,
    writer: &Writer<'_>,
    imports: bool,
) -> Result<(), Stop> {
    // A key with a granted lease would block the switch.
    let keys = Vec::from_iter(writer.model.borrow().present().keys.keys().cloned());
    for key in keys.iter().filter(|key| writer.lease_of(key).is_some_and(|(_, id)| id.is_some())) {
        writer.put_with_ttl(key).await?;
    }
    let key = writer.random_key();
    writer.put_with_ttl(&key).await?;
    let version = newest_version(user, &writer.namespace, &key).await?;
    writer.begin_session().await?;

    switch(user, &writer.namespace, "eventual").await?;
    writer.write_in_eventual_mode().await?;
    if imports {
        let imported = user.fresh("imported");
        let checked = Box::pin(import_and_switch(user, writer, &imported)).await;
        delete_namespace(user, &imported).await;
        checked?;
    }
    switch_back_and_check(user, writer, &writer.namespace, "a mode switch").await?;

    writer.put_with_ttl(&key).await?;
    let old = Call::get(&format!("{}?version={version}", writer.path(&key)));
    match user.decide(&old).await {
        Err(why) if why.contains("history_trimmed") => user.count(SWITCHES),
        other => {
            return Err(Stop::Violation(format!("a version from before a switch gets {other:?}")));
        }
    }
    Ok(())
}

/// Copies the eventual namespace into a new one, as `ns export` and `ns import` do, and checks that after a switch.
async fn import_and_switch(user: &User, writer: &Writer<'_>, target: &str) -> Result<(), Stop> {
    user.create(&json!({"name": target, "mode": "eventual", "type": "lww"})).await?;
    // Any node must have all writes.
    let convergence = Call::get(&format!("/v1/ns/{}/convergence", writer.namespace));
    user.until_ok(async || {
        let view = user.try_at(user.node(), &convergence).await?.json();
        ensure!(view["state"] == "converged", "it does not converge: {view}");
        Ok(())
    })
    .await?;
    let client = user.client(true);
    let export = client.export_copy(&writer.namespace, None, false).await;
    let export = export.map_err(|error| chain(&error))?;
    client.import_copy_as_new(target, export.into_stream()).await.map_err(|error| chain(&error))?;
    switch_back_and_check(user, writer, target, "an import and a mode switch").await?;
    user.count(IMPORTS);
    Ok(())
}

async fn switch_back_and_check(
    user: &User,
    writer: &Writer<'_>,
    namespace: &str,
    what: &'static str,
) -> Result<(), Stop> {
    switch(user, namespace, "linearizable").await?;
    let keys = read::keys_of(user, namespace).await?;
    let read = user.now();
    let (promise, period) = (Promise::OneState, read..=read);
    let copy = Copy { what, keys, promise, period, paused: Duration::ZERO, read };
    writer.model.borrow().check(&copy, Tolerance::of(user))
}

async fn switch(user: &User, namespace: &str, to: &str) -> Verdict {
    let path = format!("/v1/namespaces/{namespace}/switch");
    let mut order = json!({"to": to});
    if to == "eventual" {
        order["type"] = json!("lww");
    }
    let job = user.decide(&Call::post(&path, &order)).await?.json()["job"].as_u64();
    user.until_ok(async || {
        let view = user.try_at(user.node(), &Call::get(&path)).await?.json();
        ensure!(view["job"].as_u64() >= job && view["phase"] == "done", "it does not end: {view}");
        Ok(())
    })
    .await
}
