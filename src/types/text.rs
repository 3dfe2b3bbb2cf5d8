//! Dots, contexts and vectors as texts that clients store and send back.
//!
//! A receipt is a dot, and readable because a person may have to type it. Contexts and vectors are
//! opaque. Promises: each can be parsed from its text. Opaque texts contain a checksum and a
//! version, so that a truncated or mistyped one is rejected. They contain no secret, and a client
//! that forges one harms only its own writes.

use std::fmt;
use std::str::FromStr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::dot::{Actor, Dot, Vector};
use crate::NamespaceId;
use crate::limits::{CONTEXT_DOTS_MAX, OPAQUE_TEXT_BYTES_MAX};
use crate::sealed_text;

/// The version of opaque texts.
const VERSION: u8 = 1;

/// The text was not issued by a node, or is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what}: {reason}")]
pub struct TextError {
    what: &'static str,
    reason: &'static str,
}

/// The versions of one key that a client has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Context {
    /// The namespace of the key.
    pub namespace: NamespaceId,
    /// The versions.
    pub dots: Vec<Dot>,
}

impl Context {
    /// Returns the lowest vector that covers the versions.
    pub fn vector(&self) -> Vector {
        let mut vector = Vector::default();
        for dot in &self.dots {
            let counter = vector.0.entry(dot.actor).or_default();
            *counter = (*counter).max(dot.counter);
        }
        vector
    }
}

impl FromStr for Dot {
    type Err = TextError;

    /// Parses `node-home-run.counter`, the printed form of a dot.
    fn from_str(text: &str) -> Result<Self, TextError> {
        let wrong = |reason| TextError { what: "receipt", reason };
        let shape = || wrong("it does not have the form node-home-run.counter");
        let (actor, counter) = text.split_once('.').ok_or_else(shape)?;
        let mut parts = actor.split('-');
        let named = (parts.next(), parts.next(), parts.next(), parts.next());
        let (Some(node), Some(incarnation), Some(run), None) = named else { return Err(shape()) };
        let actor = Actor {
            node: node.parse().map_err(|_error| shape())?,
            short_incarnation: u32::from_str_radix(incarnation, 16).map_err(|_error| shape())?,
            run: run.parse().map_err(|_error| shape())?,
        };
        let dot = Self { actor, counter: counter.parse().map_err(|_error| shape())? };
        // One write has one receipt: plus signs and leading zeros are rejected.
        if dot.to_string() == text {
            Ok(dot)
        } else {
            Err(wrong("it is not in the form that a node returns"))
        }
    }
}

impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encoded(self))
    }
}

impl FromStr for Context {
    type Err = TextError;

    fn from_str(text: &str) -> Result<Self, TextError> {
        let what = "context";
        let context: Self = decoded(what, text)?;
        if context.dots.len() > CONTEXT_DOTS_MAX {
            return Err(TextError { what, reason: "it contains more versions than the limit" });
        }
        Ok(context)
    }
}

impl fmt::Display for Vector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encoded(self))
    }
}

impl FromStr for Vector {
    type Err = TextError;

    fn from_str(text: &str) -> Result<Self, TextError> {
        decoded("vector", text)
    }
}

fn encoded(content: &impl Serialize) -> String {
    let bytes = postcard::serialize_with_flavor(content, vec![VERSION]);
    sealed_text::encode(bytes.expect("numbers and lists of them can be written"))
}

fn decoded<T: DeserializeOwned>(what: &'static str, text: &str) -> Result<T, TextError> {
    let wrong = |reason| TextError { what, reason };
    let (version, content) = sealed_text::decode(text, OPAQUE_TEXT_BYTES_MAX).map_err(wrong)?;
    if version != VERSION {
        return Err(wrong("its version is unknown"));
    }
    postcard::from_bytes(&content).map_err(|_error| wrong("its content cannot be decoded"))
}
