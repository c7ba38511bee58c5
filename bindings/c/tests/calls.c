/* Call handles: waiting repeatedly, interrupting and cancelling. */
#include "harness.h"

static struct machine machine;
static oar_server *server;
static oar_client *client;

static void set_up(void) {
    machine_init(&machine);
    server = start_single_with_client(&machine_plain, &machine, &client);
}

static void tear_down(void) {
    gate_open(&machine.gate);
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

/* Starts a command that blocks at the gate, through either the client or the server. */
static oar_call *start_blocked_call(bool via_client) {
    oar_call *call;
    OK(via_client ? oar_client_propose_start(client, NULL, "gate", 4, &call) : oar_propose_start(server, NULL, "gate", 4, &call));
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    return call;
}

static void check_repeated_waits(bool via_client) {
    void *result = &server;
    size_t len = 3;
    set_up();
    oar_call *call = start_blocked_call(via_client);
    IS(oar_call_wait(call, 0, &result, &len), OAR_ERR_PENDING);
    CHECK(last_cause() == OAR_ERR_TIMEOUT && last_class_bits() == OAR_CLASS_MAYBE_COMMITTED && result == NULL && len == 0);
    IS(oar_call_wait(call, 30 * OAR_MILLISECOND, &result, &len), OAR_ERR_PENDING);
    CHECK(last_cause() == OAR_ERR_TIMEOUT && counts().calls == 1);
    gate_open(&machine.gate);
    OK(oar_call_wait(call, OAR_FOREVER, &result, &len));
    CHECK(len == 1 && memcmp(result, "0", 1) == 0);
    IS(oar_call_wait(call, OAR_FOREVER, NULL, NULL), OAR_ERR_ORDER); /* the result is returned only once */
    oar_free(result);
    OK(oar_call_cancel(call)); /* cancelling a completed call is not an error */
    OK(oar_call_free(call));
    IS(oar_call_free(call), OAR_ERR_HANDLE);
    OK(via_client ? oar_client_query_start(client, NULL, "", 0, &call) : oar_query_start(server, NULL, "", 0, &call));
    OK(oar_call_wait(call, WAIT_MAX, &result, &len));
    CHECK(len == 1 && memcmp(result, "0", 1) == 0);
    oar_free(result);
    OK(oar_call_free(call));
    tear_down();
}

static void server_call_can_be_waited_for_repeatedly(void) { check_repeated_waits(false); }
static void client_call_can_be_waited_for_repeatedly(void) { check_repeated_waits(true); }

/* ---- Signals ---- */

static void handler(int signal) { (void)signal; }

static void install_handler(int flags) {
    struct sigaction action;
    memset(&action, 0, sizeof action);
    action.sa_handler = handler;
    action.sa_flags = SA_ONSTACK | flags;
    CHECK(sigaction(SIGUSR1, &action, NULL) == 0);
}

struct waiter {
    oar_call *call;
    int64_t timeout;
    oar_status status, cause;
    int ended;
};

static void *wait_for(void *at) {
    struct waiter *w = at;
    w->status = oar_call_wait(w->call, w->timeout, NULL, NULL);
    w->cause = w->status == OAR_OK ? OAR_OK : last_cause();
    ADD(w->ended);
    return NULL;
}

static void signal_interrupts_call_wait(void) {
    set_up();
    oar_call *call = start_blocked_call(false);
    struct waiter w = {call, OAR_FOREVER, 0, 0, 0};
    install_handler(0);
    pthread_t thread = spawn(wait_for, &w);
    while (GET(w.ended) == 0) { /* repeat until a signal arrives during the wait */
        CHECK(pthread_kill(thread, SIGUSR1) == 0);
        pause_a_little();
    }
    join(thread);
    CHECK(w.status == OAR_ERR_PENDING && w.cause == OAR_ERR_INTERRUPTED);
    gate_open(&machine.gate);
    OK(oar_call_wait(call, OAR_FOREVER, NULL, NULL));
    OK(oar_call_free(call));
    tear_down();
}

struct proposer {
    const char *command;
    oar_status status;
    int ended;
};
static void *propose_thread(void *at) {
    struct proposer *p = at;
    p->status = oar_propose(server, NULL, p->command, strlen(p->command), OAR_FOREVER, NULL, NULL);
    ADD(p->ended);
    return NULL;
}

/* A signal does not end a blocking function unless oarlock.h says so. */
static void signal_does_not_interrupt_propose(void) {
    set_up();
    struct proposer p = {"gate", 0, 0};
    install_handler(0);
    pthread_t thread = spawn(propose_thread, &p);
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    for (int i = 0; i < 20; i++) {
        CHECK(pthread_kill(thread, SIGUSR1) == 0);
        pause_a_little();
    }
    CHECK(GET(p.ended) == 0);
    gate_open(&machine.gate);
    join(thread);
    IS(p.status, OAR_OK);
    tear_down();
}

/* ---- Cancelling ---- */

static void check_cancellation(bool via_client) {
    set_up();
    oar_call *call = start_blocked_call(via_client), *second;
    OK(oar_call_cancel(call));
    OK(oar_call_cancel(call));
    IS(oar_call_wait(call, WAIT_MAX, NULL, NULL), OAR_ERR_UNKNOWN);
    CHECK(last_cause() == OAR_ERR_CANCELLED && last_class_bits() == OAR_CLASS_MAYBE_COMMITTED);
    OK(oar_call_free(call));
    OK(via_client ? oar_client_query_start(client, NULL, NULL, 0, &second) : oar_query_start(server, NULL, NULL, 0, &second));
    OK(oar_call_cancel(second));
    oar_status status = oar_call_wait(second, WAIT_MAX, NULL, NULL);
    CHECK(status != OAR_OK && status != OAR_ERR_PENDING && last_cause() == OAR_ERR_CANCELLED);
    OK(oar_call_free(second));
    tear_down();
}

static void cancelled_server_call_has_unknown_outcome(void) { check_cancellation(false); }
static void cancelled_client_call_has_unknown_outcome(void) { check_cancellation(true); }

static void freeing_a_call_wakes_its_waiters(void) {
    for (int round = 0; round < 2; round++) {
        set_up();
        oar_call *call = start_blocked_call(round == 1);
        struct waiter w[3];
        pthread_t threads[3];
        for (int i = 0; i < 3; i++) {
            w[i] = (struct waiter){call, OAR_FOREVER, 0, 0, 0};
            threads[i] = spawn(wait_for, &w[i]);
        }
        for (int i = 0; i < 10; i++) pause_a_little(); /* give the threads a chance to start waiting */
        OK(oar_call_free(call));
        for (int i = 0; i < 3; i++) {
            join(threads[i]);
            CHECK(w[i].status == OAR_ERR_HANDLE || w[i].status == OAR_ERR_ORDER || (w[i].status == OAR_ERR_UNKNOWN && w[i].cause == OAR_ERR_CANCELLED));
        }
        tear_down();
        PUT(machine.gate.open, false);
    }
}

/* If two threads wait for one call, exactly one of them gets the result. */
static void only_one_waiter_gets_the_result(void) {
    set_up();
    oar_call *call = start_blocked_call(false);
    struct waiter w[2] = {{call, OAR_FOREVER, 0, 0, 0}, {call, OAR_FOREVER, 0, 0, 0}};
    pthread_t a = spawn(wait_for, &w[0]), b = spawn(wait_for, &w[1]);
    gate_open(&machine.gate);
    join(a);
    join(b);
    CHECK((w[0].status == OAR_OK && w[1].status == OAR_ERR_ORDER) || (w[1].status == OAR_OK && w[0].status == OAR_ERR_ORDER));
    OK(oar_call_free(call));
    tear_down();
}

static void calls_end_at_their_timeout(void) {
    oar_propose_options p;
    oar_query_options q;
    oar_call *a, *b, *c;
    set_up();
    oar_call *call = start_blocked_call(false);
    OAR_INIT(&p);
    OAR_INIT(&q);
    p.timeout = q.timeout = 500 * OAR_MILLISECOND;
    OK(oar_propose_start(server, &p, "+1", 2, &a));
    OK(oar_query_start(server, &q, NULL, 0, &b));
    OK(oar_client_propose_start(client, &p, "+1", 2, &c));
    IS(oar_call_wait(a, WAIT_MAX, NULL, NULL), OAR_ERR_UNKNOWN);
    CHECK(last_cause() == OAR_ERR_TIMEOUT);
    IS(oar_call_wait(b, WAIT_MAX, NULL, NULL), OAR_ERR_TIMEOUT);
    oar_status status = oar_call_wait(c, WAIT_MAX, NULL, NULL);
    CHECK((status == OAR_ERR_UNKNOWN || status == OAR_ERR_NOT_SENT) && last_cause() == OAR_ERR_TIMEOUT);
    OK(oar_call_free(a));
    OK(oar_call_free(b));
    OK(oar_call_free(c));
    OK(oar_call_free(call));
    tear_down();
}

/* Frees calls that were never waited for: half before their server is freed, and half afterwards. */
static void calls_can_be_freed_without_waiting(void) {
    oar_call *calls[50];
    set_up();
    for (int i = 0; i < 50; i++)
        OK(i % 2 ? oar_propose_start(server, NULL, "+1", 2, &calls[i]) : oar_client_propose_start(client, NULL, "+1", 2, &calls[i]));
    for (int i = 0; i < 25; i++) OK(oar_call_free(calls[i]));
    tear_down();
    for (int i = 25; i < 50; i++) {
        oar_status status = oar_call_wait(calls[i], OAR_FOREVER, NULL, NULL);
        CHECK(status == OAR_OK || status == OAR_ERR_UNKNOWN || status == OAR_ERR_CLOSED);
        OK(oar_call_free(calls[i]));
    }
}

const struct test calls_tests[] = {
    TEST(calls, server_call_can_be_waited_for_repeatedly),
    TEST(calls, client_call_can_be_waited_for_repeatedly),
    TEST(calls, signal_interrupts_call_wait),
    TEST(calls, signal_does_not_interrupt_propose),
    TEST(calls, cancelled_server_call_has_unknown_outcome),
    TEST(calls, cancelled_client_call_has_unknown_outcome),
    TEST(calls, freeing_a_call_wakes_its_waiters),
    TEST(calls, only_one_waiter_gets_the_result),
    TEST(calls, calls_end_at_their_timeout),
    TEST(calls, calls_can_be_freed_without_waiting),
    {NULL, NULL},
};
