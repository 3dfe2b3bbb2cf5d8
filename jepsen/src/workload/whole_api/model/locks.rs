//! The model of leases and locks, and of everything that ends by itself.
//!
//! Promises: nothing ends before its time to live is over, counted from the moment at which the
//! request was sent. What is attached to a lease of another group ends at any time after that lease.

use serde_json::{Value as Json, json};

use super::{
    ANY, Context, Expected, Expiring, LiveLease, QueueEntry, State, refusal, shown, success, with,
};
use crate::workload::whole_api::call::{Expiry, Lease, Proof, User};
use crate::workload::whole_api::users::{Right, may};

fn no_lease() -> Vec<Json> {
    vec![refusal("lease_not_found")]
}

impl State {
    /// Returns whether the group of the keys knows that a lease has ended. It does not know the
    /// leases of other groups.
    pub(super) fn has_ended_here(&self, lease: &Lease, cx: &Context<'_>) -> bool {
        cx.space.holds(lease) && !self.leases.contains_key(&lease.id)
    }

    pub(super) fn grant(&mut self, ttl: u64, cx: &Context<'_>) -> Json {
        let is_local = cx.space.holds(cx.lease);
        let lease = LiveLease { ttl, deadline: cx.deadline(ttl), is_local };
        self.leases.insert(cx.lease.id.clone(), lease);
        success(201, json!({ "id": cx.lease.id, "ttl_ms": ttl }))
    }

    pub(super) fn renew(&mut self, cx: &Context<'_>) -> Expected {
        let lease = self.leases.get_mut(&cx.lease.id).ok_or_else(no_lease)?;
        lease.deadline = lease.deadline.max(cx.deadline(lease.ttl));
        self.read_lease(cx)
    }

    pub(super) fn read_lease(&self, cx: &Context<'_>) -> Expected {
        let lease = self.leases.get(&cx.lease.id).ok_or_else(no_lease)?;
        Ok(success(200, json!({ "id": cx.lease.id, "ttl_ms": lease.ttl })))
    }

    /// Ends a lease. For that of another group, [`Self::count_attached`] checks the number of keys.
    pub(super) fn revoke(&mut self, cx: &Context<'_>) -> Expected {
        let lease = self.leases.remove(&cx.lease.id).ok_or_else(no_lease)?;
        let keys =
            if lease.is_local { json!(self.remove_attached(&cx.lease.id)) } else { json!(ANY) };
        Ok(success(200, json!({ "keys": keys })))
    }

    pub(super) fn count_attached(&self, lease: &Lease) -> usize {
        self.attached().filter(|id| **id == lease.id).count()
    }

    /// Removes the keys and the places in queues that have this lease; returns their number.
    fn remove_attached(&mut self, id: &str) -> usize {
        let before = self.attached().count();
        let rows = self.rows.len();
        self.rows.retain(|_, row| row.lease.as_deref() != Some(id));
        self.counter += 2 * u64::try_from(rows - self.rows.len()).unwrap_or_default();
        self.locks.values_mut().for_each(|queue| queue.retain(|place| place.lease != id));
        self.locks.retain(|_, queue| !queue.is_empty());
        before - self.attached().count()
    }

    pub(super) fn has_rights(&self, user: User, lease: &Lease) -> bool {
        let keys = self.rows.iter().filter(|(_, row)| row.lease.as_ref() == Some(&lease.id));
        let has_place = |queue: &[QueueEntry]| queue.iter().any(|place| place.lease == lease.id);
        let locks = self.locks.iter().filter(|(_, queue)| has_place(queue));
        let keys = keys.map(|(key, _)| may(user, Right::Write, key));
        let rights = keys.chain(locks.map(|(name, _)| may(user, Right::Lock, name)));
        rights.reduce(|all, one| all && one).unwrap_or(false)
    }

    /// Returns the lease of each key and of each place in a queue.
    fn attached(&self) -> impl Iterator<Item = &String> {
        let places = self.locks.values().flatten().map(|place| &place.lease);
        self.rows.values().filter_map(|row| row.lease.as_ref()).chain(places)
    }

    pub(super) fn acquire(
        &mut self,
        name: &str,
        expiry: &Expiry,
        owner: &str,
        waits: bool,
        cx: &Context<'_>,
    ) -> Expected {
        let ttl = if let Expiry::Ttl(ttl) = expiry { Some(*ttl) } else { None };
        if let Some(ttl) = ttl {
            self.grant(ttl, cx);
        }
        let mut refusals = if self.has_ended_here(cx.lease, cx) { no_lease() } else { Vec::new() };
        let holder = self.locks.get(name).and_then(|queue| queue.first());
        let own_token = holder.filter(|it| it.lease == cx.lease.id).map(|holder| holder.token);
        if holder.is_some() && own_token.is_none() && !waits {
            refusals.push(with(refusal("lock_held"), "holder", self.holder(name)));
        }
        if !refusals.is_empty() {
            return Err(refusals);
        }
        if own_token.is_none() {
            let place =
                QueueEntry { lease: cx.lease.id.clone(), token: cx.at, owner: owner.to_owned() };
            self.locks.entry(name.to_owned()).or_default().push(place);
        }
        let token = shown(own_token.unwrap_or(cx.at));
        let body = json!({ "name": name, "token": token, "lease": cx.lease.id, "owner": owner });
        Ok(success(200, with(body, "ttl_ms", ttl)))
    }

    pub(super) fn holder(&self, name: &str) -> Json {
        self.locks.get(name).and_then(|queue| queue.first()).map_or(Json::Null, |holder| {
            json!({ "lease": holder.lease, "token": shown(holder.token), "owner": holder.owner })
        })
    }

    pub(super) fn read_lock(&self, name: &str) -> Json {
        let waiting = self.locks.get(name).map_or(0, |queue| queue.len() - 1);
        success(200, with(json!({ "name": name, "waiting": waiting }), "holder", self.holder(name)))
    }

    /// Removes a place from a queue; returns whether it was there.
    pub(super) fn leave(&mut self, name: &str, is_it: impl Fn(&QueueEntry) -> bool) -> bool {
        let Some(queue) = self.locks.get_mut(name) else { return false };
        let was_there = queue.iter().any(&is_it);
        queue.retain(|place| !is_it(place));
        self.locks.retain(|_, queue| !queue.is_empty());
        was_there
    }

    pub(super) fn release(&mut self, name: &str, proof: &Proof) -> Expected {
        let is_released = self.leave(name, |place| match proof {
            Proof::Token(token) => place.token == 2 * token,
            Proof::Lease(lease) => place.lease == lease.id,
        });
        if !is_released {
            return Err(vec![refusal("lock_not_held")]);
        }
        Ok(success(200, json!({ "name": name, "released": true })))
    }

    /// Returns what may have ended at this time. Of the leases without keys and locks it returns only
    /// the `named` ones, since no response shows the end of the others.
    pub(in super::super) fn expiring(&self, now: u64, named: &[&str]) -> Vec<Expiring> {
        let keys = self.rows.iter().filter(|(_, row)| row.deadline.is_some_and(|end| end <= now));
        let mut ids: Vec<&str> = self.attached().map(String::as_str).collect();
        ids.extend(
            named.iter().filter(|id| self.leases.contains_key(**id) && !id.starts_with(ANY)),
        );
        ids.retain(|id| self.leases.get(*id).is_none_or(|lease| lease.deadline <= now));
        ids.sort_unstable();
        ids.dedup();
        let leases = ids.into_iter().map(|id| Expiring::Lease(id.to_owned()));
        keys.map(|(key, _)| Expiring::Key(key.clone())).chain(leases).collect()
    }

    /// Ends a key, a lease, or what is attached to a lease of another group that has ended.
    pub(in super::super) fn expire(&mut self, expiring: &Expiring) {
        match expiring {
            Expiring::Key(key) => {
                self.rows.remove(key);
                self.counter += 2;
            }
            Expiring::Lease(id) => {
                if self.leases.remove(id).is_none_or(|lease| lease.is_local) {
                    self.remove_attached(id);
                }
            }
        }
    }
}
