//! The ids and layouts of namespaces, from which the slots of their keys follow.
//!
//! Promises: a namespace is looked up only after a group has answered for it. So an eventual namespace, or a
//! program with a single call, costs no request.

use std::time::Duration;

use serde::Deserialize;

use super::{DEFAULT_NAMESPACE, EndpointSelector, Known};
use crate::limits;
use tetrarch_runtime::Instant;
use tetrarch_types::{Layout, NamespaceId, slot_of};

#[derive(Debug, Default)]
pub(super) struct Namespace {
    slots: Option<(NamespaceId, Layout)>,
    /// Its own group, if it has a home.
    pub(super) home_group: Option<u64>,
    /// Whether it was read, and no response has contradicted it since.
    is_current: bool,
    next_read: Option<Instant>,
}

/// The fields of a namespace's description that decide its slots.
#[derive(Deserialize)]
pub(crate) struct NamespaceSlots {
    id: u64,
    layout: String,
    /// Its own group, if it has a home.
    pub(crate) group: Option<u64>,
}

impl Known {
    pub(super) fn slot(&self, ns: &str, key: &[u8]) -> Option<u16> {
        let assumed = (ns == "default").then_some((DEFAULT_NAMESPACE, Layout::Spread));
        let (id, layout) = self.namespaces.get(ns).and_then(|known| known.slots).or(assumed)?;
        Some(slot_of(id, layout, key).get())
    }

    /// Records that a group has answered for a namespace, and whether the client expected another group.
    pub(super) fn note_namespace(&mut self, ns: &str, is_wrong: bool) {
        if let Some(known) = self.namespaces.get_mut(ns) {
            known.is_current &= !is_wrong;
        } else if is_wrong || ns != "default" {
            self.add_namespace(ns, Namespace::default());
        }
    }

    /// Records that a namespace has a home with this group.
    pub(super) fn set_home(&mut self, ns: &str, group: u64) {
        let home = Namespace { home_group: Some(group), is_current: true, ..Namespace::default() };
        match self.namespaces.get_mut(ns) {
            Some(known) => *known = home,
            None => self.add_namespace(ns, home),
        }
    }

    fn add_namespace(&mut self, ns: &str, namespace: Namespace) {
        if self.namespaces.len() >= limits::CLIENT_NAMESPACES_MAX {
            self.namespaces.clear();
        }
        self.namespaces.insert(ns.to_owned(), namespace);
    }
}

impl EndpointSelector {
    /// Returns the slot of a key, if its namespace is known.
    pub(crate) fn slot(&self, ns: &str, key: &[u8]) -> Option<u16> {
        self.known.lock().slot(ns, key)
    }

    /// Whether the caller should read a namespace now. Returns `true` to one caller at a time.
    pub(crate) fn needs_namespace(&self, ns: &str, now: Instant) -> bool {
        let mut known = self.known.lock();
        let Some(namespace) = known.namespaces.get_mut(ns) else { return false };
        let is_due = !namespace.is_current && namespace.next_read.is_none_or(|at| at <= now);
        if is_due {
            namespace.next_read = Some(now + limits::CLIENT_NAMESPACE_RETRY);
        }
        is_due
    }

    pub(crate) fn update_namespace(&self, ns: &str, view: &NamespaceSlots, now: Instant) {
        if let Some(namespace) = self.known.lock().namespaces.get_mut(ns) {
            *namespace = Namespace {
                slots: Layout::named(&view.layout).map(|layout| (NamespaceId(view.id), layout)),
                home_group: view.group,
                is_current: true,
                next_read: Some(now + Duration::from_millis(limits::ROUTES_REFRESH_MS)),
            };
        }
    }

    /// Records that a namespace has answered without a group, as an eventual one does.
    pub(crate) fn forget_namespace(&self, ns: &str) {
        self.known.lock().namespaces.remove(ns);
    }
}
