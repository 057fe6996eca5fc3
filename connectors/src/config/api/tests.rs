use serde_json::json;

use super::*;
use crate::registry::ECHO_ONLY;

fn read(name: &str, spec: &Spec, secrets_directory: Option<&Path>) -> Result<ApiBinding, Vec<InvalidField>> {
    super::read(name, spec, &ECHO_ONLY, secrets_directory)
}

fn spec(source: &Value, target: &Value) -> Spec {
    [("source".to_owned(), source.clone()), ("target".to_owned(), target.clone())].into()
}

fn queue(properties: Value) -> Value {
    json!({"kind": "kubemq.queue", "properties": properties})
}

fn with_source(source: &Value) -> Spec {
    spec(source, &json!({"kind": "echo"}))
}

#[test]
fn errors_point_at_the_field() {
    let rows = [
        (queue(json!({"channel": "a", "batchsize": 1})), "/source/properties/batchsize", "did you mean `batch_size`"),
        (queue(json!({"channel": "a", "batch_size": 0})), "/source/properties/batch_size", "between 1 and 1024"),
        (queue(json!({"batch_size": 1})), "/source/properties/channel", "`channel` is missing"),
        (json!({"kind": "kubemq.queue"}), "/source/properties/channel", "`channel` is missing"),
        (
            json!({"kind": "queue", "connections": [{"channel": "a"}, {"tls": true}]}),
            "/source/connections/1/channel",
            "",
        ),
        (json!({"kind": "nonsense"}), "/source/kind", "does not exist"),
        (json!({}), "/source/kind", "cannot be empty"),
        (json!("queue"), "/source", "must be a section"),
        (queue(json!({"channel": "a", "client_id": "admin"})), "/source/properties/client_id", "another client"),
        (queue(json!({"channel": "a", "max_requeue": "x"})), "/source/properties/max_requeue", "has no effect"),
        (queue(json!({"channel": "env:HOME"})), "/source/properties/channel", "a variable or a file"),
        (queue(json!({"channel": "a.${HOME}"})), "/source/properties/channel", "a variable or a file"),
        (
            queue(json!({"channel": "a", "ca_cert": "file:ca.pem"})),
            "/source/properties/ca_cert",
            "a variable or a file",
        ),
        (queue(json!({"channel": "a", "address": "ann:pw@b:1"})), "/source/properties/address", "a login"),
        (queue(json!({"channel": "a", "auth_token": "t"})), "/source/properties/auth_token", "is secret"),
        (queue(json!({"channel": "a", "auth_token": "literal:t"})), "/source/properties/auth_token", "is secret"),
        (queue(json!({"channel": "a", "auth_token": "secret:../t"})), "/source/properties/auth_token", "secret name"),
        (queue(json!({"channel": "a", "batch_size": "secret:n"})), "/source/properties/batch_size", "is not text"),
    ];
    for (source, pointer, text) in rows {
        let errors = read("b", &with_source(&source), None).unwrap_err();
        let is_expected = errors.len() == 1 && errors[0].pointer == pointer && errors[0].text.contains(text);
        assert!(is_expected && !errors[0].text.contains("line"), "{source}: {errors:?}");
    }
    let mut valid = with_source(&queue(json!({"channel": "a"})));
    assert_eq!(read("a b", &valid, None).unwrap_err()[0].pointer, "/name");
    valid.insert("properties".to_owned(), json!({"metadata": {"password": "p"}}));
    assert_eq!(read("b", &valid, None).unwrap_err()[0].pointer, "/properties/metadata");
    assert_eq!(read("b", &Spec::new(), None).unwrap_err()[1].pointer, "/target");
}

#[test]
fn secrets_are_read_from_their_directory_and_never_shown() {
    let directory = tempfile::tempdir().unwrap();
    let spec = with_source(&queue(json!({"channel": "a", "auth_token": "secret:token", "address": "secret:address"})));
    let missing = |directory| read("b", &spec, directory).unwrap().missing_secrets;
    assert!(missing(None).concat().contains("the secret `address` is missing: set `connectors.secretsDir`"));
    std::fs::write(directory.path().join("address"), "hidden:1\n").unwrap();
    assert!(missing(Some(directory.path())).concat().starts_with("the secret `token` is missing"));
    std::fs::write(directory.path().join("token"), "\n").unwrap();
    assert!(missing(Some(directory.path())).concat().ends_with("is empty"));
    std::fs::write(directory.path().join("token"), "env:HOME").unwrap();
    let read = read("b", &spec, Some(directory.path())).unwrap();
    let source = &read.binding.sources[0];
    assert_eq!((source.values.text("address"), source.values.text("auth_token")), ("hidden:1", "env:HOME"));
    assert_eq!((&*source.masked["address"], &*source.masked["auth_token"]), ("***", "***"));
    assert!(read.missing_secrets.is_empty() && read.has_secrets);
}
