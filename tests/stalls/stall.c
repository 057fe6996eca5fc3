// A library for LD_PRELOAD that sometimes stalls a thread right after it has woken another one, as a busy machine does
// once in a long while. The woken thread then sees whatever the waker has not finished yet.
//
// SEED is compiled in, so a child process needs no variable but LD_PRELOAD.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum {
    // One in this many wake-ups is followed by a stall.
    STALL_ODDS = 8,
    // A stall lasts this long, halved up to MAX_HALVINGS times.
    MAX_STALL_MICROS = 16000,
    MAX_HALVINGS = 6,
    // After a first burst, a thread is stalled for at most a tenth of its time, so that no timeout has to change.
    BURST_MICROS = 40000,
    TIME_DIVISOR = 10,
};

static atomic_uint_fast64_t thread_count;
static _Thread_local uint64_t random_state;
// The time at which this thread has earned all of its stalls so far.
static _Thread_local int64_t earned_at;

// SplitMix64. Each thread has its own sequence.
static uint64_t next_random(void) {
    if (random_state == 0) random_state = ((uint64_t)SEED << 20) + ++thread_count;

    uint64_t value = random_state += 0x9e3779b97f4a7c15;
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

static int64_t now_micros(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

static void maybe_stall(void) {
    if (next_random() % STALL_ODDS != 0) return;
    int64_t micros = MAX_STALL_MICROS >> next_random() % (MAX_HALVINGS + 1);

    int64_t started = now_micros();
    if (earned_at < started) earned_at = started;
    if (earned_at - started > BURST_MICROS * TIME_DIVISOR) return;

    int saved_errno = errno;
    nanosleep(&(struct timespec){.tv_nsec = micros * 1000}, NULL);
    errno = saved_errno;

    // The wait for a free core counts too.
    earned_at += (now_micros() - started) * TIME_DIVISOR;
}

// The C library's function of this name.
#define REAL(name)                                         \
    ({                                                     \
        static void *_Atomic found;                        \
        if (!found) found = dlsym(RTLD_NEXT, #name);       \
        (__typeof__(&name))found;                          \
    })

// Rust's locks, channels and parked threads, and those of parking_lot.
long syscall(long number, ...) {
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) arguments[index] = va_arg(list, long);
    va_end(list);

    long result = REAL(syscall)(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
    if (number == SYS_futex && ((int)arguments[1] & FUTEX_CMD_MASK) == FUTEX_WAKE && result > 0) maybe_stall();
    return result;
}

// Tokio wakes a worker that waits for I/O by writing eight bytes to an eventfd.
ssize_t write(int file, const void *bytes, size_t size) {
    ssize_t result = REAL(write)(file, bytes, size);
    if (result == sizeof(uint64_t)) maybe_stall();
    return result;
}

// A request or a response wakes its receiver, usually in another process.
ssize_t send(int socket, const void *bytes, size_t size, int flags) {
    ssize_t result = REAL(send)(socket, bytes, size, flags);
    if (result > 0) maybe_stall();
    return result;
}

ssize_t writev(int file, const struct iovec *parts, int count) {
    ssize_t result = REAL(writev)(file, parts, count);
    if (result > 0) maybe_stall();
    return result;
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    int result = REAL(pthread_create)(thread, attributes, run, argument);
    if (result == 0) maybe_stall();
    return result;
}
