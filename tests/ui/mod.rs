//! Tests of the page that every node serves at `/ui`, in a headless Chromium, against real clusters.
//!
//! A test does what a user does and looks at what a user sees. `cargo test --test cluster ui:: -- --ignored`
//! runs them; with `TETRARCH_SCREENSHOTS=DIR` it also writes pictures.

mod browser;
mod event_source;
mod eventual;
mod failures;
mod history;
mod homes;
mod keyboard;
mod keys;
mod lists;
mod lost;
mod markup;
mod outages;
mod proxies;
mod rights;
mod screens;
