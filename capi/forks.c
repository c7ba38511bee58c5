/* A forked child closes the library's sockets and lock files (design/bindings.md#forks). The handlers of fork may do only
 * what a signal handler may do, so this file uses no lock and no malloc. It makes its system calls directly: the wrappers of
 * close and nanosleep are cancellation points, and glibc 2.28 has no symbol for fstat. */
#include "forks.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stddef.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* The file that each descriptor number had when the library opened it, or 0. Go closes connections without notice, and
 * the host may reuse the number, so a child compares the files. Unused pages of the table take no memory. */
enum { DESCRIPTORS_MAX = 1 << 20 };
static _Atomic uint64_t identities[DESCRIPTORS_MAX];
static atomic_int used; /* the table is empty from this index on */

/* The numbers of running forks, and of descriptors that are being opened. Each side waits for the other. */
static atomic_int forking, opening;

/* The waits are limited to about a second. The other side may need a lock that a fork handler of the host has taken. */
enum { PAUSES_MAX = 5000 };

static void pause_briefly(void) {
    struct timespec time = {.tv_nsec = 150 * 1000};
    (void)syscall(SYS_nanosleep, &time, NULL); /* a signal only shortens the pause */
}

/* Returns 0 if the descriptor is closed. */
static uint64_t identity_of(int fd) {
    struct stat file;
    if (syscall(SYS_fstat, fd, &file) != 0) return 0;
    return ((uint64_t)file.st_dev << 32) ^ (uint64_t)file.st_ino;
}

void oar_forks_postpone(bool postpone) {
    if (!postpone) {
        atomic_fetch_sub(&opening, 1);
        return;
    }
    atomic_fetch_add(&opening, 1);
    for (int i = 0; i < PAUSES_MAX && atomic_load(&forking) > 0; i++) {
        atomic_fetch_sub(&opening, 1);
        pause_briefly();
        atomic_fetch_add(&opening, 1);
    }
}

uint64_t oar_forks_close_in_child(int fd) {
    if (fd >= DESCRIPTORS_MAX) return 0;
    uint64_t identity = identity_of(fd);
    atomic_store(&identities[fd], identity);
    int end = atomic_load(&used);
    while (end <= fd && !atomic_compare_exchange_weak(&used, &end, fd + 1)) {}
    return identity;
}

void oar_forks_forget(int fd, uint64_t identity) {
    /* The comparison keeps the entry if the library has reused the number. */
    if (fd < DESCRIPTORS_MAX) (void)atomic_compare_exchange_strong(&identities[fd], &identity, 0);
}

static void before_fork(void) {
    atomic_fetch_add(&forking, 1);
    for (int i = 0; i < PAUSES_MAX && atomic_load(&opening) > 0; i++) pause_briefly();
}

static void in_parent(void) { atomic_fetch_sub(&forking, 1); }

static void in_child(void) {
    int end = atomic_exchange(&used, 0); /* all descriptors of this process belong to the host from now on */
    atomic_store(&opening, 0);
    for (int fd = 0; fd < end; fd++) {
        uint64_t identity = atomic_load(&identities[fd]);
        if (identity != 0 && identity == identity_of(fd)) (void)syscall(SYS_close, fd); /* nobody could receive an error */
    }
}

__attribute__((constructor)) static void watch_forks(void) {
    (void)pthread_atfork(before_fork, in_parent, in_child); /* fails only if memory runs out during loading */
}
