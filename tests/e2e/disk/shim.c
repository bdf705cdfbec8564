/* A preloaded library that records file operations below SHIM_DIRECTORY in the file SHIM_LOG.
 *
 * While the file SHIM_FAULT exists, it names an operation and the errno that it fails with, such as "w 28".
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static int is_watched(const char *path) {
    const char *directory = getenv("SHIM_DIRECTORY");
    return strncmp(path, directory, strlen(directory)) == 0;
}

/* Stores the descriptor's path, and returns whether it is watched. */
static int resolve(int fd, char *path) {
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length < 0 ? 0 : length] = '\0';
    return is_watched(path);
}

/* One appending write per record keeps the records of different processes from interleaving. */
static void record(char kind, const char *path, int64_t offset, const void *data, size_t size) {
    int64_t header[] = {kind, offset, strlen(path), size};
    struct iovec parts[] = {{header, sizeof header}, {(void *)path, strlen(path)}, {(void *)data, size}};
    int log = open(getenv("SHIM_LOG"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (writev(log, parts, 3) < 0) abort();
    close(log);
}

static int should_fail(char kind, const char *path) {
    char failing = 0;
    int code = 0;
    FILE *file = fopen(getenv("SHIM_FAULT"), "re");
    if (!file) return 0;
    int matches = fscanf(file, "%c %d", &failing, &code) == 2 && failing == kind;
    fclose(file);
    if (matches) record('e', path, 0, NULL, 0);
    errno = code;
    return matches;
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    char path[PATH_MAX];
    int watched = resolve(fd, path);
    if (watched && should_fail('w', path)) return -1;
    ssize_t written = syscall(SYS_pwrite64, fd, data, size, offset);
    if (watched && written > 0) record('w', path, offset, data, written);
    return written;
}

ssize_t write(int fd, const void *data, size_t size) {
    char path[PATH_MAX];
    int watched = resolve(fd, path);
    if (watched && should_fail('w', path)) return -1;
    ssize_t written = syscall(SYS_write, fd, data, size);
    if (watched && written > 0) record('w', path, lseek(fd, 0, SEEK_CUR) - written, data, written);
    return written;
}

int ftruncate64(int fd, off64_t size) {
    char path[PATH_MAX];
    int result = syscall(SYS_ftruncate, fd, size);
    if (result == 0 && resolve(fd, path)) record('t', path, size, NULL, 0);
    return result;
}

int fsync(int fd) {
    char path[PATH_MAX];
    if (!resolve(fd, path)) return syscall(SYS_fsync, fd);
    if (should_fail('s', path)) return -1;
    usleep(5000); /* Gives a response that was sent before the flush time to reach the client. */
    record('s', path, 0, NULL, 0);
    return 0;
}

int fdatasync(int fd) { return fsync(fd); }

int rename(const char *source, const char *target) {
    int result = renameat(AT_FDCWD, source, AT_FDCWD, target);
    if (result == 0 && is_watched(source)) record('r', source, 0, target, strlen(target));
    return result;
}

int unlink(const char *path) {
    int result = unlinkat(AT_FDCWD, path, 0);
    if (result == 0 && is_watched(path)) record('u', path, 0, NULL, 0);
    return result;
}
