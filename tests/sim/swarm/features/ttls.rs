//! A key with a TTL or a lease never expires early, and does expire, also if later writes keep or change its TTL.
//! An export has each key that has existed throughout, also if its TTL is refreshed meanwhile.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use axum::http::Method;
use futures_util::TryStreamExt;
use serde_json::json;
use tetrarch::client::{Exported, ScanRequest};
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::{Call, duration_text};
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{Items, User, Verdict, ensure};

/// A TTL that no run reaches, unless a wrong clock counts.
const LONG: Duration = Duration::from_secs(3_600);

/// The TTL of a key before it is extended.
const FIRST_TTL: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Ttls {
    /// By key, the earliest time at which it may expire.
    ends: RefCell<BTreeMap<String, Duration>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "sessions"})).await?;
    Ok(Rc::new(Ttls::default()))
}

impl Ttls {
    /// Reads all keys, of which none may have expired early.
    async fn read(&self, user: &User) -> Verdict<Items> {
        let items = user.until_ok(async || user.items_at(user.node(), "sessions").await).await?;
        for (key, end) in self.ends.borrow().iter() {
            ensure!(*end <= user.now() || items.contains_key(key), "{key} ended before {end:?}");
        }
        Ok(items)
    }

    async fn export_beside_refreshes(&self, user: &User) -> Verdict<Step> {
        let keys: Vec<_> = self
            .ends
            .borrow()
            .keys()
            .filter(|key| key.starts_with("long"))
            .take(4)
            .cloned()
            .collect();
        let refresh = async {
            for key in &keys {
                let path = format!("/v1/ns/sessions/keys/{key}?ttl={}", duration_text(LONG));
                user.decide(&Call::put(&path, "w")).await?;
            }
            Verdict::Ok(())
        };
        let export = user.client(false).export("sessions", ScanRequest::default(), 1);
        let (export, refreshed) =
            tokio::join!(Box::pin(export.try_collect::<Vec<_>>()), Box::pin(refresh));
        refreshed?;
        let Ok(found) = &export else { return Ok(export.into()) };
        for (key, _) in self.ends.borrow().iter().filter(|(_, end)| **end > user.now()) {
            let is_key = |found: &Exported| match found {
                Exported::Value(row, expiry) | Exported::Newer(row, expiry) => {
                    row.key == key.as_bytes() && expiry.deadline_ms.is_some()
                }
                _ => false,
            };
            ensure!(
                found.iter().any(is_key),
                "{key} or its deadline is not in the export {found:?}"
            );
        }
        Ok(Step::Done)
    }
}

#[boxed(?Send)]
impl Feature for Ttls {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let ttl = *pick(&mut user.rng(), &[Duration::from_secs(1), Duration::from_secs(3), LONG]);
        let key_is_long = ttl == LONG;
        let key = user.fresh(if key_is_long { "long" } else { "short" });
        let (path, end) = (format!("/v1/ns/sessions/keys/{key}"), user.now() + ttl);
        let (lasts, ttl) = (ttl, duration_text(ttl));
        let began = user.now();
        let kind = user.rng().u8(..4);
        let put = if kind == 0 {
            Call::put(&format!("{path}?ttl={ttl}"), "v")
        } else if kind == 1 {
            Call::patch(&format!("{path}?ttl=keep,{ttl}"), &json!({"add": 1}))
        } else if kind == 2 {
            // Extends a short TTL, or shortens a long one.
            let first = if key_is_long { FIRST_TTL } else { LONG };
            let first = duration_text(first);
            user.decide(&Call::put(&format!("{path}?ttl={first}"), "v")).await?;
            Call::new(Method::PATCH, &format!("{path}?ttl={ttl}"), "")
        } else {
            Call::put(&path, "v").header("kv-lease", &user.grant("sessions", lasts).await?)
        };
        match user.decide(&put).await {
            Err(why) if why.contains("lease_not_found") && user.now() >= end => {
                return Ok(Step::Failed(why));
            }
            Err(why) if why.contains("key_not_found") && user.now() >= began + FIRST_TTL => {
                return Ok(Step::Failed(why));
            }
            written => drop(written?),
        }
        self.ends.borrow_mut().insert(key, end);
        if user.rng().bool() {
            // A key that has expired meanwhile gets the short TTL.
            user.decide(&Call::put(&format!("{path}?ttl=keep,1s"), "w")).await?;
        }
        self.read(user).await?;
        if key_is_long { self.export_beside_refreshes(user).await } else { Ok(Step::Done) }
    }

    async fn check(&self, user: &User) -> Verdict {
        user.until_ok(async || {
            let late = self.read(user).await?.into_keys().find(|key| key.starts_with("short"));
            late.map_or(Ok(()), |key| Err(format!("{key} does not expire")))
        })
        .await
    }
}
