//! Copies of a cluster start beside it, or all its disks go back. The seed draws which, when, and under what load.

use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;
use serde_json::json;
use tetrarch_backup::{Archive, Archived, CutPolicy, Location, Repository, Source, Wanted};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Cluster;
use super::gray_failures::{problems, seconds};
use super::{plan, run, run_with};
use crate::simulation::copies::{Moved, Snapshots, are_connected, kill_all};
use crate::simulation::faults::stop_cleanly;
use crate::simulation::plan::{CrashKind, Plan};
use crate::simulation::request::send;
use crate::simulation::swarm::user::User;
use crate::simulation::world::World;

const STAGING_KEYS: [&str; 2] = ["/v1/ns/default/keys/staging", "/v1/ns/carts/keys/staging"];

/// Writes to each node of a copy for some time, in which it must not connect with the original.
async fn use_copy(original: &World, copy: &World, time: u64) {
    let write = async {
        for node in copy.moved.nodes.iter().cycle() {
            for path in STAGING_KEYS {
                send(
                    copy,
                    *node,
                    Call::put(path, "1").timeout(Duration::from_millis(100)).request(),
                )
                .await;
                sleep(Duration::from_millis(50)).await;
                assert!(!are_connected(original, copy), "a copy has joined: {:?}", copy.moved);
            }
        }
    };
    tokio::time::timeout(seconds(time), write).await.unwrap_err();
}

#[test]
fn random_copies_leave_the_original_alone() {
    run(async |cluster| {
        let (world, carts) =
            (&cluster.world, json!({"name": "carts", "mode": "eventual", "type": "lww"}));
        cluster.expect(201, &Call::post("/v1/namespaces", &carts)).await;
        let happens = || world.random_below(2) == 0;
        for round in 0..5 {
            sleep(seconds(8)).await;
            let copy = Snapshots::take(world).start_copy(world, &Moved::draw(world));
            if happens() {
                cluster.decide(&Call::put(&key_path("production"), &round.to_string())).await;
            }
            if happens() {
                // After a restart, the copy has more batches than the original from the beginning.
                use_copy(world, &copy, 4).await;
                kill_all(&copy);
                copy.moved.nodes.iter().for_each(|node| copy.start_node(*node));
            }
            copy.network.bridge(&world.network);
            use_copy(world, &copy, 3).await;
            let node = cluster.any_node();
            world.crash(node, CrashKind::Kill);
            use_copy(world, &copy, 1).await;
            world.start_node(node);
            use_copy(world, &copy, 3).await;
            kill_all(&copy);
            for path in STAGING_KEYS {
                cluster.expect(404, &Call::get(path)).await;
            }
        }
        cluster.wait_for_preferred_leaders().await;
    });
}

#[test]
fn copy_of_an_idle_node_stops_and_is_reported() {
    run(async |cluster| {
        sleep(seconds(8)).await;
        let (world, moved) = (&cluster.world, Moved { nodes: [2].into(), know_each_other: false });
        let copy = Snapshots::take(world).start_copy(world, &moved);
        copy.network.bridge(&world.network);
        cluster.wait_until("the copy stops", || copy.node_run(2).is_none()).await;
        assert_eq!(
            problems(cluster, 1).await,
            ["A second process with the id of node 2 was refused"]
        );
    });
}

#[test]
fn copy_of_a_stopped_node_does_not_join_two_clusters() {
    run(async |cluster| {
        let (world, moved) =
            (&cluster.world, Moved { nodes: [1, 2].into(), know_each_other: true });
        stop_cleanly(world, 1).await;
        let copy = Snapshots::take(world).start_copy(world, &moved);
        use_copy(world, &copy, 6).await;
        copy.network.bridge(&world.network);
        use_copy(world, &copy, 6).await;
        world.start_node(1);
        cluster.wait_for_preferred_leaders().await;
        assert_eq!(copy.node_runs().len(), 2, "a quorum accepts the copies too");
    });
}

#[test]
fn a_write_outdates_copies_although_the_log_is_purged_at_once() {
    run_with(Plan { checkpoint_after_bytes: 1, keep_entries: 0, ..plan() }, async |cluster| {
        let world = &cluster.world;
        sleep(seconds(8)).await;
        let snapshots = Snapshots::take(world);
        cluster.expect(201, &Call::post("/v1/namespaces", &json!({"name": "newer"}))).await;
        sleep(seconds(3)).await;
        cluster.nodes().for_each(|node| world.crash(node, CrashKind::Kill));
        world.start_node(1);
        world.start_node(2);
        let copy =
            snapshots.start_copy(world, &Moved { nodes: [3].into(), know_each_other: false });
        copy.network.bridge(&world.network);
        use_copy(world, &copy, 4).await;
        kill_all(&copy);
        world.start_node(3);
    });
}

#[test]
fn member_that_has_joined_the_copies_ends_no_original() {
    // The log of node 3 then contradicts those of the others.
    super::run_checking(plan(), None, async |cluster| {
        let (world, moved) =
            (&cluster.world, Moved { nodes: [1, 2].into(), know_each_other: true });
        stop_cleanly(world, 3).await;
        sleep(seconds(8)).await;
        let copy = Snapshots::take(world).start_copy(world, &moved);
        use_copy(world, &copy, 12).await;
        cluster.decide_at(1, &Call::put(&key_path("production"), "1")).await;
        // Node 3 gets the disk of a member of the copy, which knows the copies of nodes 1 and 2.
        kill_all(&copy);
        let mut all = moved.clone();
        all.nodes.insert(3);
        let copy = Snapshots::take(&copy).start_copy(world, &all);
        use_copy(world, &copy, 12).await;
        kill_all(&copy);
        world.disk(3).copy_from(copy.disk(3));
        world.start_node(3);
        for node in [1, 2] {
            sleep(seconds(4)).await;
            world.crash(node, CrashKind::Kill);
            sleep(seconds(4)).await;
            world.start_node(node);
        }
        cluster.decide_at(1, &Call::put(&key_path("production"), "2")).await;
        assert!(problems(cluster, 1).await.iter().any(|it| it == "Node 3 is refused"));
        world.crash(3, CrashKind::Kill);
        world.kill_for_good(3);
    });
}

/// Writes some keys, and then makes a step of continuous backup.
pub(super) async fn write_and_archive(
    user: &User,
    writes: u64,
    repository: &Repository,
    last: Option<Archive>,
) -> (Archive, Archived) {
    for _ in 0..=writes {
        let put = Call::put(&key_path(&user.rng().u32(..).to_string()), "1");
        user.until_ok(async || user.try_at(user.node(), &put).await).await.unwrap();
    }
    let source = Source {
        client: user.client(user.rng().bool()),
        bytes_per_second: None,
        cut_policy: CutPolicy::Required,
        progress: &|_, _| {},
        warn: &|_| {},
    };
    Box::pin(Archive::step(last, repository, source, &user.env())).await.unwrap()
}

/// Checks that a restore of the newest point has the keys of the cluster.
pub(super) async fn check_restore(user: &User, repository: &Repository, name: &str) {
    let (client, env) = (user.client(false), user.env());
    let (now_ms, target) = (env.clock.wall_ms(), Some(client.mark_lineage().await.unwrap()));
    let (wanted, selection) =
        (Wanted { now_ms, target, ..Wanted::default() }, [("default".into(), name.into())].into());
    let choice =
        repository.choose(&wanted, &selection, &[]).await.expect("the archive has one past");
    Box::pin(tetrarch_backup::restore(repository, &choice.parts(), &client, &|_, _| {}, &env))
        .await
        .unwrap();
    let items = async |name| user.until_ok(async || user.items_at(1, name).await).await.unwrap();
    assert_eq!(items(name).await, items("default").await, "the archive has one past");
}

#[test]
fn random_rollbacks_of_all_disks_never_mix_two_pasts() {
    run_with(Plan { groups: 2, ..plan() }, async |cluster: &Cluster| {
        let place = Location::parse("s3://memory".as_ref()).unwrap();
        let repository = Repository::with_store(&place, Arc::new(InMemory::new()));
        let (mut user, random) =
            (User::new(&cluster.world), |below| cluster.world.random_below(below));
        for round in 0..3 {
            let mut archive = write_and_archive(&user, random(5), &repository, None).await.0;
            let (snapshots, lost_points) = (Snapshots::take(&user.world), random(3));
            for _ in 0..lost_points {
                archive = write_and_archive(&user, random(8), &repository, Some(archive)).await.0;
            }
            user = User::new(&snapshots.roll_back(&user.world));
            let running = (random(2) == 0).then_some(archive);
            let stored = write_and_archive(&user, random(60), &repository, running).await.1;
            check_restore(&user, &repository, &format!("restored-{round}")).await;
            assert_eq!(matches!(stored, Archived::Backup(_)), lost_points > 0, "{stored:?}");
            assert_eq!(user.world.violation(), None);
        }
    });
}
