/* Signals belong to the application. Library threads block every signal that an application can wait for. An
 * application thread blocks its signals while it runs Go code, because a handler without SA_ONSTACK would run on a
 * goroutine's stack, which is small and lies in Go's heap. */
#include "internal.h"

#include <errno.h>

/* ---- The library's own threads ---- */

/* A constructor without a priority creates Go's first thread, which passes its signal mask on to all other Go threads.
 * The two constructors below run before and after that constructor: the first has a priority, and the second is linked
 * after Go's object file. A test checks the mask of every thread. */
static sigset_t mask_at_load;

__attribute__((constructor(101))) static void before_go(void) {
    sigset_t all;
    (void)sigfillset(&all);
    /* pthread_sigmask fails only if its first argument is invalid, so this file ignores its result. */
    (void)pthread_sigmask(SIG_SETMASK, &all, &mask_at_load);
}

__attribute__((constructor)) static void after_go(void) { (void)pthread_sigmask(SIG_SETMASK, &mask_at_load, NULL); }

/* ---- Application threads that run Go code ---- */

/* Blocks all signals except those that a fault raises. Go turns a fault in its own code into an error, but a fault
 * whose signal is blocked ends the process. */
static void block_signals(sigset_t *before) {
    static const int faults[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS};
    sigset_t blocked;
    (void)sigfillset(&blocked);
    for (size_t i = 0; i < sizeof faults / sizeof faults[0]; i++) (void)sigdelset(&blocked, faults[i]);
    (void)pthread_sigmask(SIG_BLOCK, &blocked, before);
}

void oar_go_enter(struct oar_go_call *p) {
    struct oar_thread *t = oar_current_thread();
    block_signals(&p->mask);
    p->before = t == NULL ? NULL : t->host_mask;
    if (t != NULL) t->host_mask = &p->mask;
}

void oar_go_leave(struct oar_go_call *p) {
    struct oar_thread *t = oar_current_thread();
    if (t != NULL) t->host_mask = p->before;
    (void)pthread_sigmask(SIG_SETMASK, &p->mask, NULL);
}

void oar_use_host_signals(const struct oar_thread *t) {
    if (t->host_mask != NULL) (void)pthread_sigmask(SIG_SETMASK, t->host_mask, NULL);
}

void oar_use_go_signals(const struct oar_thread *t) {
    sigset_t unused;
    if (t->host_mask != NULL) block_signals(&unused);
}

/* ---- Background tasks ---- */

void oar_task_init(struct oar_task *e) {
    memset(e, 0, sizeof *e);
    (void)sem_init(&e->done, 0, 0); /* fails only if the initial value is too large */
}

void oar_task_complete(struct oar_task *e, oar_status status) {
    struct oar_thread *t = oar_current_thread();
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

oar_status oar_task_wait(struct oar_task *e) {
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
