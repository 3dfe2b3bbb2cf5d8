//! A namespace of any mode and type in which each write can be recognized afterwards.
//!
//! Entry `n` is a key, an element, a field, or a digit of a counter in base 4. It is added once, and
//! perhaps removed once. So the contents show each write that was lost, doubled, or done although it
//! was refused.
//!
//! Promises: each acknowledged write is demanded, except an eventual one that only a lost disk had.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use futures_util::stream;
use serde_json::{Map, Value, json};

use super::features::Step;
use super::lost_disks::export_old_copy;
use super::user::{Dataset, Items, User, Verdict, ensure};
use crate::simulation::call::Call;
use crate::simulation::request::{RequestOutcome, Response};
use crate::simulation::world::World;

/// The types of eventual namespaces.
pub const TYPES: [&str; 5] = ["lww", "mv", "counter", "set", "map"];

/// The entries in one counter, set or map.
const ENTRIES_PER_KEY: usize = 24;

/// A namespace, and all writes that were sent to it.
pub struct Ledger {
    name: String,
    /// The type that it has while it is eventual.
    pub data_type: &'static str,
    entries: RefCell<Vec<Entry>>,
    receipts: RefCell<BTreeSet<String>>,
    /// Whether the writes of a refused old copy were imported.
    is_rescued: Cell<bool>,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    addition: Attempt,
    removal: Attempt,
    /// The session that has the addition.
    session: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Attempt {
    node: u64,
    /// When it was sent, unless it certainly had no effect.
    sent: Option<Duration>,
    acknowledged: Option<Duration>,
    /// Whether only its node is known to have it.
    has_one_copy: bool,
}

impl Attempt {
    fn is_certain_at(&self, world: &World, time: Duration, is_rescued: bool) -> bool {
        let may_be_lost =
            |at| self.has_one_copy && world.lost_disk.lock().took(self.node, at, is_rescued);
        self.acknowledged.is_some_and(|at| at < time && !may_be_lost(at))
    }

    fn is_possible_at(&self, time: Duration) -> bool {
        self.sent.is_some_and(|sent| sent <= time)
    }
}

impl Ledger {
    /// Creates a namespace, and offers it to other features.
    pub async fn create(
        user: &User,
        settings: Value,
        data_type: &'static str,
    ) -> Verdict<Rc<Self>> {
        user.create(&settings).await?;
        let name = settings["name"].as_str().unwrap().to_owned();
        let (entries, receipts, is_rescued) = Default::default();
        let ledger = Rc::new(Self { name, data_type, entries, receipts, is_rescued });
        user.datasets.borrow_mut().push(Rc::clone(&ledger) as _);
        Ok(ledger)
    }

    /// Does the same for an eventual namespace, which is replicated by zones if nodes share one.
    pub async fn eventual(user: &User, name: &str, data_type: &'static str) -> Verdict<Rc<Self>> {
        let plan = &user.world.plan;
        let topology =
            if (1..plan.nodes).contains(&(plan.zones.len() as u64)) { "zones" } else { "mesh" };
        let settings =
            json!({"name": name, "mode": "eventual", "type": data_type, "topology": topology});
        Self::create(user, settings, data_type).await
    }

    /// Returns the request that adds or removes an entry.
    fn call(&self, number: usize, adds: bool, query: &str) -> Call {
        let path = |key: usize| format!("/v1/ns/{}/keys/{key}{query}", self.name);
        let patch = |body| Call::patch(&path(number / ENTRIES_PER_KEY), &body);
        let text = number.to_string();
        let call = match (self.data_type, adds) {
            ("counter", _) => patch(json!({"add": 1_u64 << (2 * (number % ENTRIES_PER_KEY))})),
            ("set", true) => patch(json!({"set_add": [text]})),
            ("set", false) => patch(json!({"set_remove": [text]})),
            ("map", true) => patch(json!({"fields": {text: {"put": 1}}})),
            ("map", false) => patch(json!({"fields": {text: {"delete": true}}})),
            (_, true) => Call::put(&path(number), &text),
            (_, false) => Call::delete(&path(number)),
        };
        call.header("idempotency-key", &format!("{adds}-{number}"))
    }

    /// Adds or removes an entry at a random node.
    pub async fn write(&self, user: &User) -> Verdict<Step> {
        let removable = self.any_acknowledged(user).filter(|(_, entry)| {
            entry.removal.node == 0 && self.data_type != "counter" && user.rng().u8(0..4) == 0
        });
        let Some((number, Entry { session: Some(session), .. })) = removable else {
            return self.add(user, user.node(), 1).await;
        };
        let call = self.call(number, false, "").header("kv-session", &session);
        Ok(self.attempt(user, user.node(), &call, |all| &mut all[number].removal).await?.into())
    }

    /// Adds an entry at a node, which answers when so many nodes have it.
    pub async fn add(&self, user: &User, node: u64, copies: u8) -> Verdict<Step> {
        let number = self.entries.borrow().len();
        self.entries.borrow_mut().push(Entry::default());
        let query = if copies > 1 { format!("?ack={copies}") } else { String::new() };
        let call = self.call(number, true, &query);
        let response = self.attempt(user, node, &call, |all| &mut all[number].addition).await?;
        let entry = &mut self.entries.borrow_mut()[number];
        entry.addition.has_one_copy &= copies == 1;
        entry.session =
            response.as_ref().ok().and_then(|it| it.header("kv-session")).map(Into::into);
        Ok(response.into())
    }

    /// Sends an acknowledged addition again to its node, which must not execute it again.
    pub async fn repeat(&self, user: &User) {
        if let Some((number, Entry { addition, .. })) = self.any_acknowledged(user) {
            user.send(addition.node, &self.call(number, true, "")).await;
        }
    }

    /// Returns a random entry, if it was acknowledged by a node that still has its disk.
    fn any_acknowledged(&self, user: &User) -> Option<(usize, Entry)> {
        let entries = self.entries.borrow();
        let (number, entry) = user.rng().choice(entries.iter().enumerate())?;
        let is_kept = !user.world.lost_disk.lock().is_of(entry.addition.node);
        (is_kept && entry.addition.acknowledged.is_some()).then(|| (number, entry.clone()))
    }

    /// Sends a write once, and records its outcome. The inner error says why it has failed.
    async fn attempt(
        &self,
        user: &User,
        node: u64,
        call: &Call,
        record: impl Fn(&mut Vec<Entry>) -> &mut Attempt,
    ) -> Verdict<Verdict<Response>> {
        *record(&mut self.entries.borrow_mut()) =
            Attempt { node, sent: Some(user.now()), ..Attempt::default() };
        let outcome = user.send(node, call).await;
        let mut entries = self.entries.borrow_mut();
        let attempt = record(&mut entries);
        Ok(match outcome {
            RequestOutcome::Applied(response) if response.status == 404 => Err(response.text()),
            RequestOutcome::Applied(response) => {
                attempt.acknowledged = Some(user.now());
                attempt.has_one_copy = response.position().is_none();
                if let Some(receipt) = response.header("kv-receipt") {
                    let is_new = self.receipts.borrow_mut().insert(receipt.to_owned());
                    ensure!(is_new, "two writes have the identity {receipt}, the second is {call}");
                }
                Ok(response)
            }
            RequestOutcome::NotApplied(why) => {
                attempt.sent = None;
                Err(why)
            }
            RequestOutcome::Unknown(why) => Err(why),
        })
    }

    /// Returns the entries that some keys contain.
    fn entries_in(&self, items: &Items) -> Verdict<BTreeSet<usize>> {
        let number = |text: &String| text.parse::<usize>().unwrap();
        let mut found = BTreeSet::new();
        for (key, value) in items {
            match self.data_type {
                "counter" => {
                    for digit in 0..ENTRIES_PER_KEY {
                        let entry = number(key) * ENTRIES_PER_KEY + digit;
                        let times = (number(value) >> (2 * digit)) & 3;
                        ensure!(times <= 1, "entry {entry} of {} counts {times} times", self.name);
                        found.extend((times == 1).then_some(entry));
                    }
                }
                "set" => {
                    let elements: Vec<String> = serde_json::from_str(value).unwrap();
                    found.extend(elements.iter().map(number));
                }
                "map" => {
                    let fields: Map<String, Value> = serde_json::from_str(value).unwrap();
                    found.extend(fields.keys().map(number));
                }
                _ => {
                    ensure!(key == value, "key {key} of {} has the value {value}", self.name);
                    found.insert(number(key));
                }
            }
        }
        Ok(found)
    }

    /// Imports the writes that a refused old copy has acknowledged, and demands them from now on.
    pub async fn rescue(&self, user: &User) -> Verdict {
        let Some(export) = export_old_copy(user, &self.name)? else { return Ok(()) };
        self.is_rescued.set(true);
        user.until_ok(async || {
            let file = stream::iter([io::Result::Ok(export.clone())]);
            let imported = user.client(true).import_copy(&self.name, file).await;
            imported.map(drop).map_err(|error| format!("cannot import the old copy: {error}"))
        })
        .await
    }

    /// Waits until all members show the same and right contents in a namespace.
    pub async fn check_everywhere(&self, user: &User, namespace: &str) -> Verdict {
        user.until_ok(async || {
            let mut contents = BTreeSet::new();
            for node in user.world.living_members() {
                let items = user.items_at(node, namespace).await?;
                let verdict = self.check(&user.world, &items, Duration::MAX..=Duration::MAX);
                verdict.map_err(|wrong| format!("{namespace} at node {node}: {wrong}"))?;
                contents.insert(items);
            }
            ensure!(contents.len() == 1, "the replicas of {namespace} differ: {contents:?}");
            Ok(())
        })
        .await
    }
}

impl Dataset for Ledger {
    fn namespace(&self) -> &str {
        &self.name
    }

    fn check(&self, world: &World, items: &Items, period: RangeInclusive<Duration>) -> Verdict {
        let (mut found, (from, until)) = (self.entries_in(items)?, period.into_inner());
        let is_certain = |it: &Attempt| it.is_certain_at(world, from, self.is_rescued.get());
        for (number, Entry { addition, removal, .. }) in self.entries.borrow().iter().enumerate() {
            let is_added = is_certain(addition);
            let wrong = match found.remove(&number) {
                true if !addition.is_possible_at(until) => "exists without a write",
                true if is_added && is_certain(removal) => "is back",
                false if is_added && !removal.is_possible_at(until) => "is lost",
                _ => continue,
            };
            return Err(format!(
                "entry {number} of {} {wrong}: {addition:?}, {removal:?}",
                self.name
            ));
        }
        ensure!(found.is_empty(), "the entries {found:?} of {} were never sent", self.name);
        Ok(())
    }
}
