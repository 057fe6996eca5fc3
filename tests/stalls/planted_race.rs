//! A planted race: a thread announces a result before it stores it. This program prints each way of waking a thread
//! with which the race shows.
//!
//! A miss counts only if the waker is asleep. A busy machine merely preempts it, so without stalls nothing is printed.

use std::io::{IoSlice, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::{self, Thread};
use std::time::Duration;

const MAX_TRIALS: usize = 1000;
/// The waker waits this long, so that the other thread is blocked.
const HEAD_START: Duration = Duration::from_micros(500);

fn main_thread_sleeps() -> bool {
    std::fs::read_to_string("/proc/self/stat").unwrap().contains(") S ")
}

fn misses_result(wait: &(impl Fn() + Sync), wake: &impl Fn(&Thread)) -> bool {
    let is_stored = AtomicBool::new(false);

    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            wait();

            while !is_stored.load(SeqCst) {
                if main_thread_sleeps() && !is_stored.load(SeqCst) {
                    return true;
                }
                thread::sleep(Duration::from_micros(50));
            }
            false
        });

        thread::sleep(HEAD_START);
        wake(reader.thread());
        is_stored.store(true, SeqCst);

        reader.join().unwrap()
    })
}

fn try_race(name: &str, wait: impl Fn() + Sync, wake: impl Fn(&Thread)) {
    if (0..MAX_TRIALS).any(|_| misses_result(&wait, &wake)) {
        println!("{name}");
    }
}

fn main() {
    try_race("futex", thread::park, Thread::unpark);

    let (reader, writer) = std::io::pipe().unwrap();
    try_race("write", || (&reader).read_exact(&mut [0; 8]).unwrap(), |_| (&writer).write_all(&[1; 8]).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let server = listener.accept().unwrap().0;
    client.set_nodelay(true).unwrap();

    let receive = || (&server).read_exact(&mut [0]).unwrap();
    try_race("send", receive, |_| (&client).write_all(&[1]).unwrap());
    try_race("writev", receive, |_| assert_eq!((&client).write_vectored(&[IoSlice::new(&[1])]).unwrap(), 1));
}
