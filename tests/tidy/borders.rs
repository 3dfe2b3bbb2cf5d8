//! Checks the borders between packages: the diagram of the architecture, and the size of `Service`.

use std::collections::BTreeMap;

use super::*;

/// The files and the methods that `Service` may have. A new job gets a type of its own.
const SERVICE_FILES_MAX: usize = 36;
const SERVICE_METHODS_MAX: usize = 150;

#[test]
fn packages_depend_only_on_lower_rows_of_the_diagram() {
    let page = fs::read_to_string(root().join("docs/internals/architecture.md")).unwrap();
    let diagram = page.split("```text").nth(1).unwrap().split("```").next().unwrap();
    let rows = diagram.lines().enumerate().filter(|(_, line)| line.starts_with('│'));
    let row_of: BTreeMap<&str, usize> = rows
        .flat_map(|(row, line)| line.split(|c| !is_name(c)).map(move |name| (name, row)))
        .filter(|(name, _)| !name.is_empty())
        .collect();
    let mut packages = BTreeSet::new();
    for (path, manifest) in files() {
        let Some(package) = path.strip_prefix("src/").and_then(|it| it.strip_suffix("/Cargo.toml"))
        else {
            continue;
        };
        let row = row_of.get(package).unwrap_or_else(|| panic!("the diagram lacks {package}"));
        let lines = manifest.lines().take_while(|line| *line != "[dev-dependencies]");
        for line in lines.filter_map(|line| line.strip_prefix("tetrarch-")) {
            let used = line.split([' ', '.']).next().unwrap().replace('-', "_");
            assert!(row_of[used.as_str()] > *row, "{package} uses {used}, which is not below it");
        }
        packages.insert(package.to_owned());
    }
    assert!(packages.iter().eq(row_of.keys()), "the diagram has a package that does not exist");
}

#[test]
fn service_does_not_grow() {
    let methods_of = |text: &str| -> usize {
        let blocks = text.split("\nimpl Service {").skip(1);
        let lines = blocks.flat_map(|block| block.lines().take_while(|line| *line != "}"));
        let items = lines.filter_map(|line| line.strip_prefix("    "));
        items.filter(|item| item.starts_with(char::is_lowercase) && item.contains("fn ")).count()
    };
    let files = files();
    let sources = files.iter().filter(|(path, _)| path.starts_with("src/service/"));
    let counts: Vec<usize> = sources.map(|(_, text)| methods_of(text)).filter(|n| *n > 0).collect();
    let methods: usize = counts.iter().sum();
    assert!(
        (1..=SERVICE_FILES_MAX).contains(&counts.len()),
        "`impl Service` in {} files",
        counts.len()
    );
    assert!(methods <= SERVICE_METHODS_MAX, "`Service` has {methods} methods");
}
