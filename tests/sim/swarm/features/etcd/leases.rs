//! The keys of a lease last for its TTL from the last renewal, and end with it. The services Lock and Election share a
//! lock, which has one holder and becomes free if it is abandoned. Only an elected leader can proclaim a value.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{call, encode, kv, number, read};
use crate::simulation::plan::pick;
use crate::simulation::swarm::features::Step;
use crate::simulation::swarm::user::{User, Verdict, ensure};

const TTL: Duration = Duration::from_secs(3);
/// How long a holder works before it releases the lock.
const WORK: Duration = Duration::from_millis(150);
/// Folders in the partition of the leases, and in another.
const FOLDERS: [&str; 2] = ["leased", "/registry/events/leased"];
const LOCK: &str = "lock";

#[derive(Default)]
pub struct Leases {
    /// A lease with its key.
    current: RefCell<Option<(Lease, String)>>,
    /// The lease of the lock's last holder, and the earliest time at which it may lose the lock.
    holder: Cell<(u64, Duration)>,
}

struct Lease {
    id: u64,
    /// The earliest time at which it may expire.
    until: Duration,
}

/// Makes a call once.
async fn attempt(user: &User, method: &str, body: Value) -> Verdict<Value> {
    Ok(user.try_at(user.node(), &call(method, &body)).await?.json())
}

async fn grant(user: &User) -> Verdict<Lease> {
    let until = user.now() + TTL;
    let granted = attempt(user, "lease/grant", json!({"TTL": TTL.as_secs()})).await?;
    Ok(Lease { id: number(&granted, "ID"), until })
}

impl Leases {
    pub async fn step(&self, user: &User) -> Verdict<Step> {
        let (used, one, other) =
            tokio::try_join!(self.use_lease(user), self.contend(user), self.contend(user))?;
        Ok([used, one, other]
            .into_iter()
            .find(|step| matches!(step, Step::Failed(_)))
            .unwrap_or(Step::Done))
    }

    async fn attach_key(&self, user: &User) -> Verdict {
        let lease = grant(user).await?;
        let key = format!("{}/{}", pick(&mut user.rng(), &FOLDERS), user.fresh("key"));
        attempt(user, "kv/put", json!({"key": encode(&key), "lease": lease.id.to_string()}))
            .await?;
        self.current.replace(Some((lease, key)));
        Ok(())
    }

    async fn use_lease(&self, user: &User) -> Verdict<Step> {
        let Some((mut lease, key)) = self.current.take() else {
            return Ok(self.attach_key(user).await.into());
        };
        let (id, sent, choice) =
            (json!({"ID": lease.id.to_string()}), user.now(), user.rng().u8(0..6));
        if choice == 0 {
            if attempt(user, "lease/revoke", id).await.is_ok() {
                ensure!(read(user, &key, 0).await?.is_null(), "{key} outlives its revoked lease");
            }
            return Ok(Step::Done);
        }
        // Concurrent renewals wait for each other at the leader.
        let renew = async || {
            let renewed = attempt(user, "lease/keepalive", id.clone()).await;
            renewed.is_ok_and(|it| number(&it["result"], "TTL") > 0)
        };
        if choice < 4 && join_all((0..choice).map(|_| renew())).await.contains(&true) {
            lease.until = sent + TTL;
        }
        let found = read(user, &key, 0).await?;
        if found.is_null() {
            ensure!(user.now() >= lease.until, "{key} has expired before {:?}", lease.until);
        } else {
            ensure!(number(&found, "lease") == lease.id, "{found} lacks the lease {}", lease.id);
            self.current.replace(Some((lease, key)));
        }
        Ok(Step::Done)
    }

    async fn contend(&self, user: &User) -> Verdict<Step> {
        let campaigns = user.rng().bool();
        let method = if campaigns { "election/campaign" } else { "lock/lock" };
        let locked = user.until_ok(async || {
            let lease = grant(user).await?;
            let lock = json!({"name": encode(LOCK), "lease": lease.id.to_string()});
            Ok((lease, attempt(user, method, lock).await?))
        });
        let (lease, locked) = locked.await?;
        // A late response may be that of an earlier holder.
        if user.now() >= lease.until {
            return Ok(Step::Done);
        }
        let releases = user.rng().u8(0..12) > 0;
        let until = if releases { lease.until.min(user.now() + WORK) } else { lease.until };
        let (other, held_until) = self.holder.replace((lease.id, until));
        ensure!(
            held_until <= user.now(),
            "lease {other} has the lock until {held_until:?}, and so has {}",
            lease.id
        );
        if releases && campaigns {
            return lead(user, &lease, &locked["leader"]).await;
        }
        if releases {
            sleep(WORK).await;
            return Ok(attempt(user, "lock/unlock", json!({"key": locked["key"]})).await.into());
        }
        Ok(Step::Done)
    }
}

/// Proclaims a value, reads it at any node, and resigns.
async fn lead(user: &User, lease: &Lease, leader: &Value) -> Verdict<Step> {
    let value = encode(&user.fresh("value"));
    let proclaim = || attempt(user, "election/proclaim", json!({"leader": leader, "value": value}));
    let (proclaimed, ()) = tokio::join!(proclaim(), sleep(WORK));
    let found = match proclaimed {
        Ok(_) => attempt(user, "election/leader", json!({"name": encode(LOCK)})).await,
        failed => failed,
    };
    let is_deposed = match &found {
        Ok(found) => found["kv"]["key"] != leader["key"] || found["kv"]["value"] != value,
        Err(why) => why.contains("election: no"),
    };
    ensure!(
        !is_deposed || user.now() >= lease.until,
        "{leader} proclaims {value}, and finds {found:?}"
    );
    let resigned = attempt(user, "election/resign", json!({"leader": leader})).await;
    ensure!(
        resigned.is_err() || proclaim().await.is_err(),
        "{leader} proclaims after it has resigned"
    );
    Ok(found.and(resigned).into())
}

/// Waits until the keys of all leases have expired.
pub async fn check_expiry(user: &User) -> Verdict {
    for folder in FOLDERS.iter().chain([&LOCK]) {
        let [key, end] = ['/', '0'].map(|last| encode(&format!("{folder}{last}")));
        user.until_ok(async || {
            let found = kv(user, "range", json!({"key": key, "range_end": end})).await?;
            ensure!(number(&found, "count") == 0, "keys do not expire: {found}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
