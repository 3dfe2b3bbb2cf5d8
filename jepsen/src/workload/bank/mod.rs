//! `bank`: transfers between accounts, whose total must not change.
//!
//! Why it exists: a half executed transfer, or a read that mixes two states, changes the total. A
//! transfer that is lost completely does not, so every transfer also writes its own row in the same
//! transaction. At the end, one scan, which is one view, reads the balances and these rows, and all
//! earlier reads are checked against it.
//!
//! Promises: there are four banks of eight accounts, as `[bank …]`; all keys of a bank share a tag,
//! hence a group. A transfer reads its source account, then writes under the condition that this
//! account has not changed. A read is a transaction, or a default scan of several pages.
//!
//! In `bank-spread` the keys have no tags. Half of its transfers have a numeric condition instead, some reads
//! are exports or scans with `snapshot=1`, and single requests read an account and add nothing to it. Its reads have
//! no position in one log, so only their totals are checked.
//!
//! `bank-hot` is the same with one bank and fewer reads, and every transfer is from or to one hot account.
//!
//! `bank-watch` is `bank-spread` with one bank, and with a hot account in half of its transfers. A thread reads only
//! its own mirror of the accounts, which a watch in units feeds.

pub mod check;
mod mirror;
mod scans;

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::{Value as Json, json};
use tetrarch_boxed::boxed;

use self::mirror::{MirrorChecker, Mirrors};
use super::requests;
use crate::api::{Api, ApiError, Outcome, RepeatPolicy, Reply, Request};
use crate::checker::Checker;
use crate::completion::{Completion, OperationOutcome};
use crate::history::Value;
use crate::workload::bank::check::BankChecker;
use crate::workload::{ClientId, FastPath, Task, Workload};

/// The number of banks.
const BANKS: i64 = 4;
/// The number of accounts of a bank.
pub(crate) const ACCOUNTS: i64 = 8;
/// The initial balance of every account.
pub(crate) const START: i64 = 100;
/// The maximum amount of a transfer.
const MOST: i64 = 30;
/// The transfers after which the next account is the hot one: the server treats a key by the place of its group.
const HOT_TRANSFERS: i64 = 50;
/// One of so many default scans across groups is an export, which costs a process.
const EXPORT_EVERY: u64 = 8;

/// The workload.
#[derive(Debug, Default)]
pub struct Bank {
    transfers: Mutex<i64>,
    default_scans: AtomicU64,
    is_spread: bool,
    is_hot: bool,
    mirrors: Option<Mirrors>,
}

/// The accounts and the amount of a transfer.
#[derive(Clone, Copy)]
struct Transfer {
    from: i64,
    to: i64,
    amount: i64,
    id: i64,
}

/// The namespace of a bank, and the beginning of its keys.
struct Keys {
    space: String,
    prefix: String,
    is_spread: bool,
}

impl Keys {
    /// Returns the prefix of all accounts.
    fn accounts(&self) -> String {
        format!("{}a", self.prefix)
    }

    fn account(&self, account: i64) -> String {
        format!("{}a{account}", self.prefix)
    }
}

impl Bank {
    /// Creates `bank-spread`.
    pub fn spread() -> Self {
        Self { is_spread: true, ..Self::default() }
    }

    /// Creates `bank-hot`.
    pub fn hot() -> Self {
        Self { is_hot: true, ..Self::spread() }
    }

    /// Creates `bank-watch`.
    pub fn watched() -> Self {
        Self { mirrors: Some(Mirrors::default()), ..Self::spread() }
    }

    fn banks(&self) -> i64 {
        if self.is_hot || self.mirrors.is_some() { 1 } else { BANKS }
    }

    fn keys(&self, api: &Api, bank: i64) -> Keys {
        let prefix = if self.is_spread { format!("b{bank}/") } else { format!("{{b{bank}}}") };
        Keys { space: api.unique_name("bank"), prefix, is_spread: self.is_spread }
    }

    /// Reads all balances in the way of a thread.
    async fn read(&self, api: &Api, node: u32, client: ClientId, keys: &Keys) -> Completion {
        match client.thread % 4 {
            0 if self.is_spread => scans::snapshot(api, node, keys).await,
            // The default scans of 0.6.0 show parts of transactions across groups.
            1 if !(self.is_spread && api.has_older_release) => {
                let number = self.default_scans.fetch_add(1, Ordering::Relaxed);
                let is_export = self.is_spread && number.is_multiple_of(EXPORT_EVERY);
                match api.command_line().filter(|_| is_export) {
                    Some(command_line) => scans::export(api, command_line, node, keys).await,
                    None => scans::pages(api, node, keys).await,
                }
            }
            _ => read(api, node, keys).await,
        }
    }
}

/// Returns whether a client reads an account before it touches it. The read waits for the transaction that the write
/// would meet.
const fn reads_first(client: ClientId) -> bool {
    client.thread.is_multiple_of(2)
}

fn word(name: &str) -> Value {
    Value::Keyword(name.into())
}

#[boxed]
impl Workload for Bank {
    fn name(&self) -> &'static str {
        match (self.is_hot, self.is_spread) {
            _ if self.mirrors.is_some() => "bank-watch",
            (true, _) => "bank-hot",
            (false, true) => "bank-spread",
            (false, false) => "bank",
        }
    }

    fn fast_paths(&self) -> &'static [FastPath] {
        match (self.is_hot, self.is_spread && self.mirrors.is_none()) {
            (true, _) => FastPath::OF_HOT_KEY,
            (false, true) => &[FastPath::ForwardBatchLocked],
            (false, false) => &[],
        }
    }

    fn crosses_groups(&self) -> bool {
        self.is_spread
    }

    async fn prepare(&self, api: &Api) -> Result<(), ApiError> {
        let space = api.unique_name("bank");
        requests::namespace(api, &space, json!({})).await?;
        for bank in 0..self.banks() {
            for number in 0..ACCOUNTS {
                let path = requests::key(&space, &self.keys(api, bank).account(number));
                requests::value(api, &path, &START.to_string()).await?;
            }
        }
        Ok(())
    }

    fn next(&self, _: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        let bank = rng.i64(0..self.banks());
        if self.is_spread && rng.u8(..5) == 0 {
            return Some(Task {
                f: "touch".into(),
                value: Value::keyed(bank, rng.i64(0..ACCOUNTS)),
            });
        } else if rng.bool() && (!self.is_hot || rng.bool()) {
            return Some(Task { f: "read".into(), value: Value::keyed(bank, Value::Nil) });
        }
        let mut id = self.transfers.lock();
        *id += 1;
        let is_hot = self.is_hot || (self.mirrors.is_some() && rng.bool());
        let from = if is_hot { *id / HOT_TRANSFERS % ACCOUNTS } else { rng.i64(0..ACCOUNTS) };
        let to = (from + rng.i64(1..ACCOUNTS)) % ACCOUNTS;
        let (from, to) = if is_hot && rng.bool() { (to, from) } else { (from, to) };
        let transfer = Value::Map(vec![
            (word("from"), from.into()),
            (word("to"), to.into()),
            (word("amount"), rng.i64(1..=MOST).into()),
            (word("id"), (*id).into()),
        ]);
        Some(Task { f: "transfer".into(), value: Value::keyed(bank, transfer) })
    }

    fn next_at_busy_node(&self, client: ClientId, rng: &mut fastrand::Rng) -> Option<Task> {
        if !self.is_spread || self.is_hot || reads_first(client) {
            return self.next(client, rng);
        }
        // All on one account, so that the node forwards them together.
        let account = *self.transfers.lock() / HOT_TRANSFERS % ACCOUNTS;
        Some(Task { f: "touch".into(), value: Value::keyed(0, account) })
    }

    fn repeat_policy(&self) -> RepeatPolicy {
        RepeatPolicy::Always
    }

    async fn invoke(&self, api: &Api, node: u32, client: ClientId, task: &Task) -> Completion {
        let Some((bank, argument)) = task.value.as_keyed() else {
            return requests::refused(node, "not-a-bank-task");
        };
        let bank = bank.as_int().unwrap_or_default();
        let keys = &self.keys(api, bank);
        let mut completion = match (task.f.as_str(), moved(argument), &self.mirrors) {
            ("transfer", Some(transfer), _) => {
                let done = send(api, node, keys, transfer).await;
                Completion { value: argument.clone(), ..done }
            }
            ("touch", ..) => touch(api, node, client, keys, argument).await,
            ("audit", ..) => audit(api, node, keys).await,
            (f, _, Some(mirrors)) => mirrors.invoke(api, node, keys, client.thread, f).await,
            _ => self.read(api, node, client, keys).await,
        };
        completion.log_position.take_if(|_| self.is_spread);
        completion.value = Value::keyed(bank, completion.value);
        completion
    }

    fn final_tasks(&self, threads: u64) -> Vec<(u64, Task)> {
        let task = |f: &str, bank: i64| Task { f: f.into(), value: Value::keyed(bank, Value::Nil) };
        if self.mirrors.is_some() {
            let mirrors = (0..threads).map(|thread| (thread, task(mirror::COMPARE, 0)));
            return mirrors.chain([(0, task("audit", 0))]).collect();
        }
        let each = (0..self.banks()).map(|bank| {
            let thread = u64::try_from(bank).unwrap_or_default() % threads.max(1);
            [(thread, task("read", bank)), (thread, task("audit", bank))]
        });
        each.flatten().collect()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers: Vec<Box<dyn Checker>> = vec![Box::new(BankChecker)];
        if self.mirrors.is_some() {
            checkers.push(Box::new(MirrorChecker));
        }
        checkers
    }

    fn needed(&self) -> Vec<(&'static str, u64)> {
        vec![("transfer", 30), ("read", 50)]
    }
}

fn moved(value: &Value) -> Option<Transfer> {
    let Value::Map(pairs) = value else { return None };
    let field = |name: &str| {
        let found = pairs.iter().find(|(key, _)| key.as_text() == Some(name));
        found.and_then(|(_, value)| value.as_int())
    };
    let (from, to, amount) = (field("from")?, field("to")?, field("amount")?);
    Some(Transfer { from, to, amount, id: field("id")? })
}

/// Returns the condition that an account is unchanged, if it has enough for a transfer.
async fn unchanged(
    api: &Api,
    node: u32,
    keys: &Keys,
    transfer: Transfer,
) -> Result<Json, Box<Completion>> {
    let source = keys.account(transfer.from);
    let reply =
        api.send(node, requests::txn(&keys.space, &json!({"then": [{"get": source}]}))).await;
    if reply.outcome != Outcome::Applied {
        // Nothing was written yet.
        return Err(Box::new(Completion {
            log_position: None,
            ..requests::harmless(reply.completion())
        }));
    }
    match balances(&reply).and_then(|found| found.into_iter().next()) {
        Some((balance, etag)) if balance >= transfer.amount => {
            Ok(json!({"key": source, "etag": etag}))
        }
        Some(_) => Err(Box::new(requests::refused(node, "no-funds"))),
        None => Err(Box::new(requests::refused(node, "unreadable-balance"))),
    }
}

async fn send(api: &Api, node: u32, keys: &Keys, transfer: Transfer) -> Completion {
    let source = keys.account(transfer.from);
    let condition = match keys.is_spread && transfer.id % 2 == 0 {
        true => json!({"key": source, "op": "ge", "value": transfer.amount}),
        false => match unchanged(api, node, keys, transfer).await {
            Ok(condition) => condition,
            Err(completion) => return *completion,
        },
    };
    let row = format!("{}t{}", keys.prefix, transfer.id);
    let text = format!("{},{},{},", transfer.from, transfer.to, transfer.amount);
    let body = json!({
        "if": [condition],
        "then": [
            {"patch": source, "add": -transfer.amount},
            {"patch": keys.account(transfer.to), "add": transfer.amount},
            {"put": row, "value": text},
        ],
    });
    let reply = api.send(node, requests::txn(&keys.space, &body)).await;
    let mut completion = reply.completion();
    if completion.outcome == OperationOutcome::Ok
        && reply.json().get("succeeded") != Some(&Json::Bool(true))
    {
        completion.outcome = OperationOutcome::Fail("changed-meanwhile".into());
        completion.log_position = None;
    }
    completion
}

/// Rewrites an account by a single write, perhaps after a read.
async fn touch(api: &Api, node: u32, client: ClientId, keys: &Keys, account: &Value) -> Completion {
    let path = requests::key(&keys.space, &keys.account(account.as_int().unwrap_or_default()));
    if reads_first(client) {
        let read = api.send(node, Request::new(Method::GET, path.clone())).await;
        if read.outcome != Outcome::Applied {
            return Completion { value: account.clone(), ..requests::harmless(read.completion()) };
        }
    }
    let completion = api.send(node, requests::operate(path, &json!({"add": 0}))).await.completion();
    Completion { value: account.clone(), ..completion }
}

/// Reads all balances in one transaction, hence from one state.
async fn read(api: &Api, node: u32, keys: &Keys) -> Completion {
    let gets: Vec<Json> =
        (0..ACCOUNTS).map(|number| json!({"get": keys.account(number)})).collect();
    let reply = api.send(node, requests::txn(&keys.space, &json!({ "then": gets }))).await;
    let completion = requests::harmless(reply.completion());
    if completion.outcome != OperationOutcome::Ok {
        return completion;
    }
    let Some(found) = balances(&reply) else {
        return requests::refused(node, "unreadable-balance");
    };
    let pairs = (0..).zip(found).map(|(number, (balance, _))| (Value::Int(number), balance.into()));
    Completion { value: Value::Map(pairs.collect()), ..completion }
}

/// Reads balances and transfers from one view: `{:balances {0 100 …} :transfers [[id index] …]}`.
async fn audit(api: &Api, node: u32, keys: &Keys) -> Completion {
    let found = match keys.is_spread {
        true => requests::snapshot(api, node, &keys.space, &keys.prefix).await,
        false => requests::rows(api, node, &keys.space, &keys.prefix).await,
    };
    let (rows, reply) = match found {
        Ok(found) => found,
        Err(completion) => return *completion,
    };
    let mut balances = Vec::new();
    let mut transfers = Vec::new();
    for row in &rows {
        let text = |field: &str| row.get(field).and_then(Json::as_str).unwrap_or_default();
        let name = text("key").strip_prefix(&keys.prefix).unwrap_or_default();
        let index = text("etag").trim_matches('"').rsplit('-').next().map(str::parse::<i64>);
        match (name.split_at_checked(1), index) {
            (Some(("a", number)), _) => {
                let balance = text("value").parse::<i64>().map_or(Value::Nil, Value::Int);
                balances.push((Value::Int(number.parse().unwrap_or(-1)), balance));
            }
            (Some(("t", id)), Some(Ok(index))) => {
                transfers.push(Value::list([id.parse().unwrap_or(-1).into(), index.into()]));
            }
            _ => return requests::refused(node, "unreadable-row"),
        }
    }
    let value = Value::Map(vec![
        (word("balances"), Value::Map(balances)),
        (word("transfers"), Value::List(transfers)),
    ]);
    Completion { value, ..reply.completion() }
}

/// Returns balance and ETag of each `get`.
fn balances(reply: &Reply) -> Option<Vec<(i64, String)>> {
    let answer = reply.json();
    let each = answer.get("results")?.as_array()?.iter().map(|result| {
        let row = result.get("row")?;
        let balance = row.get("value")?.as_str()?.parse().ok()?;
        Some((balance, row.get("etag")?.as_str()?.to_owned()))
    });
    each.collect()
}
