//! Exports of any node can be imported at any other, repeatedly, into their own namespace and into
//! another one. Nothing is dropped or doubled, and nothing that was deleted comes back.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::client::ClientError;
use tetrarch::runtime::boxed;

use super::{Feature, Step};
use crate::simulation::node_run::chain;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::{Ledger, TYPES};
use crate::simulation::swarm::user::{User, Verdict};

const SOURCE: &str = "exported";
const TARGET: &str = "imported";

struct Exports(Rc<Ledger>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let data_type = *pick(&mut user.rng(), &TYPES);
    user.create(&json!({"name": TARGET, "mode": "eventual", "type": data_type})).await?;
    Ok(Rc::new(Exports(Ledger::eventual(user, SOURCE, data_type).await?)))
}

/// Brings a node the writes that only another one has.
async fn catch_up(user: &User) -> Result<(), ClientError> {
    let (from, to) = (user.client(true), user.client(true));
    let export = from.export_copy(SOURCE, Some(&to.vector(SOURCE).await?.vector), false).await?;
    to.import_copy(SOURCE, export.into_stream()).await.map(drop)
}

/// Imports all that a node has into the other namespace.
async fn copy(user: &User) -> Result<(), ClientError> {
    let export = user.client(true).export_copy(SOURCE, None, false).await?;
    user.client(true).import_copy_as_new(TARGET, export.into_stream()).await.map(drop)
}

#[boxed(?Send)]
impl Feature for Exports {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_millis(1_500)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        tokio::try_join!(self.0.write(user), self.0.write(user))?;
        Ok(if user.rng().bool() { catch_up(user).await } else { copy(user).await }.into())
    }

    async fn check(&self, user: &User) -> Verdict {
        self.0.rescue(user).await?;
        user.until_ok(async || catch_up(user).await.map_err(|error| chain(&error))).await?;
        self.0.check_everywhere(user, SOURCE).await?;
        user.until_ok(async || copy(user).await.map_err(|error| chain(&error))).await?;
        self.0.check_everywhere(user, TARGET).await
    }
}
