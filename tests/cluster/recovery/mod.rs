//! Data directories that are lost, damaged, outdated or copied.

mod copies;
mod drill;
mod floors;
mod forgetful;
mod lost_majority;
pub(crate) mod salvage;
