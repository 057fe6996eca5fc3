//! Authentication, authorization and malformed input.

mod access;
mod browsers;
mod certificate_expiry;
mod certificates;
mod identities;
mod ignored_settings;
#[cfg(target_os = "linux")]
mod local_only;
mod long_jobs;
mod malformed_input;
mod manual;
mod peer_certificates;
mod policy;
mod replicas;
mod reporting;
mod revocation;
mod second_day;
mod secret_rotation;
pub(crate) mod users;
mod webhooks;
