//! Generates the reference of commands from the declarations that also produce `--help`.

use clap::{Arg, Command};
use tetrarch::cli::CONNECTION_HEADING;
use tetrarch::config::SETTINGS;

use super::tables::{check_blocks, link, prose, table, without_default};

const HEAD: [&str; 3] = ["argument", "default", "meaning"];

#[test]
fn the_page_of_commands_has_what_the_help_says() {
    let mut root = tetrarch::cli::command().disable_help_subcommand(true);
    root.build();
    let client = root.find_subcommand("limits").unwrap();
    let connection =
        client.get_arguments().filter(|arg| arg.get_help_heading() == Some(CONNECTION_HEADING));
    let connection: Vec<_> = connection.map(row).collect();
    let mut blocks =
        vec![overview(&root), format!("## {CONNECTION_HEADING}"), table(HEAD, connection.clone())];
    blocks.extend(root.get_subcommands().flat_map(|command| section(command, "##", &connection)));
    check_blocks("docs/reference/commands.md", &blocks);
}

fn heading(command: &Command) -> String {
    format!("`{}`", command.get_bin_name().unwrap())
}

fn overview(command: &Command) -> String {
    let row = |below: &Command| [link(&heading(below)), below.get_about().unwrap().to_string()];
    table(["command", "purpose"], command.get_subcommands().map(row))
}

fn section(command: &Command, level: &str, connection: &[[String; 3]]) -> Vec<String> {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let mut about = format!("{}.", about.trim_end_matches('.'));
    let aliases: Vec<_> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        about += &format!(" Also named `{}`.", aliases.join("`, `"));
    }
    let mut blocks = vec![format!("{level} {}", heading(command)), prose(&about)];
    if command.has_subcommands() {
        let level = format!("{level}#");
        blocks.push(overview(command));
        blocks.extend(command.get_subcommands().flat_map(|it| section(it, &level, connection)));
        return blocks;
    }
    let is_serve = command.get_name() == "serve";
    let is_elsewhere = |name: &str| name == "help" || (is_serve && SETTINGS.contains(&name));
    let args = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let mut args: Vec<_> = args.filter(|arg| !arg.get_long().is_some_and(is_elsewhere)).collect();
    args.sort_by_key(|arg| !arg.is_positional());
    let mut rows: Vec<_> = args.into_iter().map(row).collect();
    let further = if is_serve {
        "Every [setting](settings.md) is also a flag."
    } else if connection.iter().all(|row| rows.contains(row)) {
        rows.retain(|row| !connection.contains(row));
        "Also takes the [connection options](#connection-options)."
    } else {
        ""
    };
    let examples = command.get_after_help().unwrap().to_string();
    let examples: Vec<_> = examples.lines().skip(1).map(str::trim).collect();
    blocks.extend([
        format!("```text\n{}\n```", command.clone().render_usage()),
        table(HEAD, rows),
        further.to_owned(),
        format!("```sh\n{}\n```", examples.join("\n")),
    ]);
    blocks
}

fn row(arg: &Arg) -> [String; 3] {
    let mut names = vec![arg.to_string()];
    names.extend(arg.get_short().map(|short| format!("-{short}")));
    names.extend(arg.get_visible_aliases().into_iter().flatten().map(|name| format!("--{name}")));
    let help =
        arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help"));
    let (mut meaning, mut default) = without_default(&help.to_string());
    if arg.get_action().takes_values() {
        let defaults: Vec<_> = arg.get_default_values().iter().flat_map(|it| it.to_str()).collect();
        if !defaults.concat().is_empty() {
            default = format!("`{}`", defaults.join(","));
        }
        let values = arg.get_possible_values();
        let values: Vec<_> =
            values.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name()).collect();
        if !values.is_empty() {
            meaning += &format!(" (`{}`)", values.join("`, `"));
        }
    }
    meaning.extend(arg.get_env().map(|name| format!(" [env: {}]", name.display())));
    [format!("`{}`", names.join("`, `")), default, meaning]
}
