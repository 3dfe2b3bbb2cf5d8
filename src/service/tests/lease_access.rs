//! Tests of who may renew a lease, end it, and attach to it.

use std::sync::Arc;

use super::*;
use crate::response::LeaseGranted;
use tetrarch_model::{Action, LeaseId, LeaseOp, lease_key};
use tetrarch_placement::{AccessState, Right, Rule};

const TTL: Duration = Duration::from_secs(10);

/// A user at one node.
struct User {
    service: Service,
    access: Access,
}

impl User {
    /// Creates a user who may read all keys, and has these rights for one prefix.
    fn new(service: &Service, name: &str, prefix: &'static str, rights: &[Right]) -> Self {
        let rule = |prefix: &'static str, rights: &[Right]| Rule {
            namespace: "*".to_owned(),
            prefix: prefix.into(),
            rights: rights.iter().copied().collect(),
        };
        let mut state = AccessState::default();
        state.roles.insert(name.to_owned(), vec![rule("", &[Right::Read]), rule(prefix, rights)]);
        state.users.insert(name.to_owned(), [name.to_owned()].into());
        Self { service: service.clone(), access: Access::Of(Arc::new(state.grant(name).unwrap())) }
    }

    fn context(&self) -> Context {
        Context { access: self.access.clone(), ..within(&self.service, 1_000) }
    }

    async fn grant(&self) -> LeaseId {
        self.service.lease_grant(TTL, None, self.context()).await.unwrap().id
    }

    async fn put(&self, key: &str, expiry: KeyExpiry) -> &'static str {
        let op = WriteOp::Put { value: Bytes::new(), content_type: None, expiry };
        code(self.service.write("default", key.to_owned().into(), op.into(), self.context()).await)
    }

    async fn lock(&self, name: &str, lifetime: LockLifetime) -> Result<LockAcquired, ServiceError> {
        let request = LockRequest { lifetime, owner: String::new(), wait: Duration::ZERO };
        self.service.lock_acquire("default", name.to_owned().into(), request, self.context()).await
    }

    async fn renew(&self, id: LeaseId) -> &'static str {
        code(self.service.lease_renew(id, self.context()).await)
    }

    async fn end(&self, id: LeaseId) -> &'static str {
        code(self.service.lease_revoke(id, self.context()).await)
    }

    /// Asserts that the user can do nothing with a lease, although the user has rights for `key`.
    async fn assert_refused(&self, id: LeaseId, key: &'static str) {
        assert_eq!([self.renew(id).await, self.end(id).await], ["forbidden"; 2]);
        assert_eq!(self.put(key, KeyExpiry::Lease(id)).await, "forbidden");
        assert_eq!(code(self.lock(key, LockLifetime::Lease(id)).await), "forbidden");
        let expiry = KeyExpiry::Lease(id);
        let op = WriteOp::Put { value: Bytes::new(), content_type: None, expiry };
        let then = vec![KeyStep { key: key.into(), step: Step::Write(op.into()) }];
        let txn = TxnRequest { then, ..TxnRequest::default() };
        assert_eq!(code(self.service.txn("default", txn, self.context()).await), "forbidden");
        assert_eq!(code(self.service.lease_get(id, self.context()).await), "ok");
    }
}

fn code<T>(result: Result<T, ServiceError>) -> &'static str {
    result.map_or_else(|error| error.code(), |_| "ok")
}

const WORKER: &[Right] = &[Right::Write, Right::Lock];

#[tokio::test(start_paused = true)]
async fn lease_is_used_only_by_its_owner_or_with_the_rights() {
    let world = World::new();
    let (leader, outside) = (world.service(1, true), world.service(9, false));
    let ann = User::new(&leader, "ann", "ann/", WORKER);
    let bob = User::new(&outside, "bob", "bob/", &Right::ALL);
    let peer = User::new(&outside, "peer", "ann/", WORKER);
    let id = ann.grant().await;
    peer.assert_refused(id, "ann/x").await;
    for number in 0..20 {
        assert_eq!(ann.put(&format!("ann/{number}"), KeyExpiry::Lease(id)).await, "ok");
    }
    bob.assert_refused(id, "bob/x").await;
    let partly = User::new(&leader, "partly", "ann/1", &Right::ALL);
    partly.assert_refused(id, "ann/1").await;
    assert_eq!([ann.renew(id).await, peer.renew(id).await], ["ok"; 2]);
    assert_eq!(peer.put("ann/x", KeyExpiry::Lease(id)).await, "ok");
    for (prefix, rights, result) in [
        ("ann/", &[Right::Delete, Right::Lock][..], "forbidden"),
        ("", WORKER, "forbidden"),
        ("", &[Right::Delete], "forbidden"),
        ("", &[Right::Delete, Right::Lock], "ok"),
    ] {
        assert_eq!(User::new(&leader, "cleaner", prefix, rights).end(id).await, result);
    }
    assert_eq!([ann.renew(id).await, bob.end(id).await], ["lease_not_found"; 2]);

    let admin = User::new(&leader, "admin", "", &[Right::Admin]);
    assert_eq!([ann.end(ann.grant().await).await, admin.end(ann.grant().await).await], ["ok"; 2]);
}

#[tokio::test(start_paused = true)]
async fn ended_lease_stays_ended_after_a_merge() {
    let world = World::new();
    let (leader, outside) = (world.service(1, true), world.service(9, false));
    let ann = User::new(&leader, "ann", "ann/", WORKER);
    let LeaseGranted { id, group, .. } =
        leader.lease_grant(TTL, None, ann.context()).await.unwrap();
    let keys = || (0..20).map(|number| format!("ann/{number}"));
    for key in keys() {
        assert_eq!(ann.put(&key, KeyExpiry::Lease(id)).await, "ok");
    }
    assert_eq!(ann.end(id).await, "ok");
    // A merge brings the row of a group that has not yet learned of the end.
    world.put_row(group, lease_key(id), world.rows_at(&lease_key(id)).remove(0));

    let admin = User::new(&outside, "admin", "", &Right::ALL);
    for user in [&ann, &admin, &User::new(&outside, "bob", "bob/", WORKER)] {
        let found = code(user.service.lease_get(id, user.context()).await);
        assert_eq!([found, user.renew(id).await, user.end(id).await], ["lease_not_found"; 3]);
    }
    for user in [&ann, &admin] {
        for key in keys() {
            assert_eq!(user.put(&key, KeyExpiry::Lease(id)).await, "lease_not_found");
            assert_eq!(code(user.lock(&key, LockLifetime::Lease(id)).await), "lease_not_found");
        }
    }
}

const ROUND_TRIP: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn key_attached_during_the_check_is_not_deleted_without_rights() {
    for round_trips in 0..6 {
        let world = World::new();
        let ann = User::new(&world.service(1, true), "ann", "", WORKER);
        let rights = [Right::Delete, Right::Lock];
        let cleaner = User::new(&world.service(2, true), "cleaner", "old/", &rights);
        let id = ann.grant().await;
        assert_eq!(ann.put("old/key", KeyExpiry::Lease(id)).await, "ok");
        world.set_round_trip(ROUND_TRIP);
        let attach = async {
            tokio::time::sleep(ROUND_TRIP * round_trips + ROUND_TRIP / 2).await;
            ann.put("new/key", KeyExpiry::Lease(id)).await
        };
        assert_ne!(tokio::join!(cleaner.end(id), attach), ("ok", "ok"), "after {round_trips}");
    }
}

#[tokio::test(start_paused = true)]
async fn rights_to_a_lease_are_checked_in_one_round_trip() {
    let world = World::new();
    let leader = world.service(1, true);
    let ann = User::new(&leader, "ann", "ann/", WORKER);
    let peer = User::new(&world.service(2, true), "peer", "ann/", WORKER);
    let without_owner = leader.lease_grant(TTL, None, within(&leader, 1_000)).await.unwrap().id;
    let owned = ann.grant().await;
    assert_eq!(ann.put("ann/key", KeyExpiry::Lease(owned)).await, "ok");
    world.set_round_trip(ROUND_TRIP);
    for id in [owned, without_owner] {
        let start = tokio::time::Instant::now();
        assert_eq!(peer.renew(id).await, "ok");
        assert_eq!(start.elapsed(), 2 * ROUND_TRIP, "one for the check, one for the renewal");
    }
}

#[tokio::test(start_paused = true)]
async fn lagging_replica_does_not_hide_the_owner_of_a_lease() {
    let world = World::new();
    let ann = User::new(&world.service(1, true), "ann", "ann/", WORKER);
    let bob = User::new(&world.service(2, true), "bob", "bob/", WORKER);
    world.hold(2);
    let id = ann.grant().await;
    let catch_up = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        world.release(2);
    };
    assert_eq!(tokio::join!(bob.end(id), catch_up).0, "forbidden");
}

#[tokio::test(start_paused = true)]
async fn leases_of_a_ttl_and_of_a_lock_are_protected() {
    let world = World::new();
    let service = world.service(1, true);
    let ann = User::new(&service, "ann", "ann/", WORKER);
    let bob = User::new(&service, "bob", "bob/", &Right::ALL);
    assert_eq!(ann.put("ann/key", KeyExpiry::Ttl(10_000)).await, "ok");
    let read = service.get("default", "ann/key".into(), ReadMode::Linearizable, bob.context());
    let of_key = read.await.unwrap().row.unwrap().lease.unwrap();
    let of_lock = ann.lock("ann/lock", LockLifetime::Ttl(TTL)).await.unwrap().lease;
    let writer = User::new(&service, "writer", "ann/", &[Right::Write, Right::Delete]);
    assert_eq!([writer.renew(of_lock).await, writer.end(of_lock).await], ["forbidden"; 2]);
    for id in [of_key, of_lock] {
        bob.assert_refused(id, "bob/x").await;
        assert_eq!([ann.renew(id).await, ann.end(id).await], ["ok"; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn lease_without_an_owner_serves_those_with_the_rights() {
    let world = World::new();
    let service = world.service(1, true);
    let ann = User::new(&service, "ann", "ann/", WORKER);
    let bob = User::new(&service, "bob", "bob/", &Right::ALL);
    let before_upgrade = LeaseId::new(Slot::of_hash(5), 7);
    let grant = Action::Lease(LeaseOp::Grant { id: before_upgrade, ttl_ms: 10_000 });
    legacy::replay(&service, before_upgrade.slot(), None, grant).await;
    let before_tokens = service.lease_grant(TTL, None, within(&service, 1_000)).await.unwrap().id;
    for (id, name) in [(before_tokens, "ann/a"), (before_upgrade, "ann/b")] {
        assert_eq!([ann.renew(id).await, bob.renew(id).await], ["ok"; 2], "nothing is attached");
        assert_eq!(ann.put(name, KeyExpiry::Lease(id)).await, "ok");
        ann.lock(name, LockLifetime::Lease(id)).await.unwrap();
        bob.assert_refused(id, "bob/x").await;
    }
    let open = User { service: service.clone(), access: Access::Open };
    assert_eq!(open.put("bob/shared", KeyExpiry::Lease(before_tokens)).await, "ok");
    for user in [&ann, &bob] {
        let results = [user.renew(before_tokens).await, user.end(before_tokens).await];
        assert_eq!(results, ["ok", "forbidden"], "each keeps a shared lease alive");
    }
    assert_eq!([ann.renew(before_upgrade).await, ann.end(before_upgrade).await], ["ok"; 2]);
}

#[tokio::test(start_paused = true)]
async fn repeated_end_of_a_lease_gets_the_first_response() {
    let world = World::new();
    let ann = User::new(&world.service(1, true), "ann", "ann/", WORKER);
    let id = ann.grant().await;
    for replayed in [false, true] {
        let idempotency_key = Some(IdempotencyKey::new("end".into(), [0; 16]));
        let ended = ann.service.lease_revoke(id, Context { idempotency_key, ..ann.context() });
        assert_eq!(ended.await.unwrap().replayed, replayed);
    }
}

#[tokio::test(start_paused = true)]
async fn new_user_does_not_own_the_leases_of_a_namesake() {
    let world = World::new();
    let service = world.service(1, true);
    let deleted = User::new(&service, "bob", "old/", WORKER);
    let id = deleted.grant().await;
    assert_eq!(deleted.put("old/key", KeyExpiry::Lease(id)).await, "ok");
    let (namespace, rights) = ("*".to_owned(), WORKER.iter().copied().collect());
    let mut state = AccessState::default();
    state.roles.insert("new".to_owned(), vec![Rule { namespace, prefix: "new/".into(), rights }]);
    state.users.insert("bob".to_owned(), ["new".to_owned()].into());
    state.created.insert("bob".to_owned(), 9);
    let new = User { service, access: Access::Of(Arc::new(state.grant("bob").unwrap())) };
    new.assert_refused(id, "new/key").await;
    assert_eq!(new.end(new.grant().await).await, "ok");
}

#[tokio::test(start_paused = true)]
async fn ttl_may_be_longer_than_a_day() {
    let ann = User::new(&World::new().service(1, true), "ann", "", WORKER);
    assert_eq!(ann.put("key", KeyExpiry::Ttl(48 * 60 * 60 * 1_000)).await, "ok");
    let granted = ann.service.lease_grant(Duration::from_hours(48), None, ann.context()).await;
    assert_eq!(code(granted), "ok");
}
