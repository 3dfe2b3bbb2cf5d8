//! The limits that a client checks too.

/// Longest `Idempotency-Key`, in bytes: it is stored with the result.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Most versions in a context: what one read can have returned after several replicas each filled
/// the siblings of a key while disconnected.
pub const CONTEXT_DOTS_MAX: usize = 4096;

/// Longest opaque text that is decoded; a vector of a thousand actors takes half of it.
pub const OPAQUE_TEXT_BYTES_MAX: usize = 64 * 1024;
