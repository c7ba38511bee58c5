/* Closing while one of the application's callbacks does not return. The close must time out and name the cause. */
#include "harness.h"

static struct machine machine;
static oar_server *server;
static struct gate callback_gate = GATE_INIT;

static oar_config *short_close_config(void) {
    oar_config *config = cluster_config(1, true);
    set(config, "timing.close_timeout", "300ms");
    machine_init(&machine);
    return config;
}

static void start_ready(oar_config *config) {
    server = start_server(config, 1, &machine_full, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
}

/* Checks that closing and freeing time out while the gate is shut, and succeed once it is open. */
static void check_close_times_out(struct gate *gate, const char *part) {
    oar_status status = oar_server_close(server);
    FAILS_WITH(status, OAR_ERR_TIMEOUT, part);
    CHECK(last_class_bits() == OAR_CLASS_RETRYABLE);
    IS(oar_server_close(server), OAR_ERR_TIMEOUT);
    FAILS_WITH(oar_server_free(server), OAR_ERR_TIMEOUT, part);
    CHECK(machine.destroyed == 0 && counts().servers == 1); /* the handle stays valid */
    IS(oar_propose(server, NULL, "+1", 2, OAR_SECOND, NULL, NULL), OAR_ERR_CLOSED);
    gate_open(gate);
    OK(oar_server_close(server));
    OK(oar_server_free(server));
    CHECK(machine.destroyed == 1);
}

static void *propose_thread(void *command) {
    oar_status status = oar_propose(server, NULL, command, strlen(command), OAR_FOREVER, NULL, NULL);
    CHECK(status == OAR_OK || status == OAR_ERR_UNKNOWN);
    return NULL;
}

static void *query_thread(void *unused) {
    (void)unused;
    oar_status status = oar_query(server, NULL, "gate", 4, OAR_FOREVER, NULL, NULL);
    CHECK(status == OAR_OK || status == OAR_ERR_CLOSED); /* the query may still be answered */
    return NULL;
}

static void hung_apply_makes_close_time_out(void) {
    oar_config *config = short_close_config();
    start_ready(config);
    pthread_t thread = spawn(propose_thread, "gate");
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    check_close_times_out(&machine.gate, "");
    join(thread);
    OK(oar_config_free(config));
}

static void hung_query_makes_close_time_out(void) {
    oar_config *config = short_close_config();
    start_ready(config);
    pthread_t thread = spawn(query_thread, NULL);
    EVENTUALLY(gate_inside(&machine.gate) == 1);
    check_close_times_out(&machine.gate, "");
    join(thread);
    OK(oar_config_free(config));
}

/* An apply that outlasts the close timeout, but then returns. */
static void close_succeeds_after_slow_apply_returns(void) {
    oar_config *config = short_close_config();
    start_ready(config);
    pthread_t thread = spawn(propose_thread, "sleep 1500");
    while (info_of(server).commit_index <= info_of(server).applied_index) pause_a_little();
    oar_status status = oar_server_close(server);
    IS(status, OAR_ERR_TIMEOUT);
    EVENTUALLY(oar_server_close(server) == OAR_OK);
    OK(oar_server_free(server));
    join(thread);
    OK(oar_config_free(config));
}

static int completed;
static void completion(void *user_data, const oar_completion *c) {
    (void)user_data, (void)c;
    gate_pass(&callback_gate);
    ADD(completed);
}

static void check_hung_completions(int how_many, bool timed) {
    oar_config *config = short_close_config();
    oar_propose_options o;
    OAR_INIT(&o);
    start_ready(config);
    if (timed) { /* this callback comes from the timeout, while apply is blocked */
        o.timeout = 50 * OAR_MILLISECOND;
        OK(oar_propose_async(server, &o, "gate", 4, completion, NULL));
    }
    for (int i = 0; i < how_many; i++) OK(oar_propose_async(server, NULL, "+1", 2, completion, NULL));
    EVENTUALLY(gate_inside(&callback_gate) >= 1);
    gate_open(&machine.gate);
    check_close_times_out(&callback_gate, "");
    CHECK(GET(completed) == how_many + timed); /* all callbacks have run by now */
    OK(oar_config_free(config));
}

static void hung_completion_makes_close_time_out(void) { check_hung_completions(1, false); }
static void hung_batch_of_completions_makes_close_time_out(void) { check_hung_completions(50, false); }
static void hung_timeout_completion_makes_close_time_out(void) { check_hung_completions(0, true); }

static void log_line(void *user_data, const oar_log_record *record) {
    (void)user_data, (void)record;
    gate_pass(&callback_gate);
}

static void hung_log_callback_makes_close_time_out(void) {
    oar_config *config = short_close_config();
    oar_server_options o;
    OAR_INIT(&o);
    o.machine = &machine_full, o.machine_user_data = &machine;
    o.log = log_line, o.log_levels = "debug";
    OK(oar_server_open(config, 1, &o, &server));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX)); /* a blocked log callback does not delay the server */
    add(server, 1, 1);
    EVENTUALLY(gate_inside(&callback_gate) == 1);
    check_close_times_out(&callback_gate, "log");
    OK(oar_config_free(config));
}

static void snapshot_hook(struct machine *m, const char *callback) {
    (void)m;
    if (strcmp(callback, "snapshot_write") == 0) gate_pass(&callback_gate);
}

static void hung_snapshot_makes_close_time_out(void) {
    oar_config *config = short_close_config();
    machine.hook = snapshot_hook;
    start_ready(config);
    add(server, 1, 1);
    /* the snapshot continues in the background */
    IS(oar_server_snapshot(server, 0, 100 * OAR_MILLISECOND), OAR_ERR_PENDING);
    CHECK(last_cause() == OAR_ERR_TIMEOUT);
    EVENTUALLY(gate_inside(&callback_gate) == 1);
    add(server, 1, 2); /* commands are executed during the snapshot */
    check_close_times_out(&callback_gate, "");
    CHECK(machine.released == machine.prepared);
    OK(oar_config_free(config));
}

/* Closing a client also times out while a completion callback is blocked. */
static void hung_completion_makes_client_close_time_out(void) {
    oar_config *config = short_close_config();
    oar_client_options o;
    oar_client *k;
    OAR_INIT(&o);
    o.close_timeout = 300 * OAR_MILLISECOND;
    start_ready(config);
    OK(oar_client_open(config, &o, &k));
    for (int i = 0; i < 20; i++) OK(oar_client_propose_async(k, NULL, "+1", 2, completion, NULL));
    EVENTUALLY(gate_inside(&callback_gate) >= 1);
    oar_status status = oar_client_close(k);
    IS(status, OAR_ERR_TIMEOUT);
    FAILS_WITH(oar_client_free(k), OAR_ERR_TIMEOUT, "callback");
    gate_open(&callback_gate);
    OK(oar_client_close(k));
    OK(oar_client_free(k));
    CHECK(GET(completed) == 20);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test hung_tests[] = {
    TEST(hung, hung_apply_makes_close_time_out),
    TEST(hung, hung_query_makes_close_time_out),
    TEST(hung, close_succeeds_after_slow_apply_returns),
    TEST(hung, hung_completion_makes_close_time_out),
    TEST(hung, hung_batch_of_completions_makes_close_time_out),
    TEST(hung, hung_timeout_completion_makes_close_time_out),
    TEST(hung, hung_log_callback_makes_close_time_out),
    TEST(hung, hung_snapshot_makes_close_time_out),
    TEST(hung, hung_completion_makes_client_close_time_out),
    {NULL, NULL},
};
