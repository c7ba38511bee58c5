/* The features for event loops: the file descriptor of a queue, and submitting many calls at once. */
#include "harness.h"

#include <poll.h>

static struct machine machine;
static oar_server *server;
static oar_client *client;
static oar_queue *queue;
static int fd;

static void set_up(void) {
    machine_init(&machine);
    server = start_single_with_client(&machine_plain, &machine, &client);
    OK(oar_queue_new(&queue));
    OK(oar_queue_fd(queue, &fd));
}

static void tear_down(void) {
    OK(oar_client_free(client));
    OK(oar_queue_free(queue));
    OK(oar_server_free(server));
}

/* Reports whether the descriptor becomes readable within `timeout` milliseconds. */
static bool becomes_readable(int timeout) {
    struct pollfd p = {fd, POLLIN, 0};
    int n = poll(&p, 1, timeout);
    CHECK(n >= 0 && (n == 0 || p.revents == POLLIN));
    return n == 1;
}

static const int wait_max_ms = (int)(WAIT_MAX / OAR_MILLISECOND);

/* The descriptor is readable exactly when oar_queue_next would return at once. */
static void descriptor_is_readable_while_queue_has_results(void) {
    oar_completion c[2];
    size_t n;
    int same = -1;
    set_up();
    OK(oar_queue_fd(queue, &same));
    CHECK(same == fd && !becomes_readable(0));
    for (uint64_t i = 0; i < 3; i++) OK(oar_client_query_queued(client, NULL, NULL, 0, queue, i));
    for (size_t all = 0; all < 3; all += n) {
        CHECK(becomes_readable(wait_max_ms));
        OK(oar_queue_next(queue, 0, c, sizeof c[0], 2, &n));
        CHECK(n > 0);
    }
    CHECK(!becomes_readable(0));
    IS(oar_queue_next(queue, 0, c, sizeof c[0], 2, &n), OAR_ERR_TIMEOUT);
    OK(oar_propose_queued(server, NULL, "gate", 4, queue, 3));
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    OK(oar_queue_close(queue));
    CHECK(!becomes_readable(0)); /* one call is still pending */
    gate_open(&machine.gate);
    CHECK(becomes_readable(wait_max_ms));
    OK(oar_queue_next(queue, 0, c, sizeof c[0], 2, &n));
    CHECK(n == 1 && becomes_readable(0));
    IS(oar_queue_next(queue, 0, c, sizeof c[0], 2, &n), OAR_ERR_CLOSED);
    CHECK(becomes_readable(0));
    FAILS_WITH(oar_queue_fd(queue, NULL), OAR_ERR_ARGUMENT, "fd");
    tear_down();
    IS(oar_queue_fd(queue, &fd), OAR_ERR_HANDLE);
    CHECK(fd == -1);
}

/* Takes `count` completions, and counts for each tag how often it was completed or rejected as busy. */
static void take_completions(size_t count, int *done, int *busy) {
    oar_completion c[64];
    size_t n;
    for (size_t all = 0; all < count; all += n) {
        OK(oar_queue_next(queue, WAIT_MAX, c, sizeof c[0], 64, &n));
        for (size_t i = 0; i < n; i++) {
            CHECK(c[i].tag < 4000);
            if (c[i].status == OAR_ERR_BUSY) HAS(c[i].text, "waiting_bytes_max");
            (c[i].status == OAR_ERR_BUSY ? busy : done)[c[i].tag]++;
        }
    }
}

static void batch_completes_each_item_once(void) {
    enum { MANY = 3000 };
    static char commands[2 * MANY];
    static size_t lengths[MANY];
    static int done[4000], busy[4000];
    set_up();
    for (size_t i = 0; i < MANY; i++) {
        memcpy(commands + 2 * i, "+1", 2);
        lengths[i] = 2;
    }
    OK(oar_client_propose_batch(client, NULL, commands, lengths, MANY, queue, 1000));
    take_completions(MANY, done, busy);
    for (int i = 0; i < 4000; i++) CHECK(done[i] == (i >= 1000) && busy[i] == 0);
    CHECK(sum_of(server) == MANY);
    memset(lengths, 0, sizeof lengths);
    OK(oar_client_query_batch(client, NULL, NULL, lengths, 10, queue, 0));
    take_completions(10, done, busy);
    for (int i = 0; i < 10; i++) CHECK(done[i] == 1);
    OK(oar_client_propose_batch(client, NULL, NULL, NULL, 0, queue, 0));
    FAILS_WITH(oar_client_propose_batch(client, NULL, "+1", NULL, 1, queue, 0), OAR_ERR_ARGUMENT, "lengths");
    lengths[1] = 1;
    FAILS_WITH(oar_client_propose_batch(client, NULL, NULL, lengths, 2, queue, 0), OAR_ERR_ARGUMENT, "NULL");
    IS(oar_client_propose_batch(client, NULL, "+1", lengths, 2, BOGUS(oar_queue, 8), 0), OAR_ERR_HANDLE);
    OK(oar_queue_close(queue));
    FAILS_WITH(oar_client_query_batch(client, NULL, "+1", lengths, 2, queue, 0), OAR_ERR_CLOSED, "queue");
    tear_down();
    IS(oar_client_query_batch(client, NULL, "+1", lengths, 2, queue, 0), OAR_ERR_HANDLE);
    CHECK(machine.sum == MANY && counts().calls == 0 && counts().queues == 0);
}

/* If a batch exceeds the client's limit, only the commands above the limit are rejected. */
static void batch_items_above_the_limit_are_busy(void) {
    enum { MANY = 20 };
    static char commands[MANY * 1000];
    static int done[4000], busy[4000];
    size_t lengths[MANY];
    char address[32];
    oar_client_options options;
    int all = 0, silent = silent_server(address, sizeof address);
    set_up();
    OK(oar_client_free(client));
    OAR_INIT(&options);
    options.servers = address;
    options.waiting_bytes_max = 8000;
    OK(oar_client_open(NULL, &options, &client));
    for (int i = 0; i < MANY; i++) lengths[i] = 1000;
    OK(oar_client_propose_batch(client, NULL, commands, lengths, MANY, queue, 0));
    OK(oar_client_close(client));
    take_completions(MANY, done, busy);
    for (int i = 0; i < MANY; i++) {
        CHECK(done[i] + busy[i] == 1);
        all += busy[i];
    }
    CHECK(all >= MANY - 8 && all < MANY && busy[0] == 0);
    tear_down();
    CHECK(close(silent) == 0);
}

/* Completion callbacks may submit batches too. */
static int called;
static void submit_batch_from_callback(void *user_data, const oar_completion *c) {
    const size_t lengths[2] = {2, 2};
    CHECK(c->status == OAR_OK);
    OK(oar_client_propose_batch(client, NULL, "+1+1", lengths, 2, user_data, 0));
    ADD(called);
}

static void callbacks_can_submit_batches(void) {
    static int done[4000], busy[4000];
    set_up();
    for (int i = 0; i < 200; i++) OK(oar_client_propose_async(client, NULL, "+1", 2, submit_batch_from_callback, queue));
    for (int i = 0; i < 200; i++) OK(oar_propose_async(server, NULL, "+1", 2, submit_batch_from_callback, queue));
    take_completions(800, done, busy);
    EVENTUALLY(GET(called) == 400);
    CHECK(sum_of(server) == 1200 && done[0] == 400 && done[1] == 400);
    tear_down();
}

const struct test event_loops_tests[] = {
    TEST(event_loops, descriptor_is_readable_while_queue_has_results),
    TEST(event_loops, batch_completes_each_item_once),
    TEST(event_loops, batch_items_above_the_limit_are_busy),
    TEST(event_loops, callbacks_can_submit_batches),
    {NULL, NULL},
};
