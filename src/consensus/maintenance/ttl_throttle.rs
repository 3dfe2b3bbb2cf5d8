//! Slows down the writes of keys with a TTL while the leader of their group is behind with indexing or expiry.
//!
//! Why it exists: clients can have many entries in flight, and the leader has one. Without it, the memory for new
//! keys and the lateness of old ones could grow without a bound. Promises: it delays no other command.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;

use super::limits::{TTL_CREDIT_MAX, TTL_WORK_PER_CREDIT};
use tetrarch_model::{Action, Command, KeyExpiry};

/// The credit of a group that is not behind.
const UNLIMITED: i64 = i64::MAX;

/// How many more keys with a TTL a group takes.
#[derive(Debug)]
pub struct TtlThrottle(AtomicI64);

impl Default for TtlThrottle {
    fn default() -> Self {
        Self(AtomicI64::new(UNLIMITED))
    }
}

impl TtlThrottle {
    /// Starts or ends the throttling.
    pub fn set_behind(&self, is_behind: bool) {
        if is_behind {
            self.0.fetch_min(TTL_CREDIT_MAX, Relaxed);
        } else {
            self.0.store(UNLIMITED, Relaxed);
        }
    }

    /// Gives credit for keys that were indexed or have expired.
    pub fn note_work(&self, keys: u64) {
        self.add(keys.div_ceil(TTL_WORK_PER_CREDIT).cast_signed());
    }

    /// Returns whether a command may be proposed now.
    pub fn admit(&self, command: &Bytes) -> bool {
        let credit = self.0.load(Relaxed);
        let keys = if credit == UNLIMITED { 0 } else { keys_with_ttl(command) };
        if keys > 0 && credit > 0 {
            self.add(-keys);
        }
        keys == 0 || credit > 0
    }

    fn add(&self, keys: i64) {
        let changed =
            |credit: i64| (credit != UNLIMITED).then(|| (credit + keys).min(TTL_CREDIT_MAX));
        let _before = self.0.try_update(Relaxed, Relaxed, changed);
    }
}

fn keys_with_ttl(command: &Bytes) -> i64 {
    let Ok(command) = Command::decode(command) else { return 0 };
    if let Some(Action::Load(_, load)) = command.request().map(|request| &request.action) {
        return load.rows().flatten().map(|(_, row)| i64::from(row.ttl_ms > 0)).sum();
    }
    let writes = command.request().into_iter().flat_map(|request| request.action.writes());
    writes
        .map(|op| {
            i64::from(matches!(
                op.op.expiry(),
                KeyExpiry::Ttl(_) | KeyExpiry::KeepOrTtl(_) | KeyExpiry::Resumed { .. }
            ))
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::{
        KeyOp, NamespaceId, NamespaceSpec, Precondition, Request, ReturnRow, Slot, WriteOp,
    };

    fn puts(expiry: KeyExpiry) -> Bytes {
        let space = NamespaceSpec {
            id: NamespaceId(1),
            ordered: false,
            recorded: false,
            quota: None,
            value_bytes_max: 9,
        };
        let op = KeyOp {
            slot: Slot::of_hash(0),
            key: "k".into(),
            precondition: Precondition::None,
            return_row: ReturnRow::Nothing,
            op: WriteOp::Put { value: Bytes::new(), content_type: None, expiry },
        };
        let action = Action::Many(space, vec![op; 1024]);
        Command::Request(Request { epoch: 0, at_ms: 0, idempotency_key: None, action }).encode()
    }

    #[test]
    fn group_that_is_behind_takes_fewer_ttls_than_it_ends() {
        let (throttle, expiring) = (TtlThrottle::default(), puts(KeyExpiry::Ttl(1)));
        let admitted = |command: &Bytes| (0..20).filter(|_| throttle.admit(command)).count();
        throttle.set_behind(true);
        assert_eq!((admitted(&expiring), admitted(&puts(KeyExpiry::None))), (8, 20));
        throttle.note_work(6 * 1024);
        throttle.set_behind(true);
        assert_eq!(admitted(&expiring), 2);
        throttle.set_behind(false);
        assert_eq!(admitted(&expiring), 20);
    }
}
