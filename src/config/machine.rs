//! What settings take from the machine and from the user who starts the node.

use std::ffi::OsString;
use std::path::PathBuf;

/// The names and directories of this machine that settings rely on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// The directory for the data of the user's programs, or why there is none.
    pub data_home: Result<PathBuf, String>,
    /// The host name, if it is known.
    pub host_name: Option<String>,
}

impl Machine {
    /// Reads them from the environment and the operating system.
    pub fn read() -> Self {
        Self {
            data_home: data_home(|name| std::env::var_os(name)),
            host_name: tetrarch_runtime::machine::host_name(),
        }
    }

    /// Returns the id of the node on this host: one more than the number at the end of the host name.
    /// Hosts are counted from 0, as in `tetrarch-0`, and nodes from 1.
    pub(super) fn node(&self) -> Option<u64> {
        let host = self.host_name.as_ref()?.split('.').next()?;
        let (_, number) = host.rsplit_once('-')?;
        number.parse::<u32>().ok().map(|number| u64::from(number) + 1)
    }
}

/// Returns the user's directory for data, by the rules of the XDG base directories.
fn data_home(variable: impl Fn(&str) -> Option<OsString>) -> Result<PathBuf, String> {
    let path = |name| variable(name).map(PathBuf::from).filter(|path| !path.as_os_str().is_empty());
    // A relative path is invalid there, and is ignored.
    if let Some(data) = path("XDG_DATA_HOME").filter(|path| path.is_absolute()) {
        return Ok(data);
    }
    match path("HOME") {
        None => Err("the variable HOME is not set".to_owned()),
        Some(home) if home.is_absolute() && home.is_dir() => Ok(home.join(".local/share")),
        Some(home) => Err(format!("the home directory {} does not exist", home.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_home_follows_xdg_and_home() {
        let with = |pairs: &'static [(&str, &str)]| {
            data_home(|name| {
                pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
            })
        };
        assert_eq!(with(&[("HOME", "/")]), Ok("/.local/share".into()));
        assert_eq!(with(&[("HOME", "/"), ("XDG_DATA_HOME", "/x")]), Ok("/x".into()));
        assert_eq!(with(&[("HOME", "/"), ("XDG_DATA_HOME", "x")]), Ok("/.local/share".into()));
        assert!(with(&[]).unwrap_err().contains("HOME is not set"));
        assert!(with(&[("HOME", "")]).unwrap_err().contains("HOME is not set"));
        assert!(with(&[("HOME", "/nonexistent")]).unwrap_err().contains("/nonexistent does not"));
    }

    #[test]
    fn host_name_gives_the_node_id() {
        let node = |name: &str| {
            Machine { data_home: Err(String::new()), host_name: Some(name.to_owned()) }.node()
        };
        assert_eq!(node("tetrarch-0"), Some(1));
        assert_eq!(node("my-store-12.tetrarch-nodes.default.svc"), Some(13));
        assert_eq!(node("tetrarch-4294967295"), Some(1 << 32), "the range is checked later");
        for wrong in ["tetrarch", "tetrarch-", "tetrarch-x", "tetrarch0", "a.b-1"] {
            assert_eq!(node(wrong), None, "{wrong}");
        }
    }
}
