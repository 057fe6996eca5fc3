//! Tests of calls that arrive before the node serves.

use futures_util::FutureExt as _;
use kubemq_proto::strings::Rejection;

use super::*;
use crate::auth::{ConnectionInfo, Credentials};

#[tokio::test]
async fn calls_wait_for_startup_within_their_limits() {
    let runtime = Runtime::real();
    let (phase, phases) = watch::channel(Phase::Starting);
    let admission = Admission::new(runtime.clone(), Security::disabled(&runtime), IngestBudget::default(), phases);
    let peer = ConnectionInfo::default();
    let admit = async |timeout: Duration| {
        let call = IncomingCall::new(Credentials::None, &peer);
        let ping = IncomingCall { class: CallClass::Ping, is_public: true, timeout: Some(timeout), ..call };
        admission.admit(&ping).await.err()
    };
    let hour = Duration::from_secs(3600);

    assert_eq!(admit(Duration::from_millis(10)).await, Some(Rejection::NotReady), "the call's deadline ends the wait");
    let mut waiting = std::pin::pin!(admit(hour));
    assert!(waiting.as_mut().now_or_never().is_none());
    let _others = admission.startup_waiters.try_acquire_many(u32::try_from(MAX_CALLS_AWAITING_STARTUP - 1).unwrap());
    assert_eq!(admit(hour).now_or_never(), Some(Some(Rejection::NotReady)));
    phase.send(Phase::Failed);
    assert_eq!(waiting.now_or_never(), Some(Some(Rejection::NotReady)));
}
