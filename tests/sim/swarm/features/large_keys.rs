//! A set or a map that is too large for one operation is patched and deleted, and scans find what is
//! written between the markers of removals.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Map, Value, json};
use tetrarch::runtime::boxed;

use super::eventual::converges;
use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const NAMESPACE: &str = "large-keys";

struct LargeKeys {
    is_map: bool,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let is_map = user.rng().bool();
    let data_type = if is_map { "map" } else { "set" };
    user.create(&json!({"name": NAMESPACE, "mode": "eventual", "type": data_type})).await?;
    Ok(Rc::new(LargeKeys { is_map }))
}

impl LargeKeys {
    /// Returns a patch that adds or removes names of a length.
    fn patch(&self, path: &str, adds: bool, numbers: Range<u64>, bytes: usize) -> Call {
        let names = numbers.map(|number| format!("{number:0bytes$}"));
        let body = if self.is_map {
            let edit = if adds { json!({"put": 1}) } else { json!({"delete": true}) };
            json!({"fields": names.map(|name| (name, edit.clone())).collect::<Map<_, _>>()})
        } else {
            let verb = if adds { "set_add" } else { "set_remove" };
            json!({verb: names.collect::<Value>()})
        };
        Call::patch(path, &body).header("prefer", "return=minimal")
    }

    /// Returns scans of a new key: when it has only the name `0007`, and when it is deleted.
    async fn build_and_delete(&self, user: &User, node: u64) -> Verdict<[Value; 2]> {
        let key = user.fresh("key") + "-";
        let path = format!("/v1/ns/{NAMESPACE}/keys/{key}");
        let send = async |call: Call| user.try_at(node, &call).await;
        let scan = Call::get(&format!("/v1/ns/{NAMESPACE}/keys?prefix={key}&reverse=1"));
        send(self.patch(&path, true, 0..20, 4)).await?;
        send(self.patch(&path, false, 0..20, 4)).await?;
        send(scan.clone()).await?;
        send(self.patch(&path, true, 7..8, 4)).await?;
        let with_one = send(scan.clone()).await?.json();
        let operation_bytes = user.world.plan.segment_bytes.min(512 << 10) / 8;
        for part in 0..=operation_bytes / 10_000 {
            send(self.patch(&path, true, part * 10..part * 10 + 10, 1_000)).await?;
        }
        send(Call::delete(&path)).await?;
        Ok([with_one, send(scan).await?.json()])
    }
}

#[boxed(?Send)]
impl Feature for LargeKeys {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_secs(4)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let node = user.node();
        let scans = self.build_and_delete(user, node).await;
        if let Ok([with_one, deleted]) = &scans
            && !user.world.lost_disk.lock().is_of(node)
        {
            let value = if self.is_map { r#"{"0007":1}"# } else { r#"["0007"]"# };
            ensure!(with_one["items"][0]["value"] == value, "a scan misses a write: {with_one}");
            ensure!(deleted["items"] == json!([]), "a deleted key remains: {deleted}");
        }
        Ok(scans.into())
    }

    async fn check(&self, user: &User) -> Verdict {
        converges(user, NAMESPACE).await
    }
}
