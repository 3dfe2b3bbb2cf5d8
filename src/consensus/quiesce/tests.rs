//! Tests the quiesce rules with single schedules and with random ones.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::limits::{QUIESCE_GRACE_BEATS, QUIESCE_LOST_BEATS};

const BEAT: Duration = Duration::from_millis(100);
const TIMES: QuiesceTiming = QuiesceTiming { idle: Duration::from_millis(250), heartbeat: BEAT };
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn view(role: Role, leader: NodeId, term: u64, index: u64) -> QuiesceView {
    let leader_term = LeaderTerm { term, node: leader };
    QuiesceView {
        role,
        vote: leader_term,
        has_leader: true,
        latest_vote: None,
        last: Some(index),
        applied: Some(EntryId { leader_term, index }),
        activity_count: 0,
        is_ticking: true,
        is_replicated: role == Role::Leader,
    }
}

/// The state of one node that the rules use.
struct Node {
    id: NodeId,
    run: u64,
    rules: QuiesceRules,
    views: BTreeMap<GroupId, QuiesceView>,
}

impl Replicas for BTreeMap<GroupId, QuiesceView> {
    fn view(&self, group: GroupId) -> Option<QuiesceView> {
        self.get(&group).cloned()
    }

    fn others(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let leader = self[&group].vote.node;
        Some(NODES.into_iter().filter(|node| *node != leader).collect())
    }

    fn voters(&self, _group: GroupId) -> Vec<NodeId> {
        NODES.to_vec()
    }
}

impl Node {
    fn new(id: NodeId, leaders: &[NodeId]) -> Self {
        let mut views = BTreeMap::new();
        for (group, leader) in (1..).map(GroupId).zip(leaders) {
            let role = if *leader == id { Role::Leader } else { Role::Follower };
            views.insert(group, view(role, *leader, 1, 7));
        }
        Self { id, run: id.0, rules: QuiesceRules::new(id, TIMES), views }
    }

    fn perform(&mut self, actions: &[QuiesceAction]) {
        for action in actions {
            let (QuiesceAction::StartTicker(id)
            | QuiesceAction::QuiesceFollower(id)
            | QuiesceAction::QuiesceLeader(id, _)
            | QuiesceAction::Unquiesce(id)) = *action;
            let view = self.views.get_mut(&id).unwrap();
            match *action {
                QuiesceAction::StartTicker(_) => view.is_ticking = true,
                QuiesceAction::QuiesceFollower(_) => view.is_ticking = false,
                QuiesceAction::QuiesceLeader(_, activity_count) => {
                    view.is_ticking = view.activity_count != activity_count;
                }
                QuiesceAction::Unquiesce(_) => {
                    view.activity_count += 1;
                    view.is_ticking = true;
                }
            }
        }
    }

    fn update(&mut self, now: Instant) {
        let groups: Vec<GroupId> = self.views.keys().copied().collect();
        let actions = self.rules.update(now, &groups, &self.views);
        self.perform(&actions);
    }

    fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        run: u64,
        quiesced: &[QuiescedGroup],
    ) -> Vec<GroupId> {
        let (refused, actions) = self.rules.on_heartbeat(now, from, run, quiesced, &self.views);
        self.perform(&actions);
        refused
    }

    fn ticking(&self) -> Vec<u64> {
        self.views.iter().filter(|(_, view)| view.is_ticking).map(|(group, _)| group.0).collect()
    }
}

/// Three nodes and the network between them.
struct World {
    now: Instant,
    nodes: BTreeMap<NodeId, Node>,
    cut: Vec<(NodeId, NodeId)>,
    /// When a follower last received a heartbeat that named exactly its own leader and log.
    agreed: BTreeMap<(NodeId, GroupId), Instant>,
}

impl World {
    fn new(leaders: &[NodeId]) -> Self {
        let nodes = NODES.into_iter().map(|id| (id, Node::new(id, leaders))).collect();
        Self { now: Instant(1), nodes, cut: Vec::new(), agreed: BTreeMap::new() }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&NodeId(id)).unwrap()
    }

    fn beat(&mut self) {
        self.now = self.now + BEAT;
        for node in self.nodes.values_mut() {
            node.update(self.now);
        }
        for from in NODES {
            for to in NODES.into_iter().filter(|to| *to != from) {
                self.send_heartbeat(from, to);
            }
        }
    }

    fn send_heartbeat(&mut self, from: NodeId, to: NodeId) {
        let Some(sender) = self.nodes.get(&from) else { return };
        let (run, quiesced) = (sender.run, sender.rules.quiesced_groups_for(to));
        let arrives = !self.cut.contains(&(from, to));
        let returns = arrives && !self.cut.contains(&(to, from));
        let now = self.now;
        let refused = self.nodes.get_mut(&to).filter(|_| arrives).map(|receiver| {
            for entry in &quiesced {
                let view = &receiver.views[&entry.group];
                if view.vote == entry.leader_term && view.fully_applied() == Some(entry.last) {
                    self.agreed.insert((to, entry.group), now);
                }
            }
            receiver.receive(now, from, run, &quiesced)
        });
        let sender = self.nodes.get_mut(&from).unwrap();
        let actions = match refused.filter(|_| returns) {
            Some(refused) => sender.rules.on_heartbeat_reply(now, to, now, &quiesced, &refused),
            None => sender.rules.on_heartbeat_failed(now, to),
        };
        sender.perform(&actions);
    }

    fn beats(&mut self, count: u32) {
        for _ in 0..count {
            self.beat();
        }
    }

    fn ticking(&mut self, id: u64) -> Vec<u64> {
        self.node(id).ticking()
    }

    /// Checks that no quiesced follower relies on a heartbeat that is too old, and no quiesced
    /// leader on a missing reply.
    fn check(&self) {
        let longest = BEAT * (QUIESCE_LOST_BEATS + QUIESCE_GRACE_BEATS + 3);
        for node in self.nodes.values() {
            for (group, view) in node.views.iter().filter(|(_, view)| !view.is_ticking) {
                if view.role == Role::Leader {
                    let (_, confirmed) =
                        node.rules.confirmed(*group).expect("the group is quiesced");
                    let age = self.now.since(confirmed);
                    assert!(age <= BEAT, "{}: {group} is quiesced, confirmed {age:?} ago", node.id);
                } else {
                    let age = self.now.since(self.agreed[&(node.id, *group)]);
                    assert!(
                        age <= longest,
                        "{}: {group} is quiesced, heartbeat {age:?} ago",
                        node.id
                    );
                }
            }
        }
    }
}

#[test]
fn idle_groups_quiesce_on_all_nodes_and_stay_quiesced() {
    let mut world = World::new(&NODES);
    world.beats(3);
    assert_eq!(world.ticking(1), [1, 2, 3], "not idle for long enough");
    world.beats(2);
    for id in 1..=3 {
        assert_eq!(world.ticking(id), [] as [u64; 0]);
        assert_eq!(world.node(id).rules.count(), 3);
    }
    world.beats(100);
    assert_eq!(world.ticking(2), [] as [u64; 0]);
    let (leader_term, at) = world.node(1).rules.confirmed(GroupId(1)).unwrap();
    assert_eq!((leader_term, at), (LeaderTerm { term: 1, node: NodeId(1) }, world.now));
}

#[test]
fn follower_that_lags_keeps_its_group_awake() {
    let mut world = World::new(&[NodeId(1)]);
    let behind = world.node(3).views.get_mut(&GroupId(1)).unwrap();
    behind.applied = Some(EntryId { index: 6, ..behind.applied.unwrap() });
    world.beats(20);
    assert_eq!((world.ticking(1), world.ticking(3)), (vec![1], vec![1]));
    // A log of the same length with another last entry.
    let other = world.node(3).views.get_mut(&GroupId(1)).unwrap();
    let leader_term = LeaderTerm { term: 1, node: NodeId(2) };
    other.applied = Some(EntryId { leader_term, index: 7 });
    world.beats(20);
    assert_eq!((world.ticking(1), world.ticking(3)), (vec![1], vec![1]));
}

#[test]
fn follower_with_a_newer_vote_does_not_agree() {
    let mut world = World::new(&[NodeId(1)]);
    world.beats(6);
    assert_eq!(world.ticking(1), [] as [u64; 0]);
    world.node(2).views.get_mut(&GroupId(1)).unwrap().latest_vote =
        Some(LeaderTerm { term: 2, node: NodeId(3) });
    world.beats(1);
    assert_eq!(world.ticking(1), [1], "the leader unquiesces at once");
    assert!(world.node(1).rules.confirmed(GroupId(1)).is_none());
}

#[test]
fn request_to_the_leader_unquiesces_the_followers() {
    let mut world = World::new(&[NodeId(1), NodeId(1)]);
    world.beats(6);
    let used = world.node(1).views.get_mut(&GroupId(1)).unwrap();
    used.activity_count += 1;
    used.is_ticking = true;
    world.beats(QUIESCE_GRACE_BEATS + 2);
    let awake: Vec<_> = (1..=3).map(|id| world.ticking(id)).collect();
    // The first group may be quiesced again meanwhile; the other group stays quiesced in any case.
    assert!(awake.iter().all(|groups| !groups.contains(&2)), "{awake:?}");
    let activity_count = world.node(1).views[&GroupId(1)].activity_count;
    assert_eq!(activity_count, 1, "no rule unquiesced it");
}

#[test]
fn groups_of_lost_node_unquiesce_in_turn() {
    let mut world = World::new(&[NodeId(1); 4]);
    world.beats(6);
    world.nodes.remove(&NodeId(1));
    let mut woke: BTreeMap<(u64, u64), Instant> = BTreeMap::new();
    for _ in 0..QUIESCE_LOST_BEATS + 2 {
        world.beat();
        for id in 2..=3 {
            for group in world.ticking(id) {
                woke.entry((id, group)).or_insert(world.now);
            }
        }
    }
    assert_eq!(woke.len(), 8, "all unquiesce: {woke:?}");
    for group in 1..=4 {
        let gap = woke[&(2, group)].0.abs_diff(woke[&(3, group)].0);
        assert_eq!(Duration::from_nanos(gap), BEAT, "one voter of group {group} goes first");
    }
    let first = |id: u64| (1..=4).filter(|g| woke[&(id, *g)] < woke[&(5 - id, *g)]).count();
    assert_eq!((first(2), first(3)), (2, 2), "the first voter differs between groups");
}

#[test]
fn disconnect_unquiesces_unless_heartbeat_arrives() {
    let mut world = World::new(&[NodeId(1)]);
    world.beats(6);
    let now = world.now;
    world.node(2).rules.on_disconnect(now, NodeId(1));
    world.beats(4);
    assert_eq!(world.ticking(2), [] as [u64; 0], "another heartbeat arrived");
    let now = world.now;
    world.node(2).rules.on_disconnect(now, NodeId(1));
    world.node(3).rules.on_disconnect(now, NodeId(1));
    world.nodes.remove(&NodeId(1));
    world.beats(2);
    assert_eq!(world.ticking(2).len() + world.ticking(3).len(), 2);
}

#[test]
fn restarted_leader_keeps_no_follower_quiesced() {
    let mut world = World::new(&[NodeId(1)]);
    world.beats(6);
    let mut fresh = Node::new(NodeId(1), &[NodeId(1)]);
    fresh.run = 99;
    fresh.views.insert(GroupId(1), view(Role::Follower, NodeId(1), 1, 7));
    world.nodes.insert(NodeId(1), fresh);
    world.beats(2);
    assert_eq!(world.ticking(2).len() + world.ticking(3).len(), 2);
}

#[test]
fn leader_step_down_unquiesces_all_replicas() {
    let mut world = World::new(&[NodeId(1)]);
    world.beats(6);
    let deposed = world.node(1).views.get_mut(&GroupId(1)).unwrap();
    (deposed.role, deposed.has_leader, deposed.is_replicated) = (Role::Follower, false, false);
    deposed.vote = LeaderTerm { term: 2, node: NodeId(9) };
    world.beats(1);
    assert_eq!(world.ticking(1), [1], "it may campaign itself");
    world.beats(QUIESCE_GRACE_BEATS + 2);
    assert_eq!((world.ticking(2), world.ticking(3)), (vec![1], vec![1]));
}

#[test]
fn paused_node_reads_messages_before_unquiescing() {
    let mut world = World::new(&[NodeId(1)]);
    world.beats(6);
    let later = world.now + Duration::from_secs(60);
    world.node(2).update(later);
    assert_eq!(world.ticking(2), [] as [u64; 0]);
    for beat in 1..=QUIESCE_LOST_BEATS + 1 {
        world.node(2).update(later + BEAT * beat);
    }
    assert_eq!(world.ticking(2), [1], "but not for ever");
}

#[test]
fn throttled_node_counts_the_time_that_it_has_run() {
    for (is_disconnected, pauses) in [(false, QUIESCE_LOST_BEATS + 1), (true, 2)] {
        let mut world = World::new(&[NodeId(1)]);
        world.beats(6);
        let now = world.now;
        assert_eq!(world.node(2).rules.trusted_leader(GroupId(1)), Some(NodeId(1)));
        if is_disconnected {
            world.node(2).rules.on_disconnect(now, NodeId(1));
        }
        for pause in 1..=pauses {
            world.node(2).update(now + BEAT * 4 * pause);
        }
        assert_eq!(world.ticking(2), [1]);
        assert_eq!(world.node(2).rules.trusted_leader(GroupId(1)), None);
    }
}

#[test]
fn single_replica_quiesces_without_agreement() {
    struct Alone(QuiesceView);
    impl Replicas for Alone {
        fn view(&self, _: GroupId) -> Option<QuiesceView> {
            Some(self.0.clone())
        }
        fn others(&self, _: GroupId) -> Option<Vec<NodeId>> {
            Some(Vec::new())
        }
        fn voters(&self, _: GroupId) -> Vec<NodeId> {
            vec![NodeId(1)]
        }
    }
    let alone = Alone(view(Role::Leader, NodeId(1), 1, 7));
    let mut rules = QuiesceRules::new(NodeId(1), TIMES);
    assert_eq!(rules.update(Instant(1), &[GroupId(1)], &alone), []);
    let actions = rules.update(Instant(1) + TIMES.idle, &[GroupId(1)], &alone);
    assert_eq!(actions, [QuiesceAction::QuiesceLeader(GroupId(1), 0)]);
}

#[derive(Clone, Debug)]
enum Event {
    Beats(u32),
    Cut(u64, u64),
    Heal,
    Stop(u64),
    Restart(u64),
    /// The leader writes; the first follower receives the entry, the second one perhaps.
    Write(u64, bool),
    /// A node wins an election that another node may have missed.
    Elect(u64, u64, bool),
}

fn event() -> impl Strategy<Value = Event> {
    let (node, group) = (1..=3_u64, 1..=3_u64);
    prop_oneof![
        4 => (1..=12_u32).prop_map(Event::Beats),
        1 => (node.clone(), node.clone()).prop_map(|(a, b)| Event::Cut(a, b)),
        1 => Just(Event::Heal),
        1 => node.clone().prop_map(Event::Stop),
        1 => node.clone().prop_map(Event::Restart),
        2 => (group.clone(), any::<bool>()).prop_map(|(g, all)| Event::Write(g, all)),
        2 => (node, group, any::<bool>()).prop_map(|(n, g, all)| Event::Elect(n, g, all)),
    ]
}

impl World {
    fn apply_event(&mut self, event: &Event, number: u64) {
        match *event {
            Event::Beats(count) => {
                for _ in 0..count {
                    self.beat();
                    self.check();
                }
            }
            Event::Cut(a, b) => self.cut.push((NodeId(a), NodeId(b))),
            Event::Heal => self.cut.clear(),
            Event::Stop(id) => drop(self.nodes.remove(&NodeId(id))),
            Event::Restart(id) => {
                let mut fresh = Node::new(NodeId(id), &[NodeId(9); 3]);
                fresh.run = 100 + number;
                self.nodes.insert(NodeId(id), fresh);
            }
            Event::Write(group, all) => {
                let id = GroupId(group);
                let mut spared = all;
                for node in self.nodes.values_mut() {
                    let view = node.views.get_mut(&id).unwrap();
                    if view.role != Role::Leader && !std::mem::replace(&mut spared, true) {
                        continue;
                    }
                    let last = EntryId { leader_term: view.vote, index: 1000 + number };
                    (view.last, view.applied) = (Some(last.index), Some(last));
                }
            }
            Event::Elect(id, group, all) => {
                let mut missed = !all;
                let leader_term = LeaderTerm { term: 2 + number, node: NodeId(id) };
                if !self.nodes.contains_key(&NodeId(id)) {
                    return;
                }
                for node in self.nodes.values_mut() {
                    if node.id != NodeId(id) && std::mem::replace(&mut missed, false) {
                        continue;
                    }
                    let view = node.views.get_mut(&GroupId(group)).unwrap();
                    let is_leader = node.id == NodeId(id);
                    view.role = if is_leader { Role::Leader } else { Role::Follower };
                    (view.vote, view.is_replicated) = (leader_term, is_leader);
                    let last = EntryId { leader_term, index: 2000 + number };
                    (view.last, view.applied) = (Some(last.index), Some(last));
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn no_replica_stays_quiesced_on_stale_heartbeat(
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut world = World::new(&NODES);
        world.beats(6);
        for (number, event) in (0..).zip(&events) {
            world.apply_event(event, number);
        }
        world.apply_event(&Event::Beats(QUIESCE_LOST_BEATS + QUIESCE_GRACE_BEATS + 4), 0);
    }
}
