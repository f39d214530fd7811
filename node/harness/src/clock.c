/* Preloaded into a node: corrects its clocks by the numbers in the file that ODGM_TEST_CLOCK names. See clock.rs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <endian.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND 1000000000L

struct corrections {
    int64_t wall_ahead_seconds;
    int64_t monotonic_lost_nanoseconds;
};

static struct corrections none;
static volatile struct corrections *corrections = &none;

__attribute__((constructor)) static void map_corrections(void) {
    const char *path = getenv("ODGM_TEST_CLOCK");
    int file = path ? open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0644) : -1;
    if (file < 0 || ftruncate(file, sizeof none) != 0) abort();
    void *mapped = mmap(NULL, sizeof none, PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) abort();
    corrections = mapped;
    close(file);
}

static int64_t lost(void) { return le64toh(corrections->monotonic_lost_nanoseconds); }

static struct timespec shifted(struct timespec time, int64_t nanoseconds) {
    time.tv_sec += nanoseconds / SECOND;
    time.tv_nsec += nanoseconds % SECOND;
    if (time.tv_nsec < 0) time.tv_sec--, time.tv_nsec += SECOND;
    if (time.tv_nsec >= SECOND) time.tv_sec++, time.tv_nsec -= SECOND;
    return time;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = dlsym(RTLD_NEXT, "clock_gettime");
    for (;;) {
        int64_t behind = lost();
        if (next(clock, now) != 0) return -1;
        /* The process was frozen between these lines. */
        if (behind != lost()) continue;
        if (clock == CLOCK_REALTIME) now->tv_sec += (int64_t)le64toh(corrections->wall_ahead_seconds);
        if (clock == CLOCK_MONOTONIC) *now = shifted(*now, -behind);
        return 0;
    }
}

/* Rust's standard library waits until a moment of the monotonic clock, which the kernel needs uncorrected. */
long syscall(long number, ...) {
    static long (*next)(long, ...);
    if (!next) next = dlsym(RTLD_NEXT, "syscall");
    long a[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
    va_end(list);
    struct timespec deadline;
    if (number == SYS_futex && ((int)a[1] & ~FUTEX_PRIVATE_FLAG) == FUTEX_WAIT_BITSET && a[3]) {
        deadline = shifted(*(struct timespec *)a[3], lost());
        a[3] = (long)&deadline;
    }
    return next(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
