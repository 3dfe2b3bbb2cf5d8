//! The rules by which a request is applied, as the last byte of a [`RequestV2`](super::RequestV2).
//!
//! They are part of the log entry, so that all replicas decide alike, whichever catalog they have. Entries of format 3
//! have a boolean in this byte.

use serde::{Deserialize, Serialize};

/// The rules by which a request is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
#[allow(clippy::struct_excessive_bools, reason = "each is one bit of the byte")]
pub struct RequestRules {
    /// Whether the namespace has reached its quota with its history. It then takes no value, also none that
    /// replaces a longer one, since that one would stay in the history. For a lock: whether the namespace has all the
    /// overhead that its quota allows.
    pub is_quota_used_up: bool,
    /// Whether only grants count against the limit of leases, and that limit and the one of idempotency records
    /// have reserves. Every request from catalog format 4 on has it.
    pub has_lease_reserve: bool,
    /// Whether the request begins the lease log, records the full TTL of a value that it replaces, and counts overhead.
    /// Every request from catalog format 6 on has it.
    pub has_lease_log: bool,
    /// Whether the node did not know the cluster time, so that no deadline follows from the time of the request. It is
    /// set only with `has_lease_log`.
    pub is_time_unknown: bool,
}

/// The byte has a rule that this release does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown rules of a request: {0:#04x}")]
pub struct UnknownRules(u8);

impl From<RequestRules> for u8 {
    fn from(rules: RequestRules) -> Self {
        Self::from(rules.is_quota_used_up)
            | (Self::from(rules.has_lease_reserve) << 1)
            | (Self::from(rules.has_lease_log) << 2)
            | (Self::from(rules.is_time_unknown) << 3)
    }
}

impl TryFrom<u8> for RequestRules {
    type Error = UnknownRules;

    fn try_from(bits: u8) -> Result<Self, UnknownRules> {
        let rules = Self {
            is_quota_used_up: bits & 1 != 0,
            has_lease_reserve: bits & 2 != 0,
            has_lease_log: bits & 4 != 0,
            is_time_unknown: bits & 8 != 0,
        };
        if u8::from(rules) == bits { Ok(rules) } else { Err(UnknownRules(bits)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[test]
    fn rules_of_format_3_are_a_boolean() {
        for is_quota_used_up in [false, true] {
            let rules = RequestRules { is_quota_used_up, ..RequestRules::default() };
            assert_eq!(encode(&rules, &[]), encode(&is_quota_used_up, &[]));
        }
        assert_eq!(RequestRules::try_from(16), Err(UnknownRules(16)));
    }
}
