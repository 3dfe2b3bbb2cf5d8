//! Converts types and topologies of eventual namespaces between JSON and the catalog.
//!
//! Promises: a topology that was returned can be sent back unchanged. Whether it fits the cluster
//! is checked by the catalog.

use std::time::Duration;

use crate::request::error::HttpError;
use crate::request::parse::time::{duration_of, duration_text};
use tetrarch_model::NodeId;
use tetrarch_model::eventual::DataType;
use tetrarch_placement::{LinkMode, SiteLink, Topology};
use tetrarch_service::ceil_ms;
use tetrarch_wire as wire;

/// Returns the data type with this name.
pub(crate) fn type_of(name: &str) -> Result<DataType, HttpError> {
    let types = [DataType::Lww, DataType::Mv, DataType::Counter, DataType::Set, DataType::Map];
    types.into_iter().find(|data_type| data_type.name() == name).ok_or_else(|| {
        HttpError::invalid(format!("type {name:?} is not lww, mv, counter, set or map"))
    })
}

/// Converts a topology from JSON for the catalog.
pub(crate) fn from_wire(requested: wire::Topology) -> Result<Topology, HttpError> {
    Ok(match requested {
        wire::Topology::Mesh => Topology::Mesh,
        wire::Topology::Ring => Topology::Ring,
        wire::Topology::ZONES => Topology::Zones,
        wire::Topology::Hub(node) => Topology::Hub(NodeId(node)),
        wire::Topology::Links(links) => {
            Topology::Links(links.into_iter().map(link).collect::<Result<_, _>>()?)
        }
    })
}

fn link(requested: wire::SiteLink) -> Result<SiteLink, HttpError> {
    let wire::SiteLink { from, to, mode, bytes_per_s, hours } = requested;
    let mode = match mode {
        wire::LinkMode::Push => LinkMode::Push,
        wire::LinkMode::Manual => LinkMode::Manual,
        wire::LinkMode::Interval(text) => {
            LinkMode::Interval(ceil_ms(duration_of("interval", &text)?))
        }
    };
    Ok(SiteLink { from: NodeId(from), to: NodeId(to), mode, bytes_per_s, hours })
}

/// Converts a topology of the catalog into its JSON type.
pub(crate) fn to_wire(topology: &Topology) -> wire::Topology {
    match topology {
        Topology::Mesh => wire::Topology::Mesh,
        Topology::Ring => wire::Topology::Ring,
        Topology::Zones => wire::Topology::ZONES,
        Topology::Hub(node) => wire::Topology::Hub(node.0),
        Topology::Links(links) => wire::Topology::Links(links.iter().map(link_to_wire).collect()),
    }
}

fn link_to_wire(link: &SiteLink) -> wire::SiteLink {
    let SiteLink { from, to, mode, bytes_per_s, hours } = *link;
    let mode = match mode {
        LinkMode::Push => wire::LinkMode::Push,
        LinkMode::Manual => wire::LinkMode::Manual,
        LinkMode::Interval(ms) => {
            wire::LinkMode::Interval(duration_text(Duration::from_millis(ms)))
        }
    };
    wire::SiteLink { from: from.0, to: to.0, mode, bytes_per_s, hours }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topology_is_returned_as_it_was_sent() {
        for text in [
            r#""mesh""#,
            r#""ring""#,
            r#""zones""#,
            r#"{"hub":3}"#,
            r#"{"links":[{"from":1,"to":2,"mode":"push"},{"from":2,"to":1,"mode":{"interval":"5m"},"bytes_per_s":1000,"hours":[22,6]},{"from":1,"to":3,"mode":"manual"}]}"#,
        ] {
            let sent: wire::Topology = serde_json::from_str(text).unwrap();
            let returned = to_wire(&from_wire(sent).unwrap());
            assert_eq!(serde_json::to_string(&returned).unwrap(), text);
        }
        let mode: wire::Topology =
            serde_json::from_str(r#"{"links":[{"from":1,"to":2,"mode":{"interval":"soon"}}]}"#)
                .unwrap();
        assert_eq!(from_wire(mode).unwrap_err().code.as_str(), "invalid");
    }

    #[test]
    fn responses_have_only_topologies_that_released_clients_read() {
        use serde_json::json;
        let link = json!({"from": 1, "to": 2, "mode": {"interval": "5m"}, "hours": [22, 6]});
        let links = json!({"links": [link]});
        for (sent, shown, by_zones) in [
            (json!(null), None, None),
            (json!("mesh"), Some(json!("mesh")), None),
            (json!("zones"), Some(json!("mesh")), Some(json!(true))),
            (links.clone(), Some(links), None),
        ] {
            let mut view = wire::NamespaceView::default();
            view.topology = serde_json::from_value(sent).unwrap();
            let document = wire::NamespaceDocument::new(view, Some(1));
            let body = json!(document);
            assert_eq!(body.get("topology"), shown.as_ref());
            assert_eq!(body.get("by_zones"), by_zones.as_ref());
            assert_eq!(serde_json::from_value::<wire::NamespaceDocument>(body).unwrap(), document);
        }
    }

    #[test]
    fn a_type_has_one_name() {
        for name in ["lww", "mv", "counter", "set", "map"] {
            assert_eq!(type_of(name).unwrap().name(), name);
        }
        type_of("text").unwrap_err();
    }
}
