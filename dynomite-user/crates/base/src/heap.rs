//! A thread's part in giving unused memory back to the system.

/// glibc shortens the heap of a thread only when a large block of it is freed, and an idle thread frees none.
/// A thread with large buffers calls this at least once a second. It makes no system call while the node is busy.
pub fn let_shrink() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(64 << 10)));
}
