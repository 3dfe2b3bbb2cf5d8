//! A copy of accounts that only a watch in units keeps. Their total must be zero after each unit.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::simulation::call::Call;
use crate::simulation::request::Response;

/// The copy, which begins with the initial state.
#[derive(Debug, Default)]
pub struct BankMirror {
    /// The balances after the last event.
    pub balances: BTreeMap<String, i64>,
    /// The number of complete units.
    pub units: u64,
    versions: BTreeMap<String, u64>,
    cursor: Option<String>,
}

impl BankMirror {
    /// Returns the request for the next events.
    pub fn call(&self, namespace: &str) -> Call {
        let start = self.cursor.as_ref().map_or("initial=1".to_owned(), |it| format!("since={it}"));
        Call::get(&format!("/v1/ns/{namespace}/watch?units=1&{start}"))
    }

    /// Takes the first events of a poll, as a client that loses its connection after them.
    pub fn take_poll(&mut self, response: &Response, events_max: u64) -> Result<(), String> {
        if response.status == 204 {
            self.cursor = response.header("kv-cursor").map(str::to_owned);
            return Ok(());
        }
        let page = response.json();
        let events = page["events"].as_array().ok_or_else(|| response.text())?;
        events.iter().zip(0..events_max).try_for_each(|(event, _)| self.take(event))
    }

    /// Takes an event, and returns what is wrong with it.
    pub fn take(&mut self, event: &Value) -> Result<(), String> {
        match (event["type"].as_str(), event["reason"].as_str()) {
            (Some("put"), _) => {
                let (key, version) =
                    (event["key"].as_str().unwrap(), event["version"].as_u64().unwrap());
                let before = self.versions.insert(key.to_owned(), version).unwrap_or(0);
                if event["initial"].is_null() && version != before + 1 {
                    return Err(format!("a mirror with version {before} gets {event}"));
                }
                let balance = event["value"].as_str().unwrap().parse().unwrap();
                self.balances.insert(key.to_owned(), balance);
            }
            (Some("commit" | "synced"), _) => {
                if self.balances.values().sum::<i64>() != 0 {
                    return Err(format!("a mirror has half a transfer: {:?}", self.balances));
                }
                self.units += 1;
            }
            (Some("bookmark"), _) | (Some("end"), Some("unavailable" | "node_stopping")) => {}
            (Some("end"), Some("too_slow")) => return Err(format!("history_trimmed: {event}")),
            _ => return Err(format!("a mirror gets {event}")),
        }
        self.cursor = event["cursor"].as_str().map(str::to_owned);
        Ok(())
    }
}
