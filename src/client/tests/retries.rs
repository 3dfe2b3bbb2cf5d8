//! Tests of retries, of the outcomes of calls, and of the choice of an endpoint.

use super::*;

#[tokio::test]
async fn a_write_that_was_certainly_not_applied_is_retried() {
    let steps = vec![
        Step::Problem(503, "overloaded", "not_applied"),
        Step::Problem(503, "no_leader", "not_applied"),
        Step::Answer(201, ""),
    ];
    let (url, script) = serve(steps).await;
    let wrote = client(&[&url], 60_000).put("default", b"a/b", Bytes::from("v")).await.unwrap();
    assert!(!wrote.existed);
    assert_eq!(*script.seen.lock(), vec!["PUT /v1/ns/default/keys/a%2Fb"; 3]);
}

/// Responses after which a write may have taken effect.
pub(super) fn losses() -> Vec<Step> {
    vec![
        Step::Problem(504, "timeout", "unknown"),
        Step::Answer(502, "a proxy's page"),
        Step::Problem(500, "internal", "unknown"),
        Step::Lose,
    ]
}

#[tokio::test]
async fn only_a_stored_result_settles_a_lost_try() {
    use tetrarch_wire::Outcome::{Applied, NotApplied, Unknown};
    for (answer, outcome) in [
        (Step::Problem(409, "result_not_kept", "applied"), Applied),
        (Step::Problem(412, "precondition_failed", "not_applied"), NotApplied),
        (Step::Problem(507, "quota_exceeded", "not_applied"), Unknown),
        (Step::Problem(413, "too_large", "not_applied"), Unknown),
        (Step::Problem(422, "mode_unsupported", "not_applied"), Unknown),
        (Step::Problem(409, "code_of_a_later_release", "not_applied"), Unknown),
    ] {
        let (url, script) = serve(vec![Step::Lose, answer]).await;
        let error =
            client(&[&url], 60_000).put("default", b"a", Bytes::from("v")).await.unwrap_err();
        assert_eq!((error.outcome(), error.is_result_not_kept()), (outcome, outcome == Applied));
        assert_eq!(script.seen.lock().len(), 2);
    }
}

#[tokio::test]
async fn refusal_that_may_be_unstored_settles_no_lost_try() {
    use tetrarch_wire::Outcome::{NotApplied, Unknown};
    for (code, header, outcome) in [
        ("lease_not_found", ("kv-group", "1"), Unknown),
        ("lease_not_found", ("kv-replayed", "?1"), NotApplied),
        ("patch_conflict", ("kv-node", "1"), Unknown),
        ("patch_conflict", ("kv-group", "1"), NotApplied),
    ] {
        let refusal = Step::WithHeader(409, header, problem_text(409, code, "not_applied").leak());
        let (url, _) = serve(vec![Step::Lose, refusal]).await;
        let error = client(&[&url], 60_000).put("locks", b"lock", Bytes::new()).await.unwrap_err();
        assert_eq!((error.code(), error.outcome()), (Some(code), outcome), "{header:?}");
    }
    for path in ["/v1/leases/a", "/v1/ns/n/locks/a", "/v1/ns/n/lock?name=a"] {
        assert!(!error::may_be_unstored("lease_not_found", path, false), "{path}");
    }
}

#[tokio::test]
async fn retried_write_keeps_its_idempotency_key() {
    let mut steps = losses();
    steps.push(Step::Answer(201, ""));
    let (url, script) = serve(steps).await;
    client(&[&url], 20_000).put("default", b"k", Bytes::new()).await.unwrap();
    let keys = script.keys.lock().clone();
    assert_eq!(keys.len(), 5);
    let one = keys[0].clone().unwrap();
    assert!(one.len() == 32 && one.bytes().all(|b| b.is_ascii_hexdigit()), "{one}");
    assert!(keys.iter().all(|key| key.as_deref() == Some(&one)), "{keys:?}");
}

#[tokio::test]
async fn refused_retry_leaves_outcome_unknown() {
    let steps = vec![Step::Lose, Step::Problem(401, "unauthenticated", "not_applied")];
    let (url, _script) = serve(steps).await;
    let error = client(&[&url], 20_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}

#[tokio::test]
async fn unanswered_write_tries_another_endpoint() {
    let (one, at_one) = serve(vec![Step::Lose, Step::Lose]).await;
    let (other, at_other) = serve(vec![Step::Answer(201, "")]).await;
    // The second endpoint serves the routes; then it is the first one's turn.
    client(&[&one, &other], 20_000).put("default", b"k", Bytes::new()).await.unwrap();
    assert_eq!(at_one.keys.lock().len(), 1);
    let keys = at_one.keys.lock().clone();
    assert_eq!(keys, *at_other.keys.lock());
}

#[tokio::test]
async fn unknown_write_without_key_is_not_retried() {
    for step in losses() {
        let (url, script) = serve(vec![step, Step::Answer(201, "")]).await;
        let off = WriteOptions { idempotency: Idempotency::Off, ..WriteOptions::default() };
        let client = client(&[&url], 60_000);
        let error = client.put_with("default", b"k", Bytes::new(), &off).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert_eq!(*script.keys.lock(), [None]);
    }
}

#[tokio::test]
async fn hanging_write_times_out_as_unknown() {
    let (url, _script) = serve(vec![Step::Hang]).await;
    let error = client(&[&url], 300).delete("default", b"k").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}

#[tokio::test]
async fn unanswered_write_is_unknown_until_group_decides() {
    // Each of these errors proves only that the second try had no effect.
    for last in [
        Step::Problem(404, "namespace_not_found", "not_applied"),
        Step::Problem(422, "idempotency_mismatch", "not_applied"),
        Step::Problem(409, "read_replica", "not_applied"),
    ] {
        let (url, _) = serve(vec![Step::Lose, last]).await;
        let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    }
    let unmet = Step::Problem(412, "precondition_failed", "not_applied");
    let (url, _) = serve(vec![Step::Lose, unmet]).await;
    let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert!(error.is_precondition_failed() && error.outcome() == Outcome::NotApplied, "{error}");
}

#[tokio::test]
async fn slow_body_is_sent_again() {
    let slow = Step::Problem(408, "request_timeout", "not_applied");
    let (url, _) = serve(vec![slow, Step::Answer(201, "")]).await;
    client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn idempotency_mismatch_is_not_retried() {
    let (url, script) =
        serve(vec![Step::Problem(422, "idempotency_mismatch", "not_applied")]).await;
    let given = Idempotency::Key("order-7".to_owned());
    let given = WriteOptions { idempotency: given, ..WriteOptions::default() };
    let client = client(&[&url], 60_000);
    let error = client.put_with("default", b"k", Bytes::new(), &given).await.unwrap_err();
    assert_eq!(error.code(), Some("idempotency_mismatch"));
    assert_eq!(*script.keys.lock(), [Some("order-7".to_owned())]);
}

#[tokio::test]
async fn an_endpoint_gets_no_request_before_its_retry_after() {
    let (one, at_one) = serve(vec![Step::Later(3600)]).await;
    let (other, at_other) = serve((0..4).map(|_| Step::Answer(201, "")).collect()).await;
    let client = client(&[&other, &one], 60_000);
    for _ in 0..4 {
        client.put("default", b"k", Bytes::new()).await.unwrap();
    }
    assert_eq!((at_one.seen.lock().len(), at_other.seen.lock().len()), (1, 4));
}

#[tokio::test]
async fn a_bad_request_is_not_retried() {
    let (url, script) = serve(vec![Step::Problem(413, "too_large", "not_applied")]).await;
    let error = client(&[&url], 60_000).put("default", b"k", Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    assert_eq!(script.seen.lock().len(), 1);
}

#[tokio::test]
async fn a_read_is_retried_after_any_error() {
    let steps = vec![
        Step::Problem(500, "internal", "unknown"),
        Step::Answer(502, "a proxy's page"),
        Step::Answer(200, "value"),
    ];
    let (url, _) = serve(steps).await;
    let got = client(&[&url], 60_000).get("default", b"k", ReadMode::Stale).await.unwrap();
    assert_eq!(got.unwrap().value, "value");
}

#[tokio::test]
async fn an_unreachable_endpoint_is_skipped() {
    let unreachable = free_address().await;
    let steps = (0..10).map(|_| Step::Answer(201, "")).collect();
    let (url, script) = serve(steps).await;
    let client = client(&[&unreachable, &url], 60_000);
    for _ in 0..10 {
        client.put("default", b"k", Bytes::new()).await.unwrap();
    }
    assert_eq!(script.seen.lock().len(), 10);
}

#[tokio::test]
async fn write_to_unreachable_endpoints_is_not_applied() {
    let url = free_address().await;
    let (client, clock) = client_with_clock(&[&url]);
    let put = client.put("default", b"k", Bytes::new());
    let error = with_deadline_when(&clock, || has_failed(&client, &url), put).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    assert!(error.to_string().contains("is the node running?"), "{error}");
}

#[tokio::test]
async fn a_hint_leads_to_the_leader() {
    let (leader, at_leader) = serve(vec![Step::Answer(201, "")]).await;
    let hints = (0..1000).map(|_| Step::Hint(leader.clone())).collect();
    let (other, at_other) = serve(hints).await;
    for script in [&at_leader, &at_other] {
        *script.view.lock() = Some(led_by(&leader, "one"));
    }
    client(&[&other], 60_000).put("default", b"k", Bytes::new()).await.unwrap();
    assert_eq!(at_leader.seen.lock().len(), 1);
}

/// The view of a cluster of one group with this leader.
pub(super) fn led_by(leader: &str, cluster: &str) -> ClusterView {
    let node = NodeView {
        id: 7,
        address: leader.trim_start_matches("http://").to_owned(),
        state: "active".to_owned(),
        replaced_by: None,
        reachable: true,
        incarnation: "0".to_owned(),
        leads: 1,
        replicas: 1,
        moves_left: 0,
        uptime_ms: None,
        version: None,
    };
    let group = GroupView {
        id: 1,
        leader: Some(7),
        preferred: 7,
        term: 1,
        committed: 1,
        applied: 1,
        last: 1,
        voters: vec![7],
        learners: Vec::new(),
        slots: vec![[0, 16_383]],
        replicas: Vec::new(),
    };
    let cluster = Some(cluster.to_owned());
    ClusterView { cluster, nodes: vec![node], groups: vec![group], ..ClusterView::default() }
}

fn values(count: usize) -> Vec<Step> {
    (0..count).map(|_| Step::Answer(200, "v")).collect()
}

#[tokio::test]
async fn requests_go_straight_to_a_known_leader() {
    for has_token in [false, true] {
        let (leader, at_leader) = serve(values(100_000)).await;
        let (other, at_other) = serve(values(100_000)).await;
        for script in [&at_leader, &at_other] {
            *script.view.lock() = Some(led_by(&leader, "one"));
        }
        let client = with_token_if(has_token, client(&[&other], 60_000));
        while at_leader.seen.lock().is_empty() {
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
        }
        let before = at_other.seen.lock().len();
        for key in 0..5u8 {
            client.get("default", &[key], ReadMode::Linearizable).await.unwrap().unwrap();
        }
        assert_eq!((at_leader.seen.lock().len(), at_other.seen.lock().len()), (6, before));
        assert_eq!(*at_leader.with_token.lock(), if has_token { 6 } else { 0 });
    }
}

#[tokio::test]
async fn requests_go_to_endpoints_while_leaders_follow_writers() {
    for is_leader_an_endpoint in [false, true] {
        let (leader, at_leader) = serve(Vec::new()).await;
        let (other, at_other) = serve(values(100_000)).await;
        at_leader.steps.lock().extend((0..6).map(|_| Step::FollowsWriters(leader.clone())));
        for script in [&at_leader, &at_other] {
            *script.view.lock() = Some(led_by(&leader, "one"));
        }
        let endpoints = [other.as_str(), leader.as_str()];
        let client = client(&endpoints[..=usize::from(is_leader_an_endpoint)], 60_000);
        while at_leader.seen.lock().is_empty() {
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
        }
        for key in 0..5u8 {
            client.get("default", &[key], ReadMode::Linearizable).await.unwrap().unwrap();
        }
        assert_eq!(at_leader.seen.lock().len(), if is_leader_an_endpoint { 6 } else { 1 });
    }
}

fn with_token_if(has_token: bool, client: Client) -> Client {
    if has_token { client.with_token("secret").unwrap() } else { client }
}

#[tokio::test]
async fn other_cluster_gets_no_request_and_no_token() {
    for has_token in [false, true] {
        // As through a tunnel to one node, whose cluster uses addresses that mean another host here.
        let (foreign, at_foreign) = serve(values(1000)).await;
        let (ours, at_ours) = serve(values(1000)).await;
        *at_ours.view.lock() = Some(led_by(&foreign, "ours"));
        *at_foreign.view.lock() = Some(led_by(&foreign, "another"));
        let client = with_token_if(has_token, client(&[&ours], 60_000));
        for _ in 0..50 {
            client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
            tokio::task::yield_now().await;
        }
        assert_eq!((at_foreign.seen.lock().len(), at_ours.seen.lock().len()), (0, 50));
        assert_eq!(*at_foreign.with_token.lock(), 0);
    }
}

#[tokio::test]
async fn a_single_call_needs_a_single_request() {
    let (url, script) = serve(values(1)).await;
    let view_requests = Arc::clone(&script.view_requests);
    client(&[&url], 60_000).get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
    assert_eq!(*view_requests.lock(), 0);
}

#[tokio::test]
async fn call_ends_early_when_all_endpoints_refuse() {
    let (one, other) = (free_address().await, free_address().await);
    let policy = RetryPolicy { refused_for: Some(Duration::ZERO), notify: None };
    let client = client(&[&one, &other], 3_600_000).with_retry_policy(policy);
    let error = client.put("default", b"k", Bytes::new()).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains(&one) && text.contains(&other), "{text}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn error_response_outranks_missing_response() {
    for is_response_first in [true, false] {
        let (url, script) = serve(vec![Step::Problem(503, "no_quorum", "not_applied")]).await;
        let unreachable = free_address().await;
        let endpoints =
            if is_response_first { [&*url, &unreachable] } else { [&*unreachable, &url] };
        let (client, clock) = client_with_clock(&endpoints);
        let has_tried_both = || has_failed(&client, &unreachable) && !script.seen.lock().is_empty();
        let get = client.get("default", b"k", ReadMode::Linearizable);
        let error = with_deadline_when(&clock, has_tried_both, get).await.unwrap_err();
        assert_eq!(error.code(), Some("no_quorum"), "{error}");
    }
}

#[tokio::test]
async fn linearizable_read_names_its_mode() {
    let refused = Step::Problem(422, "mode_unsupported", "not_applied");
    let (url, script) = serve(vec![Step::Answer(200, "v"), refused]).await;
    let client = client(&[&url], 60_000);
    client.get("default", b"k", ReadMode::Usual).await.unwrap().unwrap();
    client.get("default", b"k", ReadMode::Linearizable).await.unwrap_err();
    assert_eq!(*script.queries.lock(), ["", "read=linearizable"]);
}

#[tokio::test]
async fn missing_namespace_is_an_error_missing_key_is_not() {
    let (url, _) = serve(vec![
        Step::Problem(404, "key_not_found", "not_applied"),
        Step::Problem(404, "namespace_not_found", "not_applied"),
        Step::Problem(404, "key_not_found", "not_applied"),
        Step::Answer(404, ""),
    ])
    .await;
    let client = client(&[&url], 60_000);
    assert_eq!(client.get("default", b"k", ReadMode::Linearizable).await.unwrap(), None);
    client.get("other", b"k", ReadMode::Linearizable).await.unwrap_err();
    assert!(!client.delete("default", b"k").await.unwrap().existed);
    assert_eq!(client.head("default", b"k", ReadMode::Linearizable).await.unwrap(), None);
}

#[tokio::test]
async fn empty_key_is_refused_and_dots_go_in_the_query() {
    let (url, script) = serve(vec![Step::Answer(201, "")]).await;
    let client = client(&[&url], 60_000);
    let error = client.put("default", b"", Bytes::new()).await.unwrap_err();
    assert!(matches!(error, ClientError::Key), "{error}");
    client.put("default", b"..", Bytes::new()).await.unwrap();
    assert_eq!(*script.seen.lock(), ["PUT /v1/ns/default/key"]);
    assert_eq!(*script.queries.lock(), ["key64=Li4"]);
}

#[tokio::test]
async fn patch_tells_other_nodes_of_its_unanswered_try() {
    let line = r#"{"n":1,"status":200,"outcome":"applied","receipt":"r"}"#;
    for is_batch in [false, true] {
        let done = || match is_batch {
            true => Step::Lines(vec![line.into()], false),
            false => Step::Answer(200, "1"),
        };
        let refusals = (0..100).map(|_| Step::Problem(504, "undetermined", "unknown")).collect();
        let (first, at_first) = serve(vec![Step::Lose, done()]).await;
        let (other, at_other) = serve(refusals).await;
        let client = client(&[&first, &other], 60_000)
            .on_possible_duplicate(|write| panic!("no other node has made it: {write}"));
        let add = Patch::Add(1.into());
        if is_batch {
            let op = wire::Op { patch: Some("k".to_owned()), ..wire::Op::default() };
            let line = BatchOp { op, ..BatchOp::default() };
            assert_eq!(client.batch_once("e", &[line]).await.unwrap()[0].status, 200);
        } else {
            client.patch("e", b"k", &add).await.unwrap();
        }
        assert_eq!(*at_first.tried_elsewhere.lock(), [false, true]);
        let at_other = at_other.tried_elsewhere.lock();
        assert!(!at_other.is_empty() && !at_other.contains(&false), "{at_other:?}");
    }
}

#[tokio::test]
async fn batch_reports_the_writes_that_two_nodes_may_have_made() {
    let lines = [
        r#"{"n":1,"status":204,"outcome":"applied","receipt":"new"}"#,
        r#"{"n":2,"status":204,"outcome":"applied","receipt":"old","replayed":true}"#,
        r#"{"n":3,"status":200,"outcome":"applied","receipt":"read"}"#,
    ];
    let done = || Step::Lines(lines.map(str::to_owned).into(), false);
    let ops = [ops::put(b"a", b"v"), ops::delete(b"b"), ops::get(b"c")];
    let ops = ops.map(|op| BatchOp { op, ..BatchOp::default() });
    let (first, _) = serve(vec![Step::Lose, Step::Lose, done()]).await;
    let (other, _) = serve(vec![done()]).await;
    for (endpoints, expected) in [(vec![&*first, &*other], vec!["new"]), (vec![&*first], vec![])] {
        let reported = Arc::new(Mutex::new(Vec::new()));
        let report = Arc::clone(&reported);
        let client = client(&endpoints, 60_000)
            .on_possible_duplicate(move |write| report.lock().push(write.receipt.clone()));
        client.batch_once("e", &ops).await.unwrap();
        assert_eq!(*reported.lock(), expected);
    }
}

#[tokio::test]
async fn only_the_second_try_goes_to_another_endpoint_without_a_pause() {
    let [one, two, three] = ["http://one:1", "http://two:1", "http://three:1"];
    let call = call::Call::read("/".to_owned());
    for (endpoints, second) in [(&[one][..], false), (&[one, two, three], true)] {
        let (client, _clock) = client_with_clock(endpoints);
        let now = client.inner.env.clock.now();
        let mut state = retry_state::RetryState::new(now, now + TIMEOUT);
        client.avoid(&mut state, one, &call);
        assert_eq!(state.hint.take().is_some_and(|next| next != one), second);
        client.avoid(&mut state, two, &call);
        assert_eq!(state.hint, None);
    }
}

#[tokio::test]
async fn prefix_deletion_is_retried_and_says_whether_a_try_is_open() {
    for loss in losses() {
        let is_open = !matches!(loss, Step::Problem(..));
        let (url, script) = serve(vec![loss, Step::Answer(200, r#"{"deleted":7}"#)]).await;
        assert_eq!(client(&[&url], 20_000).delete_prefix("default", b"a/").await.unwrap(), 7);
        assert_eq!(*script.tried_elsewhere.lock(), [false, is_open]);
    }
}

#[tokio::test]
async fn transaction_that_took_effect_stays_applied_at_the_timeout() {
    let mut steps = vec![Step::Problem(504, "unacknowledged", "applied"), Step::Answer(404, "")];
    steps.extend((0..100).map(|_| Step::Problem(503, "unavailable", "not_applied")));
    let (url, script) = serve(steps).await;
    let (client, clock) = client_with_clock(&[&url]);
    let txn = Txn::new().then(ops::add(b"a", 1));
    let is_retried = || script.keys.lock().len() > 2;
    let call = Box::pin(client.txn("default", &txn));
    let error = with_deadline_when(&clock, is_retried, call).await.unwrap_err();
    assert!(error.is_applied() && error.code() == Some("unacknowledged"), "{error}");
    let keys = script.keys.lock();
    assert!(keys.iter().all(|key| key.is_some() && *key == keys[0]), "{keys:?}");
}
