//! Repeats writes: at other nodes, at once or after later writes, after success or refusal.
//!
//! Why it exists: every client repeats a request under the same `Idempotency-Key` after a timeout.
//! The repeat must change nothing, which the checkers of the workload verify, since they do not
//! know of repeats. It must also get the response of the first request, which
//! [`crate::checker::repeats`] checks by the events that are recorded here.
//!
//! Promises: a write that the workload counts as `fail` is never repeated: a refusal that no group
//! has decided says nothing about a repeat. If a repeat was already in flight, the refusal becomes
//! `unknown`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fastrand::Rng;
use parking_lot::Mutex;
use reqwest::Method;

use super::{Api, Outcome, Reply, Request, batch_results};
use crate::clock::Clock;
use crate::history::{Event, Kind, Process, REPEAT, Recorder, Value};

/// The maximum number of writes that can be repeated: far fewer than the 65,536 results that a
/// group stores.
const KEPT_MAX: usize = 4_000;
/// How long a write can be repeated, in nanoseconds; results are stored for 15 minutes.
const OLDEST: u64 = 300 * 1_000_000_000;
/// Every other repeat is one of so many newest writes.
const NEWEST: usize = 20;
/// The maximum number of recorded bytes of a body; of a longer one, its length is recorded too.
const BODY_SHOWN: usize = 200;
/// Refusals that a group decides, and hence stores.
const DECIDED: &[&str] = &["key_not_found", "precondition_failed", "patch_conflict"];

/// The writes of a workload that may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepeatPolicy {
    /// None.
    Never,
    /// Writes that were answered: the repeat changes nothing.
    Answered,
    /// Also writes with an unknown outcome, which the repeat may execute.
    Always,
}

/// A write with its idempotency key.
#[derive(Debug)]
pub(super) struct Kept {
    idempotency_key: String,
    request: Request,
    /// Its line, if it was part of a batch.
    line: Option<usize>,
    since: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// How often it was repeated.
    repeat_count: u32,
    /// Whether it must not be repeated any more.
    is_closed: bool,
    first: Option<Value>,
}

/// The writes that can be repeated.
#[derive(Debug)]
pub(super) struct Repeats {
    policy: RepeatPolicy,
    rng: Mutex<Rng>,
    made: AtomicU64,
    kept: Mutex<VecDeque<Arc<Kept>>>,
    clock: Clock,
    recorder: Arc<Recorder>,
}

impl Repeats {
    pub(super) fn new(policy: RepeatPolicy, seed: u64, recorder: Arc<Recorder>) -> Self {
        Self {
            policy,
            rng: Mutex::new(Rng::with_seed(seed)),
            made: AtomicU64::new(0),
            kept: Mutex::default(),
            clock: Clock::default(),
            recorder,
        }
    }

    /// Returns true once in so many calls, on average.
    pub(super) fn one_in(&self, many: u32) -> bool {
        self.rng.lock().u32(..many) == 0
    }

    /// Returns a new idempotency key; `None` if nothing is to be repeated.
    pub(super) fn fresh(&self, api: &Api) -> Option<String> {
        let made = || self.made.fetch_add(1, Ordering::Relaxed);
        (self.policy != RepeatPolicy::Never).then(|| api.unique_name(&format!("again-{}", made())))
    }

    /// Adds an idempotency key to every other request, and stores such a request for repeats.
    pub(super) fn begin(&self, api: &Api, request: Request) -> (Request, Option<Arc<Kept>>) {
        if self.policy == RepeatPolicy::Never || !can_repeat(&request) {
            return (request, None);
        }
        let own = request.idempotency_key().map(str::to_owned);
        let (idempotency_key, request) = match own {
            Some(idempotency_key) => (idempotency_key, request),
            None if self.one_in(2) => return (request, None),
            None => {
                let Some(idempotency_key) = self.fresh(api) else { return (request, None) };
                (idempotency_key.clone(), request.header("idempotency-key", idempotency_key))
            }
        };
        let kept = self.kept(idempotency_key, request.clone(), None);
        if self.policy == RepeatPolicy::Always {
            self.keep(Arc::clone(&kept));
        }
        (request, Some(kept))
    }

    /// Stores a write for repeats.
    pub(super) fn kept(
        &self,
        idempotency_key: String,
        request: Request,
        line: Option<usize>,
    ) -> Arc<Kept> {
        let (since, state) = (self.clock.now(), Mutex::default());
        Arc::new(Kept { idempotency_key, request, line, since, state })
    }

    fn keep(&self, entry: Arc<Kept>) {
        let now = self.clock.now();
        let mut kept = self.kept.lock();
        kept.push_back(entry);
        let old = |entry: &Arc<Kept>| entry.since + OLDEST < now;
        while kept.len() > KEPT_MAX || kept.front().is_some_and(old) {
            kept.pop_front();
        }
    }

    /// Returns the reply that the workload gets for a write.
    pub(super) fn ended(&self, entry: &Arc<Kept>, mut reply: Reply) -> Reply {
        let is_decided = is_decided(&reply);
        {
            let mut state = entry.state.lock();
            if reply.outcome == Outcome::NotApplied && !is_decided {
                match state.repeat_count {
                    0 => state.is_closed = true,
                    _ => reply.outcome = Outcome::Unknown,
                }
            }
        }
        if is_decided {
            self.compare(entry, &reply);
            if self.policy == RepeatPolicy::Answered || entry.line.is_some() {
                self.keep(Arc::clone(entry));
            }
        }
        reply
    }

    /// Records a repeat's response together with the first one.
    fn compare(&self, entry: &Kept, reply: &Reply) {
        let answer = response_fields(reply);
        let first = {
            let mut state = entry.state.lock();
            state.first.replace(answer.clone()).inspect(|first| state.first = Some(first.clone()))
        };
        let Some(first) = first else { return };
        let keyword = |text: &str| Value::Keyword(text.to_owned());
        let path = format!("{} {}", entry.request.method, entry.request.path);
        let value = Value::Map(vec![
            (keyword("key"), entry.idempotency_key.clone().into()),
            (keyword("request"), path.into()),
            (keyword("first"), first),
            (keyword("again"), answer),
        ]);
        self.recorder.record(Event {
            index: 0,
            time: 0,
            kind: Kind::Info,
            process: Process::Nemesis,
            f: REPEAT.to_owned(),
            value,
            node: Some(reply.node),
            log_position: None,
            error: None,
            extra: std::collections::BTreeMap::new(),
        });
    }

    /// Repeats one of the stored writes at a random node.
    pub(super) async fn repeat_one(&self, api: &Api) {
        let nodes = api.nodes();
        let drawn = {
            let (kept, mut rng) = (self.kept.lock(), self.rng.lock());
            let within = if rng.bool() { kept.len().min(NEWEST) } else { kept.len() };
            if within == 0 || nodes.is_empty() {
                return;
            }
            let node = nodes.get(rng.usize(..nodes.len())).copied().unwrap_or(1);
            kept.get(kept.len() - 1 - rng.usize(..within)).cloned().map(|entry| (entry, node))
        };
        let Some((entry, node)) = drawn else { return };
        {
            let mut state = entry.state.lock();
            if state.is_closed {
                return;
            }
            state.repeat_count += 1;
        }
        let mut reply = api.send_plainly(node, entry.request.clone()).await;
        if let Some(line) = entry.line {
            let Some(result) = batch_results::results(&reply).remove(&line) else { return };
            reply = result;
        }
        if is_decided(&reply) {
            self.compare(&entry, &reply);
        }
    }
}

/// Returns whether a group has decided the response, and will give a repeat the same one.
pub(super) fn is_decided(reply: &Reply) -> bool {
    let refused = reply.error.as_deref().is_some_and(|code| DECIDED.contains(&code));
    reply.outcome == Outcome::Applied || reply.outcome == Outcome::NotApplied && refused
}

/// Returns whether the request is a write of a key, or a transaction with a write. One that only reads
/// ignores its idempotency key.
fn can_repeat(request: &Request) -> bool {
    let path = request.path.split('?').next().unwrap_or_default();
    let is_write = path.contains("/keys/") || (path.ends_with("/txn") && has_write(&request.body));
    path.starts_with("/v1/ns/") && is_write && request.method != Method::GET
}

fn has_write(txn: &[u8]) -> bool {
    let txn: serde_json::Value = serde_json::from_slice(txn).unwrap_or_default();
    let mut steps =
        ["then", "else"].into_iter().filter_map(|branch| txn.get(branch)?.as_array()).flatten();
    steps.any(|step| step.get("get").or(step.get("get64")).is_none())
}

/// Returns a body without the group of a transaction, which is the present one after a resharding.
fn without_group(mut body: String) -> String {
    const MEMBER: &str = ",\"group\":";
    if let Some(at) = body.rfind(MEMBER).filter(|_| body.starts_with("{\"succeeded\"")) {
        let digits = body.bytes().skip(at + MEMBER.len()).take_while(u8::is_ascii_digit).count();
        body.replace_range(at..at + MEMBER.len() + digits, "");
    }
    body
}

/// Returns `[status etag body replayed]`; a refusal has its error code instead of the body.
fn response_fields(reply: &Reply) -> Value {
    let text = reply.error.clone().unwrap_or_else(|| without_group(reply.text()));
    let shown: String = text.chars().take(BODY_SHOWN).collect();
    let body = if shown.len() < text.len() { format!("{shown}... {}", text.len()) } else { text };
    Value::list([
        i64::from(reply.status).into(),
        reply.header("etag").into(),
        body.into(),
        reply.is_replayed().into(),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, outcome: Outcome, error: Option<&str>) -> Reply {
        Reply { status, outcome, error: error.map(str::to_owned), ..Reply::lost(1, "") }
    }

    #[test]
    fn undecided_refusal_ends_repeats_or_is_unknown() {
        let recorder = Arc::new(Recorder::new(Clock::default()));
        let repeats = Repeats::new(RepeatPolicy::Always, 1, Arc::clone(&recorder));
        let write = || repeats.kept("k".into(), Request::new(Method::PUT, "/v1/ns/a/keys/k"), None);
        let unavailable = || reply(503, Outcome::NotApplied, Some("unavailable"));

        let quiet = write();
        assert_eq!(repeats.ended(&quiet, unavailable()).outcome, Outcome::NotApplied);
        assert!(quiet.state.lock().is_closed, "what failed must not be done later");

        let repeated = write();
        repeated.state.lock().repeat_count = 1;
        assert_eq!(repeats.ended(&repeated, unavailable()).outcome, Outcome::Unknown);
        assert!(!repeated.state.lock().is_closed);

        let refused = write();
        let unmet = || reply(412, Outcome::NotApplied, Some("precondition_failed"));
        assert_eq!(repeats.ended(&refused, unmet()).outcome, Outcome::NotApplied);
        assert!(!refused.state.lock().is_closed, "a group remembers its refusals");
        assert!(recorder.is_empty(), "there is nothing to compare with");
        repeats.compare(&refused, &unmet());
        assert_eq!(recorder.snapshot().repeats().count(), 1);
    }

    #[test]
    fn only_writes_and_transactions_are_repeated() {
        let can = |method, path: &str| can_repeat(&Request::new(method, path));
        assert!(can(Method::DELETE, "/v1/ns/a/keys/k"));
        let txn = |body: &str| {
            can_repeat(&Request { body: body.into(), ..Request::new(Method::POST, "/v1/ns/a/txn") })
        };
        assert!(txn(r#"{"then":[{"get":"k"}],"else":[{"delete":"k"}]}"#));
        assert!(!txn(r#"{"then":[{"get":"k"}]}"#));
        assert!(!can(Method::GET, "/v1/ns/a/keys/k") && !can(Method::POST, "/v1/leases"));
    }
}
