//! Dynomite: a Dynamo layer over single-server datastores. ARCHITECTURE.md follows a request through the modules.

#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod admin;
pub mod config;
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod daemon;
pub mod event_loop;
pub mod log_writer;
pub mod net;
mod private_files;
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
mod progress;
mod random_text;
#[cfg(feature = "tools")]
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod tools;
#[cfg(feature = "top")]
#[expect(clippy::disallowed_methods, reason = "shell: it asks the clock")]
pub mod top;
