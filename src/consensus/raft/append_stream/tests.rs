//! Tests the append stream against a follower that the test plays, in virtual time.

use futures_util::stream::{self, BoxStream};
use proptest::collection::vec;
use proptest::prelude::ProptestConfig;
use proptest::test_runner::TestRunner;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::super::codec;
use super::super::network::NetworkFactory;
use super::super::types::{Entry, EntryPayload, LeaderId, Vote};
use super::*;
use crate::rpc_channels::Flushed;
use crate::testing::test_node;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{Backlog, MemoryNetwork};
use tetrarch_runtime::Env;

const MOMENT: Duration = Duration::from_millis(1);
const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };

fn id(index: u64) -> Option<LogId> {
    (index > 0).then(|| LogId::new(LEADER, index))
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// An open stream: openraft's end and the follower's.
struct Open {
    requests: mpsc::UnboundedSender<AppendRequest>,
    results: BoxStream<'static, AppendResult>,
    received: mpsc::Receiver<Bytes>,
    answers: mpsc::Sender<Bytes>,
}

fn factory() -> NetworkFactory {
    let (base, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), Env::tokio());
    crate::testing::network(GroupId(4), &base)
}

impl Open {
    fn new(factory: NetworkFactory) -> Self {
        let (requests, input) = mpsc::unbounded_channel();
        let (send, received) = mpsc::channel(100);
        let (answers, recv) = mpsc::channel(100);
        let input = Box::pin(stream::unfold(input, |mut input| async move {
            input.recv().await.map(|request| (request, input))
        }));
        let network = Box::leak(Box::new(Network::new(factory, NodeId(2), false)));
        let flow = AppendStream::new(
            network,
            PeerStream { send, recv, backlog: Backlog::default() },
            input,
        );
        let results = stream::unfold(Some(flow), AppendStream::next).boxed();
        Self { requests, results, received, answers }
    }

    /// Gives openraft's next request: the entries after `prev` up to `last`.
    fn request(&self, prev: u64, last: u64, committed: u64) {
        let entry = |index| Entry { log_id: id(index).unwrap(), payload: EntryPayload::Blank };
        let request = AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: id(prev),
            entries: (prev + 1..=last).map(entry).collect(),
            leader_commit: id(committed),
        };
        self.requests.send(request).unwrap();
    }

    /// Returns the next result within `time`, as the index of the follower's last entry.
    async fn result(&mut self, time: Duration) -> Option<u64> {
        let result = timeout(time, self.results.next()).await.ok()?;
        Some(index(result.unwrap().unwrap().unwrap()))
    }

    /// Returns the last entry and the commit index of the next request that the follower has.
    fn received(&mut self) -> Option<(u64, u64)> {
        let request = codec::decode_append(&self.received.try_recv().ok()?).unwrap();
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        Some((index(last), index(request.leader_commit)))
    }

    fn answer(&self, last: u64) {
        let result: AppendResponse = Ok(id(last));
        self.answers.try_send(Flushed { lsn: 0, reply: result }.encode()).unwrap();
    }

    /// Writes twice, so that the second commit index waits for more entries.
    async fn hold_back_the_second_commit(&mut self) {
        self.write(1).await;
        self.result(MOMENT).await;
        self.received().unwrap();
        self.answer(1);
        self.result(MOMENT).await;
        self.write(2).await;
        assert_eq!((self.result(MOMENT / 10).await, self.received()), (None, None), "it waits");
    }

    /// Sends an entry after an earlier one was committed, and commits it a moment later.
    async fn write(&mut self, last: u64) {
        self.request(last - 1, last, last - 1);
        assert_eq!(self.result(MOMENT).await, None);
        assert_eq!(self.received(), Some((last, last - 1)));
        self.answer(last);
        assert_eq!(self.result(MOMENT).await, Some(last));
        self.request(last, last, last);
    }
}

#[tokio::test(start_paused = true)]
async fn commit_index_goes_with_next_entries() {
    let mut open = Open::new(factory());
    open.write(1).await;
    assert_eq!(open.result(MOMENT).await, None);
    assert_eq!(open.received(), Some((1, 1)), "it is not known yet that the group is busy");
    open.answer(1);
    assert_eq!(open.result(MOMENT).await, None, "openraft knows it");
    for last in 2..9 {
        // `write` expects that nothing is sent before its entries.
        open.write(last).await;
    }
}

#[tokio::test(start_paused = true)]
async fn commit_index_delay_is_bounded_and_rare() {
    let mut open = Open::new(factory());
    let (mut late, mut last) = (0, 0);
    for _ in 0..500 {
        last += 1;
        open.write(last).await;
        // The next write depends on a reader at the follower.
        let began = Instant::now();
        while open.received().is_none() {
            assert_eq!(open.result(MOMENT / 10).await, None);
        }
        assert!(began.elapsed() <= COMMIT_HOLD_MAX + MOMENT * 2, "{:?}", began.elapsed());
        late += u32::from(began.elapsed() > MOMENT);
        open.answer(last);
        assert_eq!(open.result(MOMENT).await, None);
    }
    assert!((1..20).contains(&late), "{late} of 500 waited");
}

#[tokio::test(start_paused = true)]
async fn wanted_commit_index_is_sent_at_once() {
    let factory = factory();
    let wanted = factory.wanted_commit.clone();
    let mut open = Open::new(factory);
    open.hold_back_the_second_commit().await;
    wanted.want(2);
    assert_eq!(open.result(MOMENT / 10).await, None);
    assert_eq!(open.received(), Some((2, 2)));
    open.answer(2);
    assert_eq!(open.result(MOMENT / 10).await, None);
    // The reader asks before the entry is committed.
    wanted.want(3);
    open.write(3).await;
    assert_eq!((open.result(MOMENT / 10).await, open.received()), (None, Some((3, 3))));
}

#[tokio::test(start_paused = true)]
async fn repeated_result_is_left_out_also_after_a_slow_one() {
    let mut open = Open::new(factory());
    open.request(0, 1, 0);
    assert_eq!(open.result(Duration::from_secs(3)).await, None);
    open.received().unwrap();
    open.answer(1);
    assert_eq!(open.result(MOMENT).await, Some(1), "the answer counts for 3 s ago");
    open.request(1, 1, 1);
    assert_eq!(open.result(MOMENT).await, None);
    open.received().unwrap();
    open.answer(1);
    assert_eq!(open.result(MOMENT).await, None, "openraft would count it for 3 s ago, too");
}

#[tokio::test(start_paused = true)]
async fn silent_follower_on_an_idle_connection_ends_the_stream() {
    let mut open = Open::new(factory());
    open.request(0, 1, 0);
    let ended = timeout(STREAM_ANSWER_MAX + MOMENT, open.results.next()).await.unwrap();
    assert!(ended.unwrap().unwrap_err().to_string().contains("no answer"));
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_sent_before_the_stream_ends() {
    let mut open = Open::new(factory());
    open.hold_back_the_second_commit().await;
    open.requests = mpsc::unbounded_channel().0;
    assert_eq!(open.result(MOMENT / 10).await, None);
    assert_eq!(open.received(), Some((2, 2)));
}

/// Plays some steps: each is an event, a number of entries, and a time in ms until the next step.
async fn play(factory: NetworkFactory, steps: &[(u8, u64, u32)]) {
    let mut open = Open::new(factory);
    let (mut last, mut committed, mut reported, mut answered) = (0, 0, 0, 0);
    let (mut unanswered, mut announced) = (VecDeque::new(), 0);
    for (event, entries, wait) in steps {
        match event {
            0 => {
                open.request(last, last + entries, committed);
                last += entries;
            }
            // Another follower has all entries.
            1 if committed < last => {
                committed = last;
                open.request(last, last, committed);
            }
            _ => {
                if let Some(last) = unanswered.pop_front() {
                    open.answer(last);
                    answered = last;
                }
            }
        }
        while let Some(matched) = open.result(MOMENT * *wait).await {
            assert!(matched >= reported, "the results are in order");
            reported = matched;
        }
        while let Some((last, committed)) = open.received() {
            unanswered.push_back(last);
            announced = committed;
        }
        assert_eq!(reported, answered, "openraft knows at once what the follower has");
    }
    // Once nothing more happens, both ends learn everything.
    for _ in 0..=steps.len() * 2 {
        while let Some(matched) = open.result(COMMIT_HOLD_MAX * 2).await {
            reported = matched;
        }
        while let Some((last, committed)) = open.received() {
            unanswered.push_back(last);
            announced = committed;
        }
        if let Some(last) = unanswered.pop_front() {
            open.answer(last);
        }
    }
    assert_eq!(reported, last);
    assert_eq!(announced, committed, "the follower knows what is committed");
}

#[test]
fn append_stream_delivers_all_in_any_order() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().unwrap();
    let factory = runtime.block_on(async { factory() });
    let steps = vec((0..4_u8, 0..3_u64, 0..30_u32), 0..60);
    let ran = TestRunner::new(ProptestConfig::with_cases(200)).run(&steps, |steps| {
        runtime.block_on(play(factory.clone(), &steps));
        Ok(())
    });
    ran.unwrap();
}
