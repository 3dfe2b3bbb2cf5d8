//! Many clients order at once from a stock that does not suffice. Each transaction counts a sale in one hot key, and
//! writes an order to any group. No item is sold twice, and a refused order leaves nothing. Plain writes beside
//! them are forwarded in batches, and meet their locks.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{Dataset, Items, User, Verdict, ensure, scan};
use crate::simulation::world::World;

/// The hot key. Orders sort before and after it.
const SOLD: &str = "sold";
const SOLD_PATH: &str = "/v1/ns/orders/keys/sold";
const CLIENTS: u64 = 14;
/// The items that are for sale in a step.
const STOCK: u64 = 7;

struct Orders {
    /// Keys of one group that no transaction locks.
    visits: Rc<Ledger>,
    /// The acknowledged orders with their times, by the number of their item.
    sales: RefCell<BTreeMap<u64, (String, Duration)>>,
    /// The orders that certainly had no effect.
    refused: RefCell<BTreeSet<String>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "orders"})).await?;
    user.decide(&Call::put(SOLD_PATH, "0")).await?;
    let visits =
        Ledger::create(user, json!({"name": "visits", "layout": "ordered"}), "lww").await?;
    let orders = Rc::new(Orders { visits, sales: RefCell::default(), refused: RefCell::default() });
    user.datasets.borrow_mut().push(Rc::clone(&orders) as _);
    Ok(orders)
}

impl Orders {
    /// Returns whether it has bought an item. Some clients retry, and others try once, perhaps with too little time.
    async fn order(&self, user: &User, node: u64, limit: u64) -> Verdict<bool> {
        let mut rng = user.rng();
        let order = user.fresh(pick::<&str>(&mut rng, &["order", "ticket"]));
        // No coupon exists, so this condition fails in any group while the others would commit.
        let (coupon, needs_coupon) = (user.fresh("coupon"), rng.u8(0..4) == 0);
        let body = json!({
            "if": [{"key": SOLD, "op": "lt", "value": limit}, {"key": coupon, "exists": needs_coupon}],
            "then": [{"patch": SOLD, "add": 1}, {"put": order, "value": "1"}],
            "else": [{"get": SOLD}],
        });
        let (mut call, retries) = (Call::post("/v1/ns/orders/txn", &body), rng.bool());
        if retries {
            call = call.header("idempotency-key", &order);
        }
        let timeout = Duration::from_millis(*pick(&mut rng, &[200, 3_000, 3_000]));
        let mut outcome = user.send(node, &call.clone().timeout(timeout)).await;
        if retries && !matches!(outcome, RequestOutcome::Applied(_)) {
            outcome = RequestOutcome::Applied(user.decide(&call).await?);
        }
        let has_bought = match outcome {
            RequestOutcome::Applied(response) if needs_coupon => {
                ensure!(
                    response.json()["succeeded"] == false,
                    "{order} has no coupon: {}",
                    response.text()
                );
                false
            }
            RequestOutcome::Applied(response) => {
                self.note(user, &order, limit, &response.json())?
            }
            RequestOutcome::NotApplied(_) => false,
            RequestOutcome::Unknown(_) => return Ok(false),
        };
        self.refused.borrow_mut().extend((!has_bought).then_some(order));
        Ok(has_bought)
    }

    fn note(&self, user: &User, order: &str, limit: u64, result: &Value) -> Verdict<bool> {
        let sold: u64 = result["results"][0]["row"]["value"].as_str().unwrap().parse().unwrap();
        if result["succeeded"] == false {
            ensure!(sold == limit, "{order} finds no stock below {limit}: {result}");
            return Ok(false);
        }
        ensure!(sold <= limit, "oversold: {order} has item {sold} of {limit}");
        let other = self.sales.borrow_mut().insert(sold, (order.to_owned(), user.now()));
        ensure!(other.is_none(), "item {sold} is sold to {order} and to {other:?}");
        Ok(true)
    }

    /// Sends plain writes to a node at one time. Each must get its own answer.
    async fn write_together(&self, user: &User, node: u64) -> Verdict {
        let touch = async |is_refused: bool| {
            let call = match is_refused {
                true => Call::put(SOLD_PATH, "0").header("if-none-match", "*"),
                false => Call::patch(SOLD_PATH, &json!({"add": 0})),
            };
            let outcome = format!("{:?}", user.try_at(node, &call).await.map(|it| it.status));
            let wrong = if is_refused { "Ok(2" } else { "precondition_failed" };
            ensure!(!outcome.contains(wrong), "{call} has the answer of another write: {outcome}");
            Ok(())
        };
        let visits = try_join_all((0..6).map(|_| self.visits.add(user, node, 1)));
        tokio::try_join!(biased; visits, try_join_all([true, false].map(touch))).map(drop)
    }

    async fn check_snapshot(&self, user: &User) -> Verdict {
        let (began, read) = (user.now(), async |call: &Call| user.decide(call).await);
        let items = scan("/v1/ns/orders/keys?snapshot=1&limit=1000", read).await?;
        Dataset::check(self, &user.world, &items, began..=user.now())
    }
}

impl Dataset for Orders {
    fn namespace(&self) -> &'static str {
        "orders"
    }

    fn check(&self, _: &World, items: &Items, period: RangeInclusive<Duration>) -> Verdict {
        let orders = items.keys().filter(|key| *key != SOLD).count();
        ensure!(items.get(SOLD) == Some(&orders.to_string()), "half an order: {items:?}");
        for (order, at) in self.sales.borrow().values() {
            ensure!(at >= period.start() || items.contains_key(order), "{order} is lost");
        }
        for order in &*self.refused.borrow() {
            ensure!(!items.contains_key(order), "{order} exists although it was refused");
        }
        Ok(())
    }
}

#[boxed(?Send)]
impl Feature for Orders {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(2)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let sold: u64 = user.decide(&Call::get(SOLD_PATH)).await?.text().parse().unwrap();
        // Only contenders at one node share a batch.
        let crowded = user.node();
        let node = |client| if client % 4 == 3 { user.node() } else { crowded };
        let orders =
            try_join_all((0..CLIENTS).map(|client| self.order(user, node(client), sold + STOCK)));
        let beside = async {
            sleep(Duration::from_millis(user.rng().u64(0..200))).await;
            if user.rng().bool() {
                return self.check_snapshot(user).await;
            }
            self.write_together(user, crowded).await?;
            user.decide(&Call::patch(SOLD_PATH, &json!({"add": 0}))).await.map(drop)
        };
        let (bought, ()) = tokio::try_join!(orders, beside)?;
        let have_contended = bought.into_iter().filter(|has| *has).count() > 1;
        Ok(have_contended.then_some(()).ok_or("no two contenders have committed").into())
    }

    async fn check(&self, user: &User) -> Verdict {
        self.visits.check_everywhere(user, "visits").await?;
        self.check_snapshot(user).await
    }
}
