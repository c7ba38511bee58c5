/* Signals belong to the application. Library threads block every signal that an application can wait for. An
 * application thread blocks its signals while it runs Go code, because a handler without SA_ONSTACK would run on a
 * goroutine's stack, which is small and lies in Go's heap. */
#include "internal.h"

#include <errno.h>

/* ---- The library's own threads ---- */

/* A constructor without a priority creates Go's first thread, which passes its signal mask on to all other Go threads.
 * The two constructors below run before and after that constructor: the first has a priority, and the second is linked
 * after Go's object file. A test checks the mask of every thread. */
static sigset_t loading;

__attribute__((constructor(101))) static void before_go(void) {
    sigset_t all;
    (void)sigfillset(&all);
    /* pthread_sigmask fails only if its first argument is invalid, so this file ignores its result. */
    (void)pthread_sigmask(SIG_SETMASK, &all, &loading);
}

__attribute__((constructor)) static void after_go(void) { (void)pthread_sigmask(SIG_SETMASK, &loading, NULL); }

/* ---- Application threads that run Go code ---- */

/* Blocks all signals except those that a fault raises. Go turns a fault in its own code into an error, but a fault
 * whose signal is blocked ends the process. */
static void hold(sigset_t *before) {
    static const int faults[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS};
    sigset_t held;
    (void)sigfillset(&held);
    for (size_t i = 0; i < sizeof faults / sizeof faults[0]; i++) (void)sigdelset(&held, faults[i]);
    (void)pthread_sigmask(SIG_BLOCK, &held, before);
}

void oar_go_enter(struct oar_passage *p) {
    struct oar_thread *t = oar_thread_mine();
    hold(&p->mask);
    p->before = t == NULL ? NULL : t->outside;
    if (t != NULL) t->outside = &p->mask;
}

void oar_go_leave(struct oar_passage *p) {
    struct oar_thread *t = oar_thread_mine();
    if (t != NULL) t->outside = p->before;
    (void)pthread_sigmask(SIG_SETMASK, &p->mask, NULL);
}

void oar_signals_of_host(const struct oar_thread *t) {
    if (t->outside != NULL) (void)pthread_sigmask(SIG_SETMASK, t->outside, NULL);
}

void oar_signals_of_go(const struct oar_thread *t) {
    sigset_t unused;
    if (t->outside != NULL) hold(&unused);
}

/* ---- Background tasks ---- */

void oar_errand_begin(struct oar_errand *e) {
    memset(e, 0, sizeof *e);
    (void)sem_init(&e->done, 0, 0); /* fails only if the initial value is too large */
}

void oar_errand_ends(struct oar_errand *e, oar_status status) {
    struct oar_thread *t = oar_thread_mine();
    e->status = status;
    /* The task takes over the thread's error messages. The thread allocates new buffers at its next failure. */
    if (t != NULL && status != OAR_OK) {
        e->detail = t->detail;
        e->text = t->text;
        e->address = t->address;
        t->text = t->address = NULL;
        t->text_cap = t->address_cap = 0;
    }
    (void)sem_post(&e->done); /* cannot overflow; the waiting thread may now free the task */
}

oar_status oar_errand_end(struct oar_errand *e) {
    while (sem_wait(&e->done) != 0 && errno == EINTR) {}
    (void)sem_destroy(&e->done);
    if (e->status != OAR_OK) {
        struct oar_failure f = {.status = e->status, .cause = e->detail.cause, .text = e->text, .leader = e->detail.leader,
                                .address = e->address, .system_error = e->detail.system_error};
        if (f.text != NULL) f.text_len = strlen(f.text);
        if (f.address != NULL) f.address_len = strlen(f.address);
        (void)oar_failed_with(&f);
    }
    free(e->text);
    free(e->address);
    return e->status;
}
