//! Wall clocks that are wrong by a year, and what remains after their correction.

use super::*;
use crate::clock_offsets::ClockReading;
use crate::limits::{EVENTUAL_LOG_AGE_STEP, EVENTUAL_LOG_DATES_AFTER};

const YEAR_HOURS: i64 = 365 * 24;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

impl Replica {
    /// Returns by how many milliseconds a new write is dated after the right time.
    async fn error_of_date(&self) -> i128 {
        let written = self.try_put("dated", "v").await.unwrap();
        i128::from(written.hlc.ms()) - i128::from(self.host.clock.manual.wall_ms())
    }

    /// Trims the log by age; returns whether it still has an operation.
    fn keeps(&self, dot: Dot) -> bool {
        self.shard.trim(0, u64::MAX).unwrap();
        !self.shard.base().vector.covers(dot)
    }
}

#[tokio::test(start_paused = true)]
async fn later_write_wins_after_a_clock_is_corrected() {
    for hours in [YEAR_HOURS, -YEAR_HOURS] {
        for restarts in [false, true] {
            let [mut wrong, right] = [1, 2].map(|n| TestNode::new(n, DataType::Lww, 2).open());
            wrong.host.clock.jump_hours(hours);
            wrong.put("other", "v").await;
            wrong.tick().await;
            wrong.send_to(&right).await;
            wrong.host.clock.jump_hours(-hours);
            if restarts {
                wrong = wrong.crash(1).await.open();
            }
            wrong.put("k", "earlier").await;
            assert_eq!(wrong.error_of_date().await, 0, "{hours} hours, restart: {restarts}");
            right.host.clock.advance(Duration::from_secs(3));
            right.put("k", "later").await;
            let all = [wrong, right];
            heal(&all).await;
            assert_equal(&all);
            assert_eq!(all[0].value("k").as_deref(), Some("later"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_is_ahead_of_a_majority_dates_writes_by_its_clocks() {
    let replica = TestNode::new(1, DataType::Lww, 3).open();
    let clock = &replica.host.clock;
    let hear = |node, behind_ms| {
        let (asked, theirs_ms) = (clock.now(), clock.manual.wall_ms() - behind_ms);
        replica.clocks.record(NodeId(node), ClockReading { asked, theirs_ms, answered: asked });
    };
    hear(2, 2_000);
    assert_eq!(replica.error_of_date().await, 0, "one against one");
    hear(3, 0);
    clock.jump_hours(YEAR_HOURS);
    assert_eq!(replica.error_of_date().await, 0);
}

#[tokio::test(start_paused = true)]
async fn log_is_trimmed_by_real_age() {
    for hours in [YEAR_HOURS, -YEAR_HOURS] {
        let replica = TestNode::new(1, DataType::Lww, 1).open();
        let before = replica.put("k", "1").await;
        replica.host.clock.jump_hours(hours);
        let during = replica.put("k", "2").await;
        replica.host.clock.advance(6 * DAY);
        assert!(replica.keeps(before), "{hours} hours");
        replica.host.clock.jump_hours(-hours);
        let after = replica.put("k", "3").await;
        replica.host.clock.advance(DAY + 2 * EVENTUAL_LOG_AGE_STEP);
        assert!(!replica.keeps(during) && replica.keeps(after), "{hours} hours");
    }
}

#[tokio::test(start_paused = true)]
async fn future_entry_of_an_earlier_run_does_not_stop_trimming() {
    let replica = TestNode::new(1, DataType::Lww, 1).open();
    let clock = Arc::clone(&replica.host.clock);
    clock.jump_hours(YEAR_HOURS);
    let future = replica.put("k", "1").await;
    clock.jump_hours(-YEAR_HOURS);
    let old = replica.put("k", "2").await;
    clock.advance(8 * DAY);
    let young = replica.put("k", "3").await;
    let replica = replica.crash(1).await.open();
    assert!(replica.keeps(future), "the clock may be wrong at the start");
    clock.advance(EVENTUAL_LOG_DATES_AFTER);
    assert!(!replica.keeps(old) && replica.keeps(young));
    clock.jump_hours(YEAR_HOURS);
    assert!(replica.keeps(young), "a jump makes nothing older");
}
