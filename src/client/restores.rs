//! The requests with which `tetrarch backup restore` closes, fills and opens namespaces.

use bytes::Bytes;
use hyper::Method;

use super::call::{Call, Idempotency, Repeat};
use super::encoding::segment;
use super::{Client, ClientError};
use crate::limits::{CLIENT_RESTORE_KEYS_BYTES, CLIENT_RESTORE_KEYS_MAX, CLIENT_RESTORE_STEP_MAX};
use std::collections::{BTreeMap, BTreeSet};
use tetrarch_wire::{
    NAMESPACES_PATH, Outcome, RESTORES_PATH, RestoreAdvance, RestoreBegin, RestoreFinish,
    RestoreKeys, RestoreRun, RestoresView,
};

impl Client {
    /// The namespaces whose restore is not finished.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn restores(&self) -> Result<RestoresView, ClientError> {
        self.call(Call::read(RESTORES_PATH.to_owned())).await?.json()
    }

    /// Closes namespaces for other clients, and begins a run that fills them or continues to.
    ///
    /// # Errors
    ///
    /// 409 when one has keys, or an unfinished restore from another source; also when the zone of a home has too
    /// few nodes, or its name exists.
    pub async fn begin_restore(&self, begin: &RestoreBegin) -> Result<RestoreRun, ClientError> {
        // A second execution takes over from the first.
        let call = self.restore_call(Method::POST, RESTORES_PATH.to_owned(), Repeat::Free);
        self.call(Call { needs_probe: true, ..call.json(begin) }).await?.json()
    }

    /// Records what a run has written.
    ///
    /// # Errors
    ///
    /// 409 when another run has taken over; 503 while too few nodes have an eventual namespace.
    pub async fn advance_restore(
        &self,
        run: u64,
        advance: &RestoreAdvance,
    ) -> Result<(), ClientError> {
        let call = self.restore_call(Method::PATCH, format!("{RESTORES_PATH}/{run}"), Repeat::Free);
        self.call(call.json(advance)).await?.check_no_content()
    }

    /// Writes keys and leases of a run into a namespace with the layout `etcd` or `kubernetes`. Each request is tried once,
    /// since a late attempt could undo a later write.
    ///
    /// # Errors
    ///
    /// 404 when another run has taken over.
    pub async fn restore_keys(&self, run: u64, keys: &RestoreKeys) -> Result<(), ClientError> {
        let divide = |keys: &RestoreKeys| {
            portions(keys, self.throttled_bytes().min(CLIENT_RESTORE_KEYS_BYTES)).into_iter().rev()
        };
        let mut open = Vec::from_iter(divide(keys));
        while let Some(portion) = open.pop() {
            let repeat = Idempotency::Off.repeat(&self.inner.env);
            let call =
                self.restore_call(Method::POST, format!("{RESTORES_PATH}/{run}/keys"), repeat);
            match self.call(Call { is_divisible: true, ..call.json(&portion) }).await {
                Err(error) if self.throttles(&error) && error.outcome() == Outcome::NotApplied => {
                    open.extend(divide(&portion));
                }
                answer => answer?.check_no_content()?,
            }
        }
        Ok(())
    }

    /// Writes a block of sorted keys. `alias` is the name of the namespace after the `prefix` of the run. A block
    /// that may have been written is not sent again, since a late attempt could undo a later write. An empty one
    /// tests whether the cluster takes blocks.
    ///
    /// # Errors
    ///
    /// 404 when another run has taken over.
    pub async fn restore_block(&self, alias: &str, block: Bytes) -> Result<(), ClientError> {
        let path = format!("{NAMESPACES_PATH}/{}/restore/blocks", segment(alias));
        let repeat = if block.is_empty() { Repeat::Free } else { Repeat::IfSure };
        let is_divisible = !block.is_empty();
        let call = Call { is_divisible, ..Call::new(Method::POST, path, repeat).body(block) };
        self.call(call.header("content-type", "application/octet-stream")).await?.check_no_content()
    }

    /// Opens all namespaces of a run for other clients.
    ///
    /// # Errors
    ///
    /// 409 when one is not complete, or another run has taken it over.
    pub async fn finish_restore(&self, run: u64, finish: RestoreFinish) -> Result<(), ClientError> {
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let mut call =
            self.restore_call(Method::POST, format!("{RESTORES_PATH}/{run}/finish"), repeat);
        call.needs_body = false;
        self.call(call.json(&finish)).await?.check_no_content()
    }

    /// Gives up the restore of a namespace, and deletes what it has written.
    ///
    /// # Errors
    ///
    /// 404 when the namespace has no unfinished restore.
    pub async fn abort_restore(&self, name: &str) -> Result<(), ClientError> {
        let path = format!("{NAMESPACES_PATH}/{}/restore", segment(name));
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        self.call(Call::new(Method::DELETE, path, repeat)).await?.check_no_content()
    }

    /// Returns a call that may have to wait for a node that does not answer.
    fn restore_call(&self, method: Method, path: String, repeat: Repeat) -> Call<'static> {
        let timeout = Some(self.inner.options.timeout.max(CLIENT_RESTORE_STEP_MAX));
        let is_each_try_separate = repeat == Repeat::Free;
        Call { timeout, is_each_try_separate, ..Call::new(method, path, repeat) }
    }
}

/// Divides keys into requests, each with the leases of its keys. The other leases follow.
fn portions(all: &RestoreKeys, bytes_max: usize) -> Vec<RestoreKeys> {
    let leases: BTreeMap<i64, _> = all.leases.iter().map(|lease| (lease.id, *lease)).collect();
    let (mut portions, mut bytes) = (Vec::<RestoreKeys>::new(), 0);
    for key in &all.keys {
        let size = key.key64.len() + key.value64.len();
        let is_full = |last: &RestoreKeys| {
            bytes + size > bytes_max || last.keys.len() >= CLIENT_RESTORE_KEYS_MAX
        };
        if portions.last().is_none_or(is_full) {
            portions.push(RestoreKeys::new(&all.namespace, Vec::new(), Vec::new()));
            bytes = 0;
        }
        bytes += size;
        if let Some(last) = portions.last_mut() {
            last.leases.extend(leases.get(&key.lease));
            last.keys.push(key.clone());
        }
    }
    let used: BTreeSet<i64> = all.keys.iter().map(|key| key.lease).collect();
    let others: Vec<_> = leases.into_values().filter(|lease| !used.contains(&lease.id)).collect();
    portions.extend(
        others
            .chunks(CLIENT_RESTORE_KEYS_MAX)
            .map(|some| RestoreKeys::new(&all.namespace, some.to_vec(), Vec::new())),
    );
    portions
}
