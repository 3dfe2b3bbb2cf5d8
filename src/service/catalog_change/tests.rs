//! Tests of retried and of late changes of the catalog.

use std::time::Duration;

use super::*;
use crate::testing::World;
use crate::{IdempotencyKey, Lateness, Outcome};

const TIMEOUT: Duration = Duration::from_secs(1);

fn context(service: &Service) -> Context {
    Context::new(service.env().clock.now() + TIMEOUT, "test")
}

async fn rename(service: &Service, name: &str, context: &Context) -> Result<bool, Outcome> {
    let change = service.change(&CatalogCommand::SetName(name.to_owned()), context).await;
    change.map(|change| change.replayed).map_err(|error| error.outcome())
}

#[tokio::test(start_paused = true)]
async fn retry_with_the_key_does_not_undo_a_later_change() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    let key = Some(IdempotencyKey::new("k".into(), [1; 16]));
    let keyed = |service| Context { idempotency_key: key.clone(), ..context(service) };
    assert_eq!(rename(&leader, "first", &keyed(&leader)).await, Ok(false));
    assert_eq!(rename(&leader, "second", &context(&leader)).await, Ok(false));
    assert_eq!(rename(&other, "first", &keyed(&other)).await, Ok(true));
    assert_eq!(leader.catalog().unwrap().name, "second");
}

#[tokio::test(start_paused = true)]
async fn node_retries_a_change_whose_response_is_lost() {
    let world = World::new();
    let leader = world.service(1, true);
    world.lose_next(1);
    assert_eq!(rename(&leader, "first", &context(&leader)).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn change_that_reaches_the_leader_late_expires_there() {
    let world = World::new();
    let (leader, other) = (world.service(1, true), world.service(2, true));
    world.delay_proposals(TIMEOUT * 10);
    assert_eq!(rename(&other, "first", &context(&other)).await, Err(Outcome::Unknown));
    assert_eq!(rename(&leader, "second", &context(&leader)).await, Ok(false));
    tokio::time::sleep(TIMEOUT * 20).await;
    assert_eq!(leader.catalog().unwrap().name, "second");
}

#[tokio::test(start_paused = true)]
async fn time_in_which_the_node_was_frozen_counts_against_the_timeout() {
    let world = World::new();
    let leader = world.service(1, true);
    let after =
        |frozen_for| Context { lateness: Lateness::Tolerated { frozen_for }, ..context(&leader) };
    assert_eq!(rename(&leader, "first", &after(TIMEOUT)).await, Err(Outcome::NotApplied));
    assert_eq!(world.proposals(), 0);
    assert_eq!(rename(&leader, "second", &after(TIMEOUT / 2)).await, Ok(false));
}
