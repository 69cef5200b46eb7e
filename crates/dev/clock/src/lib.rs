//! A library for `LD_PRELOAD` that puts the wall clock and the steady clock of several processes ahead at the same moment.
//!
//! `torture year` uses it. The lead in seconds is in the file that `BALSA_CLOCK_FILE` names, which each process maps. The
//! kernel knows nothing of the lead, so waits are cut into short pieces, after which their callers read the clock again.
//!
//! Nothing here may use a lock or a clock of `std`, which would call these functions again.
// `cargo test --all-targets` builds a test program despite `test = false`. With these functions, it would abort at once.
#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64", not(test)))]
#![allow(unsafe_code, reason = "it replaces functions of the C library")]

use std::ffi::{CStr, c_int, c_long, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicI64, AtomicPtr, Ordering::Relaxed};

use libc::{clockid_t, epoll_event, timespec};

const WAIT_MS_MAX: c_int = 100;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Returns the function that `name` would mean without this library.
fn original(cache: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    if cache.load(Relaxed).is_null() {
        // SAFETY: the name ends with a NUL byte.
        cache.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) }, Relaxed);
    }
    cache.load(Relaxed)
}

fn lead_seconds() -> &'static AtomicI64 {
    static MAPPED: AtomicPtr<AtomicI64> = AtomicPtr::new(null_mut());
    // SAFETY: the pointers that are passed are checked, and the mapping is aligned and never removed.
    unsafe {
        if MAPPED.load(Relaxed).is_null() {
            let path = libc::getenv(c"BALSA_CLOCK_FILE".as_ptr());
            let file = if path.is_null() { -1 } else { libc::open(path, libc::O_RDWR | libc::O_CLOEXEC) };
            let access = libc::PROT_READ | libc::PROT_WRITE;
            let address = libc::mmap(null_mut(), size_of::<AtomicI64>(), access, libc::MAP_SHARED, file, 0);
            if address == libc::MAP_FAILED {
                libc::abort();
            }
            libc::close(file);
            MAPPED.store(address.cast(), Relaxed);
        }
        &*MAPPED.load(Relaxed)
    }
}

/// Puts the clocks of all processes that share the file further ahead.
#[unsafe(no_mangle)]
pub extern "C" fn balsa_clock_step(seconds: i64) {
    lead_seconds().fetch_add(seconds, Relaxed);
}

/// Adds the lead to all clocks but those of CPU time.
///
/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    type Function = unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int;
    static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    let is_cpu_time =
        clock < 0 || matches!(clock, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID);
    // SAFETY: the original has this type, and has written to `time` if it succeeds.
    unsafe {
        let result =
            std::mem::transmute::<*mut c_void, Function>(original(&ORIGINAL, c"clock_gettime"))(clock, time);
        if result == 0 && !is_cpu_time {
            (*time).tv_sec += lead_seconds().load(Relaxed);
        }
        result
    }
}

/// Shortens the timeout, with which event loops wait for their next timer.
///
/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn epoll_wait(
    poll: c_int,
    events: *mut epoll_event,
    count: c_int,
    timeout_ms: c_int,
) -> c_int {
    // SAFETY: without a signal mask, the two functions are equal.
    unsafe { libc::epoll_pwait(poll, events, count, timeout_ms.min(WAIT_MS_MAX), std::ptr::null()) }
}

/// Shortens the timeouts of futexes, with which threads wait. On x86-64 and ARM, these arguments are passed like variadic
/// ones.
///
/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    type Function = unsafe extern "C" fn(c_long, ...) -> c_long;
    static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    // SAFETY: the original has this type.
    let call = unsafe { std::mem::transmute::<*mut c_void, Function>(original(&ORIGINAL, c"syscall")) };
    let operation = b as c_int & libc::FUTEX_CMD_MASK;
    if number != libc::SYS_futex || d == 0 || !matches!(operation, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET)
    {
        // SAFETY: these are the arguments of the caller.
        return unsafe { call(number, a, b, c, d, e, f) };
    }

    let nanos = |time: timespec| time.tv_sec.saturating_mul(NANOS_PER_SECOND).saturating_add(time.tv_nsec);
    let mut start = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `d` points to the timeout of these operations, and the other pointers are to local variables.
    unsafe {
        // The timeout of this operation is a moment, and that of the other a duration.
        if operation == libc::FUTEX_WAIT_BITSET {
            clock_gettime(libc::CLOCK_MONOTONIC, &raw mut start);
        }
        let left = (nanos(*(d as *const timespec)) - nanos(start)).max(0);
        let piece = timespec { tv_sec: 0, tv_nsec: left.min(i64::from(WAIT_MS_MAX) * 1_000_000) };
        let wait = libc::FUTEX_WAIT | (b as c_int & libc::FUTEX_PRIVATE_FLAG);
        let result = call(number, a, c_long::from(wait), c, &raw const piece);
        let errno = libc::__errno_location();
        if result < 0 && *errno == libc::ETIMEDOUT && left > piece.tv_nsec {
            *errno = libc::EINTR;
        }
        result
    }
}
