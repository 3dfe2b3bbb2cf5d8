//! Locks: one holder at a time, in the order of the requests, each with a fencing token greater
//! than all before.
//!
//! Promises: a [`LockGuard`] renews its lease, and reads the lock after each renewal. So it reports
//! the loss of the lock within one time to live, also when the lease outlives the lock. The token lets the protected
//! resource reject a former holder. The client creates the lease before it requests the lock and
//! renews it while waiting in the queue, so the place in the queue ends with the process. After a
//! drop without [`LockGuard::release`] the lock ends with its lease, some seconds later.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! use std::time::Duration;
//! use tetrarch::client::{Client, LockOptions};
//!
//! # async fn tour(client: Client) -> Result<(), tetrarch::client::ClientError> {
//! let options = LockOptions { wait: Duration::from_secs(30), ..LockOptions::default() };
//! let guard = client.lock("default", "reports/nightly", &options).await?;
//! println!("working with token {}", guard.token());
//! tokio::select! {
//!     lost = guard.lost() => println!("stop at once: {lost}"),
//!     () = tokio::time::sleep(Duration::from_secs(5)) => guard.release().await?,
//! }
//! # Ok(()) }
//! ```

use std::time::Duration;

use hyper::Method;

use super::call::{Call, Idempotency};
use super::encoding::{Query, duration_text, encode, is_safe_in_path, space_path, to_base64};
use super::failure_log::FailureLog;
use super::{Client, ClientError, LeaseKeeper, LeaseState, Transaction, Txn};
use crate::limits;
use tetrarch_wire::{
    KV_REPLAYED, LockAcquire, LockHeld, LockHolder, LockReleased, LockView, Outcome,
};

/// How to request a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// How long the lock stays held after its holder has vanished.
    pub ttl: Duration,
    /// How long to wait in the lock queue; zero for no wait.
    pub wait: Duration,
    /// The name of the holder, shown to other users.
    pub owner: Option<String>,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(10), wait: Duration::ZERO, owner: None }
    }
}

/// A lock that is held.
#[derive(Debug)]
pub struct LockGuard {
    client: Client,
    ns: String,
    name: String,
    held: LockHeld,
    keeper: LeaseKeeper,
}

/// One acquisition of a lock.
#[derive(Debug)]
pub(super) struct HeldLock {
    ns: String,
    held: LockHeld,
}

impl HeldLock {
    /// Returns how the lock was lost; `None` if it is still held.
    pub(super) async fn loss(
        &self,
        client: &Client,
        time: Duration,
    ) -> Result<Option<String>, ClientError> {
        let mut call = Call::read(lock_path(&self.ns, &self.held.name)?);
        call.timeout = Some(time.min(client.inner.options.timeout));
        let how = match client.call(call).await {
            Ok(answer) => match answer.json::<LockView>()?.holder {
                Some(holder) if is_same(&holder, &self.held) => return Ok(None),
                Some(_) => "another client holds it",
                None => "it was released, or its namespace was replaced",
            },
            Err(error) => match error.code() {
                Some("namespace_not_found") => "its namespace was deleted",
                Some("mode_unsupported") => "its namespace has become eventual",
                _ => return Err(error),
            },
        };
        Ok(Some(format!("it no longer holds the lock {:?}: {how}", self.held.name)))
    }
}

/// Returns whether a holder is that of an acquisition. The token alone does not tell: it may repeat
/// in a namespace that was deleted and created again.
fn is_same(holder: &LockHolder, held: &LockHeld) -> bool {
    holder.token == held.token && holder.lease == held.lease
}

impl Client {
    /// Acquires a lock, waiting in its queue if necessary.
    ///
    /// # Errors
    ///
    /// 409 `lock_held` when another client holds it at the end of the wait.
    pub async fn lock(
        &self,
        ns: &str,
        name: &str,
        options: &LockOptions,
    ) -> Result<LockGuard, ClientError> {
        self.lock_unless(ns, name, options, std::future::pending()).await
    }

    /// Acquires a lock as [`Client::lock`] does, unless `given_up` completes first. The client then
    /// leaves the queue at once, and not only when the lease ends.
    ///
    /// # Errors
    ///
    /// As [`Client::lock`]; [`ClientError::TimeUp`] when `given_up` completed first.
    pub async fn lock_unless(
        &self,
        ns: &str,
        name: &str,
        options: &LockOptions,
        given_up: impl Future<Output = ()>,
    ) -> Result<LockGuard, ClientError> {
        lock_path(ns, name)?;
        let mut given_up = std::pin::pin!(given_up);
        let keeper = tokio::select! {
            keeper = self.keep_lease(options.ttl, Some((ns, name))) => keeper?,
            () = &mut given_up => return Err(ClientError::TimeUp),
        };
        let asked = self.acquire_with_wait(ns, name, options, &keeper);
        let held = tokio::select! {
            held = asked => held,
            lost = keeper.lost() => Err(lost),
            () = given_up => Err(ClientError::TimeUp),
        };
        match held {
            Ok(held) => {
                keeper.hold(HeldLock { ns: ns.to_owned(), held: held.clone() });
                let (client, ns, name) = (self.clone(), ns.to_owned(), name.to_owned());
                Ok(LockGuard { client, ns, name, held, keeper })
            }
            Err(error) => {
                // Ending the lease also ends the place in the queue. If this fails too, the lease
                // expires.
                drop(keeper.revoke_uncounted().await);
                Err(error)
            }
        }
    }

    /// Requests the lock until the wait is over; each request waits for a part of that time.
    async fn acquire_with_wait(
        &self,
        ns: &str,
        name: &str,
        options: &LockOptions,
        keeper: &LeaseKeeper,
    ) -> Result<LockHeld, ClientError> {
        let clock = &self.inner.env.clock;
        let end = clock.now() + options.wait;
        let log = FailureLog::new(self, format!("the request for lock {name:?} in {ns} failed"));
        loop {
            let wait = end.since(clock.now()).min(limits::CLIENT_LOCK_WAIT);
            let body = LockAcquire {
                ttl: None,
                lease: Some(keeper.id().to_owned()),
                owner: options.owner.clone(),
                wait: (!wait.is_zero()).then(|| duration_text(wait)),
            };
            match self.acquire_once(ns, name, &body, wait).await {
                Ok(Some(held)) => return Ok(held),
                Ok(None) => {}
                Err(error) if error.is_lock_held() && clock.now() < end => {}
                // One more request tells who has the lock.
                Err(error) if error.is_lock_not_held() => {}
                Err(error) if self.lets_wait_go_on(&error) && clock.now() < end => {
                    log.warn(&error);
                    let pause = Duration::from_millis(limits::CLIENT_BACKOFF_MS.1);
                    tokio::time::sleep(pause.min(end.since(clock.now()))).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether a client that waits for a lock may ask again after this error.
    fn lets_wait_go_on(&self, error: &ClientError) -> bool {
        // The lease keeps its place in the queue. If a node is only now removing the place of the
        // last request, that of the next one may go with it. Whether the lease lives, its keeper
        // knows.
        error.outcome() == Outcome::Unknown || error.is_missing_lease() || !self.is_permanent(error)
    }

    /// Requests the lock once; `None` if it was acquired and is no longer held.
    async fn acquire_once(
        &self,
        ns: &str,
        name: &str,
        body: &LockAcquire,
        wait: Duration,
    ) -> Result<Option<LockHeld>, ClientError> {
        let timeout = self.inner.options.timeout;
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let mut call = Call::new(Method::POST, lock_path(ns, name)?, repeat).json(body);
        call.timeout = Some(timeout + wait);
        call.try_timeout = Some((timeout / 3).max(limits::CLIENT_TRY_MIN) + wait);
        let answer = self.call(call).await?;
        let held: LockHeld = answer.json()?;
        // A node that did not know the result of an earlier try may have left the queue
        // since. The same lease then gets the lock anew.
        let is_held = answer.header(KV_REPLAYED).is_none() || self.holds(ns, name, &held).await?;
        Ok(is_held.then_some(held))
    }

    async fn holds(&self, ns: &str, name: &str, held: &LockHeld) -> Result<bool, ClientError> {
        let holder = self.lock_state(ns, name).await?.holder;
        Ok(holder.is_some_and(|holder| is_same(&holder, held)))
    }

    /// The holder of a lock and the length of its queue.
    ///
    /// # Errors
    ///
    /// As [`Client::get`].
    pub async fn lock_state(&self, ns: &str, name: &str) -> Result<LockView, ClientError> {
        self.call(Call::read(lock_path(ns, name)?)).await?.json()
    }

    /// Releases a lock by its token.
    ///
    /// # Errors
    ///
    /// 409 `lock_not_held` when the holder with this token no longer has the lock.
    pub async fn release_lock(&self, ns: &str, name: &str, token: u64) -> Result<(), ClientError> {
        self.release_by(ns, name, "token", token.to_string()).await
    }

    async fn release_by(
        &self,
        ns: &str,
        name: &str,
        by: &'static str,
        value: String,
    ) -> Result<(), ClientError> {
        let mut query = Query::after(lock_path(ns, name)?);
        query.add(by, value);
        let repeat = Idempotency::Generated.repeat(&self.inner.env);
        let call = Call::new(Method::DELETE, query.path(), repeat);
        self.call(call).await?.check_json::<LockReleased>()
    }
}

impl LockGuard {
    /// The fencing token: greater than that of every holder before.
    pub fn token(&self) -> u64 {
        self.held.token
    }

    /// Begins a transaction with the condition that this guard still holds the lock. It must be executed in the
    /// namespace of the lock.
    #[must_use]
    pub fn txn(&self) -> Txn {
        Txn::new().when_lock_held(&self.name, &self.held.lease, self.held.token)
    }

    /// Does what [`Client::transact`] does in the namespace of the lock, and commits only while the lock is held.
    ///
    /// # Errors
    ///
    /// As [`Client::transact`]; [`ClientError::LeaseLost`] when the lock is lost.
    pub async fn transact<T, E: From<ClientError>>(
        &self,
        keys: &[&[u8]],
        function: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.client.transact_under(Some(self), &self.ns, keys, function).await
    }

    /// The id of the lease that holds the lock.
    pub fn lease(&self) -> &str {
        self.keeper.id()
    }

    /// Whether the lock is held now, unless a client has ended it since the last renewal.
    pub fn is_held(&self) -> bool {
        self.keeper.is_live()
    }

    /// Waits until at most `remaining` of the time is left for which the lock is certainly held,
    /// because renewals of its lease fail, or until it is lost.
    pub async fn runs_out(&self, remaining: Duration) {
        self.keeper.runs_out(remaining).await;
    }

    /// The time since the lock was last certainly held; zero while it is held.
    pub fn over_for(&self) -> Duration {
        self.keeper.over_for()
    }

    /// A receiver of the state of its lease, which changes with each renewal.
    pub fn states(&self) -> tokio::sync::watch::Receiver<LeaseState> {
        self.keeper.states()
    }

    /// How long the lock stays held without a renewal.
    pub fn ttl(&self) -> Duration {
        self.keeper.ttl()
    }

    /// Waits until the lock is lost and returns the cause. A release by another client, and the
    /// end of the namespace, are noticed at the next renewal.
    pub async fn lost(&self) -> ClientError {
        self.keeper.lost().await
    }

    /// Releases the lock and ends its lease.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; also when the lock was lost before.
    pub async fn release(self) -> Result<(), ClientError> {
        // By the lease: in a namespace that was created again, the token may be another holder's.
        let lease = self.lease().to_owned();
        let released = self.client.release_by(&self.ns, &self.name, "lease", lease).await;
        let revoked = self.keeper.revoke_uncounted().await;
        released.and(revoked)
    }
}

/// Returns the path of a lock. Proxies change paths such as `a//b` and `a/../b`, so such a name goes into the query.
fn lock_path(ns: &str, name: &str) -> Result<String, ClientError> {
    if matches!(name, "" | "." | "..") {
        return Err(ClientError::Key);
    }
    if !is_safe_in_path(name.as_bytes()) {
        return Ok(format!("{}/lock?name64={}", space_path(ns), to_base64(name.as_bytes())));
    }
    Ok(format!("{}/locks/{}", space_path(ns), encode(name.as_bytes())))
}
