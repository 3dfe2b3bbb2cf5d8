//! Finds the keys that block a mode switch, before anything is done.
//!
//! Promises: lists the first blocking keys, counts all that it has read within its time, and
//! reports whether it has read every key. Writes continue meanwhile, so the copy checks every key
//! again. Relies on `convert` for which values can be converted.

use bytes::Bytes;

use super::convert::{SeedSettings, to_plain_value};
use super::copy::check_limits;
use super::key_reader::{KeyReader, StoredKey};
use super::ttls::{has_ttl, takes_ttls};
use crate::Jobs;
use crate::limits::SWITCH_NAMED_MAX;
use tetrarch_model::eventual::Actor;
use tetrarch_model::eventual::Lifetime;
use tetrarch_placement::links::{connects_all, holders};
use tetrarch_placement::{
    Catalog, Feature, Mode, ModeSettings, ModeSwitchTarget, NamespaceEntry, RejectionCode,
    not_finalized,
};
use tetrarch_runtime::boxed;
use tetrarch_service::Context;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::routing::route::missing_namespace;

/// A key that blocks the switch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedKey {
    /// The key.
    pub key: Bytes,
    /// The reason.
    pub why: String,
}

/// The result of a precheck.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Precheck {
    /// The number of keys that were checked.
    pub keys: u64,
    /// The number of blocking keys.
    pub obstacles: u64,
    /// The first blocking keys.
    pub named: Vec<BlockedKey>,
    /// Whether all keys were checked in time.
    pub is_complete: bool,
}

impl Jobs {
    /// Checks the keys of a namespace, for half of the time until the deadline.
    ///
    /// # Errors
    ///
    /// When the namespace does not exist, or it cannot be read.
    #[boxed]
    pub async fn precheck_switch(
        &self,
        name: &str,
        to: &ModeSwitchTarget,
        context: &Context,
    ) -> Result<Precheck, ServiceError> {
        let routes = self.service.newest_routes(context).await?;
        let entry = routes.catalog.namespace(name);
        let entry = entry.ok_or_else(|| missing_namespace(&routes.catalog, name))?;
        let mut precheck = Precheck::default();
        if entry.mode == to.mode || entry.active_switch().is_some() {
            // The catalog command itself returns the error for this case.
            return Ok(precheck);
        }
        check_settings_are_kept(&routes.catalog, entry)?;
        if to.mode == Mode::Eventual && !connects_all(&to.topology, &holders(&routes.catalog.nodes))
        {
            let reason = "the links of this topology do not bring the copied keys to all nodes at once: \
                choose another topology for the switch, and change it when the switch is done";
            return Err(ErrorKind::Invalid { reason: reason.to_owned() }.into());
        }
        let clock = &self.coordinator.env.clock;
        let end = clock.now() + context.deadline.since(clock.now()) / 2;
        let mut pages = KeyReader::of(&self.service, &routes.catalog, name, entry).await?;
        while clock.now() < end {
            let page = pages.next(&self.service).await?;
            if page.is_empty() {
                precheck.is_complete = true;
                break;
            }
            for (key, stored) in page {
                precheck.keys += 1;
                if let Err(why) = check_key_converts(entry, to, &key, stored) {
                    precheck.obstacles += 1;
                    if precheck.named.len() < SWITCH_NAMED_MAX {
                        precheck.named.push(BlockedKey { key, why });
                    }
                }
            }
        }
        Ok(precheck)
    }
}

/// Refuses a switch that would lose a setting, because the catalog cannot remember it yet.
fn check_settings_are_kept(catalog: &Catalog, from: &NamespaceEntry) -> Result<(), ServiceError> {
    let defaults =
        ModeSettings { data_type: from.data_type, ..ModeSettings::default_of(from.mode) };
    let has_own_settings = from.quota.is_some() || ModeSettings::of(from) != defaults;
    // The catalog command has a better reason for these layouts.
    let can_switch = !from.layout.is_etcd() && !from.layout.is_home();
    if has_own_settings && can_switch && !catalog.allows(Feature::KeptSettings) {
        let reason = format!(
            "the switch must keep the quota, history, layout and topology of the namespace; {}",
            not_finalized(Feature::KeptSettings.min_format())
        );
        return Err(ErrorKind::Refused { code: RejectionCode::NotFinalized, reason }.into());
    }
    Ok(())
}

/// Checks whether a key can be converted to the new mode.
fn check_key_converts(
    from: &NamespaceEntry,
    to: &ModeSwitchTarget,
    key: &Bytes,
    stored: StoredKey,
) -> Result<(), String> {
    match (stored, to.mode, to.data_type) {
        (StoredKey::View(view), Mode::Linearizable, _) => {
            match to_plain_value(view, to.siblings)? {
                Some(plain) => check_limits(from, key, &plain),
                None => Ok(()),
            }
        }
        (StoredKey::Row(row), Mode::Eventual, Some(data_type)) => {
            let value_bytes_max = from.limits.value_bytes_max;
            let actor = Actor::default();
            let settings =
                SeedSettings { actor, data_type, value_bytes_max, began_ms: to.began_ms };
            let is_carried = has_ttl(&row) && takes_ttls(to.data_type);
            let longest = Lifetime { deadline_ms: u64::MAX, ttl_ms: Some(u64::MAX) };
            settings.op(1, key.clone(), row, is_carried.then_some(longest)).map(drop)
        }
        _ => Ok(()),
    }
}
