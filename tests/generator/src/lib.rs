//! Checks that `proto/src/generated` matches `kubemq.proto`: the messages and the client, the server, and the descriptors.
//!
//! The server does not build an `EventReceive` or a `Request` for each subscriber. In the generated server code, the
//! two subscription methods stream `Frame`s (`proto/src/frame.rs`), which have the same encoding as those messages.
//!
//! This is a package of its own because the generator enables more features of libraries that the program uses too.
#![cfg(test)]

use std::path::Path;

use prost::Message as _;
use prost_build::Config;
use prost_types::{DescriptorProto, FileDescriptorSet};

/// The methods whose responses are encoded once for all subscribers.
const SUBSCRIPTIONS: [&str; 2] = ["SubscribeToEvents", "SubscribeToRequests"];

/// Regenerates any stale file and then fails.
#[test]
fn the_generated_code_matches_the_proto_file() {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto").canonicalize().unwrap();
    let mut descriptors = protox::compile([crate_dir.join("kubemq.proto")], [&crate_dir]).unwrap();
    let encoded = descriptors.encode_to_vec();
    let builder = tonic_prost_build::configure().client_mod_attribute(".", r#"#[cfg(feature = "grpc")]"#);
    let client = generate(descriptors.clone(), config(), builder.build_server(false));
    stream_frames(&mut descriptors);
    let mut config = config();
    config.extern_path(".kubemq", "crate::kubemq").extern_path(".kubemq.Frame", "crate::frame::Frame");
    let server = generate(descriptors, config, tonic_prost_build::configure().build_client(false));

    let mut stale = Vec::new();
    for (name, current) in [("client.rs", client), ("server.rs", server), ("descriptors.bin", encoded)] {
        let path = crate_dir.join("src/generated").join(name);
        if std::fs::read(&path).ok().as_ref() != Some(&current) {
            std::fs::write(&path, current).unwrap();
            stale.push(path);
        }
    }
    assert!(stale.is_empty(), "these files were stale and have been regenerated: {stale:?}");
}

fn generate(descriptors: FileDescriptorSet, config: Config, builder: tonic_prost_build::Builder) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder.emit_rerun_if_changed(false).out_dir(&directory);
    builder.compile_fds_with_config(descriptors, config).unwrap();
    std::fs::read(directory.path().join("kubemq.rs")).unwrap()
}

fn config() -> Config {
    let mut config = Config::new();
    // With `Bytes`, decoding slices the receive buffer instead of copying bodies. With `BTreeMap`, maps iterate in key
    // order, so that a message has exactly one encoding.
    config.bytes(["."]).btree_map(["."]);
    config
}

fn stream_frames(descriptors: &mut FileDescriptorSet) {
    for file in &mut descriptors.file {
        file.message_type.push(DescriptorProto { name: Some("Frame".to_owned()), ..Default::default() });
        for method in file.service.iter_mut().flat_map(|service| &mut service.method) {
            if SUBSCRIPTIONS.contains(&method.name()) {
                method.output_type = Some(".kubemq.Frame".to_owned());
            }
        }
    }
}
