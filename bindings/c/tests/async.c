/* Asynchronous proposals and queries, with callbacks and with queues. */
#include "harness.h"

static struct machine machine;
static oar_server *server;
static oar_client *client; /* a client of `server` */

static void set_up(void) {
    machine_init(&machine);
    server = start_single_with_client(&machine_plain, &machine, &client);
}

static void tear_down(void) {
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

struct note {
    int called;
    oar_status status, cause;
    uint32_t class_bits;
    char result[64], text[256];
};

static void record_completion(void *user_data, const oar_completion *c) {
    struct note *n = user_data;
    CHECK(c->struct_size >= sizeof *c && c->text != NULL && c->leader_address != NULL);
    CHECK(c->class_bits == (oar_status_class(c->status) | (oar_status_class(c->cause) & OAR_CLASS_FATAL)));
    n->status = c->status;
    n->cause = c->cause;
    n->class_bits = c->class_bits;
    (void)snprintf(n->text, sizeof n->text, "%s", c->text);
    size_t len = c->result_len < sizeof n->result - 1 ? c->result_len : sizeof n->result - 1;
    if (len > 0) memcpy(n->result, c->result, len);
    n->result[len] = '\0';
    ADD(n->called);
}

static void each_callback_runs_once(void) {
    enum { EACH = 500 };
    static struct note notes[4 * EACH];
    set_up();
    for (int i = 0; i < EACH; i++) {
        OK(oar_propose_async(server, NULL, "+1", 2, record_completion, &notes[i]));
        OK(oar_query_async(server, NULL, NULL, 0, record_completion, &notes[EACH + i]));
        OK(oar_client_propose_async(client, NULL, "+1", 2, record_completion, &notes[2 * EACH + i]));
        OK(oar_client_query_async(client, NULL, NULL, 0, record_completion, &notes[3 * EACH + i]));
    }
    for (int i = 0; i < 4 * EACH; i++) EVENTUALLY(GET(notes[i].called) > 0);
    tear_down();
    for (int i = 0; i < 4 * EACH; i++) {
        CHECK(notes[i].called == 1 && notes[i].status == OAR_OK && notes[i].text[0] == '\0');
        /* results arrive in the order of the calls */
        if (i > 0 && i < EACH) CHECK(atol(notes[i].result) > atol(notes[i - 1].result));
    }
    CHECK(machine.sum == 2 * EACH);
}

/* Each completion callback proposes the next command. */
static int left;
static bool chain_of_client;
static void propose_next(void *user_data, const oar_completion *c) {
    if (c->status != OAR_OK) fail_at(__FILE__, __LINE__, "%s", c->text);
    if (__atomic_sub_fetch(&left, 1, __ATOMIC_SEQ_CST) < 0) return;
    OK(chain_of_client ? oar_client_propose_async(client, NULL, "+1", 2, propose_next, user_data)
                       : oar_propose_async(server, NULL, "+1", 2, propose_next, user_data));
}

static void callbacks_can_propose(void) {
    set_up();
    for (int round = 0; round < 2; round++) {
        chain_of_client = round == 1;
        PUT(left, 2000);
        for (int i = 0; i < 16; i++) OK(oar_propose_async(server, NULL, "+1", 2, propose_next, NULL));
        EVENTUALLY(GET(left) <= -16);
    }
    CHECK(sum_of(server) == 2 * 2016);
    tear_down();
}

/* Two servers reject calls at once, and each completion callback calls the other server. That must not deadlock. */
static oar_server *pair[2];
static int refusals;
static void call_other_server(void *user_data, const oar_completion *c) {
    static char large[3 << 20];
    oar_server *to = user_data == pair[0] ? pair[1] : pair[0];
    CHECK(c->status == OAR_ERR_NO_GROUP || c->status == OAR_ERR_TOO_LARGE);
    if (ADD(refusals) < 20) OK(oar_propose_async(to, NULL, large, sizeof large, call_other_server, to));
}

static void rejections_between_two_servers_do_not_deadlock(void) {
    struct machine second;
    oar_propose_options o;
    OAR_INIT(&o);
    o.group = 9;
    machine_init(&machine);
    machine_init(&second);
    pair[0] = start_single(&machine_plain, &machine);
    pair[1] = start_single(&machine_plain, &second);
    OK(oar_propose_async(pair[0], &o, "+1", 2, call_other_server, pair[0]));
    EVENTUALLY(GET(refusals) == 20);
    OK(oar_server_free(pair[0]));
    OK(oar_server_free(pair[1]));
}

/* A call with options.timeout completes once when the timeout expires, and its late result is dropped. */
static void calls_complete_once_at_their_timeout(void) {
    static struct note p, q, c, f;
    oar_propose_options po;
    oar_query_options qo;
    set_up();
    OAR_INIT(&po);
    OAR_INIT(&qo);
    po.timeout = qo.timeout = 500 * OAR_MILLISECOND;
    OK(oar_propose_async(server, NULL, "gate", 4, record_completion, &f)); /* blocks all later calls */
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    OK(oar_propose_async(server, &po, "+1", 2, record_completion, &p));
    OK(oar_query_async(server, &qo, NULL, 0, record_completion, &q));
    OK(oar_client_propose_async(client, &po, "+1", 2, record_completion, &c));
    EVENTUALLY(GET(p.called) + GET(q.called) + GET(c.called) == 3);
    CHECK(p.status == OAR_ERR_UNKNOWN && p.cause == OAR_ERR_TIMEOUT && p.class_bits == OAR_CLASS_MAYBE_COMMITTED && p.text[0] != '\0');
    CHECK(q.status == OAR_ERR_TIMEOUT && q.class_bits == OAR_CLASS_RETRYABLE);
    CHECK((c.status == OAR_ERR_UNKNOWN || c.status == OAR_ERR_NOT_SENT) && c.cause == OAR_ERR_TIMEOUT);
    IS(oar_propose(server, NULL, "+1", 2, 500 * OAR_MILLISECOND, NULL, NULL), OAR_ERR_UNKNOWN);
    CHECK(last_cause() == OAR_ERR_TIMEOUT);
    IS(oar_query(server, NULL, NULL, 0, 30 * OAR_MILLISECOND, NULL, NULL), OAR_ERR_TIMEOUT);
    IS(oar_barrier(server, 0, 30 * OAR_MILLISECOND), OAR_ERR_TIMEOUT);
    uint64_t session = 1;
    IS(oar_session_open(server, 0, 500 * OAR_MILLISECOND, &session), OAR_ERR_UNKNOWN);
    CHECK(session == 0);
    CHECK(GET(f.called) == 0);
    gate_open(&machine.gate);
    EVENTUALLY(GET(f.called) == 1);
    po.timeout = qo.timeout = WAIT_MAX; /* these calls complete in time */
    OK(oar_propose_async(server, &po, "+1", 2, record_completion, &p));
    OK(oar_query_async(server, &qo, NULL, 0, record_completion, &q));
    EVENTUALLY(GET(p.called) + GET(q.called) == 4);
    CHECK(p.status == OAR_OK && q.status == OAR_OK);
    tear_down();
    CHECK(p.called == 2 && q.called == 2 && c.called == 1);
}

static void count_timed_out_call(void *user_data, const oar_completion *c) {
    struct note *n = user_data;
    CHECK(c->status == OAR_OK || c->status == OAR_ERR_UNKNOWN);
    ADD(n->called);
}

/* The timeout frees a call, possibly while the server is still accepting it. */
static void timeouts_can_precede_the_acceptance(void) {
    static struct note n;
    oar_propose_options o;
    set_up();
    OAR_INIT(&o);
    o.timeout = 1;
    for (int i = 0; i < 500; i++) OK(oar_propose_async(server, &o, "+1", 2, count_timed_out_call, &n));
    EVENTUALLY(GET(n.called) == 500);
    tear_down();
    CHECK(n.called == 500);
}

static void errors_reach_the_callback(void) {
    static struct note n;
    set_up();
    OK(oar_query_async(server, NULL, "fail not today", 14, record_completion, &n));
    EVENTUALLY(GET(n.called) == 1);
    CHECK(n.status == OAR_ERR_QUERY);
    HAS(n.text, "not today");
    OK(oar_server_close(server));
    IS(oar_propose_async(server, NULL, "+1", 2, record_completion, &n), OAR_ERR_CLOSED); /* so the callback is never called */
    OK(oar_client_close(client));
    oar_status status = oar_client_propose_async(client, NULL, "+1", 2, record_completion, &n);
    CHECK(status == OAR_OK || status == OAR_ERR_CLOSED);
    if (status == OAR_OK) EVENTUALLY(GET(n.called) == 2);
    if (status == OAR_OK) CHECK(n.status == OAR_ERR_CLOSED);
    tear_down();
    CHECK(n.called == 1 + (status == OAR_OK));
}

/* ---- Queues ---- */

static void queue_delivers_each_result_once(void) {
    enum { EACH = 500, MOST = 64 };
    static int seen[4 * EACH];
    oar_completion c[MOST];
    oar_queue *queue;
    size_t n, all = 0;
    set_up();
    OK(oar_queue_new(&queue));
    IS(oar_queue_next(queue, 0, c, sizeof c[0], MOST, &n), OAR_ERR_TIMEOUT);
    IS(oar_queue_next(queue, 20 * OAR_MILLISECOND, c, sizeof c[0], MOST, &n), OAR_ERR_TIMEOUT);
    CHECK(n == 0);
    for (uint64_t i = 0; i < EACH; i++) {
        OK(oar_propose_queued(server, NULL, "+1", 2, queue, i));
        OK(oar_query_queued(server, NULL, NULL, 0, queue, EACH + i));
        OK(oar_client_propose_queued(client, NULL, "+1", 2, queue, 2 * EACH + i));
        OK(oar_client_query_queued(client, NULL, NULL, 0, queue, 3 * EACH + i));
    }
    OK(oar_queue_close(queue));
    FAILS_WITH(oar_propose_queued(server, NULL, "+1", 2, queue, 0), OAR_ERR_CLOSED, "queue");
    IS(oar_client_query_queued(client, NULL, NULL, 0, queue, 0), OAR_ERR_CLOSED);
    for (;;) { /* pending calls still complete */
        oar_status status = oar_queue_next(queue, WAIT_MAX, c, sizeof c[0], MOST, &n);
        if (status == OAR_ERR_CLOSED) break;
        OK(status);
        CHECK(n >= 1 && n <= MOST);
        for (size_t i = 0; i < n; i++) {
            CHECK(c[i].struct_size == sizeof c[i] && c[i].status == OAR_OK && c[i].result_len > 0 && c[i].tag < 4 * EACH);
            CHECK(c[i].text[0] == '\0' && seen[c[i].tag]++ == 0);
        }
        all += n;
    }
    CHECK(all == 4 * EACH && sum_of(server) == 2 * EACH);
    IS(oar_queue_next(queue, OAR_FOREVER, c, sizeof c[0], MOST, &n), OAR_ERR_CLOSED);
    OK(oar_queue_close(queue));
    OK(oar_queue_free(queue));
    tear_down();
}

static void *drain_thread(void *at) {
    oar_completion c[8];
    size_t n;
    oar_status status;
    while ((status = oar_queue_next(at, OAR_FOREVER, c, sizeof c[0], 8, &n)) == OAR_OK) continue;
    CHECK(status == OAR_ERR_CLOSED || status == OAR_ERR_HANDLE);
    return NULL;
}

/* Frees a queue that has pending calls and a waiting thread. */
static void queue_can_be_freed_with_pending_calls(void) {
    oar_queue *queue;
    oar_propose_options o;
    set_up();
    OK(oar_queue_new(&queue));
    pthread_t taker = spawn(drain_thread, queue);
    OK(oar_propose_queued(server, NULL, "gate", 4, queue, 0));
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    OAR_INIT(&o);
    o.timeout = 50 * OAR_MILLISECOND;
    for (uint64_t i = 0; i < 100; i++) OK(oar_propose_queued(server, i % 2 ? &o : NULL, "+1", 2, queue, i));
    for (uint64_t i = 0; i < 100; i++) OK(oar_client_propose_queued(client, NULL, "+1", 2, queue, i));
    OK(oar_queue_free(queue));
    join(taker);
    IS(oar_queue_free(queue), OAR_ERR_HANDLE);
    CHECK(counts().queues == 0);
    gate_open(&machine.gate);
    EVENTUALLY(GET(machine.sum) >= 100);
    tear_down();
}

static void held_proposals_complete_without_a_further_call(void) {
    oar_completion c;
    oar_queue *queue;
    oar_propose_options o;
    size_t n;
    set_up();
    OK(oar_queue_new(&queue));
    OAR_INIT(&o);
    o.flags = OAR_PROPOSE_MORE;
    for (uint64_t i = 0; i < 4; i++) {
        OK(i % 2 ? oar_propose_queued(server, &o, "+1", 2, queue, i) : oar_client_propose_queued(client, &o, "+1", 2, queue, i));
        OK(oar_queue_next(queue, WAIT_MAX, &c, sizeof c, 1, &n));
        CHECK(c.status == OAR_OK && c.tag == i);
    }
    OK(oar_propose_queued(server, &o, "+1", 2, queue, 4));
    OK(oar_client_propose_queued(client, &o, "+1", 2, queue, 5));
    OK(oar_client_close(client));
    OK(oar_server_close(server));
    for (int i = 0; i < 2; i++) OK(oar_queue_next(queue, 0, &c, sizeof c, 1, &n));
    OK(oar_queue_free(queue));
    tear_down();
}

/* Completions stay valid until the next call of oar_queue_next. */
static void completions_stay_valid_until_the_next_call(void) {
    oar_completion first, second;
    oar_queue *queue;
    size_t n;
    set_up();
    OK(oar_queue_new(&queue));
    OK(oar_propose_queued(server, NULL, "big 1000", 8, queue, 1));
    OK(oar_queue_next(queue, OAR_FOREVER, &first, sizeof first, 1, &n));
    OK(oar_query_queued(server, NULL, "fail with this", 14, queue, 2));
    EVENTUALLY(GET(machine.queried) == 1);
    add(server, 1, 1);
    CHECK(first.tag == 1 && first.result_len == 1000 && ((const char *)first.result)[999] == 'x');
    OK(oar_queue_next(queue, OAR_FOREVER, &second, sizeof second, 1, &n));
    CHECK(second.tag == 2 && second.status == OAR_ERR_QUERY);
    HAS(second.text, "with this");
    OK(oar_propose_queued(server, NULL, "+1", 2, queue, 3));
    add(server, 1, 3);
    OK(oar_queue_free(queue)); /* one completion was never taken */
    tear_down();
}

/* An application that submits faster than the cluster executes gets OAR_ERR_BUSY before memory runs out. Here the only
 * server never answers. */
static void pending_calls_are_limited_by_memory(void) {
    static char large[100000], small[1000];
    char address[32];
    oar_client_options options;
    oar_queue *queue;
    oar_call *call;
    struct note notes[2];
    uint64_t begun = 0;
    size_t n;
    int silent = silent_server(address, sizeof address);
    memset(notes, 0, sizeof notes);
    OAR_INIT(&options);
    options.servers = address, options.waiting_bytes_max = 50000;
    OK(oar_client_open(NULL, &options, &client));
    OK(oar_queue_new(&queue));
    /* a call above the limit is accepted if it is the only one */
    OK(oar_client_propose_async(client, NULL, large, sizeof large, record_completion, &notes[0]));
    FAILS_WITH(oar_client_propose_queued(client, NULL, small, 1, queue, 1), OAR_ERR_BUSY, "waiting_bytes_max");
    OK(oar_client_free(client));
    CHECK(notes[0].called == 1 && notes[0].status != OAR_OK);
    OK(oar_client_open(NULL, &options, &client));
    oar_status status = OAR_OK;
    while ((status = oar_client_propose_queued(client, NULL, small, sizeof small, queue, begun)) == OAR_OK) CHECK(++begun < 50);
    IS(status, OAR_ERR_BUSY);
    CHECK(begun > 30 && last_class_bits() == OAR_CLASS_RETRYABLE);
    IS(oar_client_query_async(client, NULL, small, sizeof small, record_completion, &notes[1]), OAR_ERR_BUSY);
    IS(oar_client_propose_start(client, NULL, small, sizeof small, &call), OAR_ERR_BUSY);
    /* a blocking call is not subject to the limit */
    CHECK(oar_client_propose(client, NULL, small, sizeof small, OAR_MILLISECOND, NULL, NULL) != OAR_ERR_BUSY);
    OK(oar_client_free(client));
    for (uint64_t i = 0; i < begun; i += n) {
        oar_completion c[8];
        OK(oar_queue_next(queue, WAIT_MAX, c, sizeof c[0], 8, &n));
    }
    CHECK(notes[1].called == 0);
    OK(oar_queue_free(queue));
    CHECK(close(silent) == 0);
}

const struct test async_tests[] = {
    TEST(async, each_callback_runs_once),
    TEST(async, callbacks_can_propose),
    TEST(async, rejections_between_two_servers_do_not_deadlock),
    TEST(async, calls_complete_once_at_their_timeout),
    TEST(async, timeouts_can_precede_the_acceptance),
    TEST(async, errors_reach_the_callback),
    TEST(async, queue_delivers_each_result_once),
    TEST(async, queue_can_be_freed_with_pending_calls),
    TEST(async, held_proposals_complete_without_a_further_call),
    TEST(async, completions_stay_valid_until_the_next_call),
    TEST(async, pending_calls_are_limited_by_memory),
    {NULL, NULL},
};
