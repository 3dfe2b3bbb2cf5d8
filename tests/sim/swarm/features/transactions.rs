//! Concurrent transfers across groups take effect once, and every snapshot and unit of a watch has whole ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::json;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::bank_mirror::BankMirror;
use crate::simulation::call::Call;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::user::{Dataset, Items, User, Verdict, ensure, scan};
use crate::simulation::world::World;

const ACCOUNTS: usize = 6;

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
        let mut rng = user.rng();
        let (from, amount) = (rng.usize(0..ACCOUNTS), rng.i64(1..1_000));
        let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
        let changes = [(from.to_string(), -amount), (to.to_string(), amount)];
        let patches = changes.each_ref().map(|(key, add)| json!({"patch": key, "add": add}));
        user.decide(&Call::post("/v1/ns/bank/txn", &json!({"then": patches}))).await?;
        for (key, add) in changes {
            *self.balances.borrow_mut().entry(key).or_default() += add;
        }
        Ok(())
    }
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

#[async_trait(?Send)]
impl Feature for Bank {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let snapshot = async {
            sleep(Duration::from_millis(user.rng().u64(0..80))).await;
            let read = async |call: &Call| user.decide(call).await;
            check_total(&scan("/v1/ns/bank/keys?snapshot=1", read).await?)
        };
        if user.rng().u8(0..16) == 0 {
            self.restart_mirror(user);
        }
        let follow = self.follow(user, user.rng().u64(1..20));
        tokio::try_join!(self.transfer(user), self.transfer(user), snapshot, follow)?;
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
        let mirrored = user.until_ok(async || {
            let verdict = self.follow(user, u64::MAX).await;
            let mirror = self.mirror.borrow();
            ensure!(verdict.is_err() || mirror.balances == expected, "{mirror:?} lacks changes");
            Ok(verdict)
        });
        mirrored.await?
    }
}
