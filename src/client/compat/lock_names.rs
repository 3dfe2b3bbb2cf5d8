//! Sends requests about a lock so that the node gets the name that was meant.
//!
//! Why it exists: proxies change paths such as `a//b` and `a/../b`, so such names go into `?name64=`.
//! Nodes of release 0.2.0 and earlier know names only in the path.
//!
//! Promises: such a name goes into a path only after a read has shown that it arrives unchanged.

use std::time::Duration;

use crate::call::Call;
use crate::encoding::{encode, is_safe_in_path, space_path, to_base64};
use crate::retry::Answer;
use crate::{Client, ClientError};
use tetrarch_wire::LockView;

/// The code of a route that a node does not have.
const NO_ROUTE: &str = "not_found";

impl Client {
    /// Sends a call whose path ends with the name of a lock.
    pub(crate) async fn call_lock(
        &self,
        ns: &str,
        name: &str,
        call: Call<'_>,
    ) -> Result<Answer, ClientError> {
        if is_safe_in_path(name.as_bytes()) {
            return self.call(call).await;
        }
        let mut path = format!("{}/lock?name64={}", space_path(ns), to_base64(name.as_bytes()));
        if let Some((_, query)) = call.path.split_once('?') {
            path = format!("{path}&{query}");
        }
        match self.call(Call { path, ..call.clone() }).await {
            Err(ClientError::Refused { mut problem, place }) if problem.code == NO_ROUTE => {
                if self.arrives_in_path(ns, name, call.timeout).await? {
                    return self.call(call).await;
                }
                problem.detail = format!(
                    "a proxy changes the lock's name {name:?} in a path, and the node's release takes \
                     it in no other way: upgrade the nodes, or choose a name without empty, \".\" and \
                     \"..\" parts between slashes"
                );
                Err(ClientError::Refused { problem, place })
            }
            answer => answer,
        }
    }

    /// Returns whether a node reads this lock when its name is in the path.
    async fn arrives_in_path(
        &self,
        ns: &str,
        name: &str,
        timeout: Option<Duration>,
    ) -> Result<bool, ClientError> {
        let path = format!("{}/locks/{}", space_path(ns), encode(name.as_bytes()));
        match self.call(Call { timeout, ..Call::read(path) }).await {
            Ok(answer) => Ok(answer.json::<LockView>().is_ok_and(|lock| lock.name == name)),
            // The proxy has refused the path, or has made it that of something else.
            Err(ClientError::Strange { status: 400..500, .. }) => Ok(false),
            Err(error) if matches!(error.code(), Some(NO_ROUTE | "invalid" | "key_not_found")) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}
