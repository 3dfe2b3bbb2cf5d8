//! Divides a limit between users, so that none of them can take all of it.
//!
//! Up to the limit every user gets a permit. A reserve follows, in which a user gets another permit only while it
//! holds fewer than are free.
//!
//! Promises: a single user gets the whole limit. A permit is held until it is dropped; getting one never waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Access;

/// Returns whether a user that holds `held` of the `used` permits gets another one.
pub(crate) const fn has_share(held: usize, used: usize, limit: usize, reserve: usize) -> bool {
    used < limit || held + used < limit + reserve
}

/// Permits that users share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SharedPermits(Arc<Mutex<Account>>);

#[derive(Debug, Default)]
struct Account {
    limit: usize,
    reserve: usize,
    used: usize,
    /// The permits of each user that holds some. Clients of a cluster without users count as one.
    held: BTreeMap<String, usize>,
}

impl SharedPermits {
    /// Creates `limit` permits for anybody, and `reserve` more for users that hold few.
    pub fn new(limit: usize, reserve: usize) -> Self {
        Self(Arc::new(Mutex::new(Account { limit, reserve, ..Account::default() })))
    }

    /// Changes both numbers. Permits that are held stay.
    pub(crate) fn resize(&self, limit: usize, reserve: usize) {
        let mut account = self.0.lock();
        (account.limit, account.reserve) = (limit, reserve);
    }

    /// Returns the limit without the reserve.
    pub(crate) fn limit(&self) -> usize {
        self.0.lock().limit
    }

    /// Returns a permit; `None` if the user has its share.
    pub fn take(&self, access: &Access) -> Option<UserPermit> {
        let user = access.user().unwrap_or_default();
        let Account { limit, reserve, used, held } = &mut *self.0.lock();
        if !has_share(held.get(user).copied().unwrap_or(0), *used, *limit, *reserve) {
            return None;
        }
        *used += 1;
        *held.entry(user.to_owned()).or_default() += 1;
        Some(UserPermit { permits: self.clone(), access: access.clone() })
    }

    /// Returns the permits in use, and the limit without the reserve.
    pub fn usage(&self) -> LimitUsage {
        let account = self.0.lock();
        LimitUsage::of(account.used, account.limit)
    }
}

/// A user's permit; dropping it frees it.
#[derive(Debug)]
pub struct UserPermit {
    permits: SharedPermits,
    access: Access,
}

impl Drop for UserPermit {
    fn drop(&mut self) {
        let (user, mut account) = (self.access.user().unwrap_or_default(), self.permits.0.lock());
        account.used -= 1;
        match account.held.get_mut(user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(account.held.remove(user)),
        }
    }
}

/// How much of a limit is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitUsage {
    /// What counts against it.
    pub used: u64,
    /// The limit, without its reserve.
    pub max: u64,
}

impl LimitUsage {
    /// Returns the usage of a limit of this process.
    pub const fn of(used: usize, max: usize) -> Self {
        Self { used: used as u64, max: max as u64 }
    }

    /// Returns the used part in percent.
    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.max.max(1)
    }

    /// Returns what orders usages from the emptiest to the fullest.
    pub fn fullness(self) -> (u64, u64) {
        (self.percent(), self.used)
    }
}
