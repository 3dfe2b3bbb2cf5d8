//! Large values, large deletions, and deletions in several partitions.

use bytes::Bytes;

use super::*;
use crate::store::testing::TestEtcd;
use tetrarch_model::etcd::{Span, StepResult};
use tetrarch_placement::Layout;
use tetrarch_service::etcd::deletions::EtcdDeletions;

fn of_prefix(prefix: &str, has_previous: bool) -> Delete {
    Delete { span: TestEtcd::prefix(prefix), has_previous }
}

/// Returns the number of deleted keys, and those in the result.
async fn delete(etcd: &TestEtcd, delete: Delete) -> Result<(u64, Vec<Bytes>), EtcdError> {
    match etcd.namespace.delete(delete, &etcd.context()).await?.1.results.pop() {
        Some((_, StepResult::Delete(count, keys))) => {
            Ok((count, keys.into_iter().map(|it| it.key).collect()))
        }
        other => panic!("{other:?}"),
    }
}

async fn put_megabytes(etcd: &TestEtcd, prefix: &str, count: usize) {
    for number in 0..count {
        etcd.put(&format!("{prefix}{number}"), vec![0; 1 << 20]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn large_values_and_deletions_are_taken_up_to_their_limits() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    put_megabytes(&etcd, "a", 70).await;
    let put = async |bytes| {
        let put = Put { key: "b".into(), value: vec![0; bytes].into(), ..Put::default() };
        etcd.namespace.put(put, &etcd.context()).await.map(|(revision, ..)| revision)
    };
    assert_eq!(
        put(2 << 20).await,
        Err(Refusal::TooLarge.into()),
        "the namespace has a lower limit"
    );
    etcd.world.edit_catalog(|catalog| {
        catalog.epoch += 1;
        catalog.namespaces.get_mut(TestEtcd::NAME).unwrap().limits =
            NamespaceLimits::widest(Layout::Etcd);
    });
    assert_eq!(delete(&etcd, of_prefix("a", false)).await, Ok((70, vec![])));
    assert_eq!(put(ETCD_REQUEST_BYTES_MAX).await, Ok(73), "the deletion is one revision");
    assert_eq!(put(ETCD_REQUEST_BYTES_MAX + 1).await, Err(Refusal::TooLarge.into()));
}

#[tokio::test(start_paused = true)]
async fn others_wait_until_the_leader_finishes_an_abandoned_deletion() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let TestEtcd { namespace, service, .. } = &etcd;
    put_megabytes(&etcd, "a", 11).await;
    namespace.grant(7, 600, &etcd.context()).await.unwrap();
    etcd.put_leased("a", "", 7).await;
    let op =
        EtcdOp::LargeTxn(Txn { then: vec![Step::Delete(of_prefix("a", false))], ..Txn::default() });
    let group = service.catalog().unwrap().group_of(namespace.main_slot()).unwrap();
    let begin = async {
        namespace.propose(namespace.main_slot(), None, op, &etcd.context()).await.unwrap();
        service.indexes(&[group], &etcd.context()).await
    };
    let jobs = tetrarch_jobs::Jobs::new(service.clone());
    for error in [
        EtcdDeletions(service)
            .between_deletions((namespace.id, &[group]), begin, &etcd.context())
            .await
            .unwrap_err()
            .into(),
        namespace.revoke(7, &etcd.context()).await.unwrap_err(),
        jobs.cut(&etcd.context()).await.unwrap_err().into(),
        jobs.group_rows(group, &etcd.context()).await.unwrap_err().into(),
        delete(&etcd, of_prefix("a0", false)).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("is being deleted"), "{error}");
    }
    let other = service.query_context.namespace_groups("default", etcd.context().deadline).await;
    service.cut_of_namespace(&other.unwrap(), &etcd.context()).await.unwrap();
    assert_eq!(namespace.revision(&etcd.context()).await, Ok(13));
    service.env().tasks.spawn("deletions", etcd.store.clone().finish_deletions());
    assert_eq!(etcd.node(2, false).await.put("a9", "").await, 15);
    assert_eq!(delete(&etcd, of_prefix("a", true)).await, Ok((1, vec!["a9".into()])));
    jobs.cut(&etcd.context()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_range_is_deleted_with_one_entry_for_each_partition() {
    let keys = [
        "!",
        "/r",
        "/r/a.io/",
        "/r/a.io/x/1",
        "/r/a.io/y/1",
        "/r/e",
        "/r/e-x/1",
        "/r/e/1",
        "/r/e/2",
        "/r/ez",
        "z",
    ];
    let etcd = TestEtcd::new(Layout::Kubernetes).await;
    for (first, from) in keys.into_iter().enumerate() {
        for end in first..=keys.len() {
            for key in keys {
                etcd.put(key, "").await;
            }
            let span = Span { from: from.into(), to: keys.get(end).map(|to| (*to).into()) };
            let expected: Vec<Bytes> = keys[first..end].iter().map(|key| (*key).into()).collect();
            let partitions: BTreeSet<_> =
                expected.iter().map(|key| etcd.namespace.prefix_of_key(key)).collect();
            let (before, asked) = (etcd.world.proposals(), Delete { span, has_previous: true });
            assert_eq!(delete(&etcd, asked.clone()).await, Ok((expected.len() as u64, expected)));
            assert_eq!(etcd.world.proposals() - before, partitions.len().max(1) as u64);
            assert_eq!(delete(&etcd, asked).await, Ok((0, vec![])));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_result_that_is_too_large_deletes_in_no_partition() {
    let etcd = TestEtcd::new(Layout::Kubernetes).await;
    etcd.fill("/r/a/", 200, "").await;
    put_megabytes(&etcd, "/r/b", 9).await;
    assert_eq!(delete(&etcd, of_prefix("/r/", true)).await, Err(Refusal::ResultTooLarge.into()));
    assert_eq!(delete(&etcd, of_prefix("/r/", false)).await, Ok((209, vec![])));
}

#[tokio::test(start_paused = true)]
async fn unknown_size_is_not_taken_for_zero() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    etcd.full_disks.lock().push(1);
    let (namespace, slot) = (&etcd.namespace, etcd.namespace.main_slot());
    let refusal = Box::pin(namespace.admit_deletion(slot, &etcd.context())).await.unwrap_err();
    assert!(refusal.to_string().contains("has not reported the size"), "{refusal}");
    assert!(!namespace.status(&etcd.context()).await.unwrap().is_size_known);

    etcd.service.usage().set([(namespace.id, (0, 0))].into());
    Box::pin(namespace.admit_deletion(slot, &etcd.context())).await.unwrap();
    assert!(namespace.status(&etcd.context()).await.unwrap().is_size_known);
}
