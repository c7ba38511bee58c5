/* Starts and frees many servers in a row, and checks that nothing leaks. */
#include "harness.h"

#include <sys/time.h>

static struct machine machine;

static long resident_bytes(void) { /* in bytes */
    long pages = 0, size;
    FILE *f = fopen("/proc/self/statm", "r");
    CHECK(f != NULL && fscanf(f, "%ld %ld", &size, &pages) == 2);
    (void)fclose(f);
    return pages * sysconf(_SC_PAGESIZE);
}

static void start_and_free(oar_config *config, bool everything) {
    machine.sum = 0; /* the state machine must start empty */
    oar_server *server = start_server(config, 1, &machine_full, &machine);
    oar_client *client = NULL;
    oar_events *events = NULL;
    oar_queue *queue = NULL;
    oar_call *call = NULL;
    if (everything) {
        oar_completion c;
        size_t n;
        int fd;
        OK(oar_server_wait_ready(server, WAIT_MAX));
        OK(oar_client_open(config, NULL, &client));
        OK(oar_events_open(server, NULL, &events));
        OK(oar_queue_new(&queue));
        OK(oar_queue_fd(queue, &fd));
        OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
        OK(oar_propose_queued(server, NULL, "+1", 2, queue, 1));
        OK(oar_queue_next(queue, WAIT_MAX, &c, sizeof c, 1, &n));
        OK(oar_propose_start(server, NULL, "+1", 2, &call));
        IS(oar_propose(server, NULL, "+1", 2, 0, NULL, NULL), OAR_ERR_NOT_SENT);
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    OK(oar_server_close(server));
    OK(oar_call_free(call));
    OK(oar_queue_free(queue));
    OK(oar_events_free(events));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

static void check_back_to(oar_counts base) {
    EVENTUALLY(counts().bytes == base.bytes && counts().goroutines <= base.goroutines);
    oar_counts c = counts();
    CHECK(c.configs == base.configs && c.servers == 0 && c.clients == 0 && c.calls == 0 && c.queues == 0 && c.events == 0);
}

static int signals;
static void count_signal(int signal) { (void)signal, ADD(signals); }

/* Sends a signal for each millisecond of processor time, to a handler without SA_ONSTACK and SA_RESTART. */
static void begin_signals(void) {
    const struct sigaction action = {.sa_handler = count_signal};
    const struct itimerval often = {{0, 1000}, {0, 1000}};
    CHECK(sigaction(SIGPROF, &action, NULL) == 0 && setitimer(ITIMER_PROF, &often, NULL) == 0);
}

static void run_many_servers(int count, int every) {
    long early = 0;
    machine_init(&machine);
    oar_config *config = cluster_config(1, true);
    oar_counts base = counts();
    int files = 0, threads = 0;
    for (int i = 1; i <= count; i++) {
        start_and_free(config, i % every == 0);
        if (i == every) files = count_entries("/proc/self/fd"), threads = count_entries("/proc/self/task");
        if (i % 100 == 0) check_back_to(base);
        if (i == count / 5) early = resident_bytes();
    }
    long late = resident_bytes();
    EVENTUALLY(count_entries("/proc/self/fd") <= files);
    CHECK(count_entries("/proc/self/task") < threads + 64); /* Go keeps a few idle threads for reuse */
    /* The Go runtime's heap stays at about the same size. A leak would add some 100 KiB for each server. */
    if (late > early + (48 << 20)) fail_at(__FILE__, __LINE__, "%ld KiB after %d servers, %ld KiB after %d", early >> 10, count / 5, late >> 10, count);
    CHECK(machine.destroyed == count && machine.released == machine.prepared);
    OK(oar_config_free(config));
}

static void servers_in_memory_leak_nothing(void) {
    const struct itimerval never = {{0, 0}, {0, 0}};
    begin_signals();
    run_many_servers(getenv("ASAN_OPTIONS") == NULL ? 1000 : 200, 5);
    CHECK(setitimer(ITIMER_PROF, &never, NULL) == 0 && GET(signals) > 0);
}

static void servers_on_disk_leak_nothing(void) {
    machine_init(&machine);
    oar_config *config = cluster_config(1, false);
    oar_counts base = counts();
    for (int i = 1; i <= (getenv("ASAN_OPTIONS") == NULL ? 50 : 15); i++) start_and_free(config, i % 5 == 0);
    check_back_to(base);
    OK(oar_config_free(config));
}

/* Failed calls must not leak either. */
static void failed_calls_leak_nothing(void) {
    oar_server_options o;
    oar_server *server;
    oar_client *client;
    oar_config *bad, *config = cluster_config(1, true);
    machine_init(&machine);
    OAR_INIT(&o);
    oar_counts base = counts();
    for (int i = 0; i < 500; i++) {
        IS(oar_config_parse("nonsense", 8, NULL, &bad), OAR_ERR_CONFIG);
        o.machine = NULL;
        IS(oar_server_open(config, 1, &o, &server), OAR_ERR_ARGUMENT);
        o.machine = &machine_full, o.machine_user_data = &machine;
        CHECK(oar_server_open(config, 77, &o, &server) != OAR_OK);
        OK(oar_server_open(config, 1, &o, &server));
        IS(oar_propose(server, NULL, "+1", 2, OAR_SECOND, NULL, NULL), OAR_ERR_ORDER);
        OK(oar_server_free(server));
        OK(oar_client_open(config, NULL, &client));
        IS(oar_client_propose(client, NULL, "+1", 2, 0, NULL, NULL), OAR_ERR_NOT_SENT);
        OK(oar_client_free(client));
    }
    check_back_to(base);
    OK(oar_config_free(config));
}

const struct test leaks_tests[] = {
    TEST(leaks, servers_in_memory_leak_nothing),
    TEST(leaks, servers_on_disk_leak_nothing),
    TEST(leaks, failed_calls_leak_nothing),
    {NULL, NULL},
};
