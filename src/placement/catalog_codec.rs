//! The bytes of the catalog in each format. The version byte is the format.
//!
//! Promises: equal catalogs have equal bytes, since all maps are ordered, and decoding returns what was
//! encoded. Relies on postcard, which writes a struct as its fields alone: each format is the one before it
//! with further fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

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

#[derive(Serialize, Deserialize)]
struct Format2 {
    /// The fields that serde does not skip.
    format_1: Catalog,
    placement: PlacementState,
    access: AccessState,
}

#[derive(Serialize, Deserialize)]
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

#[derive(Serialize, Deserialize)]
struct Format4 {
    format_3: Format3,
    own_members_from: Option<NamespaceId>,
    history_times: HistoryTimes,
}

#[derive(Serialize, Deserialize)]
struct Format5 {
    format_4: Format4,
    drained: BTreeSet<NodeId>,
    erased: ErasedIndexes,
    finished_runs: FinishedRuns,
}

#[derive(Serialize, Deserialize)]
struct Format6 {
    format_5: Format5,
    generations: Generations,
    ceilings: BTreeMap<String, u64>,
    homes: BTreeMap<Slot, Home>,
}

#[derive(Serialize, Deserialize)]
struct Format7 {
    format_6: Format6,
    highest_number: HighestNumber,
    settings_before_switch: BTreeMap<String, ModeSettings>,
    former_directories: BTreeSet<(NodeId, Incarnation)>,
}

impl Format2 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            placement: catalog.placement.take().unwrap_or_default(),
            access: std::mem::take(&mut catalog.access),
            format_1: catalog,
        }
    }

    fn into_catalog(self) -> Catalog {
        Catalog { placement: Some(self.placement), access: self.access, ..self.format_1 }
    }
}

impl Format3 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            users_created: std::mem::take(&mut catalog.access.created),
            floors: std::mem::take(&mut catalog.floors),
            restores: std::mem::take(&mut catalog.restores),
            departures: std::mem::take(&mut catalog.departures),
            resharding: std::mem::take(&mut catalog.resharding),
            etcd_listeners: std::mem::take(&mut catalog.etcd_listeners),
            name: std::mem::take(&mut catalog.name),
            format_2: Format2::of(catalog),
        }
    }

    fn into_catalog(self) -> Catalog {
        let Self { floors, restores, departures, resharding, etcd_listeners, name, .. } = self;
        let mut catalog = self.format_2.into_catalog();
        catalog.access.created = self.users_created;
        Catalog { floors, restores, departures, resharding, etcd_listeners, name, ..catalog }
    }
}

impl Format4 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            own_members_from: catalog.own_members_from,
            history_times: std::mem::take(&mut catalog.history_times),
            format_3: Format3::of(catalog),
        }
    }

    fn into_catalog(self) -> Catalog {
        Catalog {
            own_members_from: self.own_members_from,
            history_times: self.history_times,
            ..self.format_3.into_catalog()
        }
    }
}

impl Format5 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            erased: std::mem::take(&mut catalog.history_times.erased),
            drained: std::mem::take(&mut catalog.drained),
            finished_runs: std::mem::take(&mut catalog.restores.finished),
            format_4: Format4::of(catalog),
        }
    }

    fn into_catalog(mut self) -> Catalog {
        self.format_4.history_times.erased = self.erased;
        self.format_4.format_3.restores.finished = self.finished_runs;
        Catalog { drained: self.drained, ..self.format_4.into_catalog() }
    }
}

impl Format6 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            generations: std::mem::take(&mut catalog.generations),
            ceilings: std::mem::take(&mut catalog.ceilings),
            homes: std::mem::take(&mut catalog.homes),
            format_5: Format5::of(catalog),
        }
    }

    fn into_catalog(self) -> Catalog {
        let Self { format_5, generations, ceilings, homes } = self;
        Catalog { generations, ceilings, homes, ..format_5.into_catalog() }
    }
}

impl Format7 {
    fn of(mut catalog: Catalog) -> Self {
        Self {
            highest_number: catalog.highest_number,
            settings_before_switch: std::mem::take(&mut catalog.settings_before_switch),
            former_directories: std::mem::take(&mut catalog.former_directories),
            format_6: Format6::of(catalog),
        }
    }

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
        match self.format() {
            1 => codec::encode(self, &[]),
            2 => codec::encode_as(self.finalized_format, &Format2::of(self.clone())),
            3 => codec::encode_as(self.finalized_format, &Format3::of(self.clone())),
            4 => codec::encode_as(self.finalized_format, &Format4::of(self.clone())),
            5 => codec::encode_as(self.finalized_format, &Format5::of(self.clone())),
            6 => codec::encode_as(self.finalized_format, &Format6::of(self.clone())),
            _ => codec::encode_as(self.finalized_format, &Format7::of(self.clone())),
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
