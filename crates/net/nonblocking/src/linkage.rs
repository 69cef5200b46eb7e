//! A release links the same code statically and dynamically, so a program finds out at run time which it is.

/// Returns whether the program can load shared libraries, such as modules for names and for keys.
pub fn is_dynamic() -> bool {
    // The address of the dynamic loader.
    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "/proc may be missing, and no safe wrapper returns this value")]
    // SAFETY: getauxval takes any number, and only reads what the kernel has passed to the process.
    return unsafe { libc::getauxval(libc::AT_BASE) } != 0;
    #[cfg(not(target_os = "linux"))]
    true
}
