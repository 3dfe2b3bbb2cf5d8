//! Tests of the leases of etcd's API.

use super::*;
use crate::store::testing::TestEtcd;
use tetrarch_model::etcd::Put;
use tetrarch_model::{Command, LeaseRow, lease_key};
use tetrarch_placement::Layout;
use tetrarch_service::ReadMode;

const LAYOUTS: [Layout; 2] = [Layout::Etcd, Layout::Kubernetes];
const WRITER: &[Right] = &[Right::Read, Right::Write];

async fn exists(etcd: &TestEtcd, key: &'static str) -> bool {
    let read = etcd.service.get(TestEtcd::NAME, key.into(), ReadMode::Linearizable, etcd.context());
    read.await.unwrap().row.is_some()
}

async fn keys(etcd: &TestEtcd, id: i64) -> Option<Vec<Bytes>> {
    etcd.namespace.lease(id, true, &etcd.context()).await.unwrap().1.map(|life| life.keys)
}

fn denial<T: std::fmt::Debug>(result: Result<T, EtcdError>) -> String {
    let Err(EtcdError::Service(error)) = result else { panic!("{result:?}") };
    assert_eq!(error.error_code(), ErrorCode::Forbidden);
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn grant_checks_the_id_and_the_ttl_and_survives_a_lost_response() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await;
        let (namespace, context) = (&etcd.namespace, &etcd.context());
        assert_eq!(namespace.grant(-1, 0, context).await, Ok((1, -1, ETCD_TTL_MIN_S)));
        assert_eq!(namespace.grant(-1, 60, context).await, Err(Refusal::LeaseExists.into()));
        assert_eq!(
            namespace.grant(2, ETCD_TTL_MAX_S + 1, context).await,
            Err(Refusal::TtlTooLarge.into())
        );
        etcd.world.lose_next(1);
        let (_, generated, _) = namespace.grant(0, ETCD_TTL_MAX_S, context).await.unwrap();
        assert!(generated > 0);
        assert_eq!(namespace.leases(context).await, Ok((1, vec![generated, -1])));
    }
}

#[tokio::test(start_paused = true)]
async fn revoked_id_is_reused_without_the_keys_that_it_had() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await.node(2, true).await;
        let (namespace, context) = (&etcd.namespace, &etcd.context());
        namespace.grant(5, 60, context).await.unwrap();
        for key in ["/registry/pods/a", "attached", "detached"] {
            etcd.put_leased(key, "", 5).await;
        }
        etcd.put("detached", "").await;
        assert_eq!(keys(&etcd, 5).await.unwrap(), ["/registry/pods/a", "attached"]);
        let revision = namespace.revoke(5, context).await.unwrap();
        assert!(!exists(&etcd, "/registry/pods/a").await);
        assert_eq!(
            [exists(&etcd, "attached").await, exists(&etcd, "detached").await],
            [false, true]
        );
        assert_eq!(namespace.renew(5, context).await, Ok((revision, None)));
        assert_eq!(namespace.revoke(5, context).await, Err(Refusal::LeaseNotFound.into()));
        let put = Put { key: "/registry/pods/b".into(), lease: 5, ..Put::default() };
        assert_eq!(namespace.put(put, context).await.unwrap_err(), Refusal::LeaseNotFound.into());
        namespace.grant(5, 30, context).await.unwrap();
        assert_eq!(keys(&etcd, 5).await, Some(Vec::new()));
        assert_eq!(
            namespace.renew(5, context).await,
            Ok((revision, Some(Duration::from_secs(30))))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn revocation_does_not_succeed_while_another_group_keeps_a_key() {
    let etcd = TestEtcd::new(Layout::Kubernetes).await;
    let group =
        |key: &str| etcd.service.catalog()?.group_of(etcd.namespace.slot_of(key.as_bytes()));
    let key = ["/registry/pods/a", "/registry/events/a"]
        .into_iter()
        .find(|it| group(it) != group(""))
        .unwrap();
    for id in [5, 6] {
        etcd.namespace.grant(id, 60, &etcd.context()).await.unwrap();
    }
    etcd.put_leased(key, "", 5).await;
    etcd.namespace.revoke(5, &etcd.context()).await.unwrap();
    assert!(!exists(&etcd, key).await);
    etcd.put_leased(key, "", 6).await;
    etcd.world.silence(group(key));
    let result = etcd.namespace.revoke(6, &etcd.context()).await;
    assert!(
        matches!(result, Err(EtcdError::Service(it)) if it.outcome() != tetrarch_service::Outcome::NotApplied)
    );
}

#[tokio::test(start_paused = true)]
async fn expiry_frees_the_id_unless_a_renewal_overtakes_it() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await;
        let (namespace, context) = (&etcd.namespace, &etcd.context());
        namespace.grant(5, 60, context).await.unwrap();
        etcd.put_leased("k", "", 5).await;
        let native = namespace.find(5, context).await.unwrap().1.unwrap();
        let group = etcd.service.catalog().unwrap().group_of(native.slot()).unwrap();
        for is_renewed in [true, false] {
            // What the leader proposes when its timer runs out.
            let row = LeaseRow::decode(&etcd.world.rows_at(&lease_key(native))[0]).unwrap();
            let expired_leases = vec![(native, row.renewed)];
            let expiry =
                Command::Maintenance(Maintenance { expired_leases, ..Maintenance::default() });
            if is_renewed {
                namespace.renew(5, context).await.unwrap();
            }
            let groups = &etcd.service.coordinator.groups;
            groups.propose(group, expiry.encode().into(), context.deadline).await.unwrap();
            assert_eq!([exists(&etcd, "k").await, keys(&etcd, 5).await.is_some()], [is_renewed; 2]);
        }
        namespace.grant(5, 60, context).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn native_api_shows_the_id_of_clients_and_counts_each_key_once() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await;
        let (service, context) = (&etcd.service, etcd.context());
        etcd.namespace.grant(-5, 60, &context).await.unwrap();
        for key in ["home", "/registry/pods/a", "/registry/events/a"] {
            etcd.put_leased(key, vec![0; 10_000], -5).await;
        }
        let near = Some((TestEtcd::NAME, "home".into()));
        service.lease_grant(Duration::from_secs(9), near, context.clone()).await.unwrap();
        let (mut leases, _) = service.lease_list(LeaseId(0), 10, None, &context).await.unwrap();
        leases.sort_by_key(|lease| lease.ttl);
        let listed: Vec<_> = leases.iter().map(|lease| (lease.etcd.clone(), lease.keys)).collect();
        assert_eq!(listed, [(None, 0), (Some((TestEtcd::NAME.to_owned(), -5)), 3)]);
        assert_eq!(service.lease_revoke(leases[1].id, context).await.unwrap().keys, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn refusals_name_the_id_of_clients_and_a_renewal_uses_new_permissions() {
    let etcd = TestEtcd::new(Layout::Etcd).await;
    let (ann, bob) = (etcd.user("ann", &[("ann/", WRITER)]), etcd.user("bob", &[("bob/", WRITER)]));
    let namespace = etcd.node(2, true).await.namespace;
    namespace.grant(0xabc, 60, &ann).await.unwrap();
    let put = Put { key: "bob/k".into(), lease: 0xabc, ..Put::default() };
    for reason in [
        denial(namespace.renew(0xabc, &bob).await),
        denial(namespace.revoke(0xabc, &bob).await),
        denial(namespace.put(put, &bob).await),
    ] {
        assert!(reason.contains("lease 0000000000000abc"), "{reason}");
    }
    etcd.put_leased("ann/k", "", 0xabc).await;
    denial(namespace.renew(0xabc, &bob).await);
    etcd.user("bob", &[("bob/", WRITER), ("ann/", WRITER)]);
    assert!(namespace.renew(0xabc, &bob).await.unwrap().1.is_some());
    etcd.user("bob", &[("bob/", WRITER)]);
    denial(namespace.renew(0xabc, &bob).await);
}

#[tokio::test(start_paused = true)]
async fn listing_and_revoking_need_permissions_for_the_attached_keys() {
    for layout in LAYOUTS {
        let etcd = TestEtcd::new(layout).await;
        let (namespace, ann) = (&etcd.namespace, etcd.user("ann", &[("ann/", WRITER)]));
        let reader = etcd.user("reader", &[("", &[Right::Read])]);
        for id in [5, 6] {
            namespace.grant(id, 60, &ann).await.unwrap();
        }
        etcd.put_leased("ann/k", "", 5).await;
        assert_eq!(namespace.leases(&ann).await.unwrap().1, [5, 6]);
        etcd.put_leased("/registry/pods/secret", "", 6).await;
        for reason in
            [denial(namespace.leases(&ann).await), denial(namespace.revoke(6, &ann).await)]
        {
            assert!(reason.contains("all attached keys") && !reason.contains("secret"), "{reason}");
        }
        namespace.revoke(5, &ann).await.unwrap();
        let read = etcd.service.get(
            TestEtcd::NAME,
            "/registry/pods/secret".into(),
            ReadMode::Linearizable,
            etcd.context(),
        );
        let native_id = read.await.unwrap().row.unwrap().lease.unwrap();
        let refused = etcd.service.lease_revoke(native_id, ann.clone()).await.unwrap_err();
        assert!(refused.to_string().contains("all attached keys"), "{refused}");
        assert_eq!(namespace.leases(&reader).await.unwrap().1, [6]);
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_takes_one_forward_and_trusts_no_outdated_replica() {
    let leader = TestEtcd::new(Layout::Etcd).await;
    let (follower, context) = (leader.node(2, true).await, &leader.context());
    let renew = async |id| follower.namespace.renew(id, context).await.unwrap().1;
    leader.namespace.grant(1, 60, context).await.unwrap();
    let before = leader.world.forwards().len();
    assert_eq!(renew(1).await, Some(Duration::from_secs(60)));
    assert_eq!(leader.world.forwards().len(), before + 1);
    leader.world.hold(2);
    leader.namespace.revoke(1, context).await.unwrap();
    leader.namespace.grant(1, 30, context).await.unwrap();
    assert_eq!(renew(1).await, Some(Duration::from_secs(30)), "the id names another lease now");
}
