//! Tells the caller of a write to an eventual namespace that two nodes may have executed it.
//!
//! A write goes to another node when a try has no answer, since the first node may be dead. The other
//! node may not have received the write, and then makes it again. It takes that back when the nodes meet.
//!
//! Promises: the callback runs before the call returns its success. Relies on each endpoint being one
//! node: behind a load balancer only the nodes find a duplicate.

use std::fmt;
use std::sync::Arc;

use super::Client;

/// A successful write to an eventual namespace that another node may have made as well.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PossibleDuplicate {
    /// The receipt that the call returns.
    pub receipt: String,
    /// The other endpoints at which a try may have taken effect.
    pub endpoints: Vec<String>,
}

impl fmt::Display for PossibleDuplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (receipt, endpoints) = (&self.receipt, self.endpoints.join(", "));
        write!(
            f,
            "write {receipt} may also have taken effect at {endpoints}, whose response is lost"
        )
    }
}

#[derive(Clone)]
pub(super) struct DuplicateCallback(Arc<dyn Fn(&PossibleDuplicate) + Send + Sync>);

impl fmt::Debug for DuplicateCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DuplicateCallback")
    }
}

impl Client {
    /// Returns the client with a callback for each write to an eventual namespace that two nodes may have
    /// executed, so that reads may show it twice until they meet. It runs before the call returns.
    /// [`Client::duplicates`] later shows whether they did.
    #[must_use]
    pub fn on_possible_duplicate(
        self,
        callback: impl Fn(&PossibleDuplicate) + Send + Sync + 'static,
    ) -> Self {
        Self { on_duplicate: Some(DuplicateCallback(Arc::new(callback))), ..self }
    }

    /// Reports a write that `endpoint` has confirmed, if the tries with an unknown outcome at
    /// `unknown_at` leave room for a second one.
    pub(super) fn report_second_write(
        &self,
        unknown_at: &[String],
        endpoint: &str,
        receipt: &str,
        is_replayed: bool,
    ) {
        let Some(DuplicateCallback(callback)) = &self.on_duplicate else { return };
        let mut endpoints = unknown_at.to_vec();
        endpoints.sort_unstable();
        endpoints.dedup();
        // A replayed write is that of an earlier try.
        if is_replayed && endpoints.len() == 1 {
            return;
        }
        endpoints.retain(|other| other != endpoint);
        if !endpoints.is_empty() {
            callback(&PossibleDuplicate { receipt: receipt.to_owned(), endpoints });
        }
    }
}
