//! Finds the examples of a Markdown page: the commands in its `console` blocks, and what they print.

/// A command and what it prints.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Example {
    /// The line of the page, from 1.
    pub(super) line: usize,
    /// What follows the `$`. A line that ends with a backslash continues on the next one.
    pub(super) command: String,
    /// Standard output and standard error together.
    pub(super) output: String,
}

impl Example {
    /// Returns whether the page shows an error, so that the exit code must not be 0.
    pub(super) fn must_fail(&self) -> bool {
        self.output.lines().any(|line| line.starts_with("error:"))
    }
}

/// Returns the examples in their order, also those of blocks that are indented in a list.
pub(super) fn examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut is_inside = false;
    for (line, text) in (1..).zip(page.lines().map(str::trim_start)) {
        if text.starts_with("```") {
            is_inside = text == "```console";
        } else if let Some(command) = text.strip_prefix("$ ").filter(|_| is_inside) {
            examples.push(Example { line, command: command.to_owned(), output: String::new() });
        } else if is_inside {
            let last = examples.last_mut().expect("a console block begins with a command");
            let part =
                if last.command.ends_with('\\') { &mut last.command } else { &mut last.output };
            if !part.is_empty() {
                part.push('\n');
            }
            part.push_str(text);
        }
    }
    examples
}

#[test]
fn only_console_blocks_have_examples() {
    let page = "```sh\n$ no\n```\n1. Step\n   ```console\n   $ a \\\n     b\n   error: c\n   d\n   $ e\n   ```\n$ no";
    let example = |line, command: &str, output: &str| Example {
        line,
        command: command.to_owned(),
        output: output.to_owned(),
    };
    let found = examples(page);
    assert_eq!(found, [example(6, "a \\\nb", "error: c\nd"), example(10, "e", "")]);
    assert!(found[0].must_fail() && !found[1].must_fail());
}
