// Adds 1.5 ms to every flush, which makes a local disk about as slow as a cloud volume. Load it with LD_PRELOAD.
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int flush(long call, int fd) {
    struct timespec remaining = {0, 1500000};
    while (nanosleep(&remaining, &remaining) && errno == EINTR) {}
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }

int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
