//! The TLS settings, for OpenSSL.

use kubemq_connectors::{Failure, Values};
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslConnectorBuilder, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;

/// OpenSSL's `X509_V_ERR_IP_ADDRESS_MISMATCH`.
const IP_ADDRESS_MISMATCH: i32 = 64;

/// Builds the context. A node's certificate must have `server_name`, or else the node's IP address.
pub(super) fn context(values: &Values, server_name: Option<&str>) -> Result<SslConnectorBuilder, Failure> {
    let invalid = |error: ErrorStack| Failure::permanent(format_args!("the TLS settings are invalid: {error}"));
    // Not every kind has all of these fields.
    let given = |name: &str| values.has(name).then(|| values.text(name));
    let mut builder = SslConnector::builder(SslMethod::tls_client()).map_err(invalid)?;
    let roots = match given("ca_cert") {
        Some(pem) => certificates("ca_cert", pem)?,
        // The OpenSSL in this program does not know where the system keeps them.
        None => {
            rustls_native_certs::load_native_certs().certs.iter().filter_map(|der| X509::from_der(der).ok()).collect()
        }
    };
    let mut store = X509StoreBuilder::new().map_err(invalid)?;
    roots.into_iter().try_for_each(|root| store.add_cert(root)).map_err(invalid)?;
    builder.set_cert_store(store.build());
    if given("insecure") == Some("true") {
        if values.has("ca_cert") {
            return Err(Failure::permanent(
                "`ca_cert` is set, but `insecure` turns verification off; remove one of them",
            ));
        }
        builder.set_verify(SslVerifyMode::NONE);
    } else if let Some(name) = server_name {
        builder.verify_param_mut().set_host(name).map_err(invalid)?;
        // The driver always asks for the IP address as well.
        builder.set_verify_callback(SslVerifyMode::PEER, |is_valid, context| {
            is_valid || context.error().as_raw() == IP_ADDRESS_MISMATCH
        });
    }
    match (given("client_certificate"), given("client_key")) {
        (None, None) => {}
        (Some(chain), Some(key)) => {
            // Without a passphrase, OpenSSL would prompt for that of an encrypted key.
            let key = PKey::private_key_from_pem_passphrase(key.as_bytes(), b"")
                .map_err(|_| Failure::permanent("`client_key` does not contain a PEM key"))?;
            let mut chain = certificates("client_certificate", chain)?.into_iter();
            chain.next().map_or(Ok(()), |own| builder.set_certificate(&own)).map_err(invalid)?;
            chain.try_for_each(|issuer| builder.add_extra_chain_cert(issuer)).map_err(invalid)?;
            let matched = builder.set_private_key(&key).and_then(|()| builder.check_private_key());
            matched.map_err(|_| Failure::permanent("`client_certificate` and `client_key` do not match"))?;
        }
        _ => return Err(Failure::permanent("`client_certificate` and `client_key` must be set together")),
    }
    Ok(builder)
}

fn certificates(field: &str, pem: &str) -> Result<Vec<X509>, Failure> {
    let found = X509::stack_from_pem(pem.as_bytes()).ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| Failure::permanent(format_args!("`{field}` does not contain a PEM certificate")))
}
