//! Unmodified official SDKs against the server. `tests/run sdk` runs these.

mod fixtures;
mod jobs;
mod recipes;
mod scenarios;
mod security;
mod tls_and_tokens;
mod tutorial;
