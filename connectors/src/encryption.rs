//! The TLS crypto provider, for this crate and the whole program.

pub(crate) use kubemq_listener::tls::crypto_provider as provider;
