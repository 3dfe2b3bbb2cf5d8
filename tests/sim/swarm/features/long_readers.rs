//! A slow scan keeps its view beside writes. In a step it takes long enough for the replicas to hold that view, and in
//! some final checks longer than the history lasts.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{User, Verdict, ensure, scan};

pub const NAME: &str = "long_readers";

/// The counter of the scans that have outlasted the history.
pub const OUTLASTED: &str = "scans_beyond_the_history_also_afterwards";

const KEYS: usize = 5;

/// The time for which the nodes serve a view without a hold, and for which a hold lasts.
const GRACE: Duration = Duration::from_secs(60);

struct LongReaders;

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let layout = *pick(&mut user.rng(), &["spread", "ordered"]);
    user.create(&json!({"name": "slow", "layout": layout, "history": "2s"})).await?;
    user.decide(&put_all(user)).await?;
    Ok(Rc::new(LongReaders))
}

/// Returns a transaction that gives all keys the same new value.
fn put_all(user: &User) -> Call {
    let value = user.fresh("value");
    let puts = (0..KEYS).map(|number| json!({"put": number.to_string(), "value": value}));
    Call::post("/v1/ns/slow/txn", &json!({"then": Vec::from_iter(puts)}))
}

/// Reads one key after the other, with a write and a pause between two.
async fn check_scan(user: &User, pause: Duration) -> Verdict {
    let read = async |call: &Call| {
        let page = user.decide(call).await?;
        if page.json()["next"].is_string() {
            user.send(user.node(), &put_all(user)).await;
            sleep(pause).await;
        }
        Ok(page)
    };
    let items = scan("/v1/ns/slow/keys?limit=1", read).await?;
    let is_one_state = items.values().all(|value| Some(value) == items.values().next());
    ensure!(items.len() == KEYS && is_one_state, "a slow scan has {items:?}");
    Ok(())
}

#[boxed(?Send)]
impl Feature for LongReaders {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let began = user.now();
        match check_scan(user, Duration::from_secs(2)).await {
            // A long outage is a pause of the reader.
            Err(why)
                if why.contains("view_gone")
                    && (user.may_lack_history(began) || user.now() >= began + GRACE) =>
            {
                Ok(Step::Failed(why))
            }
            checked => checked.map(|()| Step::Done),
        }
    }

    async fn check(&self, user: &User) -> Verdict {
        if user.rng().u8(..4) == 0 {
            check_scan(user, GRACE * 3 / 10).await?;
            user.count(OUTLASTED);
        }
        Ok(())
    }
}
