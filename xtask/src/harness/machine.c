/* Preloaded into a server. The file `machine` in its working directory has the seconds by which its wall clock is
 * shifted, and what hangs: 1 for syncs, 2 for writes too, -1 for syncs briefly.
 * The file `boot_id` there replaces the kernel's. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile struct { int64_t shift_s, hang; } *machine = MAP_FAILED;
/* The C library's needs no system call, but is not known before the constructor has run. */
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_machine(void) {
    machine = mmap(0, sizeof *machine, PROT_READ, MAP_SHARED, open("machine", O_RDONLY), 0);
    if (machine == MAP_FAILED) _exit(70);
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = real_clock ? real_clock(clock, now) : syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME && machine != MAP_FAILED) now->tv_sec += machine->shift_s;
    return result;
}

static void hang(int64_t level) {
    if (machine != MAP_FAILED && machine->hang == -level) usleep(50000);
    while (machine != MAP_FAILED && machine->hang >= level) usleep(20000);
}

int fsync(int file) {
    hang(1);
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    hang(1);
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t at) {
    hang(2);
    return syscall(SYS_pwrite64, file, bytes, count, at);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return syscall(SYS_openat, AT_FDCWD, strcmp(path, "/proc/sys/kernel/random/boot_id") ? path : "boot_id", flags, mode);
}
