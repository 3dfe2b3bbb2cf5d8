//! Every backup, restore point, export, rollback and mode switch that reports success has the keys and deadlines of
//! the model, as of its position.
//!
//! Each step creates a namespace of a random layout. One client writes it, moves keys between leases, renews them, and
//! may turn the history off and on, while the copies are made. The client is sequential, so the namespace goes through
//! one series of states. A copy must equal one of those that it overlaps.

pub(super) mod archive;
mod model;
mod read;
mod rollback;
mod switch;
mod writer;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tetrarch::runtime::boxed;
use tetrarch_backup::Repository;

use self::archive::Archiver;
use self::model::Tolerance;
use self::writer::Writer;
use super::{Feature, HOMES, Step};
use crate::simulation::call::Call;
use crate::simulation::plan::pick;
use crate::simulation::swarm::user::{User, Verdict};

/// The layouts of linearizable namespaces.
pub const LAYOUTS: [&str; 4] = ["spread", "ordered", "etcd", "kubernetes"];

/// The layouts of namespaces with a home.
pub const HOME_LAYOUTS: [&str; 2] = ["home", "home-etcd"];

/// The counter of the backups and restore points of homes that were compared with the model.
pub const CHECKED_HOMES: &str = "checked_homes";

/// The counter of the namespaces that have joined an earlier full backup with a restore point.
pub const JOINED: &str = "joined_namespaces";

/// The counters of the copies that were compared with the model.
pub const CHECKED: [&str; 6] = [BACKUPS, RESTORE_POINTS, EXPORTS, ROLLBACKS, SWITCHES, IMPORTS];

const BACKUPS: &str = "checked_backups";
const RESTORE_POINTS: &str = "checked_restore_points";
const EXPORTS: &str = "checked_exports";
const ROLLBACKS: &str = "checked_rollbacks";
const SWITCHES: &str = "checked_switches";
const IMPORTS: &str = "checked_imports";

/// Why a step ends early.
#[derive(Debug)]
pub enum Stop {
    /// A request has failed or was refused, as it may during faults.
    Interrupted(String),
    /// A copy has reported success, and differs from the model.
    Violation(String),
}

impl From<String> for Stop {
    fn from(why: String) -> Self {
        Self::Interrupted(why)
    }
}

/// What a step does.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    /// The layout of the namespace.
    pub layout: &'static str,
    /// The number of restore points after the full backup.
    pub points: u8,
    /// Whether the full backup is made before the namespace exists.
    pub joins: bool,
    /// Whether the history is turned off and on meanwhile.
    pub erases: bool,
    /// Whether the step ends with two mode switches, and not with a rollback.
    pub switches: bool,
    /// Whether another namespace imports an export between the two switches.
    pub imports: bool,
}

impl Variant {
    fn draw(user: &User) -> Self {
        let mut rng = user.rng();
        let layouts = if rng.u8(..4) > 0 { &LAYOUTS[..2] } else { &LAYOUTS[2..] };
        let mut variant = Self {
            layout: *pick(&mut rng, layouts),
            points: rng.u8(..3),
            joins: rng.bool(),
            erases: rng.bool(),
            switches: rng.u8(..3) == 0,
            imports: rng.bool(),
        };
        if user.world.plan.features.contains(&HOMES) && rng.u8(..4) > 0 {
            variant.layout = HOME_LAYOUTS[usize::from(variant.is_for_etcd())];
            variant.switches = false;
        }
        // The cluster tests cover a namespace that joins in the shared groups without a history.
        variant.joins &= variant.has_home() || !variant.erases;
        variant
    }

    fn is_for_etcd(self) -> bool {
        LAYOUTS[2..].contains(&self.layout) || self.layout == HOME_LAYOUTS[1]
    }

    fn has_home(self) -> bool {
        HOME_LAYOUTS.contains(&self.layout)
    }
}

struct CopyOracle;

pub async fn set_up(_: &User) -> Verdict<Rc<dyn Feature>> {
    Ok(Rc::new(CopyOracle))
}

/// Makes and checks the copies of one new namespace.
pub async fn check_copies(user: &User, variant: Variant) -> Result<(), Stop> {
    let repository = archive::new_location();
    if variant.joins {
        archive::step(user, &repository, None).await?;
    }
    let writer = Writer::create(user, variant).await?;
    let checked = Box::pin(copy_and_check(user, &writer, repository, variant)).await;
    delete_namespace(user, &writer.namespace).await;
    checked
}

async fn copy_and_check(
    user: &User,
    writer: &Writer<'_>,
    repository: Repository,
    variant: Variant,
) -> Result<(), Stop> {
    writer.write_all_keys().await?;
    let archiver = Archiver::new(user, writer, repository);
    let are_copied = Cell::new(false);
    let copies = async {
        let copied = tokio::join!(archiver.archive(variant.points), read::export(user, writer));
        are_copied.set(true);
        copied
    };
    let ((archived, exported), written) = tokio::join!(copies, writer.write_until(&are_copied));
    // After a failed write the states are unknown.
    written?;
    writer.model.borrow().check(&exported?, Tolerance::of(user))?;
    user.count(EXPORTS);
    archiver.restore_and_check(archived?).await?;
    if variant.has_home() {
        user.count(CHECKED_HOMES);
    }
    if variant.is_for_etcd() {
        Ok(())
    } else if variant.switches {
        switch::there_and_back(user, writer, variant.imports).await
    } else {
        rollback::write_and_undo(user, writer).await
    }
}

async fn delete_namespace(user: &User, name: &str) {
    user.send(user.node(), &Call::delete(&format!("/v1/namespaces/{name}"))).await;
}

#[boxed(?Send)]
impl Feature for CopyOracle {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let variant = Variant::draw(user);
        match check_copies(user, variant).await {
            Ok(()) => Ok(Step::Done),
            Err(Stop::Interrupted(why)) => Ok(Step::Failed(why)),
            Err(Stop::Violation(what)) => Err(format!("{variant:?}: {what}")),
        }
    }
}
