//! Tests of the page that every node serves at `/ui`, in a headless Chromium, against real clusters.
//!
//! A test does what a user does and looks at what a user sees. `cargo test --test ui -- --ignored`
//! runs them; with `TETRARCH_SCREENSHOTS=DIR` it also writes pictures.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "a test fails by panicking and prints its progress; it is no part of a node"
)]

#[allow(dead_code, reason = "each test target uses its part of the support")]
#[path = "../support/mod.rs"]
mod support;

mod browser;
mod failures;
mod keyboard;
mod keys;
mod lists;
mod lost;
mod markup;
mod outages;
mod proxies;
mod rights;
mod screens;
