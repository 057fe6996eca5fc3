use kubemq_policy::access::Access;
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::testing::start;
use crate::{Caller, Gateway, Identity, Session};

fn session_on(gateway: &Gateway, socket: &OpenSocket, client: &str, access: Access) -> Session {
    gateway.session(Caller {
        identity: Identity::of(client),
        access,
        socket: Some(socket.socket()),
        ..Caller::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_counts_once_for_each_client_until_it_closes() {
    let node = start(&MemoryDisk::default()).await;
    let session = |socket: &OpenSocket, client: &str| session_on(node.gateway(), socket, client, Access::default());
    let first = OpenSocket::default();
    let second = OpenSocket::default();

    let outliving = session(&first, "a");
    assert!(outliving.count_connection("", 1));
    assert!(session(&first, "a").count_connection("", 1));
    assert!(!session(&second, "a").count_connection("", 1));
    assert!(session(&second, "b").count_connection("", 1));

    drop(first);
    outliving.register_client("");
    assert!(session(&second, "a").count_connection("", 1));
    assert_eq!(node.gateway().sockets().disconnect_locally("a"), 1);
    assert_eq!(node.gateway().sockets().disconnect_locally("b"), 0, "the shared connection is closed already");

    drop(second);
    assert!(node.gateway().sockets().registry.open().is_empty());
    assert!(node.gateway().sockets().registry.0.lock().counts.is_empty());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_cannot_evade_its_revocation() {
    let node = start(&MemoryDisk::default()).await;
    let access = Access::default().with_users();
    let password = LoginKey::default();
    let log_in = |socket: &OpenSocket| {
        node.gateway().session(Caller {
            identity: Identity::of("ann"),
            access: access.for_user(&"ann".into()),
            login_key: Some(password.clone()),
            socket: Some(socket.socket()),
            ..Caller::default()
        })
    };

    let crowded = OpenSocket::default();
    assert!(!log_in(&crowded).was_disconnected());
    for number in 0..2 * MAX_CLIENTS_PER_CONNECTION {
        session_on(node.gateway(), &crowded, &number.to_string(), access.clone());
    }
    assert!(crowded.0.usage.lock().clients.len() <= MAX_CLIENTS_PER_CONNECTION);
    assert_eq!(node.gateway().sockets().disconnect_locally("ann"), 1);

    // The login was before the removal, and the first call is after it.
    password.mark_removed();
    assert!(log_in(&OpenSocket::default()).was_disconnected());
    node.stop().await;
}
