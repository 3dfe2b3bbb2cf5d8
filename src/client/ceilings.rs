//! Ceilings: quotas on the sum of all namespaces whose names match a pattern.

use hyper::Method;

use super::call::Call;
use super::{Client, ClientError};
use tetrarch_wire::{CEILINGS_PATH, CeilingChange, CeilingList, CeilingView, ChangeReply};

impl Client {
    /// Returns the ceilings that this client may see, with what counts for each.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn ceilings(&self) -> Result<Vec<CeilingView>, ClientError> {
        let list: CeilingList = self.call(Call::read(CEILINGS_PATH.to_owned())).await?.json()?;
        Ok(list.ceilings)
    }

    /// Sets the ceiling of a pattern such as `team-*`; `None` removes it.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn set_ceiling(
        &self,
        pattern: &str,
        bytes: Option<u64>,
    ) -> Result<ChangeReply, ClientError> {
        let call = Call::administrative(Method::POST, CEILINGS_PATH.to_owned(), &self.inner.env);
        self.call(call.json(&CeilingChange { pattern: pattern.to_owned(), bytes })).await?.json()
    }
}
