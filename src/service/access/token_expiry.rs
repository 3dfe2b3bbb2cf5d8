//! Finds the tokens that are in use and about to expire.
//!
//! Promises: a token that is far from its end costs a request no lock. Only tokens of the catalog are remembered.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use tetrarch_placement::{AccessState, TokenEntry, TokenHash};

use super::limits::{TOKEN_UNUSED_DIVISOR, TOKEN_WARNING_DIVISOR, TOKEN_WARNING_MAX_MS};

/// When this node last admitted each token that is about to expire, in milliseconds since 1970.
#[derive(Debug, Default)]
pub struct TokenExpiry(Mutex<BTreeMap<TokenHash, u64>>);

/// Returns the end of a token and the length of its warning period, if that period is running.
fn warning(token: &TokenEntry, now_ms: u64) -> Option<(u64, u64)> {
    let end = token.expires_ms?;
    let period =
        (end.saturating_sub(token.created_ms) / TOKEN_WARNING_DIVISOR).min(TOKEN_WARNING_MAX_MS);
    (end - period..end).contains(&now_ms).then_some((end, period))
}

impl TokenExpiry {
    pub(super) fn record_use(&self, access: &AccessState, hash: TokenHash, now_ms: u64) {
        if access.tokens.get(&hash).and_then(|token| warning(token, now_ms)).is_some() {
            let mut used = self.0.lock();
            if used.insert(hash, now_ms).is_none() {
                used.retain(|hash, _| access.tokens.contains_key(hash));
            }
        }
    }

    /// Returns the ends and the ids of these tokens, the earliest first.
    pub fn expiring(&self, access: &AccessState, now_ms: u64) -> Vec<(u64, String)> {
        let in_use = |(hash, used_ms): (&TokenHash, &u64)| {
            let (end, period) = warning(access.tokens.get(hash)?, now_ms)?;
            (now_ms.saturating_sub(*used_ms) <= period / TOKEN_UNUSED_DIVISOR)
                .then(|| (end, hash.id()))
        };
        let mut found: Vec<_> = self.0.lock().iter().filter_map(in_use).collect();
        found.sort_unstable();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_reported_only_while_used_near_its_end() {
        let (hash, expiry) = (TokenHash([1; 32]), TokenExpiry::default());
        let token = TokenEntry {
            user: "ann".into(),
            label: String::new(),
            created_ms: 0,
            expires_ms: Some(1_000),
        };
        let access = AccessState { tokens: [(hash, token)].into(), ..AccessState::default() };
        for (used, now, expected) in [(799, 800, 0), (800, 850, 1), (800, 851, 0), (999, 1_000, 0)]
        {
            expiry.record_use(&access, hash, used);
            assert_eq!(expiry.expiring(&access, now).len(), expected, "{used}, {now}");
        }
        assert_eq!(expiry.expiring(&access, 999), [(1_000, hash.id())]);
        assert_eq!(expiry.expiring(&AccessState::default(), 999), []);
    }
}
