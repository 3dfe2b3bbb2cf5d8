//! The only client of a namespace: it makes random writes, one after another, and notes each in the model.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use axum::http::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::model::{Lease, Model, State, Version};
use super::{Stop, Variant};
use crate::simulation::call::{Call, duration_text};
use crate::simulation::plan::pick;
use crate::simulation::request::ETCD_NAMESPACE_HEADER;
use crate::simulation::swarm::features::etcd::{encode, number};
use crate::simulation::swarm::features::homes;
use crate::simulation::swarm::user::{User, Verdict};

const KEYS: usize = 5;

/// A further key that is renewed as often as it is written.
const SESSION: &str = "k-session";

/// A further key that is written only while the history is off, so that no later write hides its loss.
const IN_GAP: &str = "k-in-gap";

/// A further key that is written only in the eventual mode.
const RESUMED: &str = "k-resumed";

/// The most writes beside the copies, which bounds the model.
const WRITES_MAX: usize = 300;

/// A TTL that no run reaches.
const LONG: Duration = Duration::from_secs(3_600);

/// The time left of a long TTL that is written with one. A renewal raises it by more than any tolerance.
const PART: Duration = Duration::from_secs(600);

pub(super) struct Writer<'a> {
    user: &'a User,
    variant: Variant,
    pub(super) namespace: String,
    pub(super) model: RefCell<Model>,
    /// The id of each lease of the model, if it is a granted one.
    ids: RefCell<Vec<Option<String>>>,
    /// When the history was turned off, and when it was on again.
    pub(super) erasure: Cell<Option<(Duration, Duration)>>,
}

impl<'a> Writer<'a> {
    /// Creates a namespace.
    pub(super) async fn create(user: &'a User, variant: Variant) -> Verdict<Self> {
        let namespace = user.fresh("copied");
        let mut settings = json!({"name": namespace, "layout": variant.layout});
        if !variant.is_for_etcd() {
            settings["history"] = json!("1h");
        }
        if variant.has_home() {
            settings["home"] = json!(homes::random_zone(user));
        }
        user.create_exactly(&settings).await?;
        let (model, ids, erasure) = Default::default();
        Ok(Self { user, variant, namespace, model, ids, erasure })
    }

    pub(super) fn is_in_one_group(&self) -> bool {
        ["ordered", "home"].contains(&self.variant.layout)
    }

    fn key(&self, number: usize) -> String {
        if self.variant.is_for_etcd() {
            format!("/registry/kind{number}/k")
        } else {
            format!("k{number}")
        }
    }

    pub(super) fn random_key(&self) -> String {
        self.key(self.user.rng().usize(..KEYS))
    }

    pub(super) fn path(&self, key: &str) -> String {
        format!("/v1/ns/{}/keys/{key}", self.namespace)
    }

    /// Adds the state after a write that was sent at a time, and is acknowledged now.
    fn note(&self, sent: Duration, change: impl FnOnce(&mut State)) {
        let mut model = self.model.borrow_mut();
        let mut state = State { sent, acknowledged: self.user.now(), ..model.present().clone() };
        change(&mut state);
        model.push(state);
    }

    /// Makes a call of etcd's API once, since it has no idempotency keys.
    async fn etcd(&self, method: &str, body: &Value) -> Verdict<Value> {
        let call = Call::post(&format!("/v3/{method}"), body);
        let call = call.header(ETCD_NAMESPACE_HEADER, &self.namespace);
        Ok(self.user.try_at(self.user.node(), &call).await?.json())
    }

    fn random_ttl(&self) -> Duration {
        let mut rng = self.user.rng();
        if rng.bool() { LONG } else { Duration::from_secs(rng.u64(5..=30)) }
    }

    pub(super) async fn write_all_keys(&self) -> Result<(), Stop> {
        for number in 0..KEYS {
            let key = self.key(number);
            if self.variant.is_for_etcd() || number < 2 {
                self.move_to_new_lease(&key).await?;
            } else {
                self.put_with_ttl(&key).await?;
            }
        }
        Ok(())
    }

    /// Writes until the flag is set, and may erase the history meanwhile.
    pub(super) async fn write_until(&self, is_over: &Cell<bool>) -> Result<(), Stop> {
        let pause = *pick(&mut self.user.rng(), &[0, 20, 200]);
        let erases = self.variant.erases && !self.variant.is_for_etcd();
        let erases_at = self.user.now() + Duration::from_millis(self.user.rng().u64(..1_000));
        for _ in (0..WRITES_MAX).take_while(|_| !is_over.get()) {
            if erases && self.erasure.get().is_none() && self.user.now() >= erases_at {
                self.erase().await?;
            }
            self.write().await?;
            sleep(Duration::from_millis(self.user.rng().u64(..=pause))).await;
        }
        Ok(())
    }

    /// Makes one random write, or the three of a move.
    pub(super) async fn write(&self) -> Result<(), Stop> {
        let key = self.random_key();
        match self.user.rng().u8(..14) {
            0 => self.put(&key, None).await,
            1 => self.delete(&key).await,
            2..=4 => self.renew(&key).await,
            5 | 6 if !self.variant.is_for_etcd() => self.put_with_ttl(&key).await,
            7 | 8 if !self.variant.is_for_etcd() => self.use_session().await,
            _ => self.move_to_new_lease(&key).await,
        }
    }

    /// Writes a key with a part of its TTL left, or renews it, in turn.
    async fn use_session(&self) -> Result<(), Stop> {
        let lease = self.lease_of(SESSION).map(|(lease, _)| lease);
        if lease.is_some_and(|lease| self.model.borrow().present().leases[lease].given == PART) {
            self.renew(SESSION).await
        } else {
            self.begin_session().await
        }
    }

    pub(super) async fn begin_session(&self) -> Result<(), Stop> {
        self.put_with_time_left(SESSION, PART, LONG).await
    }

    /// Makes the two writes whose TTL is longer than the time to their deadline: one keeps a TTL, one resumes it.
    pub(super) async fn write_in_eventual_mode(&self) -> Result<(), Stop> {
        // The node must have the key, or else it would keep no TTL.
        let node = self.user.node();
        self.user.try_at(node, &Call::get(&self.path(SESSION))).await?;
        let sent = self.user.now();
        let value = self.user.fresh("value");
        let keep = Call::put(&format!("{}?ttl=keep", self.path(SESSION)), &value);
        self.user.try_at(node, &keep).await?;
        self.note(sent, |state| state.keys.get_mut(SESSION).unwrap().value = value);
        self.put_with_time_left(RESUMED, PART, LONG).await
    }

    /// Turns the history off and on as the guide says for a leaked secret, and writes in between.
    async fn erase(&self) -> Result<(), Stop> {
        let set_history = async |history: &str| {
            let path = format!("/v1/namespaces/{}", self.namespace);
            let body = json!({"history": history}).to_string();
            self.user.decide(&Call::new(Method::PATCH, &path, &body)).await
        };
        let began = self.user.now();
        self.erasure.set(Some((began, Duration::MAX)));
        set_history("0s").await?;
        // Recording stops once the groups are fenced.
        sleep(Duration::from_millis(*pick(&mut self.user.rng(), &[0, 1_500, 1_500]))).await;
        self.put(IN_GAP, None).await?;
        self.put_with_ttl(&self.random_key()).await?;
        set_history("1h").await?;
        self.erasure.set(Some((began, self.user.now())));
        Ok(())
    }

    /// Writes a key without an expiry, or with a granted lease.
    async fn put(&self, key: &str, lease: Option<usize>) -> Result<(), Stop> {
        let (sent, value) = (self.user.now(), self.user.fresh("value"));
        let id = lease.and_then(|lease| self.ids.borrow()[lease].clone());
        if self.variant.is_for_etcd() {
            let id = id.unwrap_or_else(|| "0".to_owned());
            let put = json!({"key": encode(key), "value": encode(&value), "lease": id});
            self.etcd("kv/put", &put).await?;
        } else {
            let mut put = Call::put(&self.path(key), &value);
            if let Some(id) = id {
                put = put.header("kv-lease", &id);
            }
            self.user.decide(&put).await?;
        }
        self.note(sent, |state| drop(state.keys.insert(key.to_owned(), Version { value, lease })));
        Ok(())
    }

    pub(super) async fn put_with_ttl(&self, key: &str) -> Result<(), Stop> {
        let ttl = self.random_ttl();
        let given = if ttl == LONG && self.user.rng().bool() { PART } else { ttl };
        self.put_with_time_left(key, given, ttl).await
    }

    async fn put_with_time_left(
        &self,
        key: &str,
        given: Duration,
        ttl: Duration,
    ) -> Result<(), Stop> {
        let (sent, value) = (self.user.now(), self.user.fresh("value"));
        let path =
            format!("{}?ttl={}/{}", self.path(key), duration_text(given), duration_text(ttl));
        self.user.decide(&Call::put(&path, &value)).await?;
        self.ids.borrow_mut().push(None);
        self.note(sent, |state| {
            let lease = Some(state.leases.len());
            state.leases.push(Lease { ttl, given, started: sent, is_revoked: false });
            state.keys.insert(key.to_owned(), Version { value, lease });
        });
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), Stop> {
        let sent = self.user.now();
        if self.variant.is_for_etcd() {
            self.etcd("kv/deleterange", &json!({"key": encode(key)})).await?;
        } else {
            let delete = json!({"then": [{"delete": key}]});
            self.user
                .decide(&Call::post(&format!("/v1/ns/{}/txn", self.namespace), &delete))
                .await?;
        }
        self.note(sent, |state| drop(state.keys.remove(key)));
        Ok(())
    }

    /// Returns the lease that the model has for a key, with its id if it is a granted one.
    pub(super) fn lease_of(&self, key: &str) -> Option<(usize, Option<String>)> {
        let lease = self.model.borrow().present().keys.get(key)?.lease?;
        Some((lease, self.ids.borrow()[lease].clone()))
    }

    /// Does what a service does at its restart: grants a lease, attaches its key, and revokes the old lease.
    async fn move_to_new_lease(&self, key: &str) -> Result<(), Stop> {
        let old = self.lease_of(key);
        let new = self.grant().await?;
        self.put(key, Some(new)).await?;
        let Some((old, Some(id))) = old else { return Ok(()) };
        let sent = self.user.now();
        let revoked = if self.variant.is_for_etcd() {
            self.etcd("lease/revoke", &json!({"ID": id})).await.map(drop)
        } else {
            self.user.decide(&Call::delete(&format!("/v1/leases/{id}"))).await.map(drop)
        };
        revoked.or_else(|why| if why.contains("lease_not_found") { Ok(()) } else { Err(why) })?;
        self.note(sent, |state| state.leases[old].is_revoked = true);
        Ok(())
    }

    async fn grant(&self) -> Result<usize, Stop> {
        let (sent, ttl) = (self.user.now(), self.random_ttl());
        let id = if self.variant.is_for_etcd() {
            let granted = self.etcd("lease/grant", &json!({"TTL": ttl.as_secs()})).await?;
            number(&granted, "ID").to_string()
        } else {
            self.user.grant(&self.namespace, ttl).await?
        };
        self.ids.borrow_mut().push(Some(id));
        let lease = Lease { ttl, given: ttl, started: sent, is_revoked: false };
        self.note(sent, |state| state.leases.push(lease));
        Ok(self.ids.borrow().len() - 1)
    }

    /// Renews the lease or the TTL of a key, unless that has expired.
    async fn renew(&self, key: &str) -> Result<(), Stop> {
        let Some((lease, id)) = self.lease_of(key) else { return Ok(()) };
        let sent = self.user.now();
        if self.variant.is_for_etcd() {
            let renewed = self.etcd("lease/keepalive", &json!({"ID": id})).await?;
            if number(&renewed["result"], "TTL") == 0 {
                return Err(format!("the lease of {key} was not renewed: {renewed}").into());
            }
        } else {
            let read = self.user.decide(&Call::get(&self.path(key))).await;
            let id = read.ok().and_then(|found| found.header("kv-lease").map(str::to_owned));
            let Some(id) = id else { return Ok(()) };
            let renew = Call::new(Method::POST, &format!("/v1/leases/{id}/renew"), "");
            self.user.decide(&renew).await?;
        }
        self.note(sent, |state| {
            let lease = &mut state.leases[lease];
            lease.given = lease.ttl;
            lease.started = sent;
        });
        Ok(())
    }
}
