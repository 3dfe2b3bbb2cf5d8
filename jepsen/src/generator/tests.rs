//! Tests of the generator with a workload that needs no server.

use std::collections::BTreeSet;

use tetrarch_boxed::boxed;
use tokio::time::sleep;

use super::*;
use crate::api::ApiError;
use crate::checker::Checker;
use crate::checker::coverage::FinalReads;
use crate::clock::Clock;
use crate::history::History;

/// A workload whose operations end as their tasks say.
struct Scripted;

#[boxed]
impl Workload for Scripted {
    fn name(&self) -> &'static str {
        "scripted"
    }

    async fn prepare(&self, _: &Api) -> Result<(), ApiError> {
        Ok(())
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let f = ["ok", "ok", "fail", "info", "never"][rng.usize(..5)];
        Some(Task { f: f.into(), value: 1.into() })
    }

    async fn invoke(&self, _: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        tokio::task::yield_now().await;
        let outcome = match task.f.as_str() {
            "ok" => OperationOutcome::Ok,
            "fail" => OperationOutcome::Fail("refused".into()),
            "info" => OperationOutcome::Info("timeout".into()),
            _ => std::future::pending().await,
        };
        let value = if outcome == OperationOutcome::Ok { 2.into() } else { Value::Nil };
        Completion { outcome, value, node: Some(node), log_position: None, extra: BTreeMap::new() }
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let task = |f: &str| Task { f: f.into(), value: Value::Nil };
        vec![(0, task("ok")), (threads - 1, task("ok")), (0, task("fail"))]
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        Vec::new()
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

async fn history(seed: u64) -> (History, FinalReads) {
    let nodes = (1..=3).map(|node| (node, format!("http://127.0.0.1:{node}"))).collect();
    let api = Arc::new(Api::new(nodes, Duration::from_secs(1)).unwrap());
    let recorder = Arc::new(Recorder::new(Clock::default()));
    let options = LoadOptions { rate: 1_000.0, concurrency: 50, seed };
    let mut clients =
        Clients::new(Arc::new(Scripted), api, Arc::clone(&recorder), Arc::default(), options);
    clients.work(Instant::now() + Duration::from_millis(400)).await.unwrap();
    clients.drain(Duration::from_secs(1)).await.unwrap();
    let last = clients.final_reads().await.unwrap();
    (recorder.snapshot(), last)
}

#[tokio::test(start_paused = true)]
async fn process_has_one_open_operation_at_most() {
    let (history, last) = history(3).await;
    assert!(history.events.len() > 100, "{}", history.events.len());
    assert_eq!(last, FinalReads { wanted: 3, ok: 2 });
    let mut open = BTreeSet::new();
    let mut gone = BTreeSet::new();
    for event in &history.events {
        assert!(!gone.contains(&event.process), "{event:?} after its info");
        if event.kind == Kind::Invoke {
            assert!(open.insert(event.process), "{event:?} is one too many");
        } else {
            assert!(open.remove(&event.process), "{event:?} ends nothing");
            assert_eq!(event.kind == Kind::Ok, event.value == Value::Int(2), "{event:?}");
        }
        if event.kind == Kind::Info {
            gone.insert(event.process);
        }
    }
    assert!(open.is_empty(), "what was given up has its completion: {open:?}");
    let given_up =
        history.events.iter().filter(|event| event.error.as_deref() == Some("abandoned"));
    assert!(given_up.count() > 0);
}

#[tokio::test(start_paused = true)]
async fn same_seed_gives_the_same_operations() {
    let asked = |history: &History| -> Vec<String> {
        let invokes = history.events.iter().filter(|event| event.kind == Kind::Invoke);
        invokes.map(|event| event.f.clone()).take(50).collect()
    };
    let (first, second, other) = (history(3).await.0, history(3).await.0, history(4).await.0);
    assert_eq!(asked(&first), asked(&second));
    assert_ne!(asked(&first), asked(&other));
}

/// A workload that reads directly after each write, and after each operation of a burst.
struct Followed {
    /// The duration of an operation.
    takes: Duration,
    /// The number of further reads that directly follow a read, over the whole run.
    further_reads: Mutex<u32>,
}

#[boxed]
impl Workload for Followed {
    fn name(&self) -> &'static str {
        "followed"
    }

    async fn prepare(&self, _: &Api) -> Result<(), ApiError> {
        Ok(())
    }

    fn next(&self, _: ClientId, _: &mut fastrand::Rng) -> Option<Task> {
        Some(Task { f: "write".into(), value: 1.into() })
    }

    fn next_in_burst(&self, _: ClientId, _: &mut fastrand::Rng) -> Option<Task> {
        Some(Task { f: "burst".into(), value: 1.into() })
    }

    fn then(&self, _: ClientId, task: &Task, _: &OperationOutcome) -> Option<Task> {
        if task.f == "read" {
            let mut further_reads = self.further_reads.lock();
            *further_reads = further_reads.checked_sub(1)?;
        }
        Some(Task { f: "read".into(), value: 1.into() })
    }

    async fn invoke(&self, _: &Api, node: u32, _: ClientId, _: &Task) -> Completion {
        sleep(self.takes).await;
        let (outcome, value) = (OperationOutcome::Ok, Value::Nil);
        Completion { outcome, value, node: Some(node), log_position: None, extra: BTreeMap::new() }
    }

    fn final_tasks(&self, _: u64) -> Vec<(u64, Task)> {
        Vec::new()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        Vec::new()
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// Creates forty clients whose operations take this long, with their recorder and their pacing.
fn followed(takes: Duration) -> (Clients, Arc<Recorder>, Arc<Pacing>) {
    clients_of(Followed { takes, further_reads: Mutex::new(0) })
}

/// Creates forty clients that start a hundred operations a second, with their recorder and their pacing.
fn clients_of(workload: Followed) -> (Clients, Arc<Recorder>, Arc<Pacing>) {
    let nodes = (1..=3).map(|node| (node, format!("http://127.0.0.1:{node}"))).collect();
    let api = Arc::new(Api::new(nodes, Duration::from_secs(1)).unwrap());
    let (recorder, pacing) = (Arc::new(Recorder::new(Clock::default())), Arc::<Pacing>::default());
    let options = LoadOptions { rate: 100.0, concurrency: 40, seed: 5 };
    let workload = Arc::new(workload);
    let clients = Clients::new(workload, api, Arc::clone(&recorder), Arc::default(), options)
        .with_pacing(Arc::clone(&pacing));
    (clients, recorder, pacing)
}

/// Returns the number of started operations of a kind.
fn begun(recorder: &Recorder, f: &str) -> usize {
    let history = recorder.snapshot();
    history.events.iter().filter(|event| event.kind == Kind::Invoke && event.f == f).count()
}

#[tokio::test(start_paused = true)]
async fn reserved_clients_burst_while_others_wait() {
    let (mut clients, recorder, pacing) = followed(Duration::from_secs(3_600));
    let reading = async {
        sleep(Duration::from_secs(10)).await;
        assert_eq!((begun(&recorder, "write"), begun(&recorder, "burst")), (27, 0));
        pacing.read(Readers::Everywhere);
        sleep(Duration::from_secs(1)).await;
        assert_eq!((begun(&recorder, "write"), begun(&recorder, "burst")), (27, 13));
    };
    let until = Instant::now() + Duration::from_secs(20);
    let (worked, ()) = tokio::join!(clients.work(until), reading);
    worked.unwrap();
}

#[tokio::test(start_paused = true)]
async fn clients_pause_on_request_and_resume_at_once() {
    let (mut clients, recorder, pacing) = followed(Duration::from_millis(1));
    let asked = |f: &str| begun(&recorder, f);
    let saying = async {
        sleep(Duration::from_secs(10)).await;
        let (writes, reads) = (asked("write"), asked("read"));
        assert!((writes - 1..=writes).contains(&reads), "{reads} reads after {writes} writes");
        assert!((400..=600).contains(&writes), "reads count for the rate: {writes} writes");
        pacing.hold();
        sleep(Duration::from_secs(1)).await;
        let before = recorder.len();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(recorder.len(), before, "somebody speaks in the silence");
        pacing.resume();
        sleep(Duration::from_micros(500)).await;
        assert_eq!(asked("burst"), 20, "half of all");
    };
    let until = Instant::now() + Duration::from_secs(20);
    let (worked, ()) = tokio::join!(clients.work(until), saying);
    worked.unwrap();
}

#[tokio::test(start_paused = true)]
async fn long_series_counts_for_the_rate_and_leaves_no_gap() {
    let workload = Followed { takes: Duration::from_millis(1), further_reads: Mutex::new(300) };
    let (mut clients, recorder, _pacing) = clients_of(workload);
    let counting = async {
        let mut writes = 0;
        for step in 0..39 {
            sleep(Duration::from_millis(250)).await;
            let before = std::mem::replace(&mut writes, begun(&recorder, "write"));
            assert!(writes > before, "no write began in step {step}");
        }
    };
    tokio::join!(clients.work(Instant::now() + Duration::from_secs(10)), counting).0.unwrap();
    let operations = begun(&recorder, "write") + begun(&recorder, "read");
    assert!((900..=1_150).contains(&operations), "{operations}");
}

#[tokio::test(start_paused = true)]
async fn bursts_of_faults_leave_the_rate_to_usual_operations() {
    let (mut clients, recorder, pacing) = followed(Duration::from_millis(1));
    let bursting = async {
        for _ in 0..100 {
            sleep(Duration::from_millis(100)).await;
            pacing.burst();
        }
    };
    tokio::join!(clients.work(Instant::now() + Duration::from_secs(10)), bursting).0.unwrap();
    assert!((400..=600).contains(&begun(&recorder, "write")));
}

#[tokio::test(start_paused = true)]
async fn busy_node_gets_whole_bursts_also_from_slow_clients() {
    let (mut clients, recorder, pacing) = followed(Duration::from_secs(1));
    let aimed = pacing.aim(Some(2));
    clients.work(Instant::now() + Duration::from_secs(60)).await.unwrap();
    let (bursts, writes) = (begun(&recorder, "burst"), begun(&recorder, "write"));
    assert!(bursts > writes && bursts < writes * 4, "{bursts} beside {writes}");
    assert_eq!(bursts % BUSY_BURST as usize, 0);
    let mut events = recorder.snapshot().events;
    events.retain(|event| event.kind == Kind::Ok && event.f == "burst");
    assert_eq!(BTreeSet::from_iter(events.iter().map(|event| event.node)), [Some(2)].into());
    drop(aimed);
    clients.work(Instant::now() + Duration::from_secs(60)).await.unwrap();
    assert_eq!(begun(&recorder, "burst"), bursts);
}
