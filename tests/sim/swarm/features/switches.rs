//! Switches of the mode end, keep every acknowledged write, and let no repeated one count twice. No
//! linearizable write accepts a context from before a switch. The settings stay, and fencing tokens rise.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::successors::LastToken;
use super::{Feature, HOMES, REFUSED_CONTEXTS, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::request::RequestOutcome;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

const NAME: &str = "switched";
const PATH: &str = "/v1/namespaces/switched";
const HISTORY: &str = "7m";
const QUOTA: u64 = 1 << 30;

struct Switches {
    layout: &'static str,
    token: LastToken,
    ledger: Rc<Ledger>,
    /// The last context that a scan has returned. That of an `lww` key names a version, that of a counter none.
    context: RefCell<Option<String>>,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    // The writes of these types are the same requests in both modes.
    let data_type = *pick(&mut user.rng(), &["lww", "counter"]);
    // An ordered namespace would get a home, which cannot switch.
    let can_be_ordered = !user.world.plan.features.contains(&HOMES);
    let layout = if can_be_ordered && user.rng().bool() { "ordered" } else { "spread" };
    let settings = json!({"name": NAME, "layout": layout, "history": HISTORY, "quota": QUOTA});
    let ledger = Ledger::create(user, settings, data_type).await?;
    Ok(Rc::new(Switches {
        layout,
        token: LastToken::default(),
        ledger,
        context: RefCell::default(),
    }))
}

impl Switches {
    async fn switch(&self, user: &User) -> Verdict<Step> {
        sleep(Duration::from_millis(user.rng().u64(300..3_000))).await;
        let namespace = user.decide(&Call::get(PATH)).await?.json();
        ensure!(namespace["quota"] == QUOTA, "a setting is lost: {namespace}");
        let order = match namespace["mode"].as_str() {
            Some("eventual") => {
                let scan = Call::get(&format!("/v1/ns/{NAME}/keys?limit=1"));
                let page = user.try_at(user.node(), &scan).await.map(|page| page.json());
                if let Some(context) = page.unwrap_or_default()["items"][0]["context"].as_str() {
                    self.context.replace(Some(context.to_owned()));
                }
                json!({"to": "linearizable"})
            }
            _ => {
                let is_kept = namespace["layout"] == self.layout && namespace["history"] == HISTORY;
                ensure!(is_kept, "a setting is lost: {namespace}");
                self.token.take_next(user, NAME).await?;
                json!({"to": "eventual", "type": self.ledger.data_type})
            }
        };
        let path = format!("{PATH}/switch");
        let job = match user.try_at(user.node(), &Call::post(&path, &order)).await {
            Ok(response) => response.json()["job"].as_u64(),
            Err(why) => return Ok(Step::Failed(why)),
        };
        user.until_ok(async || {
            let view = user.try_at(user.node(), &Call::get(&path)).await?.json();
            let reason = view["reason"].as_str().unwrap_or_default();
            if view["job"].as_u64() >= job && reason.contains("its duplicate is not taken back") {
                return Ok(Step::Failed(reason.to_owned()));
            }
            ensure!(
                view["job"].as_u64() >= job && view["phase"] == "done",
                "it does not end: {view}"
            );
            Ok(Step::Done)
        })
        .await
    }

    /// Deletes a key that never exists with an eventual context, which leaves the ledger as it is.
    async fn keep_sending_context(&self, user: &User) -> Verdict<Step> {
        loop {
            sleep(RETRY.mul_f64(user.rng().f64())).await;
            let Some(context) = self.context.borrow().clone() else { continue };
            let call =
                Call::delete(&format!("/v1/ns/{NAME}/keys/absent")).header("kv-context", &context);
            match user.send(user.node(), &call).await {
                RequestOutcome::Applied(response) => {
                    let is_eventual = response.position().is_none();
                    ensure!(is_eventual, "a linearizable write ignores its context: {call}");
                }
                RequestOutcome::NotApplied(why) if why.contains("cannot check a KV-Context") => {
                    let mut activity = user.world.activity.lock();
                    *activity.counters.entry(REFUSED_CONTEXTS.to_owned()).or_default() += 1;
                }
                RequestOutcome::NotApplied(_) | RequestOutcome::Unknown(_) => {}
            }
        }
    }

    async fn keep_writing(&self, user: &User) -> Verdict<Step> {
        loop {
            self.ledger.write(user).await?;
            self.ledger.repeat(user).await;
            sleep(RETRY.mul_f64(user.rng().f64())).await;
        }
    }
}

#[boxed(?Send)]
impl Feature for Switches {
    async fn step(&self, user: &User) -> Verdict<Step> {
        tokio::select! {
            biased;
            switched = self.switch(user) => switched,
            violation = self.keep_writing(user) => violation,
            violation = self.keep_sending_context(user) => violation,
        }
    }

    async fn check(&self, user: &User) -> Verdict {
        self.ledger.check_everywhere(user, NAME).await
    }
}
