//! Selects and configures the operator's allocator.

/// jemalloc returns memory to the system after a burst of work, whereas the system allocator retains it per thread.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Trades some CPU time for memory: all threads share one arena, each caches only small blocks, and freed pages return
/// to the kernel at once. A pass moves between threads, so each arena and cache would grow to the peak of all passes.
// SAFETY: jemalloc declares this symbol as a weak pointer to a NUL-terminated string, and only reads it.
#[expect(unsafe_code, reason = "the number of arenas can be set only before the first allocation")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 43] = b"narenas:1,tcache_max:1024,dirty_decay_ms:0\0";
