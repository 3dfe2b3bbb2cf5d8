//! Switches of the mode end, keep every acknowledged write, and let no repeated one count twice.

use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::json;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

const NAME: &str = "switched";
const PATH: &str = "/v1/namespaces/switched";

struct Switches(Rc<Ledger>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    // The writes of these types are the same requests in both modes.
    let data_type = *pick(&mut user.rng(), &["lww", "counter"]);
    Ok(Rc::new(Switches(Ledger::create(user, json!({"name": NAME}), data_type).await?)))
}

impl Switches {
    async fn switch(&self, user: &User) -> Verdict<Step> {
        sleep(Duration::from_millis(user.rng().u64(300..3_000))).await;
        let order = match user.decide(&Call::get(PATH)).await?.json()["mode"].as_str() {
            Some("eventual") => json!({"to": "linearizable"}),
            _ => json!({"to": "eventual", "type": self.0.data_type}),
        };
        let path = format!("{PATH}/switch");
        let job = match user.try_at(user.node(), &Call::post(&path, &order)).await {
            Ok(response) => response.json()["job"].as_u64(),
            Err(why) => return Ok(Step::Failed(why)),
        };
        user.until_ok(async || {
            let view = user.try_at(user.node(), &Call::get(&path)).await?.json();
            ensure!(
                view["job"].as_u64() >= job && view["phase"] == "done",
                "it does not end: {view}"
            );
            Ok(Step::Done)
        })
        .await
    }

    async fn keep_writing(&self, user: &User) -> Verdict<Step> {
        loop {
            self.0.write(user).await?;
            self.0.repeat(user).await;
            sleep(RETRY.mul_f64(user.rng().f64())).await;
        }
    }
}

#[async_trait(?Send)]
impl Feature for Switches {
    async fn step(&self, user: &User) -> Verdict<Step> {
        tokio::select! {
            biased;
            switched = self.switch(user) => switched,
            violation = self.keep_writing(user) => violation,
        }
    }

    async fn check(&self, user: &User) -> Verdict {
        self.0.check_everywhere(user, NAME).await
    }
}
