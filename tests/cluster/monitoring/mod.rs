//! What a cluster reports about itself: health, probes, metrics and alerts.

mod alerts;
mod health;
mod overview;
mod probes;
mod timeline;
mod top;
