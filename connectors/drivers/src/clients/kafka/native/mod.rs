//! A safe wrapper for the calls of librdkafka that `rdkafka` lacks. It has all of the driver's `unsafe` code: no pointer
//! leaves this module, and each object of the library is freed by its owner.
#![expect(unsafe_code, reason = "`rdkafka` lacks these calls, or drops part of their results")]

pub(super) mod admin;
mod queue;

use std::ffi::{CStr, c_char, c_int, c_void};

use rdkafka::bindings as sys;
use rdkafka::client::Client;

pub(super) use self::queue::{Message, Queue};
use super::context::Context;
use super::gate;

/// An object of the library, or null, with the function that frees it.
struct Owned<T> {
    pointer: *mut T,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// # Safety
    ///
    /// `pointer` must be null, or an object that `destroy` frees and nothing else does.
    unsafe fn new(pointer: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Self {
        Self { pointer, destroy }
    }

    fn non_null(self) -> Option<Self> {
        (!self.pointer.is_null()).then_some(self)
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if !self.pointer.is_null() {
            // SAFETY: see `new`.
            unsafe { (self.destroy)(self.pointer) }
        }
    }
}

/// Makes a producer send what it has queued, and waits for the reports. The `flush` of `rdkafka` ends the linger only for
/// an instant, and then polls for 100 ms.
pub(super) fn flush<R: Send + Sync>(client: &Client<Context<R>>, timeout_ms: c_int) {
    // SAFETY: the client is alive, and the library allows this call from any thread.
    unsafe { sys::rd_kafka_flush(client.native_ptr(), timeout_ms) };
}

/// Puts the [`gate`] in front of a new client's connections, and only then gives it the bootstrap addresses.
pub(super) fn connect_through_gate<R: Send + Sync>(client: &Client<Context<R>>) {
    // SAFETY: the client is alive, and `rd_kafka_conf` returns the configuration inside it. Only the threads for
    // brokers read the callback, and there are none before the first address is added. The library copies that string.
    unsafe {
        let config = sys::rd_kafka_conf(client.native_ptr()).cast_mut();
        sys::rd_kafka_conf_set_connect_cb(config, Some(connect::<R>));
        sys::rd_kafka_brokers_add(client.native_ptr(), client.context().gate.bootstrap_servers.as_ptr());
    }
}

/// Starts to connect the library's non-blocking socket. Returns 0 or an error number.
unsafe extern "C" fn connect<R>(
    socket: c_int,
    address: *const libc::sockaddr,
    address_bytes: c_int,
    name: *const c_char,
    context: *mut c_void,
) -> c_int {
    // SAFETY: `rdkafka` registers the client's context as the opaque pointer, and drops it after the library's threads
    // have ended. `name` is the broker's HOST:PORT, which is locked during this call.
    if let Err(number) = unsafe { gate::admit(&*context.cast::<Context<R>>(), &text(name)) } {
        return number;
    }

    // SAFETY: these are the arguments with which the library would make the same call.
    if unsafe { libc::connect(socket, address, address_bytes.unsigned_abs()) } == 0 {
        return 0;
    }
    std::io::Error::last_os_error().raw_os_error().filter(|number| *number != libc::EINPROGRESS).unwrap_or(0)
}

/// # Safety
///
/// `first` must be null, or point to `count` items that live for `'a`.
unsafe fn nullable_slice<'a, T>(first: *const T, count: usize) -> Option<&'a [T]> {
    // SAFETY: the caller guarantees it.
    (!first.is_null()).then(|| unsafe { std::slice::from_raw_parts(first, count) })
}

/// # Safety
///
/// `pointer` must be a string of the library, and not null.
unsafe fn text(pointer: *const c_char) -> String {
    // SAFETY: the library's strings end with a null byte.
    unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned()
}
