//! Without faults, each kind of copy succeeds in each layout and equals the model, also beside one wrong clock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::cluster::Cluster;
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;
use crate::simulation::swarm::features::copy_oracle::{
    CHECKED, CHECKED_HOMES, HOME_LAYOUTS, JOINED, LAYOUTS, Variant, check_copies,
};
use crate::simulation::swarm::user::User;

const YEAR_MS: i64 = 365 * 24 * 3_600_000;

const PLAIN: Variant = Variant {
    layout: "spread",
    points: 1,
    joins: false,
    erases: false,
    switches: false,
    imports: true,
};

async fn check_all(user: &User, variants: impl IntoIterator<Item = Variant>) {
    for variant in variants {
        let checked = Box::pin(check_copies(user, variant)).await;
        assert!(checked.is_ok(), "{variant:?}: {checked:?}");
    }
}

#[test]
fn copies_of_all_layouts_equal_the_model() {
    run(async |cluster: &Cluster| {
        let user = User::new(&cluster.world);
        check_all(&user, LAYOUTS.map(|layout| Variant { layout, ..PLAIN })).await;
        check_all(&user, [Variant { points: 0, switches: true, ..PLAIN }]).await;
        let counters = cluster.world.activity.lock().counters.clone();
        assert!(CHECKED.iter().all(|name| counters.contains_key(*name)), "{counters:?}");
    });
}

#[test]
fn copies_of_homes_equal_the_model() {
    run_with(Plan { zones: vec![0], ..plan() }, async |cluster: &Cluster| {
        let user = User::new(&cluster.world);
        check_all(&user, HOME_LAYOUTS.map(|layout| Variant { layout, ..PLAIN })).await;
        check_all(&user, [Variant { layout: "home", points: 2, erases: true, ..PLAIN }]).await;
        assert_eq!(cluster.world.activity.lock().counters[CHECKED_HOMES], 3);
    });
}

#[test]
fn namespaces_that_join_a_restore_point_equal_the_model() {
    run_with(Plan { zones: vec![0], ..plan() }, async |cluster: &Cluster| {
        let user = User::new(&cluster.world);
        let layouts = ["home", "home-etcd", "spread"];
        check_all(&user, layouts.map(|layout| Variant { layout, joins: true, ..PLAIN })).await;
        assert_eq!(cluster.world.activity.lock().counters[JOINED], 3);
    });
}

#[test]
fn one_wrong_clock_changes_no_copy() {
    run(async |cluster: &Cluster| {
        let user = User::new(&cluster.world);
        for (offset_ms, switches) in [(YEAR_MS, false), (-YEAR_MS, true)] {
            cluster.world.wall_offset(2).store(offset_ms, Ordering::Relaxed);
            check_all(&user, [Variant { switches, ..PLAIN }]).await;
            sleep(Duration::from_secs(6)).await;
        }
    });
}
