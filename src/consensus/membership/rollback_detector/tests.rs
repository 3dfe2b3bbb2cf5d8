//! Tests which processes a node accepts as the continuation of a peer.

use super::*;
use crate::limits::ROLLBACK_NOTE_EVERY;

fn claim(run: u64, recovered_lsn: u64, flushed_lsn: u64) -> PeerLogClaim {
    PeerLogClaim {
        incarnation: Incarnation(7),
        run,
        recovered_lsn,
        flushed_lsn,
        starts: Vec::new(),
    }
}

#[test]
fn rollback_is_detected_but_not_in_late_handshake() {
    let detector = RollbackDetector::default();
    let node = NodeId(2);
    detector.verify_claim(node, claim(1, 10, 20)).unwrap();
    detector.record_flushed(node, 35);
    // The same process, with an older handshake that was overtaken.
    detector.verify_claim(node, claim(1, 10, 30)).unwrap();
    // The next process has recovered everything.
    detector.verify_claim(node, claim(2, 35, 36)).unwrap();
    // A copy that was made before.
    assert_eq!(seen_lsn(&detector.verify_claim(node, claim(3, 20, 21))), 36);
    // It is rejected again when it connects again.
    assert_eq!(seen_lsn(&detector.verify_claim(node, claim(3, 20, 40))), 36);
    // Another directory is not compared with the old one.
    let other = PeerLogClaim { incarnation: Incarnation(8), ..claim(4, 0, 0) };
    detector.verify_claim(node, other).unwrap();
}

#[test]
fn process_resumed_from_a_snapshot_is_refused() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    detector.verify_claim(node, claim(1, 10, 20)).unwrap();
    let before = detector.last_flushed(node).unwrap();
    // Another connection overtakes the reply.
    detector.record_flushed(node, 35);
    detector.compare_reply(node, before, FlushedBatch { lsn: 30, ..before });
    detector.settle();
    assert!(!detector.is_outdated(node, &claim(1, 10, 30)));
    detector.verify_claim(node, claim(1, 10, 30)).unwrap();

    detector.settle();
    assert!(detector.is_outdated(node, &claim(1, 10, 30)));
    assert!(!detector.is_outdated(node, &claim(1, 10, 35)));
    let before = detector.last_flushed(node).unwrap();
    detector.compare_reply(node, before, FlushedBatch { lsn: 30, ..before });
    for flushed in [30, 90] {
        assert_eq!(seen_lsn(&detector.verify_claim(node, claim(1, 10, flushed))), 35);
    }
}

#[test]
fn running_peer_is_accepted_after_own_restart() {
    let noted = PeerLogState {
        incarnation: Some(Incarnation(7)),
        run: Some(1),
        lsn: 516,
        noted: 516,
        ..PeerLogState::default()
    };
    let detector = RollbackDetector {
        seen: Mutex::new(SeenLogs { proven: [(NodeId(2), noted)].into(), ..SeenLogs::default() }),
        ..RollbackDetector::default()
    };
    detector.verify_claim(NodeId(2), claim(1, 169, 520)).unwrap();
    assert_eq!(seen_lsn(&detector.verify_claim(NodeId(2), claim(2, 400, 401))), 520);
}

#[test]
fn first_batch_of_a_process_is_noted_at_once() {
    let mut peer = PeerLogState::default();
    peer.verify(claim(1, 100, 100)).unwrap();
    let needs_note = |noted, lsn| PeerLogState { lsn, noted, ..peer.clone() }.needs_note();
    assert!(!needs_note(100, 100) && needs_note(100, 101));
    assert!(!needs_note(101, 102) && needs_note(101, 101 + ROLLBACK_NOTE_EVERY));
}

#[test]
fn unproven_claim_never_affects_proven_node() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    detector.verify_claim(node, claim(1, 10, 20)).unwrap();
    detector.verify_unproven_claim(node, claim(7, 1_000_000, 2_000_000)).unwrap();
    detector.record_flushed(node, 3_000_000);
    assert_eq!(seen_lsn(&detector.verify_unproven_claim(node, claim(2, 20, 30))), 3_000_000);
    detector.verify_claim(node, claim(1, 10, 25)).unwrap();
    detector.record_flushed(node, 40);
    detector.verify_claim(node, claim(2, 40, 50)).unwrap();
    assert_eq!(seen_lsn(&detector.verify_claim(node, claim(3, 20, 60))), 50);
    // A node that proves nothing yet is still compared with what it wrote before.
    assert_eq!(seen_lsn(&detector.verify_unproven_claim(node, claim(4, 20, 60))), 50);
}

fn seen_lsn(result: &Result<Admission, HandshakeRejection>) -> u64 {
    let Err(HandshakeRejection::RolledBack { seen_lsn, .. }) = result else { panic!("{result:?}") };
    *seen_lsn
}

/// Returns the claim of the last of these processes, each of which is given with its first LSN.
fn after(starts: &[(u64, u64)]) -> PeerLogClaim {
    let (&(run, lsn), earlier) = starts.split_last().unwrap();
    let starts = earlier.iter().map(|&(process_id, lsn)| FlushedBatch { process_id, lsn });
    PeerLogClaim { starts: starts.collect(), ..claim(run, lsn, lsn) }
}

#[test]
fn second_process_waits_while_the_first_is_connected() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    let connection = detector.verify_claim(node, claim(1, 10, 20)).unwrap();
    assert_eq!(detector.verify_claim(node, claim(2, 20, 900)), Err(HandshakeRejection::Duplicate));
    detector.verify_claim(node, claim(1, 10, 20)).unwrap();
    drop(connection);
    detector.verify_claim(node, claim(2, 20, 20)).unwrap();
    // The second one has written nothing, so the first one may come back.
    detector.verify_claim(node, claim(1, 10, 21)).unwrap();
    assert_eq!(seen_lsn(&detector.verify_claim(node, claim(2, 20, 20))), 21);
}

#[test]
fn copy_that_has_written_more_than_the_original_is_refused() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    detector.verify_claim(node, after(&[(1, 0), (2, 10)])).unwrap();
    detector.record_flushed(node, 30);
    for copy in [&[(1, 0), (7, 10), (8, 900)][..], &[(1, 0), (2, 10), (7, 29), (8, 900)]] {
        assert_eq!(seen_lsn(&detector.verify_claim(node, after(copy))), 30);
    }
    detector.verify_claim(node, after(&[(1, 0), (2, 10), (3, 30), (4, 900)])).unwrap();
    // This directory has forgotten its earlier starts.
    detector.verify_claim(node, after(&[(5, 950), (6, 990)])).unwrap();
}

#[test]
fn old_disk_is_told_from_a_directory_that_went_its_own_way() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    detector.verify_claim(node, after(&[(1, 0), (2, 10)])).unwrap();
    detector.record_flushed(node, 30);
    let has_forked = |starts| detector.has_forked(node, &after(starts));
    assert!(!has_forked(&[(1, 0), (7, 5)]) && !has_forked(&[(1, 0), (2, 10), (7, 20)]));
    assert!(has_forked(&[(1, 0), (7, 15)]) && has_forked(&[(1, 0), (7, 10), (8, 900)]));
    assert!(detector.has_forked(node, &claim(7, 5, 6)));
}

#[test]
fn earlier_process_resumed_after_a_restart_is_refused() {
    let (detector, node) = (RollbackDetector::default(), NodeId(2));
    detector.verify_claim(node, claim(1, 10, 50)).unwrap();
    detector.verify_claim(node, claim(2, 50, 50)).unwrap();
    assert_eq!(seen_lsn(&detector.verify_claim(node, claim(1, 10, 30))), 50);
    assert!(!detector.has_forked(node, &claim(1, 10, 30)));
}
