//! Arguments for keys and namespaces, and the connection to use.
//!
//! Promises: a key can consist of any bytes, given as text, hex or base64.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use data_encoding::HEXLOWER_PERMISSIVE;

use super::{CommandError, ConnectionArgs};
use tetrarch_client::from_base64;

/// The connection and the namespace of a command.
#[derive(Debug, Args)]
pub(super) struct NamespaceArgs {
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
    /// The namespace.
    #[arg(long, default_value = "default")]
    pub(super) ns: String,
    /// Prints JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// The namespace of an `ns` command: a positional argument, or `--ns` as for other commands.
#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The namespace, of a-z, 0-9, `.`, `_` and `-`; same as `--ns NAME`.
    #[arg(required_unless_present = "ns")]
    name: Option<String>,
    /// The namespace.
    #[arg(long, value_name = "NAME", conflicts_with = "name", hide = true)]
    ns: Option<String>,
}

impl NameArgs {
    pub(super) fn get(&self) -> &str {
        // clap requires one of them.
        self.name.as_deref().or(self.ns.as_deref()).unwrap_or_default()
    }
}

/// A namespace and a file: `NAME FILE`, or `--ns NAME FILE`.
#[derive(Debug, Args)]
pub(super) struct NameAndFile {
    /// The namespace; same as `--ns NAME`.
    #[arg(value_name = "NAME")]
    first: PathBuf,
    /// The file; `-` is standard input or output.
    #[arg(value_name = "FILE", required_unless_present = "ns", conflicts_with = "ns")]
    second: Option<PathBuf>,
    /// The namespace.
    #[arg(long, value_name = "NAME", hide = true)]
    ns: Option<String>,
}

impl NameAndFile {
    pub(super) fn get(self) -> (String, PathBuf) {
        match (self.ns, self.second) {
            (None, Some(file)) => (self.first.to_string_lossy().into_owned(), file),
            (ns, _) => (ns.unwrap_or_default(), self.first),
        }
    }
}

impl NamespaceArgs {
    /// Replaces the namespace by a positional argument, if one was given.
    pub(super) fn or_named(self, name: Option<String>) -> Self {
        Self { ns: name.unwrap_or(self.ns), ..self }
    }
}

/// The encoding of a key on the command line.
#[derive(Debug, Args)]
struct EncodingArgs {
    /// KEY is in hex.
    #[arg(long)]
    key_hex: bool,
    /// KEY is in base64.
    #[arg(long, conflicts_with = "key_hex")]
    key64: bool,
}

/// A key or a key prefix: `KEY`, `--prefix PREFIX`, or `KEY --prefix` as for etcdctl.
#[derive(Debug, Args)]
pub(super) struct SelectionArgs {
    /// The key.
    #[arg(value_name = "KEY")]
    operand: Option<String>,
    /// Selects all keys with this prefix. Without a value, the command's argument is the prefix.
    #[arg(long)]
    prefix: Option<Option<String>>,
}

/// The keys that a command line selects.
#[derive(Debug)]
pub(super) enum Selection {
    Unspecified,
    Key(String),
    Prefix(String),
}

impl SelectionArgs {
    /// Takes the last word as the key or key prefix, if none was given.
    pub(super) fn take_missing_operand(&mut self, words: &mut Vec<String>) {
        if self.operand.is_none() && !matches!(self.prefix, Some(Some(_))) {
            self.operand = words.pop();
        }
    }

    pub(super) fn get(self) -> Result<Selection, CommandError> {
        match (self.operand, self.prefix) {
            (None, None) => Ok(Selection::Unspecified),
            (Some(key), None) => Ok(Selection::Key(key)),
            (Some(prefix), Some(None)) | (None, Some(Some(prefix))) => {
                Ok(Selection::Prefix(prefix))
            }
            // `--prefix $UNSET` in a script must not select all keys.
            (None, Some(None)) => {
                Err(CommandError::usage("--prefix needs a key prefix, such as --prefix users/"))
            }
            (Some(key), Some(Some(prefix))) => Err(CommandError::usage(format!(
                "give either \"{key}\" or --prefix \"{prefix}\", not both"
            ))),
        }
    }
}

/// The connection and namespace of a command, and its key or key prefix.
#[derive(Debug, Args)]
pub(super) struct KeyOrPrefixArgs {
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(flatten)]
    encoding: EncodingArgs,
}

impl KeyOrPrefixArgs {
    /// Returns the key, and whether it is a prefix.
    pub(super) fn get(self) -> Result<(KeyArgs, bool), CommandError> {
        let (key, is_prefix) = match self.selection.get()? {
            Selection::Key(key) => (key, false),
            Selection::Prefix(prefix) => (prefix, true),
            Selection::Unspecified => {
                return Err(CommandError::usage("give a key, or --prefix and a key prefix"));
            }
        };
        Ok((KeyArgs { namespace: self.namespace, encoding: self.encoding, key }, is_prefix))
    }
}

/// The connection, namespace and key of a command.
#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    #[command(flatten)]
    pub(super) namespace: NamespaceArgs,
    #[command(flatten)]
    encoding: EncodingArgs,
    /// The key.
    key: String,
}

impl KeyArgs {
    /// Assigns the arguments `NS KEY RECEIPT`, or `KEY RECEIPT` when there is no third one.
    pub(super) fn with_receipt(mut self, second: String, third: Option<String>) -> (Self, String) {
        match third {
            None => (self, second),
            Some(receipt) => {
                self.namespace.ns = std::mem::replace(&mut self.key, second);
                (self, receipt)
            }
        }
    }

    pub(super) fn bytes(&self) -> Result<Bytes, CommandError> {
        let bytes = match (self.encoding.key_hex, self.encoding.key64) {
            (true, _) => from_hex(&self.key),
            (_, true) => from_base64(&self.key),
            _ => Some(Bytes::from(self.key.clone())),
        };
        bytes.ok_or_else(|| {
            CommandError::usage(format!("the key \"{}\" is not valid hex or base64", self.key))
        })
    }

    pub(super) fn missing(&self) -> CommandError {
        let (key, ns) = (&self.key, &self.namespace.ns);
        CommandError::not_found(format!("there is no key \"{key}\" in namespace {ns}"))
    }
}

fn from_hex(text: &str) -> Option<Bytes> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_from_hex() {
        assert_eq!(from_hex("00fFa1").unwrap(), &b"\x00\xff\xa1"[..]);
        for bad in ["0", "0g", "é"] {
            assert_eq!(from_hex(bad), None, "{bad}");
        }
    }
}
