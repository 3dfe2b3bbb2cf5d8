//! Limits of whole files that several packages read.

/// Longest file with settings, a token, a password or another short text, in bytes.
pub const SMALL_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Longest file that the operating system makes, such as the environment of a process, in bytes.
pub const SYSTEM_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Most bytes of a pipe or a device that are read into memory, whatever a file of that kind may have.
pub const WHOLE_PIPE_BYTES_MAX: u64 = 256 * 1024 * 1024;
