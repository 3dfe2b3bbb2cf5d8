//! Runs the model of eventual replication over many histories: the design and each broken variant.
//!
//! ```text
//! cargo run --release --example model -- 100000          and a fifth as many of each broken variant
//! cargo run --release --example model -- 300000 only     only the design
//! ```
//!
//! Exits with 1 if the design failed, or if a broken variant never did. The design starts with
//! `TETRARCH_SEED`, a broken variant with a seed that is known to expose it.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    unreachable_pub,
    dead_code,
    reason = "a command-line tool that is not part of a node"
)]

#[path = "first_sync.rs"]
mod first_sync;
#[path = "history.rs"]
mod history;
#[path = "replica.rs"]
mod replica;
#[path = "rules.rs"]
mod rules;
#[path = "stability.rs"]
mod stability;
#[path = "sweep.rs"]
mod sweep;
#[path = "verdict.rs"]
mod verdict;
#[path = "writes.rs"]
mod writes;

use std::process::ExitCode;

use comfy_table::Table;
use indicatif::{ProgressBar, ProgressStyle};
use rules::{BROKEN_RULES, BrokenRule};

/// The broken variants run one in so many of the design's histories.
const PART: u64 = 5;

/// Returns the number of histories, and whether only the design is tested.
fn parse_args() -> Result<(u64, bool), String> {
    let mut args = std::env::args().skip(1);
    let runs = args.next().map_or(Ok(20_000), |text| {
        text.parse().map_err(|error| format!("{text:?} is no number of histories: {error}"))
    })?;
    match (args.next().as_deref(), args.next()) {
        (None, _) => Ok((runs, false)),
        (Some("only"), None) => Ok((runs, true)),
        _ => Err("give a number of histories, and perhaps `only`".to_owned()),
    }
}

fn main() -> ExitCode {
    let (runs, only) = match parse_args() {
        Ok(asked) => asked,
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::from(2);
        }
    };
    let mut table = Table::new();
    table.set_header(["variant", "histories", "diverged", "wrong rows", "wrong fates", "first"]);
    let mut as_expected = true;
    for broken in [BrokenRule::Nothing].into_iter().chain(BROKEN_RULES) {
        if only && broken != BrokenRule::Nothing {
            continue;
        }
        let part = if broken == BrokenRule::Nothing { runs } else { (runs / PART).max(1) };
        let is_design = broken == BrokenRule::Nothing;
        let from = if is_design { tetrarch_testkit::seed() } else { broken.first_seed() };
        let style = ProgressStyle::with_template("{msg:20} {wide_bar} {pos}/{len} {eta}").unwrap();
        let bar = ProgressBar::new(part).with_style(style).with_message(format!("{broken:?}"));
        let total = sweep::sweep(broken, from..from + part, u64::MAX, || bar.inc(1));
        bar.finish_and_clear();
        as_expected &= (total.wrong == 0) == (broken == BrokenRule::Nothing);
        let number = |number: u64| number.to_string();
        table.add_row([
            format!("{broken:?}"),
            number(total.runs),
            number(total.diverged),
            number(total.wrong_rows),
            number(total.wrong_fates),
            total.first.as_ref().map_or_else(String::new, |(seed, _)| format!("seed {seed}")),
        ]);
        if broken == BrokenRule::Nothing {
            println!("{:?}", total.counts);
            if let Some((seed, why)) = total.first {
                println!("seed {seed}: {why}");
            }
        }
    }
    println!("{table}");
    if as_expected { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
