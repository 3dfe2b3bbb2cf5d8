//! What the packages contain beside the program, and their build from sources without a history.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::support::command::{require_tool, tool};

const SOURCES: &str = env!("CARGO_MANIFEST_DIR");

/// Parts of the paths that editors and runs of the example programs leave behind.
const BY_PRODUCTS: [&str; 4] = ["/.", "/target/", "/node_modules/", "/__pycache__/"];

/// A static program that answers what the build asks. The program under test is dynamic, and gets no image.
const STATIC_PROGRAM: &str = r#"
#include <stdio.h>
int main(int count, char **arguments) {
    puts(count == 2 ? "tetrarch 0.0.0" : "data_dir = \"/var/lib/tetrarch\"");
}
"#;

/// Checks that a package has the manual with everything that it links to, and the files for other programs.
pub(crate) fn assert_complete(manual: &Path, shared: &Path) {
    let sources = Path::new(SOURCES);
    for name in ["prometheus-rules.yaml", "grafana-dashboard.json", "kubernetes.yaml"] {
        assert!(shared.join(name).is_file(), "the package lacks {name}");
    }
    let files = tool("env", &["-C", SOURCES, "find", "README.md", "docs", "-type", "f"]).unwrap();
    let is_source = |file: &&str| !BY_PRODUCTS.iter().any(|part| file.contains(part));
    for file in files.lines().filter(is_source) {
        assert!(manual.join(file).is_file(), "the package lacks {file}");
        let Some(page) = file.ends_with(".md").then(|| manual.join(file)) else { continue };
        for rest in fs::read_to_string(page).unwrap().split("](").skip(1) {
            let target = Path::new(file).with_file_name(rest.split([')', '#']).next().unwrap());
            let is_lost = sources.join(&target).exists() && !manual.join(&target).exists();
            assert!(!is_lost, "{file} links to {}, which the package lacks", target.display());
        }
    }
}

#[test]
fn sources_outside_git_give_complete_and_equal_packages() {
    let Some(()) = require_tool("dpkg-deb", "dpkg") else { return };
    let Some(()) = require_tool("cc", "gcc") else { return };
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    fs::write(dir.path().join("program.c"), STATIC_PROGRAM).unwrap();
    let run = |script: &str| {
        let at = dir.path().to_str().unwrap();
        tool("env", &["-C", at, "-u", "SOURCE_DATE_EPOCH", "bash", "-ec", script, SOURCES]).unwrap()
    };
    run(r#"cc -static -o program program.c
        mkdir 'the sources'
        cp -a "$0"/{Cargo.toml,LICENSE,*.md,docs,jepsen,src,tests} 'the sources'
        touch -d 2001-02-03 'the sources/Cargo.toml'
        for out in first second; do
            'the sources/src/packaging/build.sh' --quick --binary program --out $out
        done
        diff -r first second
        dpkg-deb -x first/*.deb deb"#);
    let share = dir.path().join("deb/usr/share");
    assert_complete(&share.join("doc/tetrarch"), &share.join("tetrarch"));
    let image = run("tar -tvf first/image/root.tar tmp");
    assert!(image.starts_with("drwxrwxrwt") && image.contains("2001-02-03"), "{image}");
}
