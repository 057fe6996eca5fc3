//! Tests of password logins: their forms, the cache and the bounds.

use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::checker::MAX_QUEUED_LOGINS;
use super::*;
use crate::auth::Credentials;

const PASSWORD: &str = "with:colon-and-more";
const TOKEN: &str = "admin:with:colon-and-more";
const JWT: &str = "eyJhbGciOiJIUzI1NiJ9.e30.c2ln";

fn users() -> Users {
    Users::new(Some(&Password::new(PASSWORD).unwrap()), Access::default().with_users(), &Runtime::real()).unwrap()
}

fn login(token: &str) -> NameAndPassword<'_> {
    let Credentials::Password(login) = Credentials::parse(token) else { panic!("{token} has no password") };
    login
}

fn address(host: u8) -> Option<IpAddr> {
    Some(IpAddr::from([192, 0, 2, host]))
}

async fn check(users: &Users, token: &str, host: u8) -> Result<(), Rejection> {
    users.check_password(&login(token), address(host)).await
}

fn is_recognized(users: &Users, token: &str) -> bool {
    users.recognize(&login(token)).is_ok()
}

#[test]
fn passwords_are_printable_bounded_and_never_tokens() {
    for valid in ["x".repeat(12), "~".repeat(256), "three.dotted.words".to_owned()] {
        assert!(Password::new(&valid).is_ok());
        assert_eq!(plain_token("shop", &valid), format!("shop:{valid}"));
    }
    for invalid in ["eleven-char", &"x".repeat(257), "with some spaces", "contraseña-larga", JWT] {
        assert!(!Password::new(invalid).unwrap_err().to_string().contains(invalid));
    }
    assert_eq!(plain_token("shop", JWT), JWT);
}

#[tokio::test]
async fn only_the_right_password_is_cached() {
    let users = users();
    // HMAC pads its key with zeros, so PBKDF2 alone would accept this one.
    let padded = format!("Basic {}", STANDARD.encode(format!("{TOKEN}\0")));
    let wrong = ["admin:another-password", "admin:", &padded];
    for token in wrong {
        assert_eq!(check(&users, token, 1).await, Err(wrong_login()));
    }
    assert!(!is_recognized(&users, TOKEN));

    check(&users, TOKEN, 1).await.unwrap();
    for form in [TOKEN.to_owned(), format!("bearer {TOKEN}"), format!("Basic {}", STANDARD.encode(TOKEN))] {
        assert!(is_recognized(&users, &form), "{form}");
    }
    assert!(!wrong.iter().any(|token| is_recognized(&users, token)));
}

#[tokio::test]
async fn an_unknown_name_is_rejected_only_once_the_users_are_loaded() {
    let users = users();
    let mut login = Box::pin(check(&users, "shop:some-long-password", 1));
    assert!(login.as_mut().now_or_never().is_none());

    check(&users, TOKEN, 1).await.expect("the admin does not wait");
    assert!(login.as_mut().now_or_never().is_none());

    users.is_loaded.send(true);
    assert_eq!(login.await, Err(wrong_login()));
}

#[tokio::test]
async fn a_full_queue_stops_neither_other_addresses_nor_known_passwords() {
    let users = users();
    let flood: Vec<_> = (0..MAX_QUEUED_LOGINS).map(|_| users.checker.enqueue(address(1)).unwrap()).collect();
    assert_eq!(check(&users, "admin:another-password", 1).await, Err(Rejection::NotReady));

    check(&users, TOKEN, 2).await.unwrap();
    assert!(is_recognized(&users, TOKEN));

    drop(flood);
    assert_eq!(check(&users, "admin:another-password", 1).await, Err(wrong_login()));
}

#[tokio::test]
async fn addresses_take_turns() {
    let checker = Checker::new(&Runtime::real());
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut logins = Box::pin(join_all([1, 1, 1, 2].map(|host| {
        let order = Arc::clone(&order);
        checker.enqueue(address(host)).unwrap().run(move || {
            order.lock().push(host);
            false
        })
    })));

    {
        // The first check cannot end before all logins are waiting.
        let _blocked = order.lock();
        assert!(logins.as_mut().now_or_never().is_none());
    }
    logins.await;

    assert_eq!(*order.lock(), [1, 2, 1, 1]);
}
