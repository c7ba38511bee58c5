/* Signals belong to the application. The signals that it waits for reach it, and its handlers run on its own stacks. */
#include "harness.h"

#include <dirent.h>

static struct machine machine;

/* Reports whether an application can wait for a signal. That excludes SIGKILL and SIGSTOP, the signals of faults,
 * glibc's internal signals, and SIGURG, with which Go preempts goroutines. */
static bool is_waitable(int signal) {
    switch (signal) {
    case SIGKILL: case SIGSTOP: case SIGSEGV: case SIGBUS: case SIGFPE: case SIGILL: case SIGTRAP: case SIGURG: case 32: case 33:
        return false;
    default: return true;
    }
}

/* Returns the signal mask of one of this process's threads, as the kernel reports it. */
static unsigned long long blocked_signals(const char *thread) {
    char path[64], line[256];
    unsigned long long mask = 0;
    (void)snprintf(path, sizeof path, "/proc/self/task/%.20s/status", thread);
    FILE *f = fopen(path, "r");
    if (f == NULL) return ~0ULL; /* the thread has exited */
    while (fgets(line, sizeof line, f) != NULL)
        if (sscanf(line, "SigBlk: %llx", &mask) == 1) break;
    (void)fclose(f);
    return mask;
}

static oar_server *start_used_server(void) {
    oar_server *server = start_single(&machine_full, &machine);
    for (int i = 1; i <= 20; i++) add(server, 1, i);
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    return server;
}

static void library_threads_block_all_signals(void) {
    char mine[24];
    int looked = 0;
    machine_init(&machine);
    oar_server *server = start_used_server();
    (void)snprintf(mine, sizeof mine, "%ld", (long)getpid());
    DIR *dir = opendir("/proc/self/task");
    CHECK(dir != NULL);
    for (struct dirent *e; (e = readdir(dir)) != NULL;) {
        if (e->d_name[0] == '.' || strcmp(e->d_name, mine) == 0) continue;
        unsigned long long mask = blocked_signals(e->d_name);
        looked++;
        for (int s = 1; s <= 64; s++)
            if (is_waitable(s) && (mask >> (s - 1) & 1) == 0) fail_at(__FILE__, __LINE__, "thread %s takes signal %d", e->d_name, s);
    }
    (void)closedir(dir);
    CHECK(looked >= 3);
    OK(oar_server_free(server));
}

/* A service usually blocks its signals before it creates threads, and then waits for them. */
static void blocked_signals_reach_sigwait(void) {
    sigset_t all, before, after, one;
    machine_init(&machine);
    (void)sigemptyset(&all);
    for (int s = 1; s <= 64; s++)
        /* SIGALRM must still end a test that hangs */
        if (is_waitable(s) && s != SIGALRM && s != SIGABRT) (void)sigaddset(&all, s);
    CHECK(pthread_sigmask(SIG_BLOCK, &all, &before) == 0);
    oar_server *server = start_used_server();
    for (int s = 1; s <= 64; s++) {
        struct timespec patience = {10, 0};
        if (!sigismember(&all, s)) continue;
        (void)sigemptyset(&one), (void)sigaddset(&one, s);
        for (int i = 0; i < 5; i++) {
            CHECK(kill(getpid(), s) == 0);
            add(server, 1, sum_of(server) + 1);
            if (sigtimedwait(&one, NULL, &patience) != s) fail_at(__FILE__, __LINE__, "signal %d did not arrive", s);
        }
    }
    CHECK(pthread_sigmask(SIG_SETMASK, NULL, &after) == 0);
    for (int s = 1; s <= 64; s++) CHECK(sigismember(&after, s) == (sigismember(&all, s) || sigismember(&before, s)));
    OK(oar_server_free(server));
}

/* ---- Handlers ---- */

static __thread char *stack_from, *stack_to;
static int handled, on_foreign_stack;

/* A typical handler: it is installed without SA_ONSTACK, and needs more stack than a goroutine has. */
static void handle_signal(int signal) {
    volatile char large_array[100000];
    char *here = (char *)(uintptr_t)large_array;
    (void)signal;
    if (here < stack_from || here >= stack_to) {
        ADD(on_foreign_stack); /* on a foreign stack, writing the array would corrupt memory */
        return;
    }
    for (size_t i = 0; i < sizeof large_array; i += 512) large_array[i] = 1;
    ADD(handled);
}

static void record_stack_bounds(void) {
    pthread_attr_t attr;
    void *at;
    size_t size;
    CHECK(pthread_getattr_np(pthread_self(), &attr) == 0 && pthread_attr_getstack(&attr, &at, &size) == 0);
    (void)pthread_attr_destroy(&attr);
    stack_from = at, stack_to = stack_from + size;
}

static void install_handlers(void) {
    struct sigaction action;
    memset(&action, 0, sizeof action);
    action.sa_handler = handle_signal;
    CHECK(sigaction(SIGUSR1, &action, NULL) == 0 && sigaction(SIGCHLD, &action, NULL) == 0 && sigaction(SIGPROF, &action, NULL) == 0);
}

static oar_server *shared;
static int calling;

static void *call_thread(void *unused) {
    record_stack_bounds();
    ADD(calling);
    for (int i = 0; GET(handled) < 3000 && GET(on_foreign_stack) == 0; i++) {
        OK(oar_propose(shared, NULL, "+1", 2, OAR_FOREVER, NULL, NULL));
        for (int k = 0; k < 20; k++) (void)counts(); /* each call enters and leaves Go */
    }
    return unused;
}

static void handlers_run_on_the_application_stack(void) {
    const int signals[] = {SIGUSR1, SIGCHLD, SIGPROF};
    pthread_t callers[3];
    machine_init(&machine);
    record_stack_bounds();
    shared = start_single(&machine_full, &machine);
    install_handlers(); /* installed after the library's handlers */
    for (int i = 0; i < 3; i++) callers[i] = spawn(call_thread, NULL);
    EVENTUALLY(GET(calling) == 3);
    while (GET(handled) < 3000 && GET(on_foreign_stack) == 0)
        for (int i = 0; i < 3; i++) CHECK(pthread_kill(callers[i], signals[i]) == 0);
    for (int i = 0; i < 3; i++) join(callers[i]);
    CHECK(GET(on_foreign_stack) == 0);
    OK(oar_server_free(shared));
}

/* ---- Waits ---- */

static pthread_t waiting;

/* Sends a signal to the waiting thread, and waits until its handler has run. */
static void *interrupt_waiter(void *unused) {
    int before = GET(handled);
    CHECK(pthread_kill(waiting, SIGUSR1) == 0);
    EVENTUALLY(GET(handled) > before);
    return unused;
}

static void *interrupt_and_close(void *unused) {
    (void)interrupt_waiter(NULL);
    OK(oar_server_close(shared));
    return unused;
}

/* A thread in oar_server_wait_stopped runs signal handlers, and continues to wait after a handler has returned. */
static void handlers_run_during_long_waits(void) {
    machine_init(&machine);
    record_stack_bounds();
    install_handlers();
    waiting = pthread_self();
    shared = start_single(&machine_full, &machine);
    pthread_t other = spawn(interrupt_and_close, NULL);
    IS(oar_server_wait_stopped(shared, OAR_FOREVER), OAR_ERR_CLOSED);
    join(other);
    CHECK(GET(handled) == 1 && GET(on_foreign_stack) == 0);
    OK(oar_server_free(shared));
}

/* ---- Callbacks on the calling thread ---- */

/* A state machine that counts commands, and checks that its thread has the application's signal mask. */
static oar_status apply_checking_mask(void *count, const oar_entry *entries, size_t entry_count, oar_results *results) {
    sigset_t mask;
    CHECK(pthread_sigmask(SIG_SETMASK, NULL, &mask) == 0);
    CHECK(!sigismember(&mask, SIGINT) && !sigismember(&mask, SIGTERM) && sigismember(&mask, SIGUSR2));
    (void)entries;
    for (size_t i = 0; i < entry_count; i++) {
        ++*(long *)count;
        OK(oar_results_add(results, count, sizeof(long)));
    }
    ADD(handled);
    return OAR_OK;
}
static oar_status query_count(void *count, const void *query, size_t len, oar_buf *answer) {
    return (void)query, (void)len, oar_buf_append(answer, count, sizeof(long));
}
static oar_status prepare_count(void *count, void **snapshot) { return *snapshot = (void *)*(long *)count, OAR_OK; }
static oar_status write_count(void *count, void *snapshot, oar_writer *writer) {
    long captured = (long)snapshot;
    return (void)count, oar_writer_write(writer, &captured, sizeof captured);
}
static oar_status restore_count(void *count, oar_reader *reader) {
    long read;
    size_t got;
    oar_status status = oar_reader_read(reader, &read, sizeof read, &got);
    if (status == OAR_OK && got < sizeof read) status = oar_fail("it ends too early");
    if (status == OAR_OK) *(long *)count = read;
    return status;
}
static oar_status new_count(void *user_data, uint64_t number, void **made) {
    return (void)user_data, (void)number, (*made = calloc(1, sizeof(long))) == NULL ? OAR_ERR_NO_MEMORY : OAR_OK;
}

static void callbacks_have_the_application_mask(void) {
    sigset_t mine;
    oar_state_machine vtable;
    oar_check_options options;
    OAR_INIT(&vtable), OAR_INIT(&options);
    vtable.apply = apply_checking_mask, vtable.query = query_count, vtable.snapshot_prepare = prepare_count, vtable.snapshot_write = write_count, vtable.restore = restore_count, vtable.destroy = free;
    options.machine = &vtable, options.machine_new = new_count, options.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED;
    (void)sigemptyset(&mine), (void)sigaddset(&mine, SIGUSR2);
    CHECK(pthread_sigmask(SIG_BLOCK, &mine, NULL) == 0);
    OK(oar_state_machine_check(&options, NULL));
    CHECK(GET(handled) > 0);
}

const struct test signals_tests[] = {
    TEST(signals, library_threads_block_all_signals),
    TEST(signals, blocked_signals_reach_sigwait),
    TEST(signals, handlers_run_on_the_application_stack),
    TEST(signals, handlers_run_during_long_waits),
    TEST(signals, callbacks_have_the_application_mask),
    {NULL, NULL},
};
