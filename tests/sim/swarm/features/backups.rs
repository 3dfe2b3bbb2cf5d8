//! A backup has what was acknowledged before it, or names the gap. An interrupted restore can be
//! continued. Each step restores the namespace of a random feature under a new name.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::memory::InMemory;
use serde_json::json;
use tetrarch_backup::{BackupError, CutPolicy, Location, Manifest, Part, Repository, Source};

use super::{Feature, Step, access};
use crate::simulation::call::Call;
use crate::simulation::node_run::chain;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::lost_disks::given_up;
use crate::simulation::swarm::user::{Dataset, User, Verdict};

/// After this time the operator interrupts a restore, and runs it again. If the only node with its import is lost, it
/// would give up only after ten timeouts, which is longer than the other features wait.
const RESTORE_MAX: Duration = Duration::from_secs(40);

struct Backups {
    ledger: Rc<Ledger>,
    repository: Repository,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let ledger = Ledger::create(user, json!({"name": "saved"}), "lww").await?;
    let place = Location::parse("s3://memory".as_ref()).unwrap();
    let repository = Repository::with_store(&place, Arc::new(InMemory::new()));
    Ok(Rc::new(Backups { ledger, repository }))
}

impl Backups {
    async fn create(&self, user: &User) -> Result<Manifest, BackupError> {
        let trace = &user.world.trace;
        let source = Source {
            client: user.client(user.rng().bool()).with_token(&access::token("backup")).unwrap(),
            bytes_per_second: None,
            cut_policy: CutPolicy::Required,
            progress: &|_, _| {},
            warn: &|warning| trace.log(&format!("the backup warns: {warning}")),
        };
        Box::pin(tetrarch_backup::create(&self.repository, source, &user.env())).await
    }

    /// Runs a restore until it is complete.
    async fn restore(&self, user: &User, manifest: &Manifest, name: &str, target: &str) -> Verdict {
        let parts = [Part { manifest, selection: [(name.to_owned(), target.to_owned())].into() }];
        user.until_ok(async || {
            let (client, env) = (user.client(false), user.env());
            let restore =
                tetrarch_backup::restore(&self.repository, &parts, &client, &|_, _| {}, &env);
            let ended = tokio::time::timeout(RESTORE_MAX, Box::pin(restore)).await;
            match ended.map_err(|_late| format!("the restore of {name} does not end"))? {
                // The target has keys if only the last response of an earlier run was lost.
                Ok(_) | Err(BackupError::NotEmpty(_)) => Ok(()),
                Err(error) => Err(format!("the restore of {name} fails: {}", chain(&error))),
            }
        })
        .await
    }
}

#[async_trait(?Send)]
impl Feature for Backups {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(4)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        self.ledger.write(user).await?;
        let dataset: Rc<dyn Dataset> = Rc::clone(pick(&mut user.rng(), &user.datasets.borrow()));
        let (name, target, began) = (dataset.namespace(), user.fresh("restored"), user.now());
        let manifest = match self.create(user).await {
            Ok(manifest) => manifest,
            Err(error) => return Ok(Step::Failed(chain(&error))),
        };
        let ended = user.now();
        let gap = manifest.gaps.iter().find(|gap| gap.namespace.as_deref() == Some(name));
        if let Some(gap) = gap.filter(|gap| gap.node.is_none()) {
            return Ok(Step::Failed(gap.text.clone()));
        }
        let lost_before = given_up(&user.world);
        self.restore(user, &manifest, name, &target).await?;
        let is_eventual = manifest.eventual.iter().any(|export| export.namespace == name);
        user.until_ok(async || {
            let items = user.items_at(user.node(), &target).await?;
            // Like any eventual write, a restored one is at first on one disk.
            let may_be_lost = is_eventual && given_up(&user.world) != lost_before;
            let from = if gap.is_some() || may_be_lost { Duration::ZERO } else { began };
            let verdict = dataset.check(&user.world, &items, from..=ended);
            verdict.map_err(|wrong| format!("{target}, of {began:?} to {ended:?}: {wrong}"))
        })
        .await?;
        user.send(user.node(), &Call::delete(&format!("/v1/namespaces/{target}"))).await;
        Ok(Step::Done)
    }
}
