//! Tests of the encoding of forwarded requests and their responses.

use super::*;

fn read_request(staleness: StalenessBound, at_least: u64) -> GroupRequest {
    let key = Bytes::from_static(b"key\0\xff");
    GroupRequest::Read(RowRead { slot: Slot::of_hash(5), key, staleness, min_index: at_least })
}

#[test]
fn requests_read_back_as_written() {
    for request in [
        GroupRequest::Propose(Bytes::from_static(b"command")),
        read_request(StalenessBound::Linearizable, 0),
        read_request(StalenessBound::BoundedStaleness(250), 9),
        read_request(StalenessBound::Stale, u64::MAX),
        GroupRequest::ReadIndex,
        GroupRequest::LockWait(LockWaitRequest {
            slot: Slot::of_hash(6),
            key: Bytes::from_static(b"lock"),
            token: 5,
            min_index: 6,
        }),
        GroupRequest::Lease(LeaseId(1 << 60)),
        GroupRequest::IsCoordinated(TxnId([7; 16])),
        GroupRequest::Settle(vec![Settle::Release(TxnId([7; 16]))]),
    ] {
        let forwarded = Forwarded {
            expires: None,
            shortcut: None,
            group: GroupId(7),
            epoch: 3,
            remaining: Duration::from_millis(1_234),
            hops: 1,
            request_id: "r-1".into(),
            request,
        };
        assert_eq!(Forwarded::decode(&forwarded.encode()).unwrap(), forwarded);
    }
}

#[test]
fn responses_read_back_as_written() {
    let age = Some(Duration::from_millis(5));
    for response in [
        Ok(GroupResponse::Applied { index: 9, reply: Bytes::from_static(b"r") }),
        Ok(GroupResponse::Read { index: 9, row: Some(Bytes::new()), age, expires_in_ms: None }),
        Ok(GroupResponse::Read { index: 9, row: Some(Bytes::new()), age, expires_in_ms: Some(7) }),
        Ok(GroupResponse::Read { index: 9, row: None, age: None, expires_in_ms: None }),
        Ok(GroupResponse::ReadIndex { index: 4 }),
        Ok(GroupResponse::Lease { index: 4, row: Some(Bytes::new()), remaining: age }),
        Ok(GroupResponse::Lease { index: 4, row: None, remaining: None }),
        Err(ForwardError::NotCaughtUp),
        Err(ForwardError::TooStale),
        Err(ForwardError::NotLeader { leader: Some(NodeId(2)) }),
        Err(ForwardError::NotOwner { epoch: 8 }),
        Err(ForwardError::Unknown { reason: "lost".into() }),
    ] {
        assert_eq!(decode_response(&encode_response(&response)).unwrap(), response);
    }
}

#[test]
fn an_age_bound_is_never_rounded_down() {
    assert_eq!(ceil_ms(Duration::from_micros(1)), 1);
    assert_eq!(ceil_ms(Duration::from_millis(3)), 3);
}

#[test]
fn unknown_version_and_truncation_are_refused() {
    for bytes in [&[][..], &[9, 1, 2], &[1, 0xff]] {
        let bytes = Bytes::copy_from_slice(bytes);
        assert!(Forwarded::decode(&bytes).is_err() && decode_response(&bytes).is_err());
    }
}
