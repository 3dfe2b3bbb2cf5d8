//! The cluster requires tokens. The built-in roles allow no more than they should, and a revoked token reads
//! nothing at any node. Backups use the role `backup`, and all other clients `admin`.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// The name of the feature.
pub const NAME: &str = "access";

const KEY: &str = "/v1/ns/guarded/keys/k";

struct Access;

/// Returns the token with this name.
pub fn token(name: &str) -> String {
    format!("{name:_<32}")
}

fn with_token(call: Call, name: &str) -> Call {
    call.header("authorization", &format!("Bearer {}", token(name)))
}

/// Returns the request that gives a user the token with this name.
pub fn create_token(user: &str, name: &str) -> Call {
    Call::post("/v1/auth/tokens", &json!({"user": user, "token": token(name)}))
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    user.create(&json!({"name": "guarded"})).await?;
    for role in ["backup", "monitor"] {
        let roles = json!({"roles": [role]}).to_string();
        let put = Call::put(&format!("/v1/auth/users/{role}"), &roles);
        user.decide(&put.header("content-type", "application/json")).await?;
        user.decide(&create_token(role, role)).await?;
    }
    let admin = json!({"user": "admin", "token": token("admin")});
    user.decide(&Call::post("/v1/auth/require", &admin)).await?;
    Ok(Rc::new(Access))
}

#[boxed(?Send)]
impl Feature for Access {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(3)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let ask = async |call, name: &str| user.try_at(user.node(), &with_token(call, name)).await;
        ensure!(ask(Call::get(KEY), "monitor").await.is_err(), "the role monitor reads a key");
        ensure!(ask(Call::put(KEY, "v"), "backup").await.is_err(), "the role backup writes a key");
        let name = user.fresh("token");
        let revoked = async {
            ask(Call::get("/v1/namespaces/guarded"), "monitor").await?;
            let id = ask(create_token("backup", &name), "admin").await?.json()["id"].take();
            ask(Call::get(KEY), &name).await?;
            ask(Call::delete(&format!("/v1/auth/tokens/{}", id.as_str().unwrap())), "admin").await
        };
        if let Err(why) = revoked.await {
            return Ok(Step::Failed(why));
        }
        for node in user.world.living_members() {
            let read = user.try_at(node, &with_token(Call::get(KEY), &name)).await;
            ensure!(read.is_err(), "the revoked {name} reads at node {node}");
        }
        Ok(Step::Done)
    }
}
