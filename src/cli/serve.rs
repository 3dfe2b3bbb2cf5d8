//! `tetrarch serve`: reads the settings, configures logging, runs the node.
//!
//! Promises: nothing starts before all settings are checked.
//!
//! Relies on: clap for flags and environment, [`tetrarch_config`] for the checks, the function that
//! `main` passes in for the node itself.

use std::io::Read;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use clap::Args;
use tracing_subscriber::EnvFilter;

use super::{CommandError, ServeNode, print, secret};
use crate::connection::print_warning;
use tetrarch_config::units::{MS, duration_in};
use tetrarch_config::{
    Certificates, Config, FaultInjectionSettings, Findings, LogFormat, Machine, SettingArgs,
    SettingsFile, TlsSettings, resolve, sample,
};
use tetrarch_local_cluster::limits;
use tetrarch_model::NodeId;
use tetrarch_recovery::{DirectoryOwner, Origin};
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};
use tetrarch_runtime::{Tasks, causes, planted};

/// The settings, and the flags that are no settings.
#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// A TOML file with settings, named like the flags with `_` for `-`; flags and environment take
    /// precedence.
    #[arg(long, env = "TETRARCH_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingArgs,
    /// Prints a sample settings file that explains all settings, and exits.
    #[arg(long)]
    print_config: bool,
    /// Checks the settings, the files that they name and the backup location, and exits: with code 2 if the node
    /// could not start. Changes nothing; run it as the node's user.
    #[arg(long, conflicts_with = "print_config")]
    check: bool,
    /// With --check: exits with code 2 after a warning too.
    #[arg(long, requires = "check")]
    strict: bool,
    /// The exit code of a node that its cluster refuses for good: it was removed or replaced, or its
    /// data directory was emptied or is an old copy. Give one after which the service manager does not
    /// restart the node.
    #[arg(long, value_name = "CODE", default_value_t = CommandError::FAILED)]
    rejected_exit_code: u8,
    /// Stops when standard input ends: for a child that must not outlive `dev`.
    #[arg(long, hide = true)]
    stop_with_stdin: bool,
    /// Enables fault injection for measurements: any client that reaches the node can delay and cut
    /// its connections to other nodes and set its clock wrong.
    #[arg(long, hide = true)]
    lab_seed: Option<u64>,
    /// The initial delay of every message to another node.
    #[arg(long, hide = true, requires = "lab_seed", default_value = "0")]
    #[arg(value_parser = duration_in(MS, 0..=u64::MAX))]
    lab_delay_ms: Duration,
    /// The nodes whose links have another initial delay than that, in milliseconds.
    #[arg(long, hide = true, requires = "lab_seed", value_name = "NODE=MS,..")]
    #[arg(value_delimiter = ',', value_parser = link_delay)]
    lab_delay_to: Vec<(NodeId, Duration)>,
    /// How long the certificates that the node issues are valid, for tests of their renewal.
    #[arg(long, hide = true, value_parser = duration_in(MS, 1_000..=86_400_000))]
    lab_certificate_ms: Option<Duration>,
}

/// Parses `4=12.5`: a node, and the delay of the link to it.
fn link_delay(text: &str) -> Result<(NodeId, Duration), String> {
    let wrong = || "give a node and milliseconds, such as 4=12.5".to_owned();
    let (node, ms) = text.split_once('=').ok_or_else(wrong)?;
    let node = node.parse().ok().map(NodeId).ok_or_else(wrong)?;
    let ms: f64 = ms.parse().ok().ok_or_else(wrong)?;
    let delay = Duration::try_from_secs_f64(ms / 1_000.0).ok().ok_or_else(wrong)?;
    Ok((node, delay))
}

/// Reads and checks the settings; returns `None` if they are only printed. It needs no async runtime,
/// whose threads they determine.
pub(super) fn settings(args: &ServeArgs) -> Result<Option<Config>, CommandError> {
    if args.print_config {
        if args.config.is_some() {
            print::note("this is the sample, and not the file of --config; --check checks that");
        }
        return Ok(None);
    }
    let file = match &args.config {
        None => None,
        Some(path) => {
            let bytes = whole_file::read(path, SMALL_FILE_BYTES_MAX).map_err(|error| {
                CommandError { code: 2, ..CommandError::file("read", path, &error) }
            })?;
            let file = SettingsFile::decode(path, &bytes);
            Some(file.map_err(|error| CommandError::usage(error.to_string()))?)
        }
    };
    let mut config = resolve(&args.settings.0, file.as_ref(), Machine::read())
        .map_err(|error| CommandError::usage(error.to_string()))?;
    file.iter().flat_map(SettingsFile::warnings).for_each(|warning| print_warning(&warning));
    config.fault_injection = args.lab_seed.map(|seed| FaultInjectionSettings {
        delay: args.lab_delay_ms,
        delay_to: args.lab_delay_to.clone(),
        seed,
    });
    if let Some(lifetime) = args.lab_certificate_ms
        && let Some(TlsSettings { certificates: Certificates::Issued(issuer), .. }) =
            &mut config.security.tls
    {
        issuer.lifetime = lifetime;
    }
    Ok(Some(config))
}

/// Prints a settings file with all settings.
pub(super) fn print_config() {
    print::bytes(sample().as_bytes());
}

/// Runs the node until it is stopped, or only checks it.
pub(super) async fn run(
    args: &ServeArgs,
    config: Config,
    serve: ServeNode,
    check: CheckNode,
) -> Result<(), CommandError> {
    if args.check {
        return report(&config, check(config.clone()).await, args.strict);
    }
    let warning = planted::warning().map_err(CommandError::usage)?;
    start_log_lines(&config);
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    if config.fault_injection.is_some() {
        tracing::warn!("fault injection is enabled: do not store data that matters on this node");
    }
    if let Some(new) = config.security.secret.as_ref().filter(|secret| secret.is_new) {
        secret::create(&new.file)?;
        tracing::info!(
            file = %new.file.display(),
            "created the cluster secret: copy the file, and run `tetrarch secret credentials FILE` for the admin \
             token and the CA"
        );
    }
    if args.stop_with_stdin {
        stop_with_stdin();
    }
    serve(config).await.map_err(|error| {
        let text = causes(error.as_ref());
        if error.is::<WrongSettings>() {
            CommandError::usage(text)
        } else if error.is::<RejectedNode>() {
            CommandError { code: args.rejected_exit_code, text }
        } else {
            CommandError::failed(text)
        }
    })
}

/// Examines what the settings of a node name, without starting it.
pub type CheckNode = fn(Config) -> Pin<Box<dyn Future<Output = Findings>>>;

/// Prints the result of `--check`.
fn report(config: &Config, findings: Findings, is_strict: bool) -> Result<(), CommandError> {
    let Findings { mut errors, warnings } = findings;
    let (node, dir) = (config.node, &config.data_dir);
    match DirectoryOwner::read(dir) {
        Ok(Some(DirectoryOwner { node: owner, origin: Some(Origin::WithOthers) }))
            if owner != node =>
        {
            errors.push(format!(
                "{} has the data of node {owner}: is this the right machine? Only if node {node} replaces \
                 that node, stop it and empty the directory",
                dir.display()
            ));
        }
        Ok(_) => {}
        Err(error) => errors.push(causes(&error)),
    }
    warnings.iter().for_each(|warning| print_warning(warning));
    if !errors.is_empty() {
        return Err(CommandError::usage(format!(
            "node {node} would not start with these settings\n  {}",
            errors.join("\n  ")
        )));
    }
    if is_strict && !warnings.is_empty() {
        return Err(CommandError::usage(format!("node {node} would start, but not work fully")));
    }
    print::line(format!("the settings of node {node} are valid"));
    print::written()
}

/// The error of a node that its cluster refuses for good. The exit code is `--rejected-exit-code`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RejectedNode(pub String);

/// The error of a node whose settings do not fit its data directory. The exit code is that of other wrong
/// settings, after which a service manager does not start the node again.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WrongSettings(pub String);

fn start_log_lines(config: &Config) {
    let filter = EnvFilter::new(&config.log_level);
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| print::LogWriter);
    // A line that cannot be written is dropped. The report of that error would go to standard error too, and panic.
    let lines = lines.log_internal_errors(false);
    // A second subscriber can only be that of a test, which then receives the log lines.
    drop(match config.log_format {
        LogFormat::Text => lines.with_ansi(false).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    });
}

/// Sends SIGTERM to this process when standard input ends, and SIGKILL after a time limit, since
/// the parent process no longer exists to do it.
fn stop_with_stdin() {
    let watch = move || {
        let mut input = std::io::stdin().lock();
        let mut bytes = [0; 64];
        while matches!(input.read(&mut bytes), Ok(n) if n > 0) {}
        let pid = rustix::process::getpid();
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
        std::thread::park_timeout(Duration::from_secs(limits::DEV_STOP_SECONDS));
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).ok();
    };
    drop(Tasks::default().thread("stdin-watch", watch));
}
