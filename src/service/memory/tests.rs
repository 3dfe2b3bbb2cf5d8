//! Tests of the memory budget.

use std::pin::pin;

use futures_util::FutureExt;

use super::*;

const MIB: usize = 1024 * 1024;
const WAIT: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn small_reservations_are_granted_while_large_ones_wait() {
    let budget = MemoryBudget::new(16 * MIB);
    let held = budget.try_reserve(12 * MIB).unwrap();
    let mut first = pin!(budget.reserve(10 * MIB, WAIT));
    let mut second = pin!(budget.reserve(3 * MIB, WAIT));
    assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
    drop(budget.try_reserve(MEMORY_SMALL_BYTES).unwrap());
    drop(budget.try_reserve_for(Purpose::Peer, MIB).unwrap());
    drop(held);
    let first = first.await.unwrap();
    assert!(budget.try_reserve(MIB).is_err(), "an earlier reservation waits");
    assert_eq!(second.await.unwrap_err(), MemoryExhausted { bytes: 3 * MIB, limit: 16 * MIB });
    drop(first);
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_leaves_keeps_no_bytes_and_blocks_nobody() {
    let budget = MemoryBudget::new(16 * MIB);
    let held = budget.try_reserve(8 * MIB).unwrap();
    let mut leaving = Box::pin(budget.reserve(8 * MIB, WAIT));
    let mut granted = Box::pin(budget.reserve(MIB, WAIT));
    assert!(leaving.as_mut().now_or_never().is_none() && granted.as_mut().now_or_never().is_none());
    drop(leaving);
    assert_eq!(budget.reserved(), 9 * MIB);
    drop((granted, held));
    assert_eq!(budget.reserved(), 0);
}

#[test]
fn no_purpose_takes_the_part_that_is_kept_for_another() {
    let budget = MemoryBudget::new(36 * MIB);
    let fill = |purpose| {
        std::iter::from_fn(|| budget.try_reserve_for(purpose, MIB / 4).ok()).collect::<Vec<_>>()
    };
    let held = [Purpose::Batch, Purpose::LargeBody, Purpose::Peer].map(fill);
    assert_eq!(held.each_ref().map(Vec::len), [108, 4, 4]);
    assert!(budget.is_crowded_by(&[Purpose::Batch]) && !budget.is_crowded_by(&[Purpose::Peer]));
}

#[test]
fn a_reservation_beyond_the_budget_is_granted_alone() {
    let budget = MemoryBudget::new(16 * MIB);
    let oversized = budget.try_reserve(20 * MIB).unwrap();
    assert!(budget.try_reserve(20 * MIB).is_err());
    drop(oversized);
    assert!(budget.try_reserve(20 * MIB).is_ok());
}

#[test]
fn attached_bytes_are_reserved_until_their_last_slice_is_dropped() {
    let budget = MemoryBudget::new(16 * MIB);
    let mut all = budget.charge(10);
    let slice = all.split(4).attach(vec![7; 4]).slice(1..2);
    drop(all);
    assert_eq!((budget.reserved(), &slice[..]), (4, &[7][..]));
    drop(slice);
    assert_eq!(budget.reserved(), 0);
}

#[test]
fn the_default_follows_the_memory_of_the_machine() {
    let of = |mib: usize| MemoryBudget::default_limit(Some(mib * MIB)) / MIB;
    assert_eq!([32, 512, 1024, 8192, 65_536].map(of), [16, 128, 256, 256, 2048]);
    assert_eq!(MemoryBudget::default_limit(None), 256 * MIB);
}
