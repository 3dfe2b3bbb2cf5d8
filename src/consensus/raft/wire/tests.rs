//! Pins the bytes of each message and record. They were printed by the serde code of the openraft that
//! release 0.3.0 has, and must never change.

use std::fmt::Debug;

use super::*;
use crate::raft::codec::{AppliedState, EncodedMembership};
use crate::raft::network::SnapshotHeader;
use crate::raft::types::{Entry, EntryPayload, TransferResponse};
use crate::reads::follower_vote::FollowerVote;
use crate::takeover::ReplicaState;

const LEADER: LeaderId = LeaderId { term: 300, node_id: 2 };
const ELECTED: Vote = Vote { leader_id: LEADER, committed: true };
const CANDIDATE: Vote = Vote { leader_id: LeaderId { term: 301, node_id: 3 }, committed: false };
const ID: LogId = LogId { leader_id: LEADER, index: 70_000 };

/// A joint membership with a learner.
fn members() -> StoredMembership {
    let voters = vec![[1, 2, 3].into(), [2, 3, 200].into()];
    StoredMembership::new(Some(ID), Membership::new_with_defaults(voters, [5]))
}

fn bytes(hex: &str) -> Bytes {
    data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap().into()
}

#[track_caller]
fn check<T: Wire + PartialEq + Debug>(value: &T, hex: &str) {
    let bytes = bytes(hex);
    assert_eq!(encode(value), bytes);
    assert_eq!(&decode::<T>("", &bytes).unwrap(), value);
    for length in 0..bytes.len() {
        decode::<T>("", &bytes[..length]).unwrap_err();
    }
}

/// Decodes a structure that must have the same bytes when it is encoded again.
#[track_caller]
fn reread<T: Serialize + DeserializeOwned>(hex: &str) -> T {
    let value = codec::decode("", &bytes(hex)).unwrap();
    assert_eq!(codec::encode(&value), bytes(hex));
    value
}

#[test]
fn stored_records_have_the_released_bytes() {
    check(&ELECTED, "01ac020201");
    check(&ID, "01ac0202f0a204");
    check(&vec![ID, ID], "0102ac0202f0a204ac0202f0a204");
    check(&StoredMembership::default(), "01000000");
    let change = EntryPayload::Membership(members().membership().clone());
    for (payload, hex) in [
        (EntryPayload::Blank, "01ac0202f0a20400"),
        (change, "01ac0202f0a204020203010203030203c8010501020305c801"),
    ] {
        let entry = Entry { log_id: ID, payload };
        assert_eq!(codec::encode_entry(&entry), bytes(hex));
        assert_eq!(codec::decode_entry(&bytes(hex)), Ok(entry));
    }
    let hex = "0101ac0202f0a20401ac0202f0a2040203010203030203c8010501020305c801";
    assert_eq!(AppliedState { log_id: Some(ID), membership: members() }, reread(hex));
    let encoded = EncodedMembership::new(members());
    assert_eq!(codec::encode_applied_state(Some(ID), &encoded, &[]), bytes(hex));
}

#[test]
fn votes_and_transfers_have_the_released_bytes() {
    check(&Candidacy::from(VoteRequest::new(CANDIDATE, Some(ID))), "01ad02030001ac0202f0a20400");
    let mut transferred = VoteRequest::new(CANDIDATE, None);
    transferred.leadership_transfer_from = Some(ELECTED);
    check(&Candidacy::from(transferred), "01ad0203000001");
    check(&VoteResponse::new(CANDIDATE, Some(ID), true), "01ad0203000101ac0202f0a204");
    check(&TransferRequest::new(ELECTED, 3, Some(ID)), "01ac0202010301ac0202f0a204");
    check(&TransferResponse::Ok(()), "0100");
    let changed = TransferError::VoteChanged { expected: ELECTED, actual: CANDIDATE };
    check(&TransferResponse::Err(changed), "010100ac020201ad020300");
    let behind = TransferError::LogNotFlushed { expected: Some(ID), actual: None };
    check(&TransferResponse::Err(behind), "01010101ac0202f0a20400");
}

#[test]
fn only_a_transfer_overrides_the_lease_of_a_voter() {
    let named = |hex| reread::<Candidacy>(hex).for_voter(Some(LEADER)).leadership_transfer_from;
    assert_eq!(named("01ad0203000001"), Some(ELECTED));
    assert_eq!(named("01ad02030001ac0202f0a20400"), None);
}

#[test]
fn appends_have_the_released_bytes() {
    let mut request = AppendRequest {
        vote: ELECTED,
        prev_log_id: Some(ID),
        entries: vec![],
        leader_commit: None,
    };
    assert_eq!(codec::encode_append(&request), bytes("01ac02020101ac0202f0a2040000"));
    for (response, on_stream, as_call) in [
        (Ok(Some(ID)), "010001ac0202f0a204", "0100"),
        (Err(conflict(ID)), "010100ac0202f0a204", "0102"),
        (Err(AppendError::HigherVote(CANDIDATE)), "010101ad020300", "0103ad020300"),
    ] {
        check(&response, on_stream);
        let reply = AppendReply::from(response.clone());
        check(&reply, as_call);
        assert_eq!(reply.response_to(&request), Some(response));
    }
    check(&AppendReply::PartialSuccess(Some(ID)), "010101ac0202f0a204");
    request.prev_log_id = None;
    assert_eq!(AppendReply::Conflict.response_to(&request), None);
}

#[test]
fn snapshots_have_the_released_bytes() {
    let SnapshotHeader { group, vote, last_log_id, membership } =
        reread("0107ac02020101ac0202f0a20401ac0202f0a2040203010203030203c8010501020305c801");
    assert_eq!((group, vote, last_log_id, membership), (GroupId(7), ELECTED, Some(ID), members()));
    check(&SnapshotResponse::new(ELECTED), "01ac020201");
}

#[test]
fn reads_and_polls_have_the_released_bytes() {
    check(&vec![(GroupId(7), LEADER)], "010107ac0202");
    reread::<FollowerVote>("0103ac0202");
    reread::<ReplicaState>("01ac02020101ac0202f0a2040203");
}
