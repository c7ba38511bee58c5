/* Struct sizes of older and newer headers, unknown flags and reserved fields. */
#include "harness.h"

static struct machine machine;
static oar_config *config;
static oar_server *server;

/* ---- Structs that the caller fills in ---- */

static oar_status take_runtime(const void *s) { return oar_runtime_configure(s); }
static oar_status call_propose_with_options(const void *s) { return oar_propose(server, s, "+1", 2, OAR_FOREVER, NULL, NULL); }
static oar_status take_query(const void *s) { return oar_query(server, s, NULL, 0, OAR_FOREVER, NULL, NULL); }
static oar_status take_client(const void *s) {
    oar_client *client;
    oar_status status = oar_client_open(config, s, &client);
    return status == OAR_OK ? oar_client_free(client) : status;
}
static oar_status take_events(const void *s) {
    oar_events *events;
    oar_status status = oar_events_open(server, s, &events);
    return status == OAR_OK ? oar_events_free(events) : status;
}
static oar_status take_server(const void *s) {
    oar_server *another;
    oar_status status = oar_server_open(config, 1, s, &another);
    return status == OAR_OK ? oar_server_free(another) : status;
}
static oar_status no_machine(void *user_data, uint64_t id, void **m) { return (void)user_data, (void)id, (void)m, OAR_OK; }
static oar_status take_cluster(const void *s) {
    oar_cluster *made;
    oar_status status = oar_cluster_new(s, &made);
    return status == OAR_OK ? oar_cluster_free(made) : status;
}
static oar_status no_check(void *user_data, uint64_t number, void **m) { return (void)user_data, (void)number, (void)m, OAR_ERR_CANCELLED; }
static oar_status take_check(const void *s) {
    oar_status status = oar_state_machine_check(s, NULL);
    return status == OAR_ERR_CANCELLED ? OAR_OK : status; /* the options were accepted, and the factory was called */
}
static oar_status take_machine(const void *s) {
    oar_server_options o;
    OAR_INIT(&o);
    o.machine = s;
    return take_server(&o);
}

/* Tests an input struct with many sizes. `first` is the size of the struct's first version, which must still work. */
static void check_input_sizes(oar_status (*take)(const void *), const void *good, size_t first, size_t size) {
    uint32_t buffer[4096];
    const uint32_t wrong[] = {0, 1, 4, (uint32_t)first - 8, (uint32_t)first - 4, (uint32_t)size + 2, (uint32_t)size + 8192, UINT32_MAX};
    memset(buffer, 0, sizeof buffer);
    memcpy(buffer, good, size);
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        buffer[0] = wrong[i];
        IS(take(buffer), OAR_ERR_STRUCT_SIZE);
    }
    for (buffer[0] = (uint32_t)first; buffer[0] <= (uint32_t)size; buffer[0] += 4) OK(take(buffer));
    buffer[0] = (uint32_t)size + 64; /* a newer struct whose extra fields are zero */
    OK(take(buffer));
    buffer[size / 4 + 15] = 1;
    IS(take(buffer), OAR_ERR_STRUCT_SIZE);
    buffer[0] = (uint32_t)size + 60; /* the nonzero byte now lies after the struct's end */
    OK(take(buffer));
}

#define CHECK_INPUT(take, good) check_input_sizes((take), &(good), sizeof(good), sizeof(good))
#define CHECK_GROWN_INPUT(take, good, member) check_input_sizes((take), &(good), (size_t)((char *)&(good).member - (char *)&(good)), sizeof(good))

static void input_structs_accept_older_and_newer_sizes(void) {
    oar_runtime_options runtime;
    oar_propose_options propose;
    oar_query_options query;
    oar_client_options client;
    oar_events_options events;
    oar_server_options options;
    oar_cluster_options in_memory;
    oar_check_options checked;
    machine_init(&machine);
    config = cluster_config(1, true);
    server = start_server(config, 1, &machine_plain, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OAR_INIT(&runtime);
    OAR_INIT(&propose);
    OAR_INIT(&query);
    OAR_INIT(&client);
    OAR_INIT(&events);
    OAR_INIT(&options);
    options.flags = OAR_SERVER_PULL;
    CHECK_INPUT(take_runtime, runtime);
    CHECK_GROWN_INPUT(call_propose_with_options, propose, term);
    CHECK_GROWN_INPUT(take_query, query, max_age);
    CHECK_GROWN_INPUT(take_client, client, waiting_bytes_max);
    CHECK_INPUT(take_events, events);
    CHECK_GROWN_INPUT(take_server, options, program);
    OAR_INIT(&in_memory);
    in_memory.machine = &machine_full, in_memory.machine_new = no_machine;
    CHECK_GROWN_INPUT(take_cluster, in_memory, pull_declaration);
    OAR_INIT(&checked);
    checked.machine = &machine_full, checked.machine_new = no_check;
    CHECK_GROWN_INPUT(take_check, checked, previous);
    struct machine another;
    machine_init(&another);
    oar_state_machine m = machine_full;
    m.destroy = NULL; /* the callback would get no user_data */
    CHECK_GROWN_INPUT(take_machine, m, load);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* ---- Structs that the library fills in ---- */

static oar_events *events;
static oar_status give_detail(void *s) { return oar_last_error_detail(s); }
static oar_status give_counts(void *s) { return oar_debug_counts(s); }
static oar_status give_info(void *s) { return oar_server_group_info(server, 0, s); }
static oar_status give_event(void *s) { return oar_events_next(events, WAIT_MAX, s); }

static oar_status give_identity(void *s) { return oar_server_identity(server, s); }
static void *bytes;
static size_t bytes_len;
static oar_status give_membership(void *s) { return oar_membership_read(bytes, bytes_len, s); }
static oar_status give_member(void *s) { return oar_member_read(bytes, bytes_len, 0, s); }
static oar_status give_plan(void *s) { return oar_plan_read(bytes, bytes_len, s); }
static oar_status give_plan_member(void *s) { return oar_plan_member_read(bytes, bytes_len, 0, s); }

static oar_server *pulled;
/* the server is closed */
static oar_status give_work(void *s) { return oar_work_next(pulled, OAR_WORK_ALL, OAR_FOREVER, s); }

/* Tests an output struct with many sizes. `first` is the size of the struct's first version. */
static void check_output_sizes(oar_status (*give)(void *), size_t first, size_t size) {
    unsigned char buffer[2048];
    const uint32_t wrong[] = {0, 4, (uint32_t)first - 4, (uint32_t)size + 2, UINT32_MAX};
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++) {
        memset(buffer, 0xa5, sizeof buffer);
        memcpy(buffer, &wrong[i], 4);
        IS(give(buffer), OAR_ERR_STRUCT_SIZE);
        for (size_t b = 4; b < sizeof buffer; b++) CHECK(buffer[b] == 0xa5);
    }
    for (uint32_t caller_size = (uint32_t)first; caller_size <= size + 64; caller_size += 8) {
        uint32_t size_after;
        memset(buffer, 0xa5, sizeof buffer);
        memcpy(buffer, &caller_size, 4);
        if (caller_size > size) { /* without OAR_INIT, struct_size is garbage from the stack */
            IS(give(buffer), OAR_ERR_STRUCT_SIZE);
            for (size_t b = 4; b < sizeof buffer; b++) CHECK(buffer[b] == 0xa5);
            memset(buffer + size, 0, caller_size - size); /* a newer struct that OAR_INIT has zeroed */
        }
        OK(give(buffer));
        memcpy(&size_after, buffer, 4);
        CHECK(size_after == caller_size);
        for (size_t b = size; b < caller_size; b++) CHECK(buffer[b] == 0);
        for (size_t b = caller_size; b < sizeof buffer; b++) CHECK(buffer[b] == 0xa5);
    }
}

static void check_completion_sizes(void) {
    enum { STRIDE = sizeof(oar_completion) + 16, FIRST = offsetof(oar_completion, index), COUNT = 3 };
    unsigned char buffer[STRIDE * (COUNT + 1)];
    oar_queue *queue;
    size_t n = 0, got = 0;
    OK(oar_queue_new(&queue));
    for (uint64_t tag = 0; tag < COUNT; tag++) OK(oar_propose_queued(server, NULL, "+1", 2, queue, tag));
    memset(buffer, 0xa5, sizeof buffer);
    for (; got < COUNT; got += n) OK(oar_queue_next(queue, OAR_FOREVER, (oar_completion *)(void *)(buffer + got * STRIDE), STRIDE, COUNT - got, &n));
    for (size_t i = 0; i < COUNT; i++) {
        oar_completion c;
        memcpy(&c, buffer + i * STRIDE, sizeof c);
        CHECK(c.struct_size == STRIDE && c.index > 0 && c.tag == i && c.status == OAR_OK && c.text[0] == '\0' && c.leader_address[0] == '\0');
        for (size_t b = sizeof c; b < STRIDE; b++) CHECK(buffer[i * STRIDE + b] == 0);
    }
    for (size_t b = COUNT * STRIDE; b < sizeof buffer; b++) CHECK(buffer[b] == 0xa5);
    IS(oar_queue_next(queue, 0, (oar_completion *)(void *)buffer, STRIDE + 4, 1, &n), OAR_ERR_STRUCT_SIZE);
    IS(oar_queue_next(queue, 0, (oar_completion *)(void *)buffer, FIRST - 8, 1, &n), OAR_ERR_STRUCT_SIZE);
    /* read by a program with the first version of the struct */
    OK(oar_propose_queued(server, NULL, "+1", 2, queue, 9));
    memset(buffer, 0xa5, sizeof buffer);
    OK(oar_queue_next(queue, OAR_FOREVER, (oar_completion *)(void *)buffer, FIRST, 1, &n));
    for (size_t b = FIRST; b < sizeof buffer; b++) CHECK(buffer[b] == 0xa5);
    OK(oar_queue_free(queue));
}

static void output_structs_accept_older_and_newer_sizes(void) {
    machine_init(&machine);
    config = cluster_config(1, true);
    server = open_server(config, 1, &machine_plain, &machine);
    oar_events_options levels;
    OAR_INIT(&levels);
    levels.log_levels = "debug"; /* produces enough events */
    OK(oar_events_open(server, &levels, &events));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    oar_server_options pull;
    OAR_INIT(&pull);
    pull.flags = OAR_SERVER_PULL;
    OK(oar_server_open(config, 1, &pull, &pulled));
    OK(oar_server_close(pulled));
#define CHECK_OUTPUT(give, type) check_output_sizes((give), sizeof(type), sizeof(type))
    CHECK_OUTPUT(give_detail, oar_error_detail);
    check_output_sizes(give_counts, offsetof(oar_counts, feeds), sizeof(oar_counts));
    check_output_sizes(give_info, offsetof(oar_group_info, membership_index), sizeof(oar_group_info));
    CHECK_OUTPUT(give_identity, oar_identity);
    CHECK_OUTPUT(give_event, oar_event);
    check_output_sizes(give_work, offsetof(oar_work, records), sizeof(oar_work));
    OK(oar_members(server, 0, OAR_FOREVER, &bytes, &bytes_len));
    CHECK_OUTPUT(give_membership, oar_membership);
    CHECK_OUTPUT(give_member, oar_member);
    oar_free(bytes);
    oar_order order;
    OAR_INIT(&order);
    order.flags = OAR_ORDER_CANCEL;
    OK(oar_plan_membership(server, &order, OAR_FOREVER, &bytes, &bytes_len));
    CHECK_OUTPUT(give_plan, oar_plan);
    CHECK_OUTPUT(give_plan_member, oar_plan_member);
    oar_free(bytes);
    check_completion_sizes();
    OK(oar_events_free(events));
    OK(oar_server_free(pulled));
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* ---- Flags and reserved fields ---- */

static oar_status take_order(const void *s) {
    oar_status status = oar_change_membership(server, s, OAR_FOREVER, NULL, NULL);
    return status == OAR_ERR_CHANGE_IMPOSSIBLE ? OAR_OK : status;
}
static oar_change changes[2];
static oar_status take_change(const void *s) {
    oar_order o;
    OAR_INIT(&o);
    o.changes = s, o.change_count = 1;
    return take_order(&o);
}

static void check_admin_request_fields(void) {
    oar_order o;
    OAR_INIT(&o);
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "at least one change");
    o.change_count = 1;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "NULL");
    o.changes = changes;
    IS(take_order(&o), OAR_ERR_STRUCT_SIZE);
    OAR_INIT(&changes[0]);
    FAILS_WITH(take_order(&o), OAR_ERR_UNSUPPORTED, "kind");
    changes[0].kind = OAR_CHANGE_ADDRESS + 1;
    IS(take_order(&o), OAR_ERR_UNSUPPORTED);
    changes[0].kind = OAR_CHANGE_PROMOTE, changes[0].id = 1; /* server 1 is already a voter */
    OK(take_order(&o));
    CHECK_INPUT(take_change, changes[0]);
    CHECK_INPUT(take_order, o);
    o.change_count = 2; /* the second change has no struct_size */
    FAILS_WITH(take_order(&o), OAR_ERR_STRUCT_SIZE, "changes[1]");
    changes[1] = changes[0], changes[1].id = 9;
    OK(take_order(&o));
    o.flags = 4;
    IS(take_order(&o), OAR_ERR_FLAGS);
    o.flags = OAR_ORDER_CANCEL;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "CANCEL");
    o.flags = 0, o.reserved = 1;
    IS(take_order(&o), OAR_ERR_FLAGS);
    o.reserved = 0, o.to = 1;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "oar_order.to must not");
    o.to = 0, o.kind = OAR_ORDER_PLAN;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "OAR_ORDER_PLAN");
    o.kind = 6;
    IS(take_order(&o), OAR_ERR_ARGUMENT);
    o.kind = 0, o.change_count = 257;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "257");
    o.change_count = 1, o.group = 7;
    IS(take_order(&o), OAR_ERR_NO_GROUP);
    char far_away[300];
    memset(far_away, 'x', sizeof far_away - 1);
    far_away[sizeof far_away - 1] = '\0';
    o.group = 0, changes[0].address = far_away;
    FAILS_WITH(take_order(&o), OAR_ERR_ARGUMENT, "255");
}

static void check_server_option_fields(void) {
    oar_server_options o;
    oar_state_machine m = machine_full;
    m.destroy = NULL;
    OAR_INIT(&o);
    o.machine = &m;
    o.flags = 8;
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.flags = 1u << 31;
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.flags = 0, o.reserved = 1;
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.reserved = 0, o.pull_flags = OAR_PULL_STATE_HASH; /* without OAR_SERVER_PULL */
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.flags = OAR_SERVER_PULL, o.pull_flags = 1u << 30, o.machine = NULL;
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.pull_flags = OAR_PULL_QUERY_BATCH | OAR_PULL_CONCURRENT_QUERIES;
    IS(take_server(&o), OAR_ERR_FLAGS);
    o.pull_flags = 0, o.machine = &m;
    FAILS_WITH(take_server(&o), OAR_ERR_ARGUMENT, "must be NULL with");
    o.flags = 0, o.machine = NULL;
    FAILS_WITH(take_server(&o), OAR_ERR_ARGUMENT, "machine");
    m.flags = 1u << 30;
    IS(take_machine(&m), OAR_ERR_FLAGS);
    m.flags = OAR_MACHINE_CONCURRENT_QUERIES;
    OK(take_machine(&m));
#define WITHOUT(member, part)                                                                                          \
    m = machine_full, m.destroy = NULL, m.member = NULL;                                                               \
    FAILS_WITH(take_machine(&m), OAR_ERR_ARGUMENT, part)
    WITHOUT(apply, "apply");
    WITHOUT(query, "query");
    WITHOUT(snapshot_write, "snapshot_write");
    WITHOUT(restore, "restore");
    m = machine_plain, m.destroy = NULL, m.snapshot_prepare = machine_full.snapshot_prepare;
    FAILS_WITH(take_machine(&m), OAR_ERR_ARGUMENT, "snapshot_prepare");
}

static int never_due(void *user_data, int64_t *time) { return (void)user_data, (void)time, 0; }

static void unknown_flags_and_bad_fields_are_rejected(void) {
    oar_runtime_options runtime;
    oar_propose_options p;
    oar_query_options q;
    oar_client_options k;
    oar_events_options e;
    machine_init(&machine);
    config = cluster_config(1, true);
    server = start_server(config, 1, &machine_plain, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
#define REFUSED(take, s, member, status)                                                                               \
    OAR_INIT(&s);                                                                                                      \
    s.member = 64;                                                                                                     \
    IS(take(&s), status)
    REFUSED(take_runtime, runtime, flags, OAR_ERR_FLAGS);
    REFUSED(call_propose_with_options, p, flags, OAR_ERR_FLAGS);
    REFUSED(take_query, q, flags, OAR_ERR_FLAGS);
    REFUSED(take_query, q, reserved, OAR_ERR_FLAGS);
    REFUSED(take_query, q, consistency, OAR_ERR_UNSUPPORTED);
    REFUSED(take_client, k, flags, OAR_ERR_FLAGS);
    REFUSED(take_client, k, reserved, OAR_ERR_FLAGS);
    REFUSED(take_events, e, flags, OAR_ERR_FLAGS);
    REFUSED(take_events, e, reserved, OAR_ERR_FLAGS);
    REFUSED(call_propose_with_options, p, sequence, OAR_ERR_ARGUMENT);
    REFUSED(call_propose_with_options, p, floor, OAR_ERR_ARGUMENT);
    REFUSED(call_propose_with_options, p, session, OAR_ERR_ARGUMENT);
    REFUSED(call_propose_with_options, p, group, OAR_ERR_NO_GROUP);
    REFUSED(take_query, q, group, OAR_ERR_NO_GROUP);
    p.group = 0, p.session = 1, p.sequence = 2, p.floor = 3;
    FAILS_WITH(call_propose_with_options(&p), OAR_ERR_ARGUMENT, "floor");
    OAR_INIT(&e);
    e.room = 1;
    IS(take_events(&e), OAR_ERR_ARGUMENT);
    e.room = 2, e.log_levels = "nonsense=7";
    IS(take_events(&e), OAR_ERR_CONFIG);
    OAR_INIT(&runtime);
    runtime.processors = -1;
    IS(take_runtime(&runtime), OAR_ERR_ARGUMENT);
    runtime.processors = 2, runtime.gc_percent = 100;
    OK(take_runtime(&runtime));
    OAR_INIT(&k);
    k.dial_timeout = -1;
    IS(take_client(&k), OAR_ERR_ARGUMENT);
    /* any status is fine, but no crash */
    k.dial_timeout = 0, k.outstanding_bytes_max = UINT64_MAX, k.response_bytes_max = UINT64_MAX;
    oar_status status = take_client(&k);
    CHECK(status == OAR_OK || status == OAR_ERR_CONFIG || status == OAR_ERR_ARGUMENT);
    oar_state_machine m = machine_full;
    m.destroy = NULL, m.next_due = never_due;
    FAILS_WITH(take_machine(&m), OAR_ERR_ARGUMENT, "next_due");
    check_server_option_fields();
    check_admin_request_fields();
    OAR_INIT(&q);
    q.max_age = 1;
    FAILS_WITH(take_query(&q), OAR_ERR_ARGUMENT, "OAR_BOUNDED");
    q.consistency = OAR_BOUNDED;
    OK(take_query(&q));
    q.max_age = -1;
    IS(take_query(&q), OAR_ERR_ARGUMENT);
    q.max_age = 0;
    FAILS_WITH(take_query(&q), OAR_ERR_ARGUMENT, "neither");
    oar_work w;
    OAR_INIT(&w);
    IS(oar_work_next(server, 0, 0, &w), OAR_ERR_FLAGS);
    IS(oar_work_next(server, OAR_WORK_ALL + 1, 0, &w), OAR_ERR_FLAGS);
    IS(oar_work_next(server, OAR_WORK_CLOSED, 0, &w), OAR_ERR_FLAGS);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test structs_tests[] = {
    TEST(structs, input_structs_accept_older_and_newer_sizes),
    TEST(structs, output_structs_accept_older_and_newer_sizes),
    TEST(structs, unknown_flags_and_bad_fields_are_rejected),
    {NULL, NULL},
};
