//! Admission control before a modelled link, in virtual time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join_all, pending};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    AdmissionControl, Env, Handshake, NamespaceId, NodeId, ReadKind, Requester, Resource, Sample,
};

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Done,
    Refused,
    Unknown,
}

/// A first-come link of 1 MB/s behind the admission control of two nodes.
struct Link {
    env: Env,
    nodes: [AdmissionControl; 2],
    free_at: Cell<Instant>,
    round_trip: Cell<Duration>,
}

/// The requests of a client.
#[derive(Clone, Copy)]
struct Load {
    node: usize,
    namespace: u64,
    user: u64,
    bytes: usize,
    timeout: Duration,
    leaves_after: Duration,
}

const LOAD: Load = Load {
    node: 0,
    namespace: 1,
    user: 0,
    bytes: 10_000,
    timeout: ms(2_000),
    leaves_after: ms(600_000),
};

impl Link {
    fn new(round_trip: Duration) -> Self {
        let env = Env::tokio();
        let nodes = [(); 2].map(|()| AdmissionControl::new(&env, move || round_trip));
        Self { env, nodes, free_at: Instant::now().into(), round_trip: round_trip.into() }
    }

    async fn send(&self, load: Load) -> End {
        let (deadline, id) = (self.env.clock.now() + load.timeout, NamespaceId(load.namespace));
        let admitted = self.nodes[load.node].admit(
            Resource::Leader(NodeId(1)),
            id,
            load.bytes,
            Requester { user: load.user, deadline },
        );
        let Ok(permit) = admitted.await else { return End::Refused };
        let sent =
            self.free_at.get().max(Instant::now()) + Duration::from_micros(load.bytes as u64);
        self.free_at.set(sent);
        let answer = sleep_until(sent + self.round_trip.get());
        let answer = timeout(deadline.since(self.env.clock.now()), answer).await;
        permit.finish(if answer.is_ok() { Sample::Served } else { Sample::TimedOut });
        answer.map_or(End::Unknown, |()| End::Done)
    }

    /// Sends requests evenly over a time, whatever becomes of them. Returns their ends and latencies.
    async fn offer(&self, load: Load, count: u32, time: Duration) -> Vec<(End, Duration)> {
        let one = async |number| {
            sleep(time * number / count).await;
            let began = Instant::now();
            let end = timeout(load.leaves_after, self.send(load)).await;
            (end.unwrap_or(End::Unknown), began.elapsed())
        };
        tokio::task::unconstrained(join_all((0..count).map(one))).await
    }
}

fn count(ends: &[(End, Duration)], end: End) -> usize {
    ends.iter().filter(|it| it.0 == end).count()
}

#[tokio::test(start_paused = true)]
async fn three_times_the_capacity_keeps_the_goodput() {
    for round_trip in [ms(1), ms(200)] {
        let link = Link::new(round_trip);
        let ends = link.offer(LOAD, 9_000, ms(30_000)).await;
        assert!(count(&ends, End::Done) >= 2_900, "{}", count(&ends, End::Done));
        // The first window to a distant node assumes a link that is ten times as fast.
        let (first_second, later) = ends.split_at(if round_trip > ms(1) { 300 } else { 0 });
        assert!(count(first_second, End::Unknown) <= 30);
        assert_eq!(count(later, End::Unknown), 0);
        let late = ends[1_500..].iter().filter(|it| it.0 == End::Refused && !it.1.is_zero());
        assert_eq!(late.count(), 0, "a standing queue refuses at once");
        let [refusals] = link.nodes[0].sustained_refusals()[..] else { panic!("no report") };
        assert_eq!(refusals.count, count(&ends, End::Refused) as u64);
        let calm = link.offer(LOAD, 300, ms(6_000)).await;
        assert!(calm.iter().all(|it| it.0 == End::Done && it.1 < round_trip + ms(20)));
        assert_eq!(link.nodes[0].sustained_refusals(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_write_without_a_chance_is_refused_before_its_body() {
    let link = Link::new(ms(1));
    let passes = |leader, namespace, timeout| {
        let deadline = link.env.clock.now() + ms(timeout);
        !link.nodes[0].sheds(
            NodeId(leader),
            NamespaceId(namespace),
            Requester { user: 0, deadline },
        )
    };
    tokio::join!(link.offer(LOAD, 3_000, ms(10_000)), async {
        sleep(ms(8_000)).await;
        assert!(!passes(1, 1, 1_000));
        assert!(passes(2, 1, 1_000) && passes(1, 2, 1_000) && passes(1, 1, 10_000));
    });
    assert!(passes(1, 1, 1_000));
}

#[tokio::test(start_paused = true)]
async fn burst_that_fits_its_deadlines_is_not_refused() {
    let patient = Load { timeout: ms(10_000), ..LOAD };
    for (round_trip, time) in [(ms(1), ms(0)), (ms(1), ms(1_000)), (ms(200), ms(0))] {
        let link = Link::new(round_trip);
        // The second burst meets the window that the first has left.
        for _ in 0..2 {
            let hasty = link.offer(Load { timeout: ms(200), ..LOAD }, 5, time);
            let (ends, _) = tokio::join!(link.offer(patient, 900, time), hasty);
            assert_eq!(count(&ends, End::Done), 900, "{round_trip:?}, {time:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn latency_of_earlier_large_values_refuses_no_burst() {
    let link = Link::new(ms(1));
    link.offer(Load { bytes: 900_000, timeout: ms(10_000), ..LOAD }, 4, ms(0)).await;
    assert_eq!(count(&link.offer(LOAD, 120, ms(0)).await, End::Done), 120);
}

#[tokio::test(start_paused = true)]
async fn namespaces_get_equal_bytes_and_a_quiet_one_all_it_needs() {
    for node in [0, 1] {
        let (link, time) = (Link::new(ms(1)), ms(30_000));
        let (large, medium, quiet) = tokio::join!(
            link.offer(Load { bytes: 20_000, ..LOAD }, 6_000, time),
            link.offer(Load { node, namespace: 2, bytes: 5_000, ..LOAD }, 6_000, time),
            link.offer(Load { namespace: 3, bytes: 100, ..LOAD }, 300, time),
        );
        let percent = 400 * count(&large, End::Done) / count(&medium, End::Done);
        assert!((if node == 0 { 90..=110 } else { 50..=200 }).contains(&percent), "{percent}");
        assert!(quiet[20..].iter().all(|it| it.0 == End::Done && it.1 < ms(400)), "{quiet:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn users_divide_the_share_of_their_namespace() {
    let (link, time) = (Link::new(ms(1)), ms(30_000));
    let (first, second, quiet, other) = tokio::join!(
        link.offer(Load { user: 1, ..LOAD }, 9_000, time),
        link.offer(Load { user: 2, ..LOAD }, 3_000, time),
        link.offer(Load { user: 3, ..LOAD }, 30, time),
        link.offer(Load { namespace: 2, ..LOAD }, 6_000, time),
    );
    let [first, second, quiet, other] =
        [first, second, quiet, other].map(|ends| count(&ends, End::Done));
    assert_eq!(quiet, 30);
    assert!((90..=110).contains(&(100 * first / second)), "{first} and {second}");
    assert!((90..=110).contains(&(100 * (first + second) / other)), "{first}, {second}, {other}");
}

#[tokio::test(start_paused = true)]
async fn latency_that_is_no_queue_limits_no_throughput() {
    let link = Link::new(ms(1));
    let load = Load { bytes: 500, timeout: ms(5_000), ..LOAD };
    for round_trip in [1, 100, 600] {
        link.round_trip.set(ms(round_trip));
        let ends = link.offer(load, 20_000, ms(20_000)).await;
        // A rise far beyond the target looks like a queue, until the smallest window has met it too.
        let learned = if round_trip < 600 { 1_000 } else { 15_000 };
        let slow = ends.iter().rposition(|it| it.0 != End::Done || it.1 > ms(round_trip + 10));
        assert!(slow < Some(learned), "{round_trip}: {slow:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stall_refuses_no_request_that_can_still_finish() {
    let (link, load) = (Link::new(ms(1)), Load { timeout: ms(5_000), ..LOAD });
    link.offer(load, 10, ms(500)).await;
    link.free_at.set(Instant::now() + ms(3_000));
    assert_eq!(count(&link.offer(load, 200, ms(5_000)).await, End::Done), 200);
}

#[tokio::test(start_paused = true)]
async fn first_burst_to_a_distant_leader_takes_one_round_trip() {
    let link = Link::new(ms(200));
    assert_eq!(link.offer(LOAD, 20, ms(0)).await[19], (End::Done, ms(400)));
}

#[tokio::test(start_paused = true)]
async fn clients_that_leave_give_their_capacity_back() {
    let link = Link::new(ms(1));
    let load = Load { timeout: ms(5_000), leaves_after: ms(1_000), ..LOAD };
    let ends = link.offer(load, 9_000, ms(30_000)).await;
    assert!(count(&ends, End::Unknown) > 0, "no client has left");
    assert_eq!(link.nodes[0].waiting(None), 0);
    sleep_until(link.free_at.get() + ms(1_000)).await;
    let whole_window = link.offer(Load { bytes: 500_000, ..LOAD }, 1, ms(0)).await;
    assert_eq!(whole_window, [(End::Done, ms(501))], "no room has leaked");
}

#[tokio::test(start_paused = true)]
async fn only_large_reads_queue_and_a_blocked_one_makes_capacity() {
    let Link { env, nodes: [node, _], .. } = Link::new(ms(0));
    for kind in [ReadKind::Key, ReadKind::Page] {
        let read = async |id, bytes: Option<usize>| {
            let began = env.clock.now();
            let id = || Some(NamespaceId(id));
            let permit = node
                .admit_read(
                    kind,
                    id,
                    || super::ReadPath::Local,
                    Requester { user: 0, deadline: began + ms(5_000) },
                )
                .await
                .unwrap();
            let Some(bytes) = bytes else { return pending().await };
            permit.finish(Ok::<_, ()>(bytes), |bytes| *bytes).unwrap();
            env.clock.now().since(began)
        };
        let (large, small) = (Some(200 << 20), Some(100));
        tokio::join!(read(1, large), read(2, small));
        let (_, large, small) =
            tokio::join!(biased; timeout(ms(5_000), read(1, None)), read(1, large), read(2, small));
        assert_eq!((large, small), (ms(100), ms(0)));
    }
}

#[tokio::test(start_paused = true)]
async fn connections_are_scarce_only_while_refusals_are_delayed() {
    use super::limits::{
        CREDIT_MAX, CREDIT_OF_CONNECTION, CREDIT_OF_TLS_CONNECTION, STANDING_WAIT,
    };
    let served = 960;
    for (is_refusing, handshake, expected) in [
        (false, Handshake::Tls, served),
        (true, Handshake::Tcp, served / CREDIT_OF_CONNECTION),
        (true, Handshake::Tls, served / CREDIT_OF_TLS_CONNECTION),
    ] {
        let Link { env, nodes: [node, _], .. } = Link::new(Duration::ZERO);
        let (now, backpressure) = (env.clock.now(), node.backpressure());
        let admitted = || (0_i64..).find(|_| !node.admits_connection(handshake)).unwrap();
        backpressure.note_wait(now, STANDING_WAIT);
        assert_eq!(admitted(), CREDIT_MAX);
        if is_refusing {
            assert!(backpressure.refusal_delay(now + ms(2_000)).is_some());
        }
        (0..served).for_each(|_| backpressure.note_served(now));
        assert_eq!(admitted(), expected);
    }
}
