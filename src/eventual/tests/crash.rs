//! Power cuts at every sync: no acknowledged write is lost, and the rows are the result of the log.

use super::*;

/// Makes writes, a checkpoint, a trim of the log, and further writes. Adds the acknowledged writes
/// to the list, and returns whether all were.
async fn script(replica: &Replica, acknowledged: &mut Vec<Dot>) -> bool {
    for step in 0..24_u64 {
        let key = format!("key {}", step % 5);
        let wrote = if step % 7 == 3 {
            replica.write(&key, KeyChange::Delete).await
        } else {
            replica.try_put(&key, &format!("{step:0>3000}")).await
        };
        let Ok(wrote) = wrote else { return false };
        acknowledged.push(wrote.dot);
        if step == 8 || step == 16 {
            replica.tick().await;
            if replica.trim().is_err() {
                return false;
            }
        }
    }
    true
}

/// Returns the rows after the first `writes` writes of the script.
fn model(writes: usize) -> Vec<Option<String>> {
    let mut rows = vec![None; 5];
    for step in 0..writes as u64 {
        let value = (step % 7 != 3).then(|| format!("{step:0>3000}"));
        rows[usize::try_from(step % 5).unwrap()] = value;
    }
    rows
}

fn rows(replica: &Replica) -> Vec<Option<String>> {
    (0..5).map(|key| replica.value(&format!("key {key}"))).collect()
}

/// Checks what a start finds; returns the digest.
async fn check(replica: &Replica, acknowledged: &[Dot], case: &str) -> u128 {
    let vector = replica.shard.vector();
    for dot in acknowledged {
        assert!(vector.covers(*dot), "{case}: {dot} was acknowledged and is lost");
    }
    let writes = acknowledged.len();
    let found = rows(replica);
    // The write under way at the power cut may be there or not.
    assert!(
        found == model(writes) || found == model(writes + 1),
        "{case}: rows are neither those of {writes} writes nor of one more"
    );
    replica.audit().await;
    replica.shard.digest().root
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_survive_power_cut_at_any_sync() {
    let mut cases = 0;
    for nth in 1.. {
        let case = format!("power cut at sync {nth}");
        let host = TestNode::new(1, DataType::Lww, 1);
        let mut acknowledged = Vec::new();
        host.disk.die_at_sync(nth);
        let Some(replica) = host.try_open() else {
            host.disk.power_cut(nth);
            continue;
        };
        let before = replica.shard.actor();
        let all = script(&replica, &mut acknowledged).await;
        let live = all.then(|| (rows(&replica), replica.shard.digest().root));
        let host = replica.crash(nth).await;
        let replica = host.open();
        let root = check(&replica, &acknowledged, &case).await;
        if let Some(live) = live {
            assert_eq!((rows(&replica), root), live, "{case}: replay is what was live");
        }
        // An actor without a flushed operation was never visible to any node.
        let is_used = replica.shard.vector().of(before) > 0;
        assert!(!is_used || replica.shard.actor().run > before.run, "{case}: a new actor");
        // What a start has made visible stays, and the replica continues from there.
        let shown = rows(&replica);
        let host = replica.crash(nth + 1).await;
        let replica = host.open();
        assert_eq!(rows(&replica), shown, "{case}: shown once, then gone");
        replica.put("another", "write").await;
        replica.close().await;
        let replica = host.open();
        assert_eq!(replica.value("another").as_deref(), Some("write"));
        cases += 1;
        if all {
            break;
        }
    }
    assert!(cases > 25, "{cases} cuts");
}

#[tokio::test(start_paused = true)]
async fn failed_sync_acknowledges_and_shows_nothing() {
    let host = TestNode::new(1, DataType::Lww, 1);
    let replica = host.open();
    replica.put("k", "old").await;
    host.disk.fail_sync(host.disk.syncs() + 1);
    let failed = replica.try_put("k", "new").await.unwrap_err();
    let unknown = matches!(failed, WriteError::TimeUp);
    assert!(unknown, "it may be on disk, and the next start may apply it: {failed}");
    assert_eq!(replica.value("k").as_deref(), Some("old"), "not flushed, not shown (R4)");
    let further = replica.try_put("k", "newer").await.unwrap_err();
    assert!(matches!(further, WriteError::Stopped(_) | WriteError::Overloaded), "{further}");
}

#[tokio::test(start_paused = true)]
async fn trimmed_log_reports_its_first_readable_entry() {
    let host = TestNode::new(1, DataType::Counter, 1);
    let replica = host.open();
    for _ in 0..200 {
        replica.write("n", KeyChange::Add(1)).await.unwrap();
    }
    replica.trim().unwrap();
    let base = replica.shard.base();
    assert!(base.index > 50 && base.index < 200, "{base:?}");
    assert_eq!(replica.shard.first_missing_entry(&Default::default()), None, "R2");
    assert_eq!(replica.shard.first_missing_entry(&base.vector), Some(base.index + 1));
    assert_eq!(replica.shard.read_ops(base.index, 1000), Err(crate::LogUnavailable::Trimmed));
    replica.close().await;
    let replica = host.open();
    assert_eq!(replica.shard.base(), base, "the log keeps its start");
    assert_eq!(replica.value("n").as_deref(), Some("200"));
    let mut vector = base.vector;
    for op in replica.shard.read_ops(base.index + 1, 1 << 20).unwrap().ops {
        vector.advance(op.dot);
    }
    assert_eq!(vector, *replica.shard.vector(), "log start and log contain all that is applied");
}

#[tokio::test(start_paused = true)]
async fn old_entries_are_cut_however_few_they_are() {
    let replica = TestNode::new(1, DataType::Counter, 1).open();
    replica.write("n", KeyChange::Add(1)).await.unwrap();
    replica.shard.trim(100, 1 << 20).unwrap();
    assert_eq!(replica.shard.base().index, 0, "young and small");
    replica.host.clock.advance(Duration::from_secs(8 * 24 * 3600));
    replica.write("n", KeyChange::Add(1)).await.unwrap();
    replica.shard.trim(200, 1 << 20).unwrap();
    assert_eq!(replica.shard.base().index, 1);
}

#[tokio::test(start_paused = true)]
async fn full_disk_trims_the_log_up_to_the_last_checkpoint() {
    let host = TestNode::new(1, DataType::Counter, 1);
    let replica = host.open();
    for key in 0..200 {
        replica.write(&key.to_string(), KeyChange::Add(1)).await.unwrap();
        if key == 40 {
            assert!(replica.shard.checkpoint_if_space().unwrap());
        }
    }
    host.disk.set_budget(Some(1_000));
    replica.trim().unwrap();
    let base = replica.shard.base();
    assert!((41..60).contains(&base.index), "{base:?}");
}
