//! Tests of the administration.

use std::ops::Deref;
use std::time::Duration;

use super::*;
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_placement::RejectionCode;
use tetrarch_service::testing::{LinkState, World, put, within};
use tetrarch_service::{ErrorKind, Outcome, ServiceError};

mod changes;
mod membership;
mod readiness;
mod upgrade;

impl Deref for Admin {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// Returns the administration of a node, which answers the other nodes.
pub(crate) fn admin(world: &World, service: Service) -> Admin {
    let admin = Admin::new(service, Box::new(|| None), Box::new(MachineReport::default));
    world.register(admin.node(), Arc::new(admin.clone()));
    admin
}

#[tokio::test(start_paused = true)]
async fn catalog_changes_are_forwarded_to_the_leader() {
    let world = World::inline();
    let (_leader, service) =
        (admin(&world, world.service(1, true)), admin(&world, world.service(2, true)));
    let add = |id: u64, incarnation| {
        let context = within(&service, 1_000);
        service.add_node(NodeId(id), "127.0.0.1:7109".into(), Incarnation(incarnation), context)
    };
    let before = service.catalog().unwrap().epoch;
    assert!(add(9, 9).await.unwrap() > before);
    let error = add(1, 77).await.unwrap_err();
    let ErrorKind::Refused { code, .. } = &error.kind else { panic!("{error}") };
    assert_eq!((*code, error.outcome()), (RejectionCode::IdTaken, Outcome::NotApplied));
    service.replace(NodeId(3), NodeId(9), within(&service, 1_000)).await.unwrap();
    let view = service.cluster().await;
    let remaining = view.nodes.iter().find(|node| node.id == NodeId(3)).unwrap().moves_left();
    assert!(remaining > 0, "the replaced node still holds groups");
}

#[tokio::test(start_paused = true)]
async fn request_waits_for_the_first_catalog() {
    let world = World::inline();
    let service = admin(&world, world.service(1, true));
    let catalog = world.catalog.send_replace(None);
    assert!(service.readiness().obstacles.iter().any(|o| o.contains("catalog")));
    assert_eq!(put(&service, 100).await.unwrap_err().code(), "unavailable");
    let publish = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.catalog.send_replace(catalog);
    };
    let (written, ()) = tokio::join!(put(&service, 10_000), publish);
    assert!(written.is_ok());
    assert_eq!(service.readiness().obstacles, [] as [String; 0]);
}
