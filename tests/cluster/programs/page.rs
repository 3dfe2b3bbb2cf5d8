//! The code in docs/guides/recipes.md and clients.md is that of the files that the tests run.

use std::path::Path;

#[test]
fn the_page_shows_the_code_of_the_files() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guides");
    let read = |name| std::fs::read_to_string(docs.join(name)).unwrap();
    let page = ["recipes.md", "clients.md"].map(read).concat();
    let parts: Vec<&str> = page.split("```").collect();
    let mut shown = Vec::new();
    for pair in parts.as_chunks::<2>().0 {
        let (language, code) = pair[1].split_once('\n').unwrap();
        if ["sh", "console", "nginx", "yaml", "hcl"].contains(&language) {
            continue;
        }
        // The last link before a block names its file.
        let path = pair[0].rsplit("](").next().unwrap().split(')').next().unwrap();
        let file = std::fs::read_to_string(docs.join(path)).expect(path);
        assert!(file.contains(code), "{path} does not contain this code of the page:\n{code}");
        shown.push(path);
    }
    for program in ["registry", "election", "transfer"] {
        for path in
            [format!("../examples/rust/{program}.rs"), format!("../examples/python/{program}.py")]
        {
            assert!(shown.contains(&path.as_str()), "the page does not show {path}");
        }
    }
}
