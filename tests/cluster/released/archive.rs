//! Unpacks the fixtures of `tests/released/`, and runs the binary under test at the date of a fixture.
//!
//! A fixture is an archive `NAME.tar.zst` with its expectations in `NAME.json`. Histories and the deadlines of keys
//! expire by the wall clock. So nodes and commands get a preloaded library that sets their clock to the day after the
//! fixture was made, and every expectation holds at every date.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use tempfile::{NamedTempFile, TempDir};
use tetrarch_testkit::tools::{Source, compiled};

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with, tool};

const CLOCK_LIBRARY: Source =
    Source { name: "clock", text: include_str!("clock.c"), flags: &["-shared", "-fPIC", "-ldl"] };

/// The variable that names the libraries to preload.
const PRELOAD: &str =
    if cfg!(target_os = "macos") { "DYLD_INSERT_LIBRARIES" } else { "LD_PRELOAD" };

/// The age of a fixture by the clock of its test. Short histories have expired by then.
const AGE_S: i64 = 24 * 60 * 60;

/// The zone of the home in the archives and backups.
pub(super) const HOME_ZONE: &str = "eu";

/// Declares a test for each fixture of a folder, so that they run in parallel, and one that finds fixtures without a test.
macro_rules! test_each_fixture {
    ($folder:literal, $check:ident, { $($test:ident: $name:literal,)+ }) => {
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $test() {
                let fixture = $crate::released::archive::Unpacked::new($folder, $name).await;
                Box::pin($check(fixture)).await;
            }
        )+

        #[test]
        fn every_fixture_has_a_test() {
            let mut tested = vec![$($crate::released::archive::archive($folder, $name)),+];
            tested.sort();
            assert_eq!(tested, $crate::released::archive::archives($folder));
        }
    };
}
pub(super) use test_each_fixture;

/// Returns the path of a fixture's archive in a folder of the repository.
pub(crate) fn archive(folder: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(folder).join(format!("{name}.tar.zst"))
}

/// Returns the archives in a folder of the repository, sorted by name.
pub(crate) fn archives(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut archives: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|end| end == "zst")).collect();
    archives.sort();
    assert!(!archives.is_empty(), "the folder has no archive");
    archives
}

/// Unpacks a tar archive that is compressed with zstd. Its hard links stay links, and its files keep their dates.
pub(crate) fn unpack(archive: &Path, into: &Path) {
    let tar = NamedTempFile::new().unwrap();
    zstd::stream::copy_decode(fs::File::open(archive).unwrap(), tar.as_file()).unwrap();
    let from = tar.path().to_str().unwrap();
    tool("tar", &["--no-same-owner", "-xf", from, "-C", into.to_str().unwrap()]).unwrap();
}

fn seconds_since_1970(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_secs().try_into().unwrap()
}

/// Returns when the newest entry of a folder was written, in seconds since 1970.
fn newest_date(folder: &Path) -> i64 {
    let entries = fs::read_dir(folder).unwrap();
    let dates = entries.map(|entry| entry.unwrap().metadata().unwrap().modified().unwrap());
    seconds_since_1970(dates.max().unwrap())
}

/// An unpacked fixture.
#[derive(Debug)]
pub(super) struct Unpacked {
    /// The name of its files, which begins with the release.
    pub(super) name: &'static str,
    /// The environment of nodes and commands.
    pub(super) variables: Vec<(&'static str, String)>,
    expectations: PathBuf,
    dir: TempDir,
}

impl Unpacked {
    pub(super) async fn new(folder: &str, name: &'static str) -> Self {
        let archive = archive(folder, name);
        let dir = TempDir::with_prefix("tetrarch-released-").unwrap();
        let expectations = archive.with_file_name(format!("{name}.json"));
        let mut fixture = Self { name, variables: Vec::new(), expectations, dir };
        fs::create_dir(fixture.files()).unwrap();
        unpack(&archive, &fixture.files());

        let library = compiled(CLOCK_LIBRARY, fixture.dir.path()).await.unwrap();
        let shift_s = newest_date(&fixture.files()) + AGE_S - seconds_since_1970(SystemTime::now());
        fixture.variables.push((PRELOAD, library.display().to_string()));
        fixture.variables.push(("CLOCK_SHIFT_S", shift_s.to_string()));
        fixture
    }

    /// Returns the folder with the contents of the archive.
    pub(super) fn files(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    /// Returns the contents of the JSON file.
    pub(super) fn expectations<T: DeserializeOwned>(&self) -> T {
        serde_json::from_slice(&fs::read(&self.expectations).unwrap()).unwrap()
    }

    /// Returns the shape of a cluster on the data directories of the archive.
    pub(super) fn old_cluster(&self, nodes: u64) -> Shape {
        let data_dirs = (1..=nodes).map(|node| (node, self.files().join(format!("node-{node}"))));
        Shape {
            groups: None,
            founders: nodes,
            data_dirs: data_dirs.collect(),
            variables: self.variables.clone(),
            ..Shape::default()
        }
    }

    /// Returns the shape of a new cluster of one node.
    pub(super) fn new_cluster(&self) -> Shape {
        Shape { groups: Some(2), variables: self.variables.clone(), ..Shape::one_node() }
    }

    /// Runs `tetrarch`.
    pub(super) async fn tetrarch(&self, args: &[&str]) -> ProgramOutput {
        tetrarch_with(&self.variables, args).await
    }

    /// Runs a command of `tetrarch` that must succeed against node 1, and returns its standard output.
    pub(super) async fn run(&self, cluster: &Cluster, args: &[&str]) -> String {
        let url = cluster.url(1);
        let output = self.tetrarch(&[args, &["--endpoint", &url]].concat()).await;
        assert!(output.success, "{args:?}: {}{}", output.stdout, output.stderr);
        output.stdout
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_run_at_the_date_of_their_fixture() {
    let fixture = Unpacked::new("tests/released/backups", "0.2.0").await;
    let cluster = Cluster::start(&fixture.new_cluster()).await;
    fixture.run(&cluster, &["kv", "put", "dated", "value"]).await;
    let envelope = fixture.run(&cluster, &["kv", "get", "dated", "--json"]).await;
    assert!(
        envelope.contains("2026-12-26T"),
        "the preloaded library has not shifted the clock; test a dynamically linked binary: {envelope}"
    );
}
