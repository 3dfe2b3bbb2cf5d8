//! Writes the traces of the tests: requests to a namespace, 30 ms apart.

use std::collections::BTreeMap;

use serde_json::json;

use super::super::{Replay, Sites};

pub(crate) const GET: &str = r#""get""#;
pub(crate) const PUT: &str = r#""put""#;
pub(crate) const ADD: &str = r#""patch","kind":"add""#;

/// A trace that is being written.
pub(crate) struct Traffic {
    pub(crate) mode: &'static str,
    pub(crate) recorded_nodes: Vec<u64>,
    pub(crate) zones: BTreeMap<u64, &'static str>,
    pub(crate) at_leader_percent: Option<u64>,
    /// The number of the host that sends the next requests.
    pub(crate) host: u64,
    pub(crate) lines: Vec<String>,
}

impl Traffic {
    /// Returns a trace of three nodes without requests.
    pub(crate) fn new() -> Self {
        Self {
            mode: "linearizable",
            recorded_nodes: vec![1, 2, 3],
            zones: BTreeMap::new(),
            at_leader_percent: None,
            host: 0,
            lines: Vec::new(),
        }
    }

    /// Returns a trace of 400 rounds, which is long enough for a recommendation.
    pub(crate) fn rounds(send_round: impl Fn(&mut Self, u64)) -> Self {
        let mut traffic = Self::new();
        (0..400).for_each(|round| send_round(&mut traffic, round));
        traffic
    }

    /// Gives the nodes these zones, from node 1 on, and records them all.
    pub(crate) fn in_zones(self, zones: &[&'static str]) -> Self {
        let zones: BTreeMap<_, _> = (1..).zip(zones.iter().copied()).collect();
        Self { recorded_nodes: zones.keys().copied().collect(), zones, ..self }
    }

    /// Adds a request. `op` is the JSON of its operation, and may go on with further fields.
    pub(crate) fn send(&mut self, op: &str, key: u64, node: u64, connection: u64) {
        let at_us = 30_000 * self.lines.len();
        let client = format!("10.0.0.{}:{}", self.host, 50_000 + connection);
        self.lines.push(format!(
            r#"{{"op":{op},"at_us":{at_us},"took_us":1,"node":{node},"client":"{client}","key":"k{key}","bytes":1,"status":200,"outcome":"applied"}}"#
        ));
    }

    pub(crate) fn load(&self, by: Sites) -> Replay {
        let head = json!({
            "trace": 1, "namespace": "n", "nodes": self.recorded_nodes, "mode": self.mode,
            "began_ms": 5, "hashed": false,
        });
        let end = json!({
            "end": "time", "records": self.lines.len(), "missed": 0,
            "zones": self.zones, "at_leader_percent": self.at_leader_percent,
        });
        let text = format!("{head}\n{}\n{end}\n", self.lines.join("\n"));
        Replay::load(&mut text.as_bytes(), by, 3, 1.0).unwrap()
    }
}
