//! Parses the home of a namespace in requests, and describes it in responses.
//!
//! A namespace with a *home* has a Raft group of its own, whose voters are all in that zone. Its *read zones* are the
//! other zones whose read replicas hold a copy.

use std::collections::BTreeSet;

use crate::request::error::HttpError;
use tetrarch_placement::{HomeChange, Layout, Mode};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::HomeView;
use tetrarch_wire::{HomeDetails, HomeMove, HomeSettings};

/// Returns the home of a new namespace, if it is to have one.
pub(super) fn parse_new(settings: HomeSettings) -> Result<Option<HomeChange>, HttpError> {
    let read_zones: BTreeSet<String> = settings.read_zones.into_iter().flatten().collect_btree();
    match settings.home {
        Some(zone) => Ok(Some(HomeChange { zone: Some(zone), read_zones: Some(read_zones) })),
        None if read_zones.is_empty() => Ok(None),
        None => Err(HttpError::invalid(
            "read_zones needs a home: name its zone with `home`, or leave read_zones out, since every read replica \
             holds a namespace without a home",
        )),
    }
}

/// Returns the change of a home, if there is one.
pub(super) fn parse_change(settings: HomeSettings) -> Option<HomeChange> {
    let read_zones = settings.read_zones.map(|zones| zones.into_iter().collect_btree());
    let change = HomeChange { zone: settings.home, read_zones };
    (change != HomeChange::default()).then_some(change)
}

/// Returns the layout of a new namespace that has a home.
pub(super) fn layout_of(mode: Mode, requested: Option<Layout>) -> Result<Layout, HttpError> {
    if mode == Mode::Eventual {
        return Err(HttpError::invalid(
            "an eventual namespace cannot have a home, since every node accepts its writes: leave out `home` or \
             `mode`",
        ));
    }
    let requested = requested.unwrap_or(Layout::Home);
    requested.with_home().ok_or_else(|| {
        HttpError::invalid(format!(
            "the layout {} cannot have a home, since it spreads the keys over many groups, and a home is one: leave \
             out the layout, or choose etcd for etcd's API",
            requested.name()
        ))
    })
}

pub(super) fn to_wire(view: &HomeView) -> HomeDetails {
    let voters = view.voters as u64;
    let arrived = view.voters.saturating_sub(view.voters_outside) as u64;
    HomeDetails {
        home: view.home.zone.clone(),
        read_zones: view.home.read_zones.iter().cloned().collect(),
        group: view.home.group.0,
        moving: (arrived < voters).then_some(HomeMove { voters, arrived }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::parse_create_with_home;
    use super::*;
    use tetrarch_model::{GroupId, NamespaceId};
    use tetrarch_placement::Home;
    use tetrarch_wire::{NamespaceCreateOrder, NamespaceDocument, NamespaceView};

    fn layout_for(body: Value) -> Result<Layout, String> {
        let order: NamespaceCreateOrder = serde_json::from_value(body).unwrap();
        let (namespace, home) = order.into_parts();
        let request = parse_create_with_home(namespace, home).map_err(|error| error.detail)?;
        Ok(request.layout)
    }

    #[test]
    fn a_home_takes_the_layouts_with_one_group() {
        assert_eq!(layout_for(json!({"name": "n", "home": "eu"})), Ok(Layout::Home));
        assert_eq!(layout_for(json!({"name": "n", "read_zones": []})), Ok(Layout::Spread));
        let in_eu = |layout: &str| layout_for(json!({"name": "n", "home": "eu", "layout": layout}));
        for layout in ["ordered", "home"] {
            assert_eq!(in_eu(layout), Ok(Layout::Home));
        }
        for layout in ["etcd", "home-etcd"] {
            assert_eq!(in_eu(layout), Ok(Layout::HomeEtcd));
        }
        for layout in ["spread", "kubernetes"] {
            assert!(in_eu(layout).unwrap_err().contains("cannot have a home"));
        }
    }

    #[test]
    fn a_description_shows_a_move_until_all_voters_have_arrived() {
        let home = Home {
            namespace: NamespaceId(2),
            name: "n".to_owned(),
            group: GroupId(12),
            zone: "us".to_owned(),
            read_zones: ["ap".to_owned()].into(),
        };
        let mut document = NamespaceDocument::new(NamespaceView::default(), None);
        assert_eq!(json!(document), json!(document.view));
        for (voters_outside, moving) in [(2, json!({"voters": 3, "arrived": 1})), (0, Value::Null)]
        {
            let view = HomeView { home: home.clone(), voters: 3, voters_outside };
            document.home = Some(to_wire(&view));
            let body = json!(document);
            assert_eq!((&body["home"], &body["group"]), (&json!("us"), &json!(12)));
            assert_eq!((&body["read_zones"], &body["moving"]), (&json!(["ap"]), &moving));
            assert_eq!(serde_json::from_value::<NamespaceDocument>(body).unwrap(), document);
        }
    }
}
