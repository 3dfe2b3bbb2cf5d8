//! Tests of the sums of usage, with reports from a fake source.

use super::*;
use crate::eventual::NoLocalShards;
use crate::limits::HISTORY_FREE_BYTES;
use tetrarch_model::{ClusterId, Incarnation};
use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand};

#[derive(Debug)]
struct Fake {
    catalog: watch::Sender<Option<Arc<Catalog>>>,
    local: Vec<GroupUsage>,
    remote: Mutex<Option<Vec<GroupUsage>>>,
    requested: Mutex<Vec<NodeId>>,
    of_other_node: Mutex<Vec<GroupCharges>>,
    file: Mutex<Option<UsageFile>>,
}

#[boxed]
impl UsageSource for Fake {
    fn local_usage(&self, _: &[NamespaceId]) -> Vec<GroupUsage> {
        self.local.clone()
    }

    async fn remote_usage(&self, node: NodeId, _: &[NamespaceId]) -> Option<Vec<GroupUsage>> {
        self.requested.lock().push(node);
        self.remote.lock().clone()
    }

    async fn last_usage_at(&self, _: NodeId, _: &[SlotRange]) -> Vec<GroupCharges> {
        self.of_other_node.lock().clone()
    }

    async fn stored_usage(&self) -> Option<UsageFile> {
        self.file.lock().clone()
    }

    async fn store_usage(&self, file: UsageFile) -> bool {
        *self.file.lock() = Some(file);
        true
    }

    fn own_node(&self) -> NodeId {
        NodeId(3)
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        vec![NodeId(2)]
    }

    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        self.catalog.subscribe()
    }
}

const DEFAULT: NamespaceId = NamespaceId(1);

fn report(group: u64, applied: u64, bytes: u64, keys: u64) -> GroupUsage {
    let namespaces = vec![(DEFAULT, bytes, keys)];
    GroupUsage {
        group: GroupId(group),
        applied,
        namespaces,
        history: Vec::new(),
        overhead: Vec::new(),
    }
}

fn fake(local: Vec<GroupUsage>) -> Arc<Fake> {
    let mut catalog = Catalog::unfounded();
    catalog.apply(&CatalogCommand::FoundInFormat {
        format: CATALOG_FORMAT,
        cluster: ClusterId(1),
        nodes: vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))],
        groups: 2,
        replicas: 1,
    });
    let catalog = watch::Sender::new(Some(Arc::new(catalog)));
    Arc::new(Fake {
        catalog,
        local,
        remote: Mutex::default(),
        requested: Mutex::default(),
        of_other_node: Mutex::default(),
        file: Mutex::default(),
    })
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hosts_every_group_sends_no_requests() {
    let source = fake(vec![report(1, 9, 100, 2), report(2, 9, 10, 1)]);
    let usage = Usage::default();
    assert_eq!(usage.of(DEFAULT), None);
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert_eq!(usage.of(DEFAULT), Some((110, 3)));
    assert!(source.requested.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn history_counts_for_the_quota_beyond_its_free_bytes() {
    for (history, full) in
        [(0, false), (HISTORY_FREE_BYTES + 39, false), (HISTORY_FREE_BYTES + 40, true)]
    {
        let first = GroupUsage { history: vec![(DEFAULT, history)], ..report(1, 9, 100, 2) };
        let (source, usage) = (fake(vec![first, report(2, 9, 10, 1)]), Usage::default());
        source.catalog.send_modify(|catalog| {
            let catalog = Arc::make_mut(catalog.as_mut().unwrap());
            catalog.namespaces.get_mut("default").unwrap().quota = Some(150);
        });
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        let allowance = usage.allowance_by_id(source.catalog.borrow().as_ref().unwrap(), DEFAULT);
        assert_eq!((allowance.refuses_values, usage.of(DEFAULT)), (full, Some((110, 3))));
        assert_eq!(
            usage.charge(DEFAULT).unwrap().counted_history(),
            history.checked_sub(HISTORY_FREE_BYTES)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn first_caller_triggers_a_refresh_and_waits() {
    let source = fake(vec![report(1, 9, 100, 2), report(2, 9, 10, 1)]);
    let usage = Usage::default();
    usage.known(&[DEFAULT], Duration::ZERO).await;
    assert_eq!(usage.of(DEFAULT), None, "nothing was summed up");
    let summing = async {
        usage.refresh_requested.notified().await;
        refresh(&*source, &NoLocalShards::default(), &usage).await;
    };
    tokio::join!(summing, usage.known(&[DEFAULT], Duration::MAX));
    assert_eq!(usage.of(DEFAULT), Some((110, 3)));
    usage.known(&[DEFAULT], Duration::MAX).await;
}

#[tokio::test(start_paused = true)]
async fn usage_needs_the_newest_report_of_every_group() {
    let source = fake(vec![report(1, 9, 100, 2)]);
    let usage = Usage::default();
    usage.of(DEFAULT);
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert_eq!(usage.of(DEFAULT), None, "group 2 has not reported");
    *source.remote.lock() = Some(vec![report(1, 8, 90, 1), report(2, 5, 1, 1)]);
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert_eq!(usage.of(DEFAULT), Some((101, 3)));
    *source.remote.lock() = None;
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert_eq!(usage.of(DEFAULT), None, "an old sum is not kept for ever");
}

#[tokio::test(start_paused = true)]
async fn usage_is_summed_only_for_quota_or_on_request() {
    let source = fake(vec![report(1, 9, 100, 2)]);
    let usage = Usage::default();
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert!(source.requested.lock().is_empty(), "no usage was requested");
    usage.of(DEFAULT);
    for _ in 0..USAGE_REQUESTED_TICKS * 2 {
        usage.age();
        refresh(&*source, &NoLocalShards::default(), &usage).await;
    }
    let requested = u32::try_from(source.requested.lock().len()).unwrap();
    assert!(
        (1..=USAGE_REQUESTED_TICKS).contains(&requested),
        "{requested} times, and then no more"
    );
    source.requested.lock().clear();
    source.catalog.send_modify(|catalog| {
        let catalog = Arc::make_mut(catalog.as_mut().unwrap());
        catalog.namespaces.get_mut("default").unwrap().quota = Some(5);
    });
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    assert_eq!(*source.requested.lock(), [NodeId(2)]);
}

/// Returns a source without local replicas, whose two groups have filled a ceiling of 100 bytes.
fn at_ceiling() -> Arc<Fake> {
    let source = fake(Vec::new());
    change(&source, |catalog| _ = catalog.ceilings.insert("*".to_owned(), 100));
    *source.remote.lock() = Some(vec![report(1, 9, 60, 1), report(2, 9, 40, 1)]);
    source
}

fn change(source: &Fake, edit: impl FnOnce(&mut Catalog)) {
    source.catalog.send_modify(|catalog| edit(Arc::make_mut(catalog.as_mut().unwrap())));
}

/// Sums up with these reports of the other node, and returns what counts for the ceiling.
async fn counted(source: &Fake, usage: &Usage, reports: Vec<GroupUsage>) -> u64 {
    *source.remote.lock() = Some(reports);
    refresh(source, &NoLocalShards::default(), usage).await;
    usage.ceiling_charge("*").used()
}

#[tokio::test(start_paused = true)]
async fn silent_group_counts_with_its_last_usage_also_after_a_start() {
    let (source, usage) = (at_ceiling(), Usage::default());
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    StoredUsage::default().update(&*source, &usage).await;
    assert_eq!(counted(&source, &usage, vec![report(1, 10, 50, 1)]).await, 90);
    assert_eq!(usage.of(DEFAULT), None, "an old figure is not shown as the present size");
    assert_eq!(counted(&source, &usage, vec![report(1, 0, 0, 0)]).await, 90, "an empty replica");

    let restarted = Usage::default();
    StoredUsage::load(&*source, &restarted).await;
    assert_eq!(counted(&source, &restarted, Vec::new()).await, 100, "the file");
    let all_slots: Vec<SlotRange> = {
        let catalog = source.catalog.borrow().clone().unwrap();
        catalog.groups.values().filter_map(|group| group.range()).collect()
    };
    *source.of_other_node.lock() = usage.last_known_of(&all_slots);
    assert_eq!(counted(&source, &restarted, Vec::new()).await, 90, "another node knows more");
    assert_eq!(counted(&source, &usage, vec![report(2, 10, 0, 0)]).await, 50, "the group is back");
}

#[tokio::test(start_paused = true)]
async fn replaced_group_counts_once_until_all_its_successors_have_reported() {
    let (source, usage) = (at_ceiling(), Usage::default());
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    change(&source, |catalog| {
        let parent = catalog.groups.remove(&GroupId(2)).unwrap();
        let SlotRange { first, last } = parent.range().unwrap();
        let second = tetrarch_model::Slot::new(first.get() + 1).unwrap();
        for (id, first, last) in [(3, first, first), (4, second, last)] {
            let mut child = parent.clone();
            child.ranges = vec![SlotRange { first, last }];
            catalog.groups.insert(GroupId(id), child);
        }
    });
    assert_eq!(counted(&source, &usage, Vec::new()).await, 100);
    assert_eq!(counted(&source, &usage, vec![report(3, 20, 15, 1)]).await, 100);
    assert_eq!(counted(&source, &usage, vec![report(3, 21, 45, 1)]).await, 105);
    assert_eq!(counted(&source, &usage, vec![report(3, 22, 5, 1), report(4, 20, 5, 1)]).await, 70);
    change(&source, |catalog| catalog.namespaces.clear());
    assert_eq!(counted(&source, &usage, Vec::new()).await, 0, "a deleted namespace");
}

#[tokio::test(start_paused = true)]
async fn node_that_never_asked_for_a_namespace_does_not_erase_its_usage() {
    let (source, usage, other) = (at_ceiling(), Usage::default(), Usage::default());
    refresh(&*source, &NoLocalShards::default(), &usage).await;
    let without_namespace = GroupUsage { namespaces: Vec::new(), ..report(2, 9, 0, 0) };
    assert_eq!(counted(&source, &other, vec![without_namespace]).await, 0);
    let catalog = source.catalog.borrow().clone().unwrap();
    let silent = [catalog.groups[&GroupId(2)].range().unwrap()];
    *source.of_other_node.lock() = other.last_known_of(&silent);
    assert_eq!(counted(&source, &usage, Vec::new()).await, 100);
    *source.of_other_node.lock() = usage.last_known_of(&silent);
    assert_eq!(counted(&source, &other, Vec::new()).await, 40);
}
