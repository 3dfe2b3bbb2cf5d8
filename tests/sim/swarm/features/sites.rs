//! At distant sites, a follower acknowledges a write before the leader knows of its commit. Every kind of linearizable
//! read that begins at that moment must show it, at every node.

use std::cell::Cell;
use std::rc::Rc;

use futures_util::future::try_join_all;
use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::{Call, Read};
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const NAMESPACE: &str = "sites";

#[derive(Default)]
struct Sums([Cell<u64>; 3]);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": NAMESPACE})).await?;
    Ok(Rc::new(Sums::default()))
}

#[boxed(?Send)]
impl Feature for Sums {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let key = user.rng().usize(0..self.0.len());
        self.0[key].update(|sum| sum + 1);
        let (sum, key) = (self.0[key].get().to_string(), key.to_string());
        user.decide(&Call::patch(&format!("/v1/ns/{NAMESPACE}/keys/{key}"), &json!({"add": 1})))
            .await?;
        let reads = user.world.living_members().into_iter().map(async |node| {
            let read = pick(&mut user.rng(), &Read::ALL);
            let Ok(response) = user.try_at(node, &read.call(NAMESPACE, &key)).await else {
                return Ok(false);
            };
            let found = read.value(&response);
            ensure!(
                found == sum,
                "{read:?} at node {node} shows {found} after {sum} was acknowledged"
            );
            Ok(true)
        });
        Ok(try_join_all(reads)
            .await?
            .contains(&true)
            .then_some(())
            .ok_or("no node serves a read")
            .into())
    }
}
