//! Tests that the idempotency records and leases of requests of version 1 are honoured after an upgrade.

use tetrarch_model::{
    Action, Command, LeaseId, LeaseOp, NamespaceId, NumberOp, Patch, Request, ScopedIdempotencyKey,
};

use super::*;
use crate::keys::batch::content_of;

/// Applies a request as releases 0.1.0 and 0.2.0 have logged it.
pub(super) async fn replay(
    service: &Service,
    slot: Slot,
    idempotency_key: Option<ScopedIdempotencyKey>,
    action: Action,
) {
    let routes = service.coordinator.routing_table().unwrap();
    let request = Request { epoch: routes.catalog.epoch, at_ms: 0, idempotency_key, action };
    let command = Command::Request(request).encode();
    let group = routes.group(slot).unwrap();
    let deadline = within(service, 1_000).deadline;
    service.coordinator.groups.propose(group, command.into(), deadline).await.unwrap();
}

async fn replay_write(service: &Service, key: &Bytes, write: &KeyRequest, once: &IdempotencyKey) {
    let coordinator = &service.coordinator;
    let routes = coordinator.routing_table().unwrap();
    let (entry, op) = coordinator.key_op(&routes, "default", key, write).unwrap();
    let slot = op.slot;
    let action = Action::Key(coordinator.namespace_spec(&routes, entry), op);
    replay(service, slot, Some(once.scoped(entry.id)), action).await;
}

fn idempotency_key(key: &'static str) -> IdempotencyKey {
    IdempotencyKey::new(key.into(), [1; 16])
}

fn keyed(service: &Service, key: IdempotencyKey) -> Context {
    Context { idempotency_key: Some(key), ..within(service, 5_000) }
}

fn increment() -> KeyRequest {
    WriteOp::Patch { patch: Patch::Number(NumberOp::Add("1".parse().unwrap())) }.into()
}

#[tokio::test(start_paused = true)]
async fn retry_finds_a_write_with_or_without_the_quotes_of_its_key() {
    for stored_key in ["a", "\"a\""] {
        let world = World::new();
        let leader = world.service(1, true);
        let key = Bytes::from_static(b"k");
        replay_write(&leader, &key, &increment(), &idempotency_key(stored_key)).await;
        for service in [leader.clone(), world.service(2, true)] {
            let quoted = IdempotencyKey { quoted: Some("\"a\"".into()), ..idempotency_key("a") };
            let context = by("ann", keyed(&service, quoted));
            let retry = service.write("default", key.clone(), increment(), context).await;
            assert!(retry.unwrap().replayed);
        }
        let row = get(&leader, ReadMode::Linearizable, 1_000).await.unwrap().row.unwrap();
        assert_eq!(row.value, "1");
    }
}

#[tokio::test(start_paused = true)]
async fn retry_of_a_user_finds_a_lease_that_was_granted_without_one() {
    let service = World::new().service(1, true);
    let key = idempotency_key("a");
    let slot = Slot::of_hash(key.part("lease slot", 0).number());
    let key_of_grant = key.part("lease", 0);
    let id = LeaseId::new(slot, key_of_grant.number());
    let grant = Action::Lease(LeaseOp::Grant { id, ttl_ms: 60_000 });
    replay(&service, slot, Some(key_of_grant.scoped(NamespaceId(0))), grant).await;

    let context = by("ann", keyed(&service, key));
    let retry = service.lease_grant(Duration::from_secs(60), None, context).await.unwrap();
    assert_eq!((retry.id, retry.replayed), (id, true));
}

#[tokio::test(start_paused = true)]
async fn retry_of_a_batch_finds_the_lines_that_had_their_own_entries() {
    let world = World::new();
    let service = world.service(1, true);
    let key_of_line = |line: u64| Bytes::from(format!("{line}{{k}}"));
    let write = KeyRequest::from(value("v"));
    for line in 1..3 {
        let key = key_of_line(line);
        let content = content_of(&key, &write, None);
        let once = idempotency_key("load").part("op", line).of_content(&content);
        replay_write(&service, &key, &write, &once).await;
    }
    let op_of_line = |line, text| {
        BatchOp::new(
            line,
            KeyStep { key: key_of_line(line), step: Step::Write(value(text).into()) },
        )
    };
    let context = || keyed(&service, idempotency_key("load"));

    let lines = (0..4).map(|line| op_of_line(line, "v")).collect();
    let results = service.batch("default").run(lines, context()).await;
    let replayed: Vec<_> = results.into_iter().map(|result| result.unwrap().replayed).collect();
    assert_eq!(replayed, [false, true, true, false]);
    assert_eq!(world.proposals(), 2 + 1);

    let lines = (2..5).map(|line| op_of_line(line, "other")).collect();
    let results = service.batch("default").run(lines, context()).await;
    let codes: Vec<_> =
        results.iter().map(|result| result.as_ref().err().map(ServiceError::code)).collect();
    assert_eq!(codes, [Some("idempotency_mismatch"), Some("idempotency_mismatch"), None]);
}

#[test]
fn fingerprint_of_a_line_is_made_of_the_bytes_of_version_1() {
    let content = content_of(&Bytes::from_static(b"k"), &value("v").into(), None);
    assert_eq!(content, &b"\x01\x02\0\0\0\0\0\0\0\0\0\0\x01k\0\0\x01v\0\0\0"[..]);
}
