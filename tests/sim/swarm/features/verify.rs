//! A comparison of replicas on demand raises no false alarm, and finds all equal after the faults.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

struct Verify;

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    Verify.step(user).await?;
    Ok(Rc::new(Verify))
}

#[boxed(?Send)]
impl Feature for Verify {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(3)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        for problem in user.problems().await.unwrap_or_default() {
            ensure!(problem.code != "namespace_diverged", "{problem:?}");
        }
        let (mut request, mut step) = (json!({}), Step::Done);
        let mut has_compared = false;
        loop {
            let page =
                match user.try_at(user.node(), &Call::post("/v1/cluster/verify", &request)).await {
                    Ok(response) => response.json(),
                    Err(why) => return Ok(Step::Failed(why)),
                };
            for group in page["groups"].as_array().unwrap() {
                ensure!(group["state"] != "diverged", "an alarm: {group}");
                has_compared |= group["state"] != "incomplete";
                if group["state"] == "incomplete" && !user.world.activity.lock().has_faults {
                    step = Step::Failed(group.to_string());
                }
            }
            if page["cursor"].is_null() {
                return Ok(if has_compared { step } else { Step::Failed(page.to_string()) });
            }
            request["cursor"] = page["cursor"].clone();
        }
    }
}
