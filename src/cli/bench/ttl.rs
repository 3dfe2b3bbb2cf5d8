//! `tetrarch bench ttl`: measures what keys with a TTL cost.

use std::path::PathBuf;

use clap::Args;

use super::super::{CommandError, print};
use super::flags::ReportFormat;
use super::work_directory::WorkDirectory;
use super::{note_debug_build, suite};
use tetrarch_bench::suites::ttl::{Settings, TtlReport, measure};
use tetrarch_runtime::Env;

#[derive(Debug, Args)]
pub(crate) struct TtlArgs {
    /// The number of keys per node. A tenth as many expire together.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
    keys: u64,
    /// The nodes run in a new subdirectory of this one: use the disk to be measured.
    #[arg(long, default_value = "./bench-ttl", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    format: ReportFormat,
}

pub(crate) async fn run(args: TtlArgs, env: &Env) -> Result<(), CommandError> {
    note_debug_build();
    let work = WorkDirectory::create(&args.data)?;
    let settings = Settings { keys: args.keys, root: work.path() };
    let report =
        suite::run(&work, async |progress| measure(&settings, env, progress).await).await?;
    suite::print_report(&report, &args.format, |report| show(report, settings.keys));
    work.remove();
    Ok(())
}

fn show(report: &TtlReport, keys: u64) {
    let TtlReport { plain, with_ttl, expiry, .. } = report;
    print::line(format!(
        "{:36}{:>10}{:>10}{:>8}",
        format!("{keys} keys"),
        "no TTL",
        "TTL",
        "ratio"
    ));
    for (name, plain, with_ttl) in [
        ("peak memory, MiB", plain.peak_mib, with_ttl.peak_mib),
        ("CPU per key in a batch, us", plain.fill_cpu_us, with_ttl.fill_cpu_us),
        ("CPU per PUT of a new key, us", plain.create_cpu_us, with_ttl.create_cpu_us),
        ("CPU per PUT of an existing key, us", plain.replace_cpu_us, with_ttl.replace_cpu_us),
    ] {
        print::line(format!("{name:36}{plain:10.1}{with_ttl:10.1}{:8.2}", with_ttl / plain));
    }
    print::line(format!(
        "{} keys were deleted {:.1} s after their deadline; {} PUTs meanwhile, with a p99 of {:.1} ms",
        expiry.keys, expiry.seconds, expiry.puts, expiry.put_p99_ms
    ));
}
