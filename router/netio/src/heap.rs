//! The allocator of the C library.

/// Makes the allocator return large buffers to the kernel when they are freed.
///
/// By default, glibc raises its threshold to the largest buffer freed so far, and then keeps twice as much in each thread.
pub fn release_large_buffers() {
    #[cfg(target_env = "gnu")]
    // SAFETY: The call takes only numbers, and locks the allocator. If it fails, nothing has changed.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 256 << 10);
    }
}

/// Returns the pages of freed small allocations to the kernel.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: The call takes only a number, and locks the allocator.
    unsafe {
        libc::malloc_trim(0);
    }
}
