//! etcd as a [`Target`], through its gRPC API.
//!
//! Promises: each site uses only its own member. Relies on: [`crate::etcd_callers`] for the calls
//! and the certainty of their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::etcd_callers::{EtcdCaller, EtcdConnections, MemberStatus};
use crate::targets::{Change, OperationError, ReadValue, ReadView, Replaces, Target, WriteAck};
use tetrarch_runtime::{Env, boxed};

/// The members of an etcd cluster, each a site.
#[derive(Debug)]
pub(crate) struct Etcd {
    client: EtcdConnections,
    /// The number of calls, which take the connections of a member in turn.
    calls: AtomicUsize,
}

impl Etcd {
    fn caller(&self, site: u64) -> EtcdCaller {
        let member = usize::try_from(site.saturating_sub(1)).unwrap_or(usize::MAX);
        self.client.caller(member, self.calls.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the status of a member.
    ///
    /// # Errors
    ///
    /// When it does not answer.
    pub(crate) async fn status(&self, site: u64) -> Result<MemberStatus, String> {
        self.caller(site).status().await.map_err(|error| error.to_string())
    }
}

#[boxed]
impl Target for Etcd {
    fn sites(&self) -> u64 {
        self.client.members()
    }

    async fn read(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        let mut caller = self.caller(site);
        let Some(found) = caller.get(key.as_bytes()).await? else { return Ok(ReadView::default()) };
        let read_value = ReadValue { value: found.value, name: None };
        Ok(ReadView { values: vec![read_value], token: Some(found.mod_revision.to_string()) })
    }

    async fn write(
        &self,
        site: u64,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        let (mut caller, key) = (self.caller(site), key.as_bytes());
        let revision = match replaces {
            Replaces::Anything => caller.put(key, &value).await?,
            Replaces::Seen(view) => {
                // A missing key has revision 0.
                let revision =
                    view.token.as_deref().and_then(|token| token.parse().ok()).unwrap_or(0);
                caller.put_if_unchanged(key, &value, revision).await?
            }
        };
        Ok(WriteAck { order: Some(revision), ..WriteAck::default() })
    }

    async fn change(
        &self,
        _site: u64,
        _key: &str,
        _change: &Change,
    ) -> Result<WriteAck, OperationError> {
        Err(OperationError::NotApplied("etcd has no atomic patches".to_owned()))
    }
}

/// Returns the members of a running etcd cluster and their version, if they all know a leader.
///
/// # Errors
///
/// When a URL is not valid, or a member does not answer.
pub(crate) async fn connect(urls: &[String], env: &Env) -> Result<(Arc<Etcd>, String), String> {
    let client = EtcdConnections::new(urls, env)?;
    let etcd = Arc::new(Etcd { client, calls: AtomicUsize::new(0) });
    let mut version = String::new();
    for site in 1..=etcd.sites() {
        let status = etcd.status(site).await?;
        if !status.led {
            return Err(format!("member {site} knows no leader"));
        }
        version = status.version;
    }
    Ok((etcd, version))
}
