//! The bytes of the catalog in each format. The version byte is the format.
//!
//! Promises: equal catalogs have equal bytes, since all maps are ordered, and decoding returns what was
//! encoded. Relies on postcard, which writes a struct as its fields alone: each format is the one before it
//! with further fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::access::AccessState;
use super::catalog::Catalog;
use super::departures::Departure;
use super::etcd_urls::EtcdListeners;
use super::feature::CATALOG_FORMAT;
use super::floors::Floor;
use super::generations::Generations;
use super::history_times::{ErasedIndexes, HistoryTimes};
use super::homes::Home;
use super::mode_switch::ModeSettings;
use super::placement_state::PlacementState;
use super::resharding::Resharding;
use super::restore::{FinishedRuns, Restores};
use super::successor_floors::HighestNumber;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::{Incarnation, NamespaceId, NodeId, Slot};

const WHAT: &str = "catalog";

/// The first format that has a [`PlacementState`].
pub(super) const VERSION_WITH_PLACEMENT: u8 = 2;

#[derive(Deserialize)]
struct Format2 {
    /// The fields that serde does not skip.
    format_1: Catalog,
    placement: PlacementState,
    access: AccessState,
}

#[derive(Deserialize)]
struct Format3 {
    format_2: Format2,
    users_created: BTreeMap<String, u64>,
    floors: BTreeMap<NamespaceId, Floor>,
    restores: Restores,
    departures: BTreeMap<NodeId, Departure>,
    resharding: Resharding,
    etcd_listeners: EtcdListeners,
    name: String,
}

#[derive(Deserialize)]
struct Format4 {
    format_3: Format3,
    own_members_from: Option<NamespaceId>,
    history_times: HistoryTimes,
}

#[derive(Deserialize)]
struct Format5 {
    format_4: Format4,
    drained: BTreeSet<NodeId>,
    erased: ErasedIndexes,
    finished_runs: FinishedRuns,
}

#[derive(Deserialize)]
struct Format6 {
    format_5: Format5,
    generations: Generations,
    ceilings: BTreeMap<String, u64>,
    homes: BTreeMap<Slot, Home>,
}

#[derive(Deserialize)]
struct Format7 {
    format_6: Format6,
    highest_number: HighestNumber,
    settings_before_switch: BTreeMap<String, ModeSettings>,
    former_directories: BTreeSet<(NodeId, Incarnation)>,
}

impl Format2 {
    fn into_catalog(self) -> Catalog {
        Catalog { placement: Some(self.placement), access: self.access, ..self.format_1 }
    }
}

impl Format3 {
    fn into_catalog(self) -> Catalog {
        let Self { floors, restores, departures, resharding, etcd_listeners, name, .. } = self;
        let mut catalog = self.format_2.into_catalog();
        catalog.access.created = self.users_created;
        Catalog { floors, restores, departures, resharding, etcd_listeners, name, ..catalog }
    }
}

impl Format4 {
    fn into_catalog(self) -> Catalog {
        Catalog {
            own_members_from: self.own_members_from,
            history_times: self.history_times,
            ..self.format_3.into_catalog()
        }
    }
}

impl Format5 {
    fn into_catalog(mut self) -> Catalog {
        self.format_4.history_times.erased = self.erased;
        self.format_4.format_3.restores.finished = self.finished_runs;
        Catalog { drained: self.drained, ..self.format_4.into_catalog() }
    }
}

impl Format6 {
    fn into_catalog(self) -> Catalog {
        let Self { format_5, generations, ceilings, homes } = self;
        Catalog { generations, ceilings, homes, ..format_5.into_catalog() }
    }
}

impl Format7 {
    fn into_catalog(self) -> Catalog {
        let Self { format_6, highest_number, settings_before_switch, former_directories } = self;
        Catalog {
            highest_number,
            settings_before_switch,
            former_directories,
            ..format_6.into_catalog()
        }
    }
}

fn open<T: DeserializeOwned>(version: u8, bytes: &Bytes) -> Result<T, CodecError> {
    let (fields, tail) = codec::decode_as(version, WHAT, bytes)?;
    codec::no_tail(WHAT, &tail)?;
    Ok(fields)
}

impl Catalog {
    /// Returns the catalog's bytes.
    pub fn encode(&self) -> Bytes {
        // Each change encodes the catalog, so its fields are borrowed. postcard writes a tuple like a struct.
        let no_placement = PlacementState::default();
        let format_2 = (self, self.placement.as_ref().unwrap_or(&no_placement), &self.access);
        let format_3 = (
            format_2,
            &self.access.created,
            &self.floors,
            &self.restores,
            &self.departures,
            &self.resharding,
            &self.etcd_listeners,
            &self.name,
        );
        let format_4 = (format_3, &self.own_members_from, &self.history_times);
        let format_5 =
            (format_4, &self.drained, &self.history_times.erased, &self.restores.finished);
        let format_6 = (format_5, &self.generations, &self.ceilings, &self.homes);
        let format_7 = (
            format_6,
            &self.highest_number,
            &self.settings_before_switch,
            &self.former_directories,
        );
        match self.format() {
            1 => codec::encode_as(codec::VERSION, self),
            2 => codec::encode_as(self.finalized_format, &format_2),
            3 => codec::encode_as(self.finalized_format, &format_3),
            4 => codec::encode_as(self.finalized_format, &format_4),
            5 => codec::encode_as(self.finalized_format, &format_5),
            6 => codec::encode_as(self.finalized_format, &format_6),
            _ => codec::encode_as(self.finalized_format, &format_7),
        }
    }

    /// Decodes a catalog.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let version = bytes.first().copied().unwrap_or(1);
        let catalog = match u64::from(version) {
            0 | 1 => open(1, bytes)?,
            2 => open::<Format2>(version, bytes)?.into_catalog(),
            3 => open::<Format3>(version, bytes)?.into_catalog(),
            4 => open::<Format4>(version, bytes)?.into_catalog(),
            5 => open::<Format5>(version, bytes)?.into_catalog(),
            6 => open::<Format6>(version, bytes)?.into_catalog(),
            CATALOG_FORMAT => open::<Format7>(version, bytes)?.into_catalog(),
            found => return Err(CodecError::Newer { what: WHAT, found, known: CATALOG_FORMAT }),
        };
        Ok(Self { finalized_format: version.max(VERSION_WITH_PLACEMENT), ..catalog })
    }
}
