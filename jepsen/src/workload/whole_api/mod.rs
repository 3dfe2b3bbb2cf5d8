//! `api`: every operation, option and refusal of linearizable namespaces, on the same few keys.
//!
//! Why it exists: the other workloads use the main path of one feature each. This one mixes them,
//! and compares every response with a sequential model.
//!
//! Promises: each namespace gets a bounded number of operations, and few writes at once. After a write
//! with an unknown outcome it gets only reads. So the checker has few orders to try, however long the
//! run is. Clients create and delete the namespaces while they work.

mod call;
mod cases;
mod check;
mod draw;
mod malformed;
mod model;
mod request;
mod send;
mod text;
mod users;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::OnceLock;

use fastrand::Rng;
use parking_lot::Mutex;
use reqwest::Method;
use serde_json::Value as Json;
use tetrarch_boxed::boxed;

use super::test_namespace::{PAUSE, TRIES, foreign, repeat_until_ok};
use crate::api::{Api, ApiError, RepeatPolicy, Request};
use crate::checker::Checker;
use crate::completion::{Completion, OperationOutcome};
use crate::history::{History, LogPosition};
use crate::http_client::Token;
use crate::pacing::Readers;
use crate::workload::{ClientId, Task, Workload};
use call::{
    Answer, Call, Change, Condition, Expiry, Idempotency, KEYS, Op, Returns, Space, User, Write,
};
use draw::{Draw, Hints};
use send::{Sender, Sent};

/// The number of namespaces that get writes at a time.
const ACTIVE: usize = 3;
/// The number of namespaces that are created in advance, for times in which none can be created.
const SPARE: usize = 6;
/// The number of used namespaces that are kept for the final reads.
const KEPT: usize = 4;
/// The most namespaces that are being created at a time.
const CREATING_MAX: usize = 2;
/// The number of operations of a namespace.
const OPERATIONS: u32 = 200;
/// The number of reads of a namespace after a write with an unknown outcome.
const LAST_READS: u32 = 12;
/// The most open writes of a namespace.
const WRITES_MAX: u32 = 5;
/// The number of slots of a cluster.
const SLOTS: u64 = 16_384;

/// A namespace that exists.
#[derive(Debug, Default)]
struct Namespace {
    space: Space,
    hints: Hints,
    /// The last operation that was drawn from all operations.
    last: Option<Op>,
    /// The calls whose results are stored under their idempotency keys.
    stored: Vec<Call>,
    /// The idempotency keys that a second user has sent too.
    shared: BTreeSet<String>,
    /// The number of operations that it still gets.
    left: u32,
    open_reads: u32,
    open_writes: u32,
    is_uncertain: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The namespaces with operations left; the first ones are active.
    fresh: VecDeque<Namespace>,
    used: VecDeque<Namespace>,
    creating: usize,
    /// The number of namespaces so far.
    spaces: u64,
    /// The number of operations so far.
    calls: u64,
    /// The end of the names of this run.
    run: String,
    /// The number of groups with keys before the first fault.
    founding_groups: u64,
    /// The number of malformed requests so far.
    malformed: usize,
}

/// The workload.
#[derive(Debug, Default)]
pub struct WholeApi {
    state: Mutex<State>,
    tokens: OnceLock<BTreeMap<User, Token>>,
}

fn task(call: &Call) -> Task {
    Task { f: call.op.name().into(), value: call::encode(call) }
}

/// Returns a call of the owner that creates or deletes a namespace.
fn administration(space: Space, op: Op) -> Call {
    let idempotency = Idempotency::New(format!("{}-{}", op.name(), space.name));
    Call { space, user: User::Owner, idempotency, op }
}

/// Returns whether the API stores the result of an operation as a whole under an idempotency key.
fn takes_key(op: &Op) -> bool {
    match op {
        Op::Txn(txn) => txn.lines().any(|line| line.write().is_some()),
        Op::Malformed(_) | Op::DeletePrefix(_) | Op::Renew(_) | Op::Acquire { waits: true, .. } => {
            false
        }
        op => !op.is_read(),
    }
}

/// Returns the number of groups with keys.
async fn data_groups(api: &Api) -> Result<u64, ApiError> {
    const PATH: &str = "/v1/cluster";
    let node = api.nodes().first().copied().unwrap_or(1);
    let view = repeat_until_ok(api, PATH, move |_| (node, Request::new(Method::GET, PATH))).await?;
    let groups = view.json().get("groups").and_then(Json::as_array).map_or(0, Vec::len);
    Ok(u64::try_from(groups).unwrap_or(u64::MAX).saturating_sub(1))
}

/// Returns the group that ETags name, from the response of `/v1/route`.
fn founding_group(route: &Json, founding_groups: u64) -> Option<u64> {
    let number = |path| route.pointer(path).and_then(Json::as_u64);
    let (group, slot) = (number("/body/group")?, number("/body/slot")?);
    // The founding groups have equal ranges of slots, in the order of their ids.
    Some(if group <= founding_groups {
        group
    } else {
        ((slot + 1) * founding_groups).div_ceil(SLOTS)
    })
}

impl Namespace {
    /// Draws a call with the idempotency key of an earlier one: the same request, another request, or
    /// a request of another user.
    fn reuse_key(&mut self, rng: &mut Rng, has_users: bool) -> Option<Call> {
        let first = rng.choice(&self.stored)?.clone();
        let Idempotency::New(key) = first.idempotency.clone() else { return None };
        let is_plain = first.user == User::Owner && matches!(first.op, Op::Write(..) | Op::Txn(_));
        if !is_plain || rng.bool() {
            return Some(Call { idempotency: Idempotency::Repeat(key), ..first });
        }
        let change =
            Change::Put { value: "other".into(), content_type: None, expiry: Expiry::Never };
        let write = Write { key: KEYS[0].into(), change, condition: Condition::None };
        let op = Op::Write(write, Returns::Nothing);
        if has_users && rng.bool() && self.shared.insert(key.clone()) {
            return Some(Call { user: User::Writer, op, ..first });
        }
        Some(Call { idempotency: Idempotency::Mismatch(key), op, ..first })
    }

    fn end(&mut self, call: &Call, sent: &Sent, session: Option<String>) {
        *if call.op.is_read() { &mut self.open_reads } else { &mut self.open_writes } -= 1;
        let is_unknown = |line: &Json| line.get("outcome").is_some_and(|it| it != "not_applied");
        let is_uncertain = match sent {
            Ok(answer) => call::lines(&answer.seen).iter().any(is_unknown),
            Err(outcome) => matches!(outcome, OperationOutcome::Info(_)),
        };
        if is_uncertain && matches!(call.idempotency, Idempotency::None | Idempotency::New(_)) {
            (self.is_uncertain, self.left) = (true, self.left.min(LAST_READS));
        }
        let Ok(answer) = sent else { return };
        self.hints.learn(call, answer);
        if let (Some(session), Some((group, index))) = (session, answer.position)
            && (group == self.space.group || !call.op.is_far())
            && answer.seen.get("code").is_none()
        {
            self.hints.session = Some((session, index));
        }
        // A batch executes its reads again.
        let has_reads =
            matches!(&call.op, Op::Batch(lines) if lines.iter().any(|it| it.write().is_none()));
        if matches!(call.idempotency, Idempotency::New(_))
            && send::is_stored(&answer.seen)
            && !has_reads
            // The rights to the lease of another user may end before the repetition.
            && (call.user == User::Owner || call.op.lease().is_none())
        {
            self.stored.push(call.clone());
        }
    }
}

impl State {
    /// Returns the call that creates the next namespace. The settings go through all combinations.
    fn create(&mut self) -> Call {
        (self.spaces, self.creating) = (self.spaces + 1, self.creating + 1);
        let number = self.spaces;
        let space = Space {
            name: format!("api{number}{}", self.run),
            is_ordered: number.is_multiple_of(2),
            group: 0,
            founding_groups: self.founding_groups,
            is_resharded: false,
            value_bytes: if number.is_multiple_of(3) { 1 << 20 } else { 200 },
            quota: (number % 3 == 1).then_some(240),
            has_history: !number.is_multiple_of(5),
        };
        administration(space, Op::Create)
    }

    fn next(&mut self, rng: &mut Rng, only_reads: bool, has_users: bool) -> Option<Call> {
        while let Some(position) = self.fresh.iter().position(|namespace| namespace.left == 0) {
            self.used.extend(self.fresh.remove(position));
        }
        if !only_reads
            && self.creating < CREATING_MAX
            && self.fresh.len() + self.creating < ACTIVE + SPARE
        {
            return Some(self.create());
        }
        let is_idle = |oldest: &Namespace| oldest.open_reads + oldest.open_writes == 0;
        if !only_reads && self.used.len() > KEPT && self.used.front().is_some_and(is_idle) {
            return self.used.pop_front().map(|oldest| administration(oldest.space, Op::Drop));
        }
        self.calls += 1;
        let (number, name) = (self.calls, format!("{}-{}", self.run, self.calls));
        // A used namespace is read again from time to time: it must not change any more.
        let is_used = self.fresh.is_empty() || !self.used.is_empty() && rng.u32(..20) == 0;
        let namespace = if is_used {
            self.used.get_mut(rng.usize(..self.used.len().max(1)))?
        } else {
            self.fresh.get_mut(rng.usize(..self.fresh.len().min(ACTIVE)))?
        };
        let only_reads =
            only_reads || is_used || namespace.is_uncertain || namespace.open_writes >= WRITES_MAX;
        let reuses_key = !only_reads && rng.u32(..8) == 0;
        let reused = reuses_key.then(|| namespace.reuse_key(rng, has_users)).flatten();
        let call = reused.unwrap_or_else(|| {
            let Namespace { space, hints, last, left, .. } = &mut *namespace;
            let mut draw = Draw { rng, space, hints, number, malformed: &mut self.malformed };
            let op = if only_reads {
                draw.read()
            } else if *left == 1 && number.is_multiple_of(2) {
                draw.last()
            } else {
                let op = last.take().and_then(|last| draw.after(&last));
                last.insert(op.unwrap_or_else(|| draw.any())).clone()
            };
            let has_key = takes_key(&op) && rng.bool();
            let idempotency = if has_key { Idempotency::New(name) } else { Idempotency::None };
            let call = Call { space: space.clone(), user: User::Owner, idempotency, op };
            if has_users { Call { user: users::draw(&call, rng), ..call } } else { call }
        });
        namespace.left = namespace.left.saturating_sub(1);
        *if call.op.is_read() { &mut namespace.open_reads } else { &mut namespace.open_writes } +=
            1;
        Some(call)
    }

    fn end(&mut self, call: &Call, sent: &Sent, session: Option<String>) {
        if call.op == Op::Create {
            self.creating -= 1;
            let route = sent.as_ref().ok().map(|answer| &answer.seen);
            if let Some(group) = route.and_then(|it| founding_group(it, self.founding_groups)) {
                let space = Space { group, ..call.space.clone() };
                self.fresh.push_back(Namespace { space, left: OPERATIONS, ..Namespace::default() });
            }
        } else if call.op != Op::Settle {
            let mut all = self.fresh.iter_mut().chain(&mut self.used);
            if let Some(namespace) = all.find(|namespace| namespace.space.name == call.space.name) {
                namespace.end(call, sent, session);
            }
        }
    }
}

impl WholeApi {
    fn has_users(&self) -> bool {
        self.tokens.get().is_some_and(|tokens| !tokens.is_empty())
    }

    /// Executes a call; returns the node that got its last request, too.
    async fn execute(&self, api: &Api, node: u32, call: &Call) -> (u32, Sent) {
        let token = self.tokens.get().and_then(|tokens| tokens.get(&call.user));
        let mut sender = Sender { api, node, call, token, session: None };
        let sent = sender.run().await;
        self.state.lock().end(call, &sent, sender.session);
        (sender.node, sent)
    }
}

#[boxed]
impl Workload for WholeApi {
    fn name(&self) -> &'static str {
        "api"
    }

    fn can_have_home(&self) -> bool {
        false
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        let tokens = users::create(api).await?;
        self.tokens.get_or_init(|| tokens);
        let run = api.unique_name("");
        let founding_groups = data_groups(api).await?;
        *self.state.lock() = State { run, founding_groups, ..State::default() };
        let mut why = String::new();
        for node in api.nodes().into_iter().cycle().take(TRIES.try_into().unwrap_or(usize::MAX)) {
            if self.state.lock().fresh.len() >= ACTIVE + SPARE {
                return Ok(());
            }
            let call = self.state.lock().create();
            if let (_, Err(outcome)) = self.execute(api, node, &call).await {
                why = format!("node {node}: {outcome:?}");
                tokio::time::sleep(PAUSE).await;
            }
        }
        Err(ApiError { what: "making the namespaces".into(), why })
    }

    fn next(&self, _: ClientId, rng: &mut Rng) -> Option<Task> {
        self.state.lock().next(rng, false, self.has_users()).as_ref().map(task)
    }

    fn next_read(&self, _: ClientId, _: Readers, rng: &mut Rng) -> Option<Task> {
        self.state.lock().next(rng, true, false).as_ref().map(task)
    }

    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Never
    }

    async fn invoke(&self, api: &Api, node: u32, _: ClientId, task: &Task) -> Completion {
        let Some(call) = call::decode::<Call>(&task.value) else { return foreign(node, task) };
        let (node, sent) = self.execute(api, node, &call).await;
        let (outcome, answer) = match sent {
            Ok(answer) => (OperationOutcome::Ok, answer),
            Err(outcome) => (outcome, Answer::default()),
        };
        Completion {
            outcome,
            value: call::encode(&answer),
            node: Some(node),
            log_position: answer.position.map(|(group, index)| LogPosition { group, index }),
            extra: BTreeMap::new(),
        }
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let state = self.state.lock();
        let namespaces = state.fresh.iter().take(ACTIVE).chain(&state.used);
        let settle = |namespace: &Namespace| {
            let space = namespace.space.clone();
            task(&Call { space, user: User::Owner, idempotency: Idempotency::None, op: Op::Settle })
        };
        (0..threads).cycle().zip(namespaces.map(settle)).collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(check::ModelChecker)]
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("get", 50), ("put", 50), ("txn", 50)]
    }

    fn cases(&self, history: &History) -> BTreeMap<String, u64> {
        cases::count(history, self.has_users())
    }
}
