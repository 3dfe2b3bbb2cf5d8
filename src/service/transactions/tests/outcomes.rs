//! Tests that a transaction whose outcome is known reports that outcome.

use super::*;
use tetrarch_model::GroupId;

fn get(key: &'static str) -> KeyStep {
    KeyStep { key: key.into(), step: Step::Get }
}

fn keyed(service: &Service, is_keyed: bool) -> Context {
    let idempotency_key = is_keyed.then(|| IdempotencyKey::new("once".into(), [1; 16]));
    Context { idempotency_key, ..within(service, 1_000) }
}

/// Sets the keys `a` and `b` to 5, and returns their primary and their other group.
async fn open_accounts(node: &Node) -> (GroupId, GroupId) {
    let TxnResult { group, groups, .. } = node.txn(all([add("a", 5), add("b", 5)])).await.unwrap();
    (group, groups.into_iter().find(|other| *other != group).unwrap())
}

#[tokio::test(start_paused = true)]
async fn decision_gives_the_outcome_when_a_participant_cannot_finish() {
    let (committed, unmet) =
        (("unacknowledged", Outcome::Applied), ("unavailable", Outcome::NotApplied));
    for (amount, is_keyed, expected, left) in
        [(1, false, committed, "4"), (1, true, committed, "4"), (9, true, unmet, "5")]
    {
        let world = World::new();
        let (leader, node) = (Node::start(&world, 1), Node::start(&world, 2));
        let (_, participant) = open_accounts(&leader).await;
        // The decision is forgotten by then.
        tokio::time::sleep(Duration::from_secs(5)).await;
        world.set_round_trip(Duration::from_millis(10));
        let decided = world.proposals() + 2;
        let silence = async {
            while world.proposals() < decided {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            world.silence(Some(participant));
        };
        let send = || {
            node.service.txn("default", transfer("a", "b", amount), keyed(&node.service, is_keyed))
        };
        let error = tokio::join!(send(), silence).0.unwrap_err();
        assert_eq!((error.code(), error.outcome()), expected, "{error}");
        world.silence(None);
        assert_eq!(leader.value("a").await.unwrap(), left);
        if is_keyed {
            assert_eq!(send().await.unwrap().reply.succeeded, amount == 1);
            assert_eq!(leader.value("a").await.unwrap(), left);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_that_only_reads_has_no_unknown_outcome() {
    for request in [all([get("a")]), all([get("a"), get("b")])] {
        let world = World::new();
        let node = Node::start(&world, 1);
        world.lose_next(u64::MAX);
        let error = node.txn(request).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), ("unavailable", Outcome::NotApplied));
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_for_one_group_is_replayed_after_a_split() {
    let world = World::new();
    let node = Node::start(&world, 1);
    let (primary, other) = open_accounts(&node).await;
    let split = world.catalog.borrow().as_ref().unwrap().groups.clone();
    let mut merged = split.clone();
    let ranges = std::mem::take(&mut merged.get_mut(&other).unwrap().ranges);
    merged.get_mut(&primary).unwrap().ranges.extend(ranges);
    let set_groups = |groups| {
        world.edit_catalog(|it| {
            (it.groups, it.epoch, it.resharding.founding_groups) = (groups, it.epoch + 1, 8);
        });
        world.own(1, 0, tetrarch_model::Slot::COUNT - 1);
    };
    let send = |key: &'static str| {
        let idempotency_key = Some(IdempotencyKey::new(key.into(), [1; 16]));
        let context = Context { idempotency_key, ..within(&node.service, 1_000) };
        node.service.txn_in_one_group("default", all([add("a", 1), add("b", 1)]), context)
    };
    set_groups(merged);
    let first = send("old").await.unwrap();
    set_groups(split);
    let again = send("old").await.unwrap();
    assert_eq!((again.replayed, again.reply, again.index), (true, first.reply, first.index));
    assert_eq!(send("new").await.unwrap_err().code(), "cross_group");
}
