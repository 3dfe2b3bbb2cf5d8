//! The schedule in which a replaced leader receives answers that its followers sent before.
//!
//! ```text
//!   0 s     the followers store an entry; their answers are delayed
//!   0.25 s  the leader is cut off; the followers elect another one, which acknowledges a write
//!   2.2 s   the first answers arrive: the old leader commits the entry, and sends the commit index
//!   2.6 s   the other answers arrive, and look like answers to that message
//! ```
//!
//! Promises: the schedule has happened only if the new leader's write was acknowledged before the
//! first answers were due, and the old leader has then shown its entry.

use std::time::Duration;

use reqwest::Method;
use tokio::time::{Instant, sleep, timeout_at};

use super::Observed;
use super::check::{self, AgedRead};
use super::trial::Trial;
use crate::api::Request;
use crate::cluster::{LinkBlock, LinkShape};

/// The time in which the followers store the entry and answer.
const ANSWERED: Duration = Duration::from_millis(250);
/// The delays of the answers. Both are below the 3 s after which a silent connection is closed.
const FIRST_DELAY: Duration = Duration::from_millis(2_200);
const SECOND_DELAY: Duration = Duration::from_millis(2_600);
/// When the reads end: the leader has then had time to update the age that it reports. Later
/// messages to it are delayed by as much.
const END: Duration = Duration::from_secs(5);
/// The pause between two reads.
const READ_PAUSE: Duration = Duration::from_millis(20);

/// The values that the old and the new leader write.
const LATE: &str = "late";
const NEW: &str = "new";

impl Trial<'_> {
    pub(super) async fn delay_answers(&self) -> Result<Observed, String> {
        let delay = |from: u32, delay| {
            self.cluster.set_shape(from, self.leader, LinkShape { delay, ..LinkShape::default() });
        };
        // The first half completes the leader's quorum.
        let (first, second) = self.followers.split_at(self.followers.len().div_ceil(2));
        let follower = *first.first().ok_or("the group has no follower")?;
        first.iter().for_each(|node| delay(*node, FIRST_DELAY));
        second.iter().for_each(|node| delay(*node, SECOND_DELAY));
        let began = Instant::now();
        let replacing = async {
            sleep(ANSWERED).await;
            for node in self.others() {
                self.cluster.set_block(self.leader, node, LinkBlock::Stall);
                delay(node, END);
            }
            let written = timeout_at(began + FIRST_DELAY, self.put(follower, NEW)).await;
            written.map_err(|_late| "no other leader acknowledged a write in time")??;
            let acknowledged = began.elapsed();
            let (reads, has_shown_entry) = self.read_until_end(began).await;
            let observed = check::ages(&reads, acknowledged);
            if observed.anomalies.is_empty() && !has_shown_entry {
                return Err("the old leader did not commit its entry by late answers".to_owned());
            }
            Ok(observed)
        };
        // The outcome of this write does not matter: the reads show whether it was committed.
        let writing = timeout_at(began + END, self.put(self.leader, LATE));
        tokio::join!(writing, replacing).1
    }

    /// Returns the stale reads at the old leader, and whether one showed the old leader's entry.
    async fn read_until_end(&self, start: Instant) -> (Vec<AgedRead>, bool) {
        let (mut reads, mut has_shown_entry) = (Vec::new(), false);
        while start.elapsed() < END {
            let began = start.elapsed();
            let request = Request::new(Method::GET, format!("{}?read=stale", self.path));
            let reply = self.api.send(self.leader, request).await;
            let value = reply.text();
            has_shown_entry |= value == LATE;
            let age = reply.header("kv-read").and_then(|read| read.split_once("age-ms="));
            let age = age.and_then(|(_, age)| age.trim().parse().ok()).map(Duration::from_millis);
            let age = age.filter(|_| reply.status == 200);
            reads.extend(age.map(|age| AgedRead { began, age, is_new: value == NEW }));
            sleep(READ_PAUSE).await;
        }
        (reads, has_shown_entry)
    }
}
