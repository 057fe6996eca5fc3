//! Authentication, authorization and malformed input.

mod access;
mod malformed_input;
mod peer_certificates;
mod secret_rotation;
