//! Patches: changes of a value that the server computes.

use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};

use super::call::Call;
use super::keys::write_response;
use super::{Client, ClientError, WriteOptions, WriteResponse};
use tetrarch_wire as wire;

/// A change of a value that the server computes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Patch {
    /// A JSON Merge Patch (RFC 7396).
    Merge(Value),
    /// A JSON Patch (RFC 6902): a list of operations.
    Json(Value),
    /// Adds to a number. The value is a JSON number, or text for a number that JSON would round.
    Add(Value),
    /// Keeps the greater number.
    Max(Value),
    /// Keeps the smaller number.
    Min(Value),
    /// Appends text.
    Append(String),
    /// Changes a set of an eventual namespace.
    SetEdit {
        /// The elements to add.
        add: Vec<String>,
        /// The elements to remove.
        remove: Vec<String>,
    },
    /// Changes fields of a map of an eventual namespace: `{"a.b": {"add": 1}}`.
    Fields(Value),
}

impl Patch {
    pub(super) fn parts(&self) -> (&'static str, Value) {
        match self {
            Self::Merge(patch) => (wire::MERGE_PATCH, patch.clone()),
            Self::Json(patch) => (wire::JSON_PATCH, patch.clone()),
            Self::Add(number) => (wire::KV_OP, json!({ "add": number })),
            Self::Max(number) => (wire::KV_OP, json!({ "max": number })),
            Self::Min(number) => (wire::KV_OP, json!({ "min": number })),
            Self::Append(text) => (wire::KV_OP, json!({ "append": text })),
            Self::SetEdit { add, remove } => {
                (wire::KV_OP, json!({ "set_add": add, "set_remove": remove }))
            }
            Self::Fields(fields) => (wire::KV_OP, json!({ "fields": fields })),
        }
    }
}

impl Client {
    /// Returns a client whose patches, also in batches, do not ask for the new value. An eventual namespace then
    /// leaves it out, so that the cost of a patch does not grow with its set or map.
    #[must_use]
    pub fn with_minimal_patches(self, has_minimal_patches: bool) -> Self {
        Self { has_minimal_patches, ..self }
    }

    pub(super) fn prefer_minimal<'a>(&self, call: Call<'a>) -> Call<'a> {
        call.header_if("prefer", self.has_minimal_patches.then_some("return=minimal"))
    }

    /// Patches a value on the server.
    ///
    /// # Errors
    ///
    /// As [`Client::put`]; 409 `patch_conflict` when the patch does not fit the value.
    pub async fn patch(
        &self,
        ns: &str,
        key: &[u8],
        patch: &Patch,
    ) -> Result<WriteResponse, ClientError> {
        self.patch_with(ns, key, patch, &WriteOptions::default()).await
    }

    /// Patches a value on the server, with conditions or other options.
    ///
    /// # Errors
    ///
    /// As [`Client::patch`].
    pub async fn patch_with(
        &self,
        ns: &str,
        key: &[u8],
        patch: &Patch,
        options: &WriteOptions,
    ) -> Result<WriteResponse, ClientError> {
        let (media_type, body) = patch.parts();
        self.patch_as(ns, key, media_type, body.to_string(), options).await
    }

    /// Sends the text of a patch unchanged, so that numbers keep all their digits. Its media type
    /// is `application/merge-patch+json` or `application/json-patch+json`.
    ///
    /// # Errors
    ///
    /// As [`Client::patch`].
    pub async fn patch_as(
        &self,
        ns: &str,
        key: &[u8],
        media_type: &str,
        patch: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteResponse, ClientError> {
        let call = self.write(Method::PATCH, ns, key, options).body(patch.into());
        let call = Call { has_patch: true, ..call }.header("content-type", media_type);
        let answer = self.call(self.prefer_minimal(call)).await?;
        let value = (!self.has_minimal_patches).then(|| answer.body.clone());
        Ok(WriteResponse { value, ..write_response(&answer) })
    }
}
