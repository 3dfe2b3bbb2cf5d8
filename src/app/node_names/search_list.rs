//! The domains that the system's resolver may append to a name, as resolv.conf(5) describes them.
//!
//! Promises: the list has at least the resolver's domains. It may have more, where one source overrides another.

use std::io::ErrorKind;

use tetrarch_runtime::machine::host_name;
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};

const RESOLVER_SETTINGS: &str = "/etc/resolv.conf";

/// Returns the domains without their final dots; `None` if the resolver's settings cannot be read.
pub(super) fn read() -> Option<Vec<String>> {
    let settings = match whole_file::read(RESOLVER_SETTINGS, SMALL_FILE_BYTES_MAX) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(_) => return None,
    };
    let variable = std::env::var("LOCALDOMAIN").unwrap_or_default();
    Some(domains(&settings, &variable, &host_name().unwrap_or_default()))
}

fn domains(settings: &str, variable: &str, host_name: &str) -> Vec<String> {
    let mut domains: Vec<&str> = variable.split_whitespace().collect();
    for line in settings.lines() {
        let mut words = line.split_whitespace();
        if matches!(words.next(), Some("search" | "domain")) {
            domains.extend(words);
        }
    }
    if domains.is_empty() {
        domains.extend(host_name.split_once('.').map(|(_, domain)| domain));
    }
    let trimmed = domains.into_iter().map(|domain| domain.trim_matches('.'));
    trimmed.filter(|domain| !domain.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domains_come_from_the_settings_the_variable_or_else_the_host_name() {
        let settings =
            "# search no\nnameserver 10.0.0.1\nsearch a.test\tb.test. .\ndomain c.test\n";
        assert_eq!(
            domains(settings, "d.test", "kv.e.test"),
            ["d.test", "a.test", "b.test", "c.test"]
        );
        assert_eq!(domains("nameserver 10.0.0.1\n", "", "kv.e.test"), ["e.test"]);
        assert!(domains("", "", "kv").is_empty());
    }
}
