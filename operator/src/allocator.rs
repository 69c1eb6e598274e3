//! Selects and configures the operator's allocator.

/// jemalloc returns memory to the system after a burst of work, whereas the system allocator retains it per thread.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Makes all threads share one arena, and returns freed memory after two seconds. A pass moves between threads, so
/// each of several arenas would grow to the peak of all passes.
// SAFETY: jemalloc declares this symbol as a weak pointer to a NUL-terminated string, and only reads it.
#[expect(unsafe_code, reason = "the number of arenas can be set only before the first allocation")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 30] = b"narenas:1,dirty_decay_ms:2000\0";
