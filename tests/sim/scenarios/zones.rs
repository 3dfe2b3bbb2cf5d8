//! In the topology `zones`, a site keeps receiving writes without the node that received them before.

use serde_json::json;

use super::call::Call;
use super::cluster::Failure;
use super::{plan, run_with};
use crate::simulation::plan::Plan;

#[test]
fn site_receives_writes_after_its_first_node_crashes() {
    // Nodes 1 and 3 share a site.
    run_with(Plan { zones: vec![0, 1], groups: 1, ..plan() }, async |cluster| {
        let settings =
            json!({"name": "notes", "mode": "eventual", "type": "lww", "topology": "zones"});
        let created = cluster.decide_at(2, &Call::post("/v1/namespaces", &settings)).await;
        assert_eq!(created.json()["topology"], "mesh");
        assert_eq!(created.json()["by_zones"], true);
        let put = Call::put("/v1/ns/notes/keys/before?ack=3", "v");
        assert!(cluster.decide_at(2, &put).await.status < 300);
        let outage = cluster.fail(1, Failure::Crash);
        let put = Call::put("/v1/ns/notes/keys/after?ack=2", "v");
        assert!(cluster.decide_at(2, &put).await.status < 300);
        assert_eq!(cluster.decide_at(3, &Call::get("/v1/ns/notes/keys/after")).await.text(), "v");
        cluster.recover(outage).await;
    });
}
