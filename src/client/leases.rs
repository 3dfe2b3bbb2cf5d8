//! Leases: keys and locks that end unless their lease is renewed.
//!
//! Promises: a [`LeaseKeeper`] renews after a third of the time to live, and reports the loss of
//! the lease **before** another client may act on it. It counts from the moment at which the last
//! successful renewal was sent, never from its response. It reads the clock in short steps, since
//! timers stop while a machine is suspended and the lease does not. Renewals carry no idempotency
//! key: renewing twice is harmless, and a replayed response would renew nothing.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use std::time::Duration;
//! use tetrarch::client::{Client, WriteOptions};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let keeper = client.keep_lease(Duration::from_secs(10), None).await?;
//! let mine = WriteOptions { lease: Some(keeper.id().to_owned()), ..WriteOptions::default() };
//! client.put_with("default", b"workers/7", "here".into(), &mine).await?;
//! tokio::select! {
//!     lost = keeper.lost() => println!("stop working: {lost}"),
//!     _ = tokio::signal::ctrl_c() => keeper.revoke().await.map(drop)?,
//! }
//! # Ok(()) }
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::Method;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::call::{Call, Idempotency, Repeat, Target};
use super::encoding::{duration_text, segment};
use super::failure_log::FailureLog;
use super::locks::HeldLock;
use super::{Client, ClientError};
use tetrarch_runtime::Instant;
use tetrarch_runtime::clock::sleep_until;
use tetrarch_wire::{KV_GROUP, LEASES_PATH, LeaseEnded, LeaseGrant, LeaseNear, LeaseView};

/// The state of a lease, as its keeper knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease is live, at least until this time.
    Live {
        /// The end, by this process's clock.
        until: Instant,
    },
    /// The lease ended, or may have ended.
    Lost {
        /// How the loss was detected.
        reason: String,
    },
}

/// Renews a lease for as long as this value exists. After a drop the lease expires.
#[derive(Debug)]
pub struct LeaseKeeper {
    client: Client,
    id: String,
    ttl: Duration,
    state: watch::Receiver<LeaseState>,
    /// The time until which the lease is certainly live, in nanoseconds of an [`Instant`].
    until: Arc<AtomicU64>,
    /// The lock that the lease holds. A renewal counts only if this lock is still held after it.
    lock: Arc<OnceLock<HeldLock>>,
    /// Stops the task when dropped.
    _stop: DropGuard,
}

impl Client {
    /// Creates a lease. `near` names a key that will expire at the same time as the lease. A namespace with a home
    /// takes only leases that are near it.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn grant_lease(
        &self,
        ttl: Duration,
        near: Option<(&str, &str)>,
    ) -> Result<LeaseView, ClientError> {
        let namespace = near.map(|(ns, _)| ns);
        let near = near.map(|(ns, key)| LeaseNear { ns: ns.to_owned(), key: key.to_owned() });
        let body = LeaseGrant { ttl: duration_text(ttl), near };
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let mut call = Call::new(Method::POST, LEASES_PATH.to_owned(), repeat).json(&body);
        call.target = namespace.map_or(Target::AnyNode, Target::Namespace);
        let answer = self.call(call).await?;
        let lease: LeaseView = answer.json()?;
        if let Some((ns, group)) = namespace.zip(answer.number(KV_GROUP)) {
            self.inner.selector.note_lease(ns, &lease.id, group);
        }
        Ok(lease)
    }

    /// Creates a lease for the keys and locks of a linearizable namespace, in its home if it has one.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn grant_lease_in(&self, ns: &str, ttl: Duration) -> Result<LeaseView, ClientError> {
        self.grant_lease(ttl, Some((ns, &self.any_key()))).await
    }

    /// Returns a key for `near`. It has one byte, which every namespace allows, and is
    /// random, so that the leases of a spread namespace are not all in one group.
    fn any_key(&self) -> String {
        let [byte, ..] = self.inner.env.rng.next().to_le_bytes();
        char::from(b'a' + byte % 26).to_string()
    }

    /// The state of a lease on the server.
    ///
    /// # Errors
    ///
    /// 404 `lease_not_found` when it ended.
    pub async fn lease(&self, id: &str) -> Result<LeaseView, ClientError> {
        self.call(Call::read(lease_path(id))).await?.json()
    }

    /// Restarts the time to live of a lease.
    ///
    /// # Errors
    ///
    /// 404 `lease_not_found` when it ended.
    pub async fn renew_lease(&self, id: &str) -> Result<LeaseView, ClientError> {
        self.renew_within(id, self.inner.options.timeout).await
    }

    async fn renew_within(&self, id: &str, time: Duration) -> Result<LeaseView, ClientError> {
        let mut call = Call::new(Method::POST, format!("{}/renew", lease_path(id)), Repeat::Free);
        call.timeout = Some(time.min(self.inner.options.timeout));
        self.call(call).await?.json()
    }

    /// Ends a lease and removes the keys and locks attached to it. Returns the number of keys that
    /// ended in its owner group.
    ///
    /// # Errors
    ///
    /// 404 `lease_not_found` when it had ended already.
    pub async fn revoke_lease(&self, id: &str) -> Result<u64, ClientError> {
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let mut call = Call::new(Method::DELETE, lease_path(id), repeat);
        call.needs_body = true;
        Ok(self.call(call).await?.json::<LeaseEnded>()?.keys)
    }

    /// Creates a lease and renews it in the background.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn keep_lease(
        &self,
        ttl: Duration,
        near: Option<(&str, &str)>,
    ) -> Result<LeaseKeeper, ClientError> {
        let asked = self.inner.env.clock.now();
        let lease = self.grant_lease(ttl, near).await?;
        Ok(self.keeper(lease.id, Duration::from_millis(lease.ttl_ms), asked))
    }

    /// Creates a lease as [`Client::grant_lease_in`] does, and renews it in the background.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn keep_lease_in(&self, ns: &str, ttl: Duration) -> Result<LeaseKeeper, ClientError> {
        self.keep_lease(ttl, Some((ns, &self.any_key()))).await
    }

    /// Renews an existing lease in the background. It renews once at once, to learn the remaining
    /// time.
    ///
    /// # Errors
    ///
    /// 404 `lease_not_found` when it ended.
    pub async fn keep_lease_of(&self, id: &str) -> Result<LeaseKeeper, ClientError> {
        let asked = self.inner.env.clock.now();
        let lease = self.renew_lease(id).await?;
        Ok(self.keeper(lease.id, Duration::from_millis(lease.ttl_ms), asked))
    }

    fn keeper(&self, id: String, ttl: Duration, asked: Instant) -> LeaseKeeper {
        let stop = CancellationToken::new();
        let (sender, state) = watch::channel(LeaseState::Live { until: asked + ttl });
        let until = Arc::new(AtomicU64::new((asked + ttl).0));
        let (client, lease, stopped) = (self.clone(), id.clone(), stop.clone());
        let lock = Arc::new(OnceLock::new());
        let (renewed, held) = (Arc::clone(&until), Arc::clone(&lock));
        self.inner.env.tasks.spawn("lease-keeper", async move {
            tokio::select! {
                () = stopped.cancelled() => {}
                () = keep(&client, &lease, ttl, &sender, &renewed, &held) => {}
            }
        });
        LeaseKeeper { client: self.clone(), id, ttl, state, until, lock, _stop: stop.drop_guard() }
    }
}

/// Renews the lease until it or its lock is lost.
async fn keep(
    client: &Client,
    id: &str,
    ttl: Duration,
    state: &watch::Sender<LeaseState>,
    lives_until: &AtomicU64,
    lock: &OnceLock<HeldLock>,
) {
    let clock = &*client.inner.env.clock;
    let lose = |reason: &str| {
        state.send_replace(LeaseState::Lost { reason: reason.to_owned() });
    };
    let log = FailureLog::new(client, format!("lease {id} is not renewed"));
    let mut pause = ttl / 3;
    loop {
        let LeaseState::Live { until } = state.borrow().clone() else { return };
        let renewal = async {
            sleep_until(clock, clock.now() + pause).await;
            let asked = clock.now();
            let loss = match (client.renew_within(id, until.since(asked)).await, lock.get()) {
                (Ok(_), Some(lock)) => lock.loss(client, until.since(clock.now())).await,
                (renewed, _) => renewed.map(|_| None),
            };
            (asked, loss)
        };
        let (asked, renewed) = tokio::select! {
            biased;
            () = sleep_until(clock, until) => return lose("it could not be renewed in time"),
            renewed = renewal => renewed,
        };
        pause = match renewed {
            Ok(Some(reason)) => return lose(&reason),
            Ok(None) => {
                lives_until.store((asked + ttl).0, Ordering::SeqCst);
                state.send_replace(LeaseState::Live { until: asked + ttl });
                ttl / 3
            }
            Err(error) if error.is_missing_lease() => return lose("the server ended it"),
            // A node that refuses now may accept in a moment; the remaining time decides.
            Err(error) => {
                log.warn(&error);
                ttl / 20
            }
        };
    }
}

impl LeaseKeeper {
    /// Makes the keeper report the loss of this lock as that of the lease. It keeps the first lock
    /// that it is given.
    pub(super) fn hold(&self, lock: HeldLock) {
        self.lock.get_or_init(|| lock);
    }

    /// The id of the lease.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The time to live.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Whether the lease is certainly live now.
    pub fn is_live(&self) -> bool {
        let now = self.client.inner.env.clock.now();
        matches!(&*self.state.borrow(), LeaseState::Live { until } if *until > now)
    }

    /// The time since the lease was last certainly live; zero while it is live.
    pub fn over_for(&self) -> Duration {
        let now = self.client.inner.env.clock.now();
        now.since(Instant(self.until.load(Ordering::SeqCst)))
    }

    /// Waits until at most `remaining` of the time to live is left because renewals fail, or until
    /// the lease is lost. An application can then end its work before another client begins.
    pub async fn runs_out(&self, remaining: Duration) {
        let clock = &*self.client.inner.env.clock;
        let mut state = self.state.clone();
        loop {
            let until = match &*state.borrow_and_update() {
                LeaseState::Live { until } => *until,
                LeaseState::Lost { .. } => return,
            };
            let early = until.since(clock.now()).saturating_sub(remaining);
            if early.is_zero() {
                return;
            }
            tokio::select! {
                () = sleep_until(clock, clock.now() + early) => {}
                changed = state.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Waits until the lease is lost and returns the cause.
    pub async fn lost(&self) -> ClientError {
        let mut state = self.state.clone();
        let reason = match state.wait_for(|state| matches!(state, LeaseState::Lost { .. })).await {
            Ok(state) => match &*state {
                LeaseState::Lost { reason } => reason.clone(),
                LeaseState::Live { .. } => "it is no longer renewed".to_owned(),
            },
            Err(_ended) => "this process is stopping".to_owned(),
        };
        ClientError::LeaseLost { id: self.id.clone(), reason }
    }

    /// A receiver of the state changes, for an application that watches many leases.
    pub fn states(&self) -> watch::Receiver<LeaseState> {
        self.state.clone()
    }

    /// Ends the lease and removes the keys and locks attached to it. A lease that had already ended
    /// is not an error.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn revoke(self) -> Result<u64, ClientError> {
        match self.client.revoke_lease(&self.id).await {
            Err(error) if error.is_missing_lease() => Ok(0),
            done => done,
        }
    }

    /// Does the same, but spares the cluster the count of the keys in all groups.
    pub(super) async fn revoke_uncounted(self) -> Result<(), ClientError> {
        let repeat = Idempotency::Generated.repeat(&self.client.inner.env);
        let call = Call::new(Method::DELETE, lease_path(&self.id), repeat);
        match self.client.call(call.header("prefer", "return=minimal")).await {
            Err(error) if error.is_missing_lease() => Ok(()),
            answer => answer?.check_json::<LeaseEnded>(),
        }
    }
}

pub(super) fn lease_path(id: &str) -> String {
    format!("{LEASES_PATH}/{}", segment(id))
}
