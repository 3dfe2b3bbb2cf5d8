//! The fencing tokens of a lock rise when its namespace is deleted and created again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step, homes};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

pub const NAME: &str = "successors";

/// The highest fencing token that a lock has had under the name of a namespace.
#[derive(Default)]
pub struct LastToken(Cell<u64>);

impl LastToken {
    /// Acquires and releases the lock, and checks its token.
    pub async fn take_next(&self, user: &User, namespace: &str) -> Verdict<Step> {
        let path = format!("/v1/ns/{namespace}/locks/job");
        let acquire = Call::post(&path, &json!({"ttl": "1s", "wait": "1s"}));
        let token = match user.try_at(user.node(), &acquire).await {
            Ok(response) => response.json()["token"].as_u64().unwrap(),
            Err(why) => return Ok(Step::Failed(why)),
        };
        let last = self.0.replace(token);
        ensure!(token > last, "the fencing token {token} follows {last}");
        user.send(user.node(), &Call::delete(&format!("{path}?token={token}"))).await;
        Ok(Step::Done)
    }
}

struct Successors(LastToken);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    create(user).await?;
    Ok(Rc::new(Successors(LastToken::default())))
}

/// Creates the namespace. A run with homes gives one to the layout `ordered`, and does not move it.
async fn create(user: &User) -> Verdict {
    let layout = if user.rng().bool() { "spread" } else { "ordered" };
    let settings = homes::with_home(user, &json!({"name": NAME, "layout": layout}));
    user.decide(&Call::post("/v1/namespaces", &settings)).await?;
    Ok(())
}

#[boxed(?Send)]
impl Feature for Successors {
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_secs(4)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        // The creation of the last step may have failed.
        self.0.take_next(user, NAME).await?;
        let deleted = user.decide(&Call::delete(&format!("/v1/namespaces/{NAME}"))).await;
        if let Err(why) = create(user).await {
            return Ok(Step::Failed(format!("{why}, after {:?}", deleted.err())));
        }
        self.0.take_next(user, NAME).await
    }
}
