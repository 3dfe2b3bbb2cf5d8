//! Concurrent transfers across groups take effect once, and every scan, export and unit of a watch has whole ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use futures_util::TryStreamExt;
use serde_json::json;
use tetrarch::client::{ClientError, Exported, ScanRequest, Snapshot, Transaction};
use tetrarch::runtime::boxed;
use tokio::time::{sleep, timeout};

use super::{Feature, Step};
use crate::simulation::bank_mirror::BankMirror;
use crate::simulation::call::Call;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::user::{Dataset, Items, User, Verdict, ensure, scan};
use crate::simulation::world::World;

const ACCOUNTS: usize = 6;

/// Two more accounts, between which each call of `transact` moves 1. They show whether it has taken effect.
const COUNTERS: [&str; 2] = ["transacted", "transacted-negative"];

/// How long a step follows a mirror of the client.
const CLIENT_MIRROR_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Bank {
    /// The sum of the acknowledged transfers, by account.
    balances: RefCell<BTreeMap<String, i64>>,
    mirror: RefCell<BankMirror>,
    /// When the mirror last began with the initial state.
    mirror_began: Cell<Duration>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "bank", "history": "1h"})).await?;
    let bank = Rc::new(Bank::default());
    user.datasets.borrow_mut().push(Rc::clone(&bank) as _);
    Ok(bank)
}

impl Bank {
    fn restart_mirror(&self, user: &User) {
        self.mirror.take();
        self.mirror_began.set(user.now());
    }

    /// Polls once for the mirror, which begins again if a disk has lost its history.
    async fn follow(&self, user: &User, events_max: u64) -> Verdict {
        let call = self.mirror.borrow().call("bank").header("prefer", "wait=1");
        let taken = match user.send(user.node(), &call).await {
            RequestOutcome::Applied(polled) => {
                self.mirror.borrow_mut().take_poll(&polled, events_max)
            }
            refused if refused.is_refusal() => Err(format!("{call}: {refused:?}")),
            _ => Ok(()),
        };
        if let Err(why) = taken {
            let may_be_trimmed = user.may_lack_history(self.mirror_began.get());
            ensure!(may_be_trimmed && why.contains("history_trimmed"), "{why}");
            self.restart_mirror(user);
        }
        Ok(())
    }

    async fn transfer(&self, user: &User) -> Verdict {
        let changes = random_transfer(user);
        let patches = changes.each_ref().map(|(key, add)| json!({"patch": key, "add": add}));
        user.decide(&Call::post("/v1/ns/bank/txn", &json!({"then": patches}))).await?;
        self.record(&changes);
        Ok(())
    }

    /// Makes a transfer by reading and overwriting the accounts, which must not undo a concurrent one.
    async fn transact(&self, user: &User) -> Verdict {
        let [counter, negative] = COUNTERS;
        let count = self.balances.borrow().get(counter).copied().unwrap_or(0);
        let changes =
            [random_transfer(user), [(counter.to_owned(), 1), (negative.to_owned(), -1)]].concat();
        let keys: Vec<&[u8]> = changes.iter().map(|(key, _)| key.as_bytes()).collect();
        let transfer = |txn: &mut Transaction| {
            if balance(txn, counter) == count {
                for (key, add) in &changes {
                    let sum = balance(txn, key) + add;
                    txn.put(key.as_bytes(), sum.to_string().as_bytes());
                }
            }
            Ok::<_, ClientError>(())
        };
        let attempt = async || {
            let client = user.client(false);
            Box::pin(client.transact("bank", &keys, transfer))
                .await
                .map_err(|error| format!("transact: {error}"))
        };
        user.until_ok(attempt).await?;
        self.record(&changes);
        Ok(())
    }

    fn record(&self, changes: &[(String, i64)]) {
        for (key, add) in changes {
            *self.balances.borrow_mut().entry(key.clone()).or_default() += add;
        }
    }
}

fn random_transfer(user: &User) -> [(String, i64); 2] {
    let mut rng = user.rng();
    let (from, amount) = (rng.usize(0..ACCOUNTS), rng.i64(1..1_000));
    let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
    [(from.to_string(), -amount), (to.to_string(), amount)]
}

fn balance(txn: &Transaction, key: &str) -> i64 {
    let value = txn.get(key.as_bytes()).and_then(|row| row.value.as_ref());
    value.map_or(0, |value| String::from_utf8_lossy(value).parse().unwrap())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn items_of(snapshot: &Snapshot) -> Items {
    snapshot.values().map(|row| (text(&row.key), text(row.value.as_ref().unwrap()))).collect()
}

/// Checks each snapshot of a mirror of the client. Faults may keep it from loading.
async fn check_client_mirror(user: &User) -> Verdict {
    let Ok(mut mirror) = user.client(false).mirror("bank", b"").await else { return Ok(()) };
    let ended = |error: ClientError| format!("the client's mirror has ended: {error}");
    loop {
        check_total(&items_of(&mirror.snapshot().map_err(ended)?))?;
        mirror.changed().await.map_err(ended)?;
    }
}

/// Checks the total of a scan with default settings, whose pages come from any nodes.
async fn check_pages(user: &User) -> Verdict {
    let began = user.now();
    match scan("/v1/ns/bank/keys?limit=3", async |call: &Call| user.decide(call).await).await {
        Ok(items) => check_total(&items),
        Err(why) if why.contains("view_gone") && user.may_lack_history(began) => Ok(()),
        Err(why) => Err(why),
    }
}

/// Checks the total of an export. Faults may let it fail.
async fn check_export(user: &User) -> Verdict {
    let export = user.client(false).export("bank", ScanRequest::default(), 1);
    let Ok(exported) = Box::pin(export.try_collect::<Vec<_>>()).await else { return Ok(()) };
    let mut items = Items::new();
    for key in exported {
        let Exported::Value(row, _) = key else { return Err(format!("an export has {key:?}")) };
        items.insert(text(&row.key), text(&row.value.unwrap()));
    }
    check_total(&items)
}

fn balances(items: &Items) -> BTreeMap<String, i64> {
    items.iter().map(|(key, value)| (key.clone(), value.parse().unwrap())).collect()
}

fn check_total(items: &Items) -> Verdict {
    ensure!(balances(items).values().sum::<i64>() == 0, "half a transfer: {items:?}");
    Ok(())
}

impl Dataset for Bank {
    fn namespace(&self) -> &'static str {
        "bank"
    }

    fn check(&self, _: &World, items: &Items, _: RangeInclusive<Duration>) -> Verdict {
        check_total(items)
    }
}

#[boxed(?Send)]
impl Feature for Bank {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let snapshot = async {
            sleep(Duration::from_millis(user.rng().u64(0..80))).await;
            let read = async |call: &Call| user.decide(call).await;
            check_total(&scan("/v1/ns/bank/keys?snapshot=1", read).await?)
        };
        let default_reads = Box::pin(async {
            sleep(Duration::from_millis(user.rng().u64(0..30))).await;
            tokio::try_join!(check_pages(user), check_export(user))
        });
        if user.rng().u8(0..16) == 0 {
            self.restart_mirror(user);
        }
        let follow = self.follow(user, user.rng().u64(1..20));
        let through_client = Box::pin(async {
            if user.rng().u8(0..4) > 0 {
                return Ok(());
            }
            let mirrored = timeout(CLIENT_MIRROR_FOR, check_client_mirror(user));
            let (transacted, mirrored) = tokio::join!(self.transact(user), mirrored);
            transacted.and(mirrored.unwrap_or(Ok(())))
        });
        tokio::try_join!(
            self.transfer(user),
            self.transfer(user),
            snapshot,
            default_reads,
            follow,
            through_client
        )?;
        Ok(Step::Done)
    }

    async fn check(&self, user: &User) -> Verdict {
        // No account may have stayed locked.
        let patch = |key| json!({"patch": key, "add": 0});
        let all: Vec<_> = self.balances.borrow().keys().cloned().map(patch).collect();
        user.decide(&Call::post("/v1/ns/bank/txn", &json!({"then": all}))).await?;
        let items = user.until_ok(async || user.items_at(user.node(), "bank").await).await?;
        let (found, expected) = (balances(&items), self.balances.borrow().clone());
        ensure!(found == expected, "the balances are {found:?} instead of {expected:?}");
        let loaded = user.until_ok(async || {
            let mirror = user.client(false).mirror("bank", b"").await;
            let snapshot = mirror.and_then(|mirror| mirror.snapshot());
            let loaded = items_of(&snapshot.map_err(|error| format!("mirror: {error}"))?);
            ensure!(loaded == items, "the client's mirror has {loaded:?} instead of {items:?}");
            Ok(())
        });
        loaded.await?;
        let mirrored = user.until_ok(async || {
            let verdict = self.follow(user, u64::MAX).await;
            let mirror = self.mirror.borrow();
            ensure!(verdict.is_err() || mirror.balances == expected, "{mirror:?} lacks changes");
            Ok(verdict)
        });
        mirrored.await?
    }
}
