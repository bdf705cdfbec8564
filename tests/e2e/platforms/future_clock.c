/* Moves the wall clock of a process five years ahead, when it is loaded with LD_PRELOAD.
 *
 * libfaketime 0.9.10 cannot do this, because it breaks Python's time.sleep. The times of files stay as they are.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define OFFSET_S (5 * 365L * 24 * 3600)
#define ORIGINAL(name) static __typeof__(name) *original; if (!original) original = dlsym(RTLD_NEXT, #name)

int clock_gettime(clockid_t clock, struct timespec *now) {
    ORIGINAL(clock_gettime);
    int result = original(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += OFFSET_S;
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    ORIGINAL(gettimeofday);
    int result = original(now, zone);
    if (result == 0) now->tv_sec += OFFSET_S;
    return result;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

/* Convert a deadline for the kernel. One on the monotonic clock is a far smaller number, and stays as it is. */
static struct timespec real_deadline(const struct timespec *deadline) {
    struct timespec converted = *deadline;
    if (converted.tv_sec > time(NULL) - OFFSET_S) converted.tv_sec -= OFFSET_S;
    return converted;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    ORIGINAL(pthread_cond_timedwait);
    struct timespec converted = real_deadline(deadline);
    return original(condition, mutex, &converted);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    ORIGINAL(sem_timedwait);
    struct timespec converted = real_deadline(deadline);
    return original(semaphore, &converted);
}

/* gRPC waits on futexes directly. */
long syscall(long number, ...) {
    ORIGINAL(syscall);
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) arguments[index] = va_arg(list, long);
    va_end(list);
    struct timespec converted;
    if (number == SYS_futex && (arguments[1] & FUTEX_CLOCK_REALTIME) && arguments[3]) {
        converted = real_deadline((const struct timespec *)arguments[3]);
        arguments[3] = (long)&converted;
    }
    return original(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
