//! The processes of a browser: Chromium with an empty profile, and its driver.
//!
//! Promises: both have ended when the value is dropped, and Chromium's own children end with it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tetrarch_testkit::prerequisite;
use tetrarch_testkit::process::Process;

use crate::support::wait::wait_until;

/// Where to look for a program.
struct Program {
    /// The variable that can name it.
    variable: &'static str,
    /// Its names on `PATH`.
    names: &'static [&'static str],
}

const CHROMIUM: Program = Program {
    variable: "TETRARCH_CHROMIUM",
    names: &["chromium", "chromium-browser", "google-chrome", "chrome"],
};
const DRIVER: Program = Program { variable: "TETRARCH_CHROMEDRIVER", names: &["chromedriver"] };

/// A closed network must not disturb the browser, and it asks nobody anything.
const FLAGS: &[&str] = &[
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-port=0",
];

#[derive(Debug)]
pub(super) struct Processes {
    /// The address of the browser's debugger.
    pub(super) browser: String,
    /// The URL of the driver.
    pub(super) driver: String,
    _running: Vec<Running>,
    _dir: TempDir,
}

#[derive(Debug)]
struct Running {
    process: Process,
    log: PathBuf,
}

impl Processes {
    /// Starts both; returns `None` if this machine lacks one.
    pub(super) async fn start() -> Option<Self> {
        let missing = "install Debian's packages chromium and chromium-driver, or set \
                       TETRARCH_CHROMIUM and TETRARCH_CHROMEDRIVER";
        let found = find(&CHROMIUM).zip(find(&DRIVER)).ok_or(missing);
        let (chromium, driver) = prerequisite("chromium and chromedriver", found)?;
        let dir = TempDir::with_prefix("tetrarch-browser-").unwrap();
        let profile = dir.path().join("profile");
        let mut command = Command::new(chromium);
        command.args(FLAGS).arg(format!("--user-data-dir={}", profile.display()));
        if rustix::process::geteuid().is_root() {
            // Chromium refuses to start as root otherwise.
            command.arg("--no-sandbox");
        }
        let mut browser = Running::start(command.arg("about:blank"), dir.path(), "chromium");
        let mut driver = Running::start(Command::new(driver).arg("--port=0"), dir.path(), "driver");
        let active = profile.join("DevToolsActivePort");
        let browser_port = wait_until("the browser listens", async || {
            browser.check();
            let text = fs::read_to_string(&active).map_err(|error| error.to_string())?;
            text.lines().next().and_then(port).ok_or(text)
        })
        .await;
        let driver_port = wait_until("its driver listens", async || {
            driver.check();
            let log = driver.log();
            let said = log.lines().find_map(|line| line.split_once("successfully on port "));
            said.and_then(|(_, port)| self::port(port.trim_end_matches('.'))).ok_or(log)
        })
        .await;
        Some(Self {
            browser: format!("127.0.0.1:{browser_port}"),
            driver: format!("http://127.0.0.1:{driver_port}/"),
            _running: vec![driver, browser],
            _dir: dir,
        })
    }
}

fn port(text: &str) -> Option<u16> {
    text.parse().ok()
}

/// Returns the program that the setting names, or the first on `PATH`.
fn find(program: &Program) -> Option<PathBuf> {
    let Program { variable: setting, names } = program;
    if let Some(named) = std::env::var_os(setting).filter(|named| !named.is_empty()) {
        return Some(named.into());
    }
    let dirs: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH")?).collect();
    let places = names.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name)));
    places.into_iter().find(|file| file.is_file())
}

impl Running {
    fn start(command: &mut Command, dir: &Path, name: &str) -> Self {
        let log = dir.join(format!("{name}.log"));
        let output = File::create(&log).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap_or_else(|error| panic!("{name} cannot be started: {error}"));
        Self { process: child.into(), log }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Fails if the process has ended.
    fn check(&mut self) {
        if let Some(status) = self.process.ended() {
            panic!("the browser or its driver ended with {status}:\n{}", self.log());
        }
    }
}
