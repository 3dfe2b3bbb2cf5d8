//! Reads the expressions of the rules and of the dashboard.

use serde_json::Value;

/// An alert.
#[derive(Debug, Default)]
pub(super) struct Rule {
    pub(super) name: String,
    pub(super) expression: String,
    /// Its summary and its description.
    pub(super) texts: Vec<String>,
    pub(super) runbook: String,
}

/// Returns the alerts of a file. It reads the part of YAML that the file uses: a value stands on the
/// line of its key, or after `>-` on deeper lines.
pub(super) fn rules(text: &str) -> Vec<Rule> {
    let mut rules: Vec<Rule> = Vec::new();
    let depth = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let Some((key, value)) = line.trim_start_matches([' ', '-']).split_once(": ") else {
            continue;
        };
        let mut value = value.trim_matches('"').to_owned();
        if value == ">-" {
            value.clear();
            while let Some(next) = lines.next_if(|next| depth(next) > depth(line)) {
                value = format!("{value} {}", next.trim());
            }
        }
        match (key, rules.last_mut()) {
            ("alert", _) => rules.push(Rule { name: value, ..Rule::default() }),
            ("expr", Some(rule)) => rule.expression = value,
            ("summary" | "description", Some(rule)) => rule.texts.push(value),
            ("runbook", Some(rule)) => rule.runbook = value,
            _ => {}
        }
    }
    rules
}

/// Returns the expressions of a dashboard with their legends, and those of its variables.
pub(super) fn expressions_of_dashboard(text: &str) -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(text).unwrap();
    let string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            found.push((string(&target["expr"]), string(&target["legendFormat"])));
        }
    }
    for variable in dashboard["templating"]["list"].as_array().unwrap() {
        let query = string(&variable["definition"]);
        if let Some(inner) = query.strip_prefix("label_values(") {
            let (metric, label) = inner.trim_end_matches(')').split_once(", ").unwrap();
            found.push((format!("max by ({label}) ({metric})"), String::new()));
        }
    }
    found
}
