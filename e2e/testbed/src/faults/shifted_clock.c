// A library for LD_PRELOAD that adds an offset to the wall clock. See shifted_clock.rs.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*original)(clockid_t, struct timespec *);
// One byte that selects a slot, then two slots of milliseconds. The writer changes the unused slot, then the byte.
static const struct { uint8_t current; int64_t slots[2]; } *offset;

__attribute__((constructor)) static void map_offset(void) {
    const char *path = getenv("SHIFTED_CLOCK_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    offset = mmap(NULL, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    if (offset == MAP_FAILED) abort();
    close(file);
    original = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!original) return syscall(SYS_clock_gettime, clock, time);
    int result = original(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t shift = offset->slots[__atomic_load_n(&offset->current, __ATOMIC_ACQUIRE)];
        int64_t nanoseconds = time->tv_sec * 1000000000 + time->tv_nsec + shift * 1000000;
        time->tv_sec = nanoseconds / 1000000000;
        time->tv_nsec = nanoseconds % 1000000000;
    }
    return result;
}
