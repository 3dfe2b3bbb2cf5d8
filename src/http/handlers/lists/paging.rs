//! The cursors of the lists of leases and locks, and the names of what a partial list lacks.
//!
//! A cursor is a position in the list. That of a partial list goes on with the ids of the groups that did not respond,
//! each after a dot.
//!
//! Promises: a request without `partial=1` cannot continue a listing that has left something out.

use super::invalid_cursor;
use crate::request::error::HttpError;
use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;
use tetrarch_service::{Access, SilentGroups};
use tetrarch_wire::MissingPart;

/// What a list has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    Leases,
    Locks,
}

/// The state of a listing.
#[derive(Debug)]
pub(super) struct Paging {
    /// Where the page begins; `None` for the first.
    pub(super) position: Option<String>,
    /// The groups that are left out; `None` if the list must be whole.
    pub(super) silent: Option<SilentGroups>,
}

impl Paging {
    pub(super) fn parse(cursor: Option<&str>, is_partial: bool) -> Result<Self, HttpError> {
        let mut parts = cursor.into_iter().flat_map(|cursor| cursor.split('.'));
        let position = parts.next().map(str::to_owned);
        let mut silent = is_partial.then(SilentGroups::new);
        for part in parts {
            let group = part.parse().map(GroupId).map_err(|_no_number| invalid_cursor())?;
            silent.as_mut().ok_or_else(invalid_cursor)?.insert(group);
        }
        Ok(Self { position, silent })
    }

    /// Returns the cursor of the page that begins at a position.
    pub(super) fn cursor(&self, position: String) -> String {
        let groups = self.silent.iter().flatten().map(|group| group.0.to_string());
        std::iter::once(position).chain(groups).collect::<Vec<_>>().join(".")
    }

    /// Describes what is left out, as far as the client may know it.
    pub(super) fn missing(
        &self,
        listed: Listed,
        catalog: Option<&Catalog>,
        access: &Access,
    ) -> Vec<MissingPart> {
        let items = if listed == Listed::Leases { "leases" } else { "locks" };
        let (mut missing, mut has_hidden) = (Vec::new(), false);
        for &group in self.silent.iter().flatten() {
            let mut part = MissingPart::default();
            part.group = Some(group.0);
            part.detail = match catalog.and_then(|catalog| catalog.home_of_group(group)) {
                Some(home) if !access.knows_namespace(&home.name) => {
                    has_hidden = true;
                    continue;
                }
                Some(home) => {
                    part.ns = Some(home.name.clone());
                    part.zone = Some(home.zone.clone());
                    format!(
                        "the {items} of {} are missing: its home in {} does not respond",
                        home.name, home.zone
                    )
                }
                None if group == GroupId::SYSTEM => {
                    format!(
                        "the {items} of new homes may be missing: the system group does not respond"
                    )
                }
                None if listed == Listed::Leases => format!(
                    "the leases of group {group} are missing, and its keys are not counted: it does not respond"
                ),
                None => format!("the locks of group {group} are missing: it does not respond"),
            };
            missing.push(part);
        }
        if has_hidden {
            let mut part = MissingPart::default();
            part.detail = format!(
                "{items} may be missing: a home in which you have no permissions does not respond"
            );
            missing.push(part);
        }
        missing
    }
}
