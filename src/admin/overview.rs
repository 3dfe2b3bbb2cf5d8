//! The overview of the cluster for operators: its state, its problems, its load.
//!
//! ```text
//!   viewer --.
//!   viewer ---> OverviewCache ---> all nodes: STATUS, HEALTH_REPORT ---> Facts ---> problems
//!   viewer --'
//! ```
//!
//! Promises: nothing is computed while nobody asks. All viewers of a node share one computation, and
//! after each one there is a pause of [`OVERVIEW_PAUSE_FACTOR`] times the work that it took. It ends after
//! [`OVERVIEW_PAUSE_MAX`], but not before [`OVERVIEW_PAUSE_FACTOR_MIN`] times the work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;

use crate::cluster::{NodeReport, merge};
use crate::health::{
    BackupReport, Facts, HealthReport, NamespaceFacts, Problem, Severity, Sickness, problems,
};
use crate::limits::{
    HEALTH_RECONNECT_MAX, OVERVIEW_PAUSE_FACTOR, OVERVIEW_PAUSE_FACTOR_MIN, OVERVIEW_PAUSE_MAX,
    STATUS_TIMEOUT,
};
use crate::rpc_server::{HEALTH_REPORT, STATUS};
use crate::{Admin, BackupRecords, ClusterView};
use tetrarch_consensus::fitness::{Diagnosis, Symptom};
use tetrarch_model::NodeId;
use tetrarch_peer::{CallChannel, Encoded, Suspicion, Transport};
use tetrarch_placement::{Catalog, Mode, NodeState};
use tetrarch_runtime::clock::ms;
use tetrarch_runtime::{CollectBTree, Instant, boxed};
use tetrarch_service::eventual::EventualHealth;
use tetrarch_service::limits::USAGE_FIRST_MAX;
use tetrarch_service::request_counts::NamespaceRequests;

/// The state, the problems and the load of the cluster at one moment.
#[derive(Debug)]
pub struct Overview {
    /// From what the problems follow.
    pub facts: Facts,
    /// The problems, the worst first.
    pub problems: Vec<Problem>,
    /// When the nodes were asked. No part of it is older, apart from the sizes.
    pub asked_at: Instant,
    /// When it was computed.
    pub computed_at: Instant,
    /// The work that it took, in nanoseconds.
    work: AtomicU64,
}

impl Overview {
    /// Adds to the work that the overview took: turning it into text is a part of that.
    pub fn add_work(&self, work: Duration) {
        self.work.fetch_add(nanos(work), Ordering::Relaxed);
    }

    /// Returns when the next one is computed, for callers to whom this one is new enough until `max_age`.
    pub fn next_at(&self, max_age: Duration) -> Instant {
        let work = Duration::from_nanos(self.work.load(Ordering::Relaxed));
        self.computed_at + max_age.max(pause_after(work))
    }

    /// Returns the backups that the nodes make at intervals.
    pub fn backups(&self) -> Option<BackupReport> {
        crate::health::schedule(&self.facts)
    }

    /// Returns the state of an eventual namespace: of each number the largest that a node reports; `None` if no node
    /// reports it.
    pub fn eventual(&self, namespace: &NamespaceFacts) -> Option<EventualHealth> {
        if namespace.mode != Mode::Eventual {
            return None;
        }
        let reported = crate::health::eventual(&self.facts, namespace);
        let states = reported.into_iter().map(|(_, state)| state).chain(namespace.own_state);
        states.reduce(|sum, state| EventualHealth {
            namespace: sum.namespace,
            lag_ops: sum.lag_ops.max(state.lag_ops),
            behind_ms: sum.behind_ms.max(state.behind_ms),
            lost: sum.lost.max(state.lost),
            open_losses: sum.open_losses.max(state.open_losses),
            siblings: sum.siblings.max(state.siblings),
            actors: sum.actors.max(state.actors),
            missing_sync_bytes: sum.missing_sync_bytes.max(state.missing_sync_bytes),
            is_diverged: sum.is_diverged || state.is_diverged,
        })
    }

    /// Returns the requests that clients sent to a node, of all namespaces together.
    pub fn requests(report: &HealthReport) -> NamespaceRequests {
        let mut sum = report.other_requests.clone();
        report.requests.iter().for_each(|one| sum.add(one));
        sum
    }
}

/// The newest overview of a node.
#[derive(Debug, Default)]
pub(crate) struct OverviewCache(tokio::sync::Mutex<Option<Arc<Overview>>>);

impl Admin {
    /// Returns the overview of the cluster: the newest one if it is younger than `max_age`, or during the
    /// pause after it; else a new one. Callers that come meanwhile get the same.
    #[boxed]
    pub async fn overview(&self, max_age: Duration) -> Arc<Overview> {
        let mut newest = self.state.overview.0.lock().await;
        let now = self.coordinator.env.clock.now();
        if let Some(known) = newest.as_ref().filter(|known| now < known.next_at(max_age)) {
            return Arc::clone(known);
        }
        let computed = Arc::new(self.compute_overview(newest.clone()).await);
        *newest = Some(Arc::clone(&computed));
        computed
    }

    async fn compute_overview(&self, before: Option<Arc<Overview>>) -> Overview {
        let coordinator = &self.coordinator;
        coordinator.metrics.computed_overview();
        let clock = Arc::clone(&coordinator.env.clock);
        let asked_at = clock.now();
        let catalog = self.service.catalog();
        let replies = async {
            match &catalog {
                Some(catalog) => self.fetch_reports(catalog).await,
                None => Vec::new(),
            }
        };
        let usage = async {
            if let (Some(catalog), None) = (&catalog, &before) {
                let ids: Vec<_> = catalog.namespaces.values().map(|entry| entry.id).collect();
                coordinator.usage.known(&ids, USAGE_FIRST_MAX).await;
            }
        };
        let (replies, (placement, upgrade), ()) = tokio::join!(replies, self.placement(), usage);
        let planning = placement.as_ref().map_or(Duration::ZERO, |placement| placement.planning);
        let admin = self.clone();
        let compute = move || {
            let began = clock.now();
            let (view, reports, clock_offsets) = admin.merged(catalog.as_deref(), &replies);
            let sick = sick_nodes(&admin.coordinator, &view, &reports);
            let mut facts = Facts {
                now_ms: clock.wall_ms(),
                view: ClusterView { placement, upgrade, ..view },
                replicas: catalog.as_ref().map_or(0, |catalog| catalog.replicas),
                leader_zone: catalog
                    .as_ref()
                    .and_then(|c| c.placement.as_ref()?.settings.leader_zone.clone()),
                sick,
                reports,
                clock_offsets,
                namespaces: catalog.as_ref().map_or_else(Vec::new, |c| admin.sizes(c)),
                ceilings: catalog
                    .as_ref()
                    .map_or_else(Vec::new, |c| crate::Ceilings(&admin.service).of(c)),
                progress: admin.coordinator.env.tasks.progress().text(),
                last_backup: BackupRecords(&admin.service).last_backup(),
                backups_forked_ms: BackupRecords(&admin.service)
                    .lineage()
                    .and_then(|it| Some(it.forked_location?.1)),
            };
            facts.view.forget_leaders_without_majority(&facts.running());
            let mut problems = problems(&facts);
            if let Some(before) = &before {
                keep_start_times(&mut problems, &before.problems);
            }
            let computed_at = clock.now();
            let work = computed_at.since(began) + planning;
            Overview { facts, problems, asked_at, computed_at, work: AtomicU64::new(nanos(work)) }
        };
        coordinator.env.tasks.blocking(compute).await
    }

    /// Requests the reports of all other nodes.
    async fn fetch_reports(&self, catalog: &Catalog) -> Vec<Replies> {
        let here = self.coordinator.node;
        let others = catalog
            .nodes
            .iter()
            .filter(|(id, entry)| **id != here && entry.state != NodeState::Removed);
        let replies = join_all(others.map(|(node, _)| async {
            let clock = &self.coordinator.env.clock;
            let sent_ms = clock.wall_ms();
            let health = async {
                let health = self.call_node(*node, &HEALTH_REPORT).await;
                (health, clock.wall_ms())
            };
            let (status, (health, received_ms)) =
                tokio::join!(self.call_node(*node, &STATUS), health);
            Replies { node: *node, status, health, sent_ms, received_ms }
        }));
        tokio::join!(replies, self.coordinator.groups.confirm_new_replicas()).0
    }

    /// Requests a report of another node; `None` if it does not answer.
    /// The caller decodes it, since an overview does that off the async threads.
    pub async fn call_node<R>(
        &self,
        node: NodeId,
        call: &CallChannel<(), R>,
    ) -> Option<Encoded<R>> {
        let transport = &self.coordinator.leaders.detours;
        let timeout = transport.time_limit(&[node], STATUS_TIMEOUT, 1);
        let call = call.call_encoded(transport, node, call.encode_request(&()), timeout);
        // The transport has a timeout of its own; this one holds even if that one does not.
        tokio::time::timeout(timeout, call).await.ok()?.ok()
    }

    /// Merges the reports of all nodes, with that of this one.
    fn merged(
        &self,
        catalog: Option<&Catalog>,
        replies: &[Replies],
    ) -> (ClusterView, BTreeMap<NodeId, HealthReport>, BTreeMap<NodeId, i64>) {
        let here = self.coordinator.node;
        let mut statuses: BTreeMap<NodeId, NodeReport> = [(here, self.report())].into();
        let mut reports: BTreeMap<NodeId, HealthReport> = [(here, self.health_report())].into();
        let mut clock_offsets: BTreeMap<NodeId, i64> = [(here, 0)].into();
        for reply in replies {
            let status =
                reply.status.as_ref().and_then(|status| NodeReport::read(reply.node, status));
            statuses.extend(status.map(|status| (reply.node, status)));
            let health = reply.health.as_ref().map(Encoded::decode);
            match health {
                // A node without a catalog knows nothing yet, also not which nodes it has lost.
                Some(Ok(report)) if report.wall_ms == 0 => {}
                Some(Ok(report)) => {
                    clock_offsets.insert(reply.node, reply.clock_offset(report.wall_ms));
                    reports.insert(reply.node, report);
                }
                Some(Err(error)) => {
                    tracing::warn!(node = %reply.node, %error, "cannot decode the health report of a node");
                }
                None => {}
            }
        }
        let view = match catalog {
            Some(catalog) => merge(catalog, here, &statuses),
            None => ClusterView::unknown(here),
        };
        (view, reports, clock_offsets)
    }

    /// Returns the namespaces with their sizes.
    fn sizes(&self, catalog: &Catalog) -> Vec<NamespaceFacts> {
        let own_states = self.coordinator.shards.health().into_iter();
        let own_states: BTreeMap<_, _> =
            own_states.map(|state| (state.namespace, state)).collect_btree();
        let namespaces = catalog.namespaces.iter();
        let facts = namespaces.map(|(name, entry)| {
            let (keys, bytes) = self.service.size_of(entry);
            let charge = self.coordinator.usage.charge(entry.id).unwrap_or_default();
            NamespaceFacts {
                id: entry.id,
                name: name.clone(),
                mode: entry.mode,
                layout: entry.layout,
                keys,
                bytes,
                history_bytes: charge.counted_history().unwrap_or(0),
                overhead_bytes: charge.overhead,
                quota: entry.quota,
                links: crate::health::listed_links(catalog, entry),
                own_state: own_states.get(&entry.id).copied(),
                restored_from: catalog.restore_of(name).map(|one| one.target.source.backup.clone()),
            }
        });
        facts.collect()
    }
}

/// Returns the nodes that this one holds sick.
fn sick_nodes(
    node: &tetrarch_service::Coordinator,
    view: &ClusterView,
    reports: &BTreeMap<NodeId, HealthReport>,
) -> BTreeMap<NodeId, Sickness> {
    let (now, assessment) = (node.env.clock.now(), node.groups.assessment());
    let sickness = |(id, found): (&NodeId, &Diagnosis)| {
        let age_ms = ms(now.since(found.since));
        (*id, Sickness { symptom: found.symptom, age_ms, time_ms: found.time_ms })
    };
    let (suspects, assessment) = (node.transport.suspects().borrow().clone(), assessment.borrow());
    let mut sick: BTreeMap<_, _> = assessment.nodes.iter().map(sickness).collect_btree();
    // Beside a dead node there is no healthy majority to compare with, but nobody must take this one for dead too.
    if !assessment.is_unfit(node.node) {
        let is_blocked = |(id, why): &(&NodeId, &Suspicion)| {
            **why == Suspicion::Unreachable && !assessment.relays.contains_key(id)
        };
        let age = |id| node.transport.lost_since(id).map_or(0, |at| ms(now.since(at)));
        let blocked = suspects.iter().filter(is_blocked).map(|(id, _)| (*id, age(*id)));
        // The same holds for this node, if all that answer it have lost their connections to it.
        let others = reports.iter().filter(|(id, _)| **id != node.node);
        let lost = others.map(|(from, report)| {
            let uptime = || Some(view.nodes.iter().find(|it| it.id == *from)?.answered.as_ref()?.0);
            report.lost_nodes.iter().find(|(id, _)| *id == node.node)?.1.or_else(uptime)
        });
        let has_run = now.since(node.started) > HEALTH_RECONNECT_MAX;
        let own = lost.min().flatten().filter(|age| has_run && *age > ms(HEALTH_RECONNECT_MAX));
        for (id, age_ms) in blocked.chain(own.map(|age| (node.node, age))) {
            sick.entry(id).or_insert(Sickness {
                symptom: Symptom::Unreachable,
                age_ms,
                time_ms: 0,
            });
        }
    }
    sick
}

/// The replies of a node.
struct Replies {
    node: NodeId,
    status: Option<Encoded<NodeReport>>,
    health: Option<Encoded<HealthReport>>,
    sent_ms: u64,
    received_ms: u64,
}

impl Replies {
    /// Returns by how much the clock of the node is at least ahead of the own one: its time belongs to
    /// some moment between request and reply.
    fn clock_offset(&self, theirs_ms: u64) -> i64 {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let theirs = signed(theirs_ms);
        theirs - theirs.clamp(signed(self.sent_ms), signed(self.received_ms.max(self.sent_ms)))
    }
}

/// Gives problems that continue the time that was reported before: times are computed from ages, and so
/// they differ a little each time.
fn keep_start_times(problems: &mut [Problem], before: &[Problem]) {
    for problem in problems {
        let is_it = |old: &&Problem| old.code == problem.code && old.subject == problem.subject;
        let old = before.iter().find(is_it).and_then(|old| old.since_ms);
        if let Some((since, old)) = problem.since_ms.zip(old)
            && since.abs_diff(old) < 1_000
        {
            problem.since_ms = Some(old);
        }
    }
}

/// Returns the pause after work that viewers have caused.
pub(crate) fn pause_after(work: Duration) -> Duration {
    let capped = work.saturating_mul(OVERVIEW_PAUSE_FACTOR).min(OVERVIEW_PAUSE_MAX);
    capped.max(work.saturating_mul(OVERVIEW_PAUSE_FACTOR_MIN))
}

/// Returns how well the cluster is, by its problems.
pub fn health<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> &'static str {
    match problems.into_iter().map(|problem| problem.severity).min() {
        Some(Severity::Critical) => "critical",
        Some(Severity::Warning) => "warning",
        Some(Severity::Notice) | None => "ok",
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
