//! The pages of a scan show the view of the first one, at any node and beside writes. A scan of a tag has all
//! its keys, also among many deleted ones. A count and a deletion in steps get to all keys of their prefix.

use std::cell::Cell;
use std::rc::Rc;

use serde_json::{Value, json};
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{Dataset, RETRY, User, Verdict, ensure, scan};

/// The keys that share a tag.
const TAGGED: usize = 3;

/// The keys of a queue: enough for storage to skip the deleted ones on both sides of a job.
const JOBS: usize = 40;

struct Scans(Rc<Ledger>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let layout = *pick(&mut user.rng(), &["spread", "ordered"]);
    let ledger = Ledger::create(user, json!({"name": "pages", "layout": layout}), "lww").await?;
    user.create(&json!({"name": "tagged"})).await?;
    for number in 0..TAGGED {
        user.decide(&Call::put(&format!("/v1/ns/tagged/keys/%7Bt%7D{number}"), "v")).await?;
    }
    Ok(Rc::new(Scans(ledger)))
}

/// Fills a queue and deletes all jobs but one, which a scan must find.
async fn check_queue(user: &User) -> Verdict {
    let key = |number| format!("{{q}}{number:02}");
    let (kept, is_refilled) = (user.rng().usize(..JOBS), user.rng().bool());
    for is_filled in [true, false].into_iter().skip(usize::from(!is_refilled)) {
        let write = |number| match is_filled || number == kept {
            true => json!({"put": key(number), "value": "v"}),
            false => json!({"delete": key(number)}),
        };
        let writes: Vec<_> = (0..JOBS).map(write).collect();
        user.decide(&Call::post("/v1/ns/tagged/txn", &json!({"then": writes}))).await?;
    }
    let read = async |call: &Call| user.decide(call).await;
    let jobs = scan("/v1/ns/tagged/keys?prefix=%7Bq%7D", read).await?;
    ensure!(jobs.keys().eq([&key(kept)]), "a queue has {jobs:?} instead of job {kept}");
    Ok(())
}

/// Repeats a call in the shortest steps, each at any node, and returns the last response.
async fn in_steps(user: &User, call: Call) -> Verdict<Value> {
    let first = call.header("kv-step-ms", "0");
    let mut last = user.decide(&first).await?.json();
    while let Some(cursor) = last["next"].as_str() {
        last = user.decide(&first.clone().header("kv-step-cursor", cursor)).await?.json();
    }
    Ok(last)
}

/// Writes keys with a new prefix, counts them, and deletes them.
async fn check_steps(user: &User) -> Verdict {
    let prefix = format!("{}/", user.fresh("steps"));
    for number in 0..TAGGED {
        user.decide(&Call::put(&format!("/v1/ns/tagged/keys/{prefix}{number}"), "v")).await?;
    }
    let path = format!("/v1/ns/tagged/keys?prefix={prefix}");
    let count = Call::get(&format!("{path}&fields=count"));
    let before = in_steps(user, count.clone()).await?;
    let delete = Call::delete(&path).header("kv-confirm", "prefix");
    in_steps(user, delete.header("idempotency-key", &user.fresh("deletion"))).await?;
    let after = user.decide(&count).await?.json();
    ensure!(
        before["count"] == TAGGED && after["count"] == 0,
        "{prefix} had {before}, then {after}"
    );
    Ok(())
}

impl Scans {
    /// Reads the pages of several scans, with a write after each page.
    async fn check_scans(&self, user: &User) -> Verdict {
        let (began, first_page) = (user.now(), Cell::new(None));
        let read = async |call: &Call| {
            let page = user.decide(call).await?;
            first_page.set(first_page.get().or(Some(user.now())));
            sleep(RETRY / 3).await;
            self.0.write(user).await?;
            Ok(page)
        };
        let items = scan("/v1/ns/pages/keys?limit=6", &read).await?;
        Dataset::check(&*self.0, &user.world, &items, began..=first_page.get().unwrap())?;
        let tagged = scan("/v1/ns/tagged/keys?prefix=%7Bt%7D&limit=2", &read).await?;
        ensure!(tagged.len() == TAGGED, "a scan of a tag has only {tagged:?}");
        if user.rng().u8(..4) == 0 {
            check_steps(user).await?;
        }
        check_queue(user).await
    }
}

#[boxed(?Send)]
impl Feature for Scans {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let began = user.now();
        match self.check_scans(user).await {
            // A view is read from the history, which a replica gives up when its disk is full.
            Err(why) if why.contains("view_gone") && user.may_all_lack_history(began) => {
                Ok(Step::Failed(why))
            }
            checked => checked.map(|()| Step::Done),
        }
    }

    async fn check(&self, user: &User) -> Verdict {
        self.0.check_everywhere(user, "pages").await
    }
}
