//! The pages of a scan show the view of the first one, at any node and beside writes.

use std::cell::Cell;
use std::rc::Rc;

use async_trait::async_trait;
use serde_json::json;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::user::{Dataset, RETRY, User, Verdict, scan};

struct Scans(Rc<Ledger>);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let layout = *pick(&mut user.rng(), &["spread", "ordered"]);
    let ledger = Ledger::create(user, json!({"name": "pages", "layout": layout}), "lww").await?;
    Ok(Rc::new(Scans(ledger)))
}

#[async_trait(?Send)]
impl Feature for Scans {
    async fn step(&self, user: &User) -> Verdict<Step> {
        let (began, first_page) = (user.now(), Cell::new(None));
        let read = async |call: &Call| {
            let page = user.decide(call).await?;
            first_page.set(first_page.get().or(Some(user.now())));
            sleep(RETRY / 3).await;
            self.0.write(user).await?;
            Ok(page)
        };
        let items = scan("/v1/ns/pages/keys?limit=6", read).await?;
        Dataset::check(&*self.0, &user.world, &items, began..=first_page.get().unwrap())?;
        Ok(Step::Done)
    }

    async fn check(&self, user: &User) -> Verdict {
        self.0.check_everywhere(user, "pages").await
    }
}
