/* A semaphore whose timeouts use the monotonic clock, so that setting the system time neither shortens nor lengthens a
 * wait. glibc offers that as sem_clockwait only from version 2.30, and the library also runs on 2.28. A condition
 * variable is no substitute, because a signal cannot interrupt a wait on it. */
#include "internal.h"

#include <errno.h>
#include <linux/futex.h>
#include <sys/syscall.h>
#include <unistd.h>

void oar_semaphore_post(struct oar_semaphore *s) {
    atomic_fetch_add(&s->count, 1);
    /* A thread that this load misses has not entered the kernel yet, and the kernel will show it the new count. */
    if (atomic_load(&s->sleepers) > 0) (void)syscall(SYS_futex, &s->count, FUTEX_WAKE_PRIVATE, 1, NULL, NULL, 0);
}

static bool try_decrement(struct oar_semaphore *s) {
    unsigned count = atomic_load(&s->count);
    while (count > 0)
        if (atomic_compare_exchange_weak(&s->count, &count, count - 1)) return true;
    return false;
}

int oar_semaphore_wait(struct oar_semaphore *s, const struct timespec *deadline) {
    while (!try_decrement(s)) {
        atomic_fetch_add(&s->sleepers, 1);
        /* Unlike FUTEX_WAIT, this operation takes an absolute time on CLOCK_MONOTONIC. */
        long failed = syscall(SYS_futex, &s->count, FUTEX_WAIT_BITSET_PRIVATE, 0, deadline, NULL, FUTEX_BITSET_MATCH_ANY);
        int error = failed != 0 ? errno : 0;
        atomic_fetch_sub(&s->sleepers, 1);
        if (error != 0 && error != EAGAIN) return error;
    }
    return 0;
}
