/* Invalid handles, NULL pointers and invalid timeouts. Each must produce an error and have no effect. */
#include "harness.h"

static struct machine machine;
static void never_called(void *user_data, const oar_completion *completion) {
    (void)user_data, (void)completion;
    fail_at(__FILE__, __LINE__, "a callback of a call that failed");
}

/* ---- Every function that takes a handle ---- */

typedef oar_status (*handle_function)(void *handle);

/* The output parameters. They are filled with a pattern, which a failed call must either leave alone or clear. */
static struct {
    void *result;
    size_t len;
    char *text;
    uint64_t session;
    oar_call *call;
} out;
#define ANSWER &out.result, &out.len

static oar_status config_set(void *h) { return oar_config_set(h, "log.kind", "memory"); }
static oar_status config_value(void *h) { return oar_config_value(h, "log.kind", &out.text); }
static oar_status config_validate(void *h) { return oar_config_validate(h); }
static oar_status config_members(void *h) { return oar_config_members(h, NULL, 0, &out.len); }
static oar_status config_dump(void *h) { return oar_config_dump(h, &out.text); }
static oar_status config_write(void *h) { return oar_config_write_file(h, "never"); }
static oar_status config_format(void *h) { return oar_server_format(h, 1); }
static oar_status config_open(void *h) {
    oar_server_options o;
    OAR_INIT(&o);
    o.machine = &machine_plain;
    return oar_server_open(h, 1, &o, (oar_server **)&out.result);
}
static oar_status config_free(void *h) { return oar_config_free(h); }
static oar_status config_joining(void *h) { return oar_server_format_joining(h, 1); }
static oar_status config_restore(void *h) { return oar_server_restore(h, 1, "none"); }
static const handle_function config_functions[] = {
    config_set, config_value, config_validate, config_members, config_dump, config_write, config_format, config_joining,
    config_restore, config_open, config_free, NULL,
};

static oar_status server_start(void *h) { return oar_server_start(h); }
static oar_status server_ready(void *h) { return oar_server_wait_ready(h, 0); }
static oar_status server_stopped(void *h) { return oar_server_wait_stopped(h, 0); }
static oar_status server_close(void *h) { return oar_server_close(h); }
static oar_status server_free(void *h) { return oar_server_free(h); }
static oar_status server_info(void *h) {
    oar_group_info info;
    OAR_INIT(&info);
    return oar_server_group_info(h, 0, &info);
}
static oar_status server_json(void *h) { return oar_server_status_json(h, &out.text); }
static oar_status server_snapshot(void *h) { return oar_server_snapshot(h, 0, 0); }
static oar_status server_propose(void *h) { return oar_propose(h, NULL, "+1", 2, OAR_SECOND, ANSWER); }
static oar_status server_query(void *h) { return oar_query(h, NULL, NULL, 0, OAR_SECOND, ANSWER); }
static oar_status server_barrier(void *h) { return oar_barrier(h, 0, OAR_SECOND); }
static oar_status server_open(void *h) { return oar_session_open(h, 0, OAR_SECOND, &out.session); }
static oar_status server_keep(void *h) { return oar_session_keep(h, 0, 1, OAR_SECOND); }
static oar_status server_end(void *h) { return oar_session_close(h, 0, 1, OAR_SECOND); }
static oar_status server_propose_async(void *h) { return oar_propose_async(h, NULL, "+1", 2, never_called, NULL); }
static oar_status server_query_async(void *h) { return oar_query_async(h, NULL, NULL, 0, never_called, NULL); }
static oar_queue *queue;
static oar_status server_propose_queued(void *h) { return oar_propose_queued(h, NULL, "+1", 2, queue, 0); }
static oar_status server_query_queued(void *h) { return oar_query_queued(h, NULL, NULL, 0, queue, 0); }
static oar_status server_propose_start(void *h) { return oar_propose_start(h, NULL, "+1", 2, &out.call); }
static oar_status server_query_start(void *h) { return oar_query_start(h, NULL, NULL, 0, &out.call); }
static oar_status server_work(void *h) {
    oar_work work;
    OAR_INIT(&work);
    return oar_work_next(h, OAR_WORK_ALL, 0, &work);
}
static oar_status server_done(void *h) { return oar_work_done(h, 1, OAR_OK, NULL, 0); }
static oar_status server_answer(void *h) { return oar_work_answer(h, 1, OAR_OK, NULL, 0); }
static oar_status server_abandon(void *h) { return oar_work_abandon(h); }
static oar_status server_events(void *h) { return oar_events_open(h, NULL, (oar_events **)&out.result); }
static oar_status server_identity(void *h) {
    oar_identity identity;
    OAR_INIT(&identity);
    return oar_server_identity(h, &identity);
}
static oar_status server_barrier_at(void *h) { return oar_barrier_at(h, NULL, OAR_SECOND); }
static const oar_change unknown_server = {sizeof unknown_server, OAR_CHANGE_PROMOTE, 7, {0}, NULL};
static oar_order admin_request(uint32_t kind) {
    oar_order o;
    OAR_INIT(&o);
    o.kind = kind, o.changes = &unknown_server, o.change_count = 1;
    return o;
}
static oar_status server_change(void *h) {
    oar_order o = admin_request(0);
    return oar_change_membership(h, &o, OAR_SECOND, ANSWER);
}
static oar_status server_plan(void *h) {
    oar_order o = admin_request(0);
    return oar_plan_membership(h, &o, OAR_SECOND, ANSWER);
}
static oar_status server_members(void *h) { return oar_members(h, 0, OAR_SECOND, ANSWER); }
static oar_status server_transfer(void *h) { return oar_transfer_leadership(h, 0, 1, OAR_SECOND); }
static oar_status server_step(void *h) { return oar_step_down(h, 0, OAR_SECOND); }
static oar_status server_admin_async(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_order_async(h, &o, never_called, NULL);
}
static oar_status server_admin_queued(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_order_queued(h, &o, queue, 0);
}
static oar_status server_admin_start(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_order_start(h, &o, &out.call);
}
static oar_status server_run(void *h) {
    return oar_server_run(h, &(oar_member){.struct_size = sizeof(oar_member), .id = 1, .address = "127.0.0.1:1"}, 1, 0);
}
static oar_status server_create(void *h) { return oar_server_create(h, NULL, 0); }
static oar_status server_from_backup(void *h) { return oar_server_create_from_backup(h, "none"); }
static oar_status server_join(void *h) { return oar_server_join(h, "127.0.0.1:1", 0, 0); }
static oar_status server_leave(void *h) { return oar_server_leave(h, 0); }
static oar_status server_client(void *h) { return oar_server_client(h, NULL, (oar_client **)&out.result); }
static oar_status server_problems(void *h) { return oar_server_problems(h, &out.text); }
static oar_status server_leading(void *h) { return oar_server_wait_leading(h, 0, &out.session); }
static oar_status server_deposed(void *h) { return oar_server_wait_deposed(h, 1, 0); }
static oar_status server_indexed(void *h) { return oar_propose_indexed(h, NULL, "+1", 2, OAR_SECOND, ANSWER, &out.session); }
static oar_status server_feed(void *h) { return oar_server_feed(h, NULL, (oar_feed **)&out.result); }
static oar_status server_profile(void *h) { return oar_server_profile(h, 0, 0, (oar_profile **)&out.result); }
static oar_status server_accept(void *h) { return oar_server_accept(h, -1, NULL, 0); }
static oar_status server_close_group(void *h) { return oar_server_close_group(h, 2, 0); }
static oar_status server_erase_group(void *h) { return oar_server_erase_group(h, 2, 0); }
static const handle_function server_functions[] = {
    server_close_group, server_erase_group,
    server_indexed, server_feed, server_profile, server_accept,
    server_run, server_create, server_from_backup, server_join, server_leave, server_client, server_problems, server_leading,
    server_deposed, server_identity, server_barrier_at, server_change, server_plan, server_members, server_transfer,
    server_step, server_admin_async, server_admin_queued, server_admin_start, server_start, server_ready,
    server_stopped, server_close, server_info, server_json, server_snapshot, server_propose, server_query,
    server_barrier, server_open, server_keep, server_end, server_propose_async, server_query_async,
    server_propose_queued, server_query_queued, server_propose_start, server_query_start, server_work, server_done,
    server_answer, server_abandon, server_events, server_free, NULL,
};

static oar_status client_propose(void *h) { return oar_client_propose(h, NULL, "+1", 2, OAR_SECOND, ANSWER); }
static oar_status client_query(void *h) { return oar_client_query(h, NULL, NULL, 0, OAR_SECOND, ANSWER); }
static oar_status client_barrier(void *h) { return oar_client_barrier(h, OAR_SECOND); }
static oar_status client_propose_async(void *h) { return oar_client_propose_async(h, NULL, "+1", 2, never_called, NULL); }
static oar_status client_query_async(void *h) { return oar_client_query_async(h, NULL, NULL, 0, never_called, NULL); }
static oar_status client_propose_queued(void *h) { return oar_client_propose_queued(h, NULL, "+1", 2, queue, 0); }
static oar_status client_query_queued(void *h) { return oar_client_query_queued(h, NULL, NULL, 0, queue, 0); }
static oar_status client_propose_start(void *h) { return oar_client_propose_start(h, NULL, "+1", 2, &out.call); }
static oar_status client_query_start(void *h) { return oar_client_query_start(h, NULL, NULL, 0, &out.call); }
static oar_status client_status(void *h) { return oar_client_status_json(h, OAR_SECOND, &out.text); }
static oar_status client_members(void *h) { return oar_client_members_json(h, OAR_SECOND, &out.text); }
static oar_status client_backup(void *h) { return oar_client_backup(h, "none/none", OAR_SECOND); }
static oar_status client_close(void *h) { return oar_client_close(h); }
static oar_status client_free(void *h) { return oar_client_free(h); }
static oar_status client_seen(void *h) { return oar_client_seen(h, &out.session); }
static oar_status client_change(void *h) {
    oar_order o = admin_request(0);
    return oar_client_change_membership(h, &o, OAR_SECOND, ANSWER);
}
static oar_status client_plan(void *h) {
    oar_order o = admin_request(0);
    return oar_client_plan_membership(h, &o, OAR_SECOND, ANSWER);
}
static oar_status client_membership(void *h) { return oar_client_members(h, OAR_SECOND, ANSWER); }
static oar_status client_transfer(void *h) { return oar_client_transfer_leadership(h, 1, OAR_SECOND); }
static oar_status client_step(void *h) { return oar_client_step_down(h, OAR_SECOND); }
static oar_status client_admin_async(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_client_order_async(h, &o, never_called, NULL);
}
static oar_status client_admin_queued(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_client_order_queued(h, &o, queue, 0);
}
static oar_status client_admin_start(void *h) {
    oar_order o = admin_request(OAR_ORDER_PLAN);
    return oar_client_order_start(h, &o, &out.call);
}
static oar_status client_indexed(void *h) { return oar_client_propose_indexed(h, NULL, "+1", 2, OAR_SECOND, ANSWER, &out.session); }
static oar_status client_feed(void *h) { return oar_client_feed(h, NULL, (oar_feed **)&out.result); }
static oar_status client_profile(void *h) { return oar_client_profile(h, 0, OAR_SECOND, (oar_profile **)&out.result); }
static const handle_function client_functions[] = {
    client_indexed, client_feed, client_profile,
    client_seen, client_change, client_plan, client_membership, client_transfer, client_step, client_admin_async,
    client_admin_queued, client_admin_start, client_propose, client_query, client_barrier, client_propose_async,
    client_query_async, client_propose_queued, client_query_queued, client_propose_start, client_query_start,
    client_status, client_members, client_backup, client_close, client_free, NULL,
};

static oar_status call_wait(void *h) { return oar_call_wait(h, 0, ANSWER); }
static oar_status call_cancel(void *h) { return oar_call_cancel(h); }
static oar_status call_free(void *h) { return oar_call_free(h); }
static oar_status call_index(void *h) { return oar_call_index(h, &out.session); }
static const handle_function call_functions[] = {
    call_index, call_wait, call_cancel, call_free, NULL,
};

static oar_status queue_next(void *h) {
    oar_completion c[2];
    return oar_queue_next(h, 0, c, sizeof c[0], 2, &out.len);
}
static oar_status queue_close(void *h) { return oar_queue_close(h); }
static oar_status queue_free(void *h) { return oar_queue_free(h); }
static oar_status queue_cancel(void *h) { return oar_queue_cancel(h, 0); }
static const handle_function queue_functions[] = {
    queue_cancel, queue_next, queue_close, queue_free, NULL,
};

static oar_status events_next(void *h) {
    oar_event e;
    OAR_INIT(&e);
    return oar_events_next(h, 0, &e);
}
static oar_status events_free(void *h) { return oar_events_free(h); }
static const handle_function events_functions[] = {
    events_next, events_free, NULL,
};

static oar_status feed_next(void *h) {
    oar_feed_batch batch;
    OAR_INIT(&batch);
    return oar_feed_next(h, 0, &batch);
}
static oar_status feed_fd(void *h) {
    int fd;
    return oar_feed_fd(h, &fd);
}
static oar_status feed_close(void *h) { return oar_feed_close(h); }
static oar_status feed_free(void *h) { return oar_feed_free(h); }
static const handle_function feed_functions[] = {
    feed_next, feed_fd, feed_close, feed_free, NULL,
};

enum { TYPES = 7 };
static const handle_function *const functions[TYPES] = {config_functions, server_functions, client_functions, call_functions, queue_functions, events_functions, feed_functions};
static void *live[TYPES], *freed[TYPES];

static bool is_free_function(handle_function f) { return f == config_free || f == server_free || f == client_free || f == call_free || f == queue_free || f == events_free || f == feed_free; }

static void check_all_reject(int type, void *handle) {
    for (int i = 0; functions[type][i] != NULL; i++) {
        handle_function f = functions[type][i];
        memset(&out, 0xa5, sizeof out);
        oar_status status = f(handle), want = handle == NULL && is_free_function(f) ? OAR_OK : OAR_ERR_HANDLE;
        if (status != want) fail_at(__FILE__, __LINE__, "type %d, function %d, handle %p: %s", type, i, handle, oar_status_name(status));
        if (status == OAR_OK) continue;
        const unsigned char *at = (const unsigned char *)&out;
        for (size_t b = 0; b < sizeof out; b += 8) { /* each word is either untouched or cleared */
            bool same = at[b] == 0xa5, empty = at[b] == 0;
            if (!same && !empty) fail_at(__FILE__, __LINE__, "type %d, function %d: an out parameter holds something", type, i);
        }
    }
}

static void open_all(void **handles) {
    oar_config *config = cluster_config(1, true);
    oar_server *server = open_server(config, 1, &machine_plain, &machine);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    handles[0] = config;
    handles[1] = server;
    OK(oar_client_open(config, NULL, (oar_client **)&handles[2]));
    OK(oar_propose_start(server, NULL, "+1", 2, (oar_call **)&handles[3]));
    OK(oar_queue_new((oar_queue **)&handles[4]));
    OK(oar_events_open(server, NULL, (oar_events **)&handles[5]));
    OK(oar_server_feed(server, NULL, (oar_feed **)&handles[6]));
}

static void free_all(void **handles) {
    OK(oar_feed_free(handles[6]));
    OK(oar_events_free(handles[5]));
    OK(oar_queue_free(handles[4]));
    OK(oar_call_free(handles[3]));
    OK(oar_client_free(handles[2]));
    OK(oar_server_free(handles[1]));
    OK(oar_config_free(handles[0]));
}

static void invalid_handles_are_rejected(void) {
    machine_init(&machine);
    open_all(freed);
    free_all(freed);
    open_all(live);
    queue = live[4];
    OK(oar_call_wait(live[3], WAIT_MAX, NULL, NULL)); /* the command that open_all has started changes the sum */
    long sum = sum_of(live[1]);
    static const uint64_t made_up[] = {1, 2, 16, 0x123456789, 0x100000003, 0xffffffff, 0xfffffffffffffff0, UINT64_MAX, 1ull << 63};
    for (int type = 0; type < TYPES; type++) {
        check_all_reject(type, NULL);
        check_all_reject(type, freed[type]);
        for (int other = 0; other < TYPES; other++)
            if (other != type) check_all_reject(type, live[other]);
        for (size_t i = 0; i < sizeof made_up / sizeof made_up[0]; i++) check_all_reject(type, BOGUS(void, made_up[i]));
        check_all_reject(type, BOGUS(void, (uintptr_t)live[type] + (1ull << 32))); /* a later generation of the same slot */
        check_all_reject(type, BOGUS(void, (uintptr_t)live[type] + 16));           /* the next slot */
        check_all_reject(type, &live[type]);                                       /* a real address */
    }
    CHECK(access("never", F_OK) != 0);
    queue = freed[4]; /* a stale handle as the second handle of a function */
    IS(server_propose_queued(live[1]), OAR_ERR_HANDLE);
    IS(server_query_queued(live[1]), OAR_ERR_HANDLE);
    IS(client_propose_queued(live[2]), OAR_ERR_HANDLE);
    IS(client_query_queued(live[2]), OAR_ERR_HANDLE);
    IS(oar_client_open(freed[0], NULL, (oar_client **)&out.result), OAR_ERR_HANDLE);
    CHECK(out.result == NULL);
    add(live[1], 1, sum + 1); /* the rejected calls have changed nothing */
    free_all(live);
}

/* ---- NULL for every pointer ---- */

static void check_config_nulls(void) {
    oar_config *c = live[0];
    size_t n = 7;
    char *text = (char *)&n;
    IS(oar_config_new(NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_load_file("x", NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_load_file(NULL, &c), OAR_ERR_ARGUMENT);
    CHECK(c == NULL);
    IS(oar_config_parse("", 0, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_parse(NULL, 3, NULL, &c), OAR_ERR_ARGUMENT);
    IS(oar_config_generate(1, NULL, 7000, &c), OAR_ERR_ARGUMENT);
    IS(oar_config_generate(1, "d", 7000, NULL), OAR_ERR_ARGUMENT);
    c = live[0];
    IS(oar_config_set(c, NULL, "1"), OAR_ERR_ARGUMENT);
    IS(oar_config_set(c, "log.kind", NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_value(c, NULL, &text), OAR_ERR_ARGUMENT);
    CHECK(text == NULL);
    IS(oar_config_value(c, "log.kind", NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_members(c, NULL, 1, &n), OAR_ERR_ARGUMENT);
    IS(oar_config_members(c, NULL, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_dump(c, NULL), OAR_ERR_ARGUMENT);
    IS(oar_config_write_file(c, NULL), OAR_ERR_ARGUMENT);
    IS(oar_debug_counts(NULL), OAR_ERR_ARGUMENT);
    IS(oar_runtime_configure(NULL), OAR_ERR_ARGUMENT);
    IS(oar_last_error_detail(NULL), OAR_ERR_ARGUMENT);
    oar_free(NULL);
}

static void check_server_nulls(void) {
    oar_server *s = live[1];
    oar_client *k = live[2];
    void *result = &s;
    size_t len = 3;
    IS(oar_server_open(live[0], 1, NULL, &s), OAR_ERR_ARGUMENT);
    CHECK(s == NULL);
    s = live[1];
    IS(oar_server_open(live[0], 1, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_group_info(s, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_status_json(s, NULL), OAR_ERR_ARGUMENT);
    IS(oar_propose(s, NULL, NULL, 1, OAR_SECOND, &result, &len), OAR_ERR_ARGUMENT);
    CHECK(result == NULL && len == 0);
    len = 3;
    IS(oar_propose(s, NULL, "+1", 2, OAR_SECOND, NULL, &len), OAR_ERR_ARGUMENT);
    CHECK(len == 0);
    IS(oar_propose(s, NULL, "+1", 2, OAR_SECOND, &result, NULL), OAR_ERR_ARGUMENT);
    IS(oar_query(s, NULL, NULL, 1, OAR_SECOND, &result, &len), OAR_ERR_ARGUMENT);
    IS(oar_session_open(s, 0, OAR_SECOND, NULL), OAR_ERR_ARGUMENT);
    IS(oar_session_keep(s, 0, 0, OAR_SECOND), OAR_ERR_ARGUMENT);
    IS(oar_session_close(s, 0, 0, OAR_SECOND), OAR_ERR_ARGUMENT);
    IS(oar_propose_async(s, NULL, "+1", 2, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_propose_async(s, NULL, NULL, 2, never_called, NULL), OAR_ERR_ARGUMENT);
    IS(oar_query_async(s, NULL, NULL, 0, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_query_async(s, NULL, NULL, 2, never_called, NULL), OAR_ERR_ARGUMENT);
    IS(oar_propose_queued(s, NULL, NULL, 2, live[4], 0), OAR_ERR_ARGUMENT);
    IS(oar_query_queued(s, NULL, NULL, 2, live[4], 0), OAR_ERR_ARGUMENT);
    IS(oar_propose_queued(s, NULL, "+1", 2, NULL, 0), OAR_ERR_HANDLE);
    IS(oar_propose_start(s, NULL, "+1", 2, NULL), OAR_ERR_ARGUMENT);
    out.call = live[3];
    IS(oar_propose_start(s, NULL, NULL, 2, &out.call), OAR_ERR_ARGUMENT);
    CHECK(out.call == NULL);
    IS(oar_query_start(s, NULL, NULL, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_open(NULL, NULL, &k), OAR_ERR_ARGUMENT);
    CHECK(k == NULL);
    IS(oar_client_open(live[0], NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_status_json(live[2], 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_members_json(live[2], 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_propose(live[2], NULL, NULL, 1, OAR_SECOND, &result, &len), OAR_ERR_ARGUMENT);
    IS(oar_client_propose_async(live[2], NULL, "+1", 2, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_query_start(live[2], NULL, "", 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_events_open(s, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_events_next(live[5], 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_work_next(s, OAR_WORK_ALL, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_work_done(s, 1, OAR_OK, NULL, 4), OAR_ERR_ARGUMENT);
}

static void null_pointers_are_rejected(void) {
    oar_completion c[2];
    size_t n = 9;
    machine_init(&machine);
    open_all(live);
    OK(oar_call_wait(live[3], OAR_FOREVER, NULL, NULL)); /* NULL outputs discard the result */
    check_config_nulls();
    check_server_nulls();
    IS(oar_queue_new(NULL), OAR_ERR_ARGUMENT);
    IS(oar_queue_next(live[4], 0, NULL, sizeof c[0], 2, &n), OAR_ERR_ARGUMENT);
    CHECK(n == 0);
    IS(oar_queue_next(live[4], 0, c, sizeof c[0], 2, NULL), OAR_ERR_ARGUMENT);
    IS(oar_queue_next(live[4], 0, c, sizeof c[0], 0, &n), OAR_ERR_ARGUMENT);
    IS(oar_queue_next(live[4], 0, c, sizeof c[0] - 16, 2, &n), OAR_ERR_STRUCT_SIZE);
    IS(oar_queue_next(live[4], 0, c, 0, 2, &n), OAR_ERR_STRUCT_SIZE);
    IS(oar_call_wait(live[3], 0, &out.result, NULL), OAR_ERR_ARGUMENT);
    IS(oar_results_add(NULL, "", 0), OAR_ERR_ARGUMENT);
    IS(oar_results_append(NULL, "", 0), OAR_ERR_ARGUMENT);
    IS(oar_results_end(NULL), OAR_ERR_ARGUMENT);
    IS(oar_buf_append(NULL, "", 0), OAR_ERR_ARGUMENT);
    IS(oar_writer_write(NULL, "", 0), OAR_ERR_ARGUMENT);
    IS(oar_reader_read(NULL, c, 1, &n), OAR_ERR_ARGUMENT);
    CHECK(oar_fail(NULL) == OAR_ERR_STATE_MACHINE && oar_fail("text") == OAR_ERR_STATE_MACHINE);
    free_all(live);
}

/* ---- Timeouts ---- */

static void negative_timeouts_are_rejected(void) {
    machine_init(&machine);
    open_all(live);
    oar_propose_options p;
    oar_query_options q;
    oar_completion c;
    oar_event e;
    oar_work w;
    OAR_INIT(&p);
    OAR_INIT(&q);
    OAR_INIT(&e);
    OAR_INIT(&w);
    for (int64_t t = -2; t != 0; t = t == -2 ? INT64_MIN : 0) {
        p.timeout = q.timeout = t;
        IS(oar_shutdown(t), OAR_ERR_ARGUMENT);
        IS(oar_server_wait_ready(live[1], t), OAR_ERR_ARGUMENT);
        IS(oar_server_wait_stopped(live[1], t), OAR_ERR_ARGUMENT);
        IS(oar_server_snapshot(live[1], 0, t), OAR_ERR_ARGUMENT);
        IS(oar_propose(live[1], NULL, "+1", 2, t, ANSWER), OAR_ERR_ARGUMENT);
        IS(oar_query(live[1], NULL, NULL, 0, t, ANSWER), OAR_ERR_ARGUMENT);
        IS(oar_barrier(live[1], 0, t), OAR_ERR_ARGUMENT);
        IS(oar_session_open(live[1], 0, t, &out.session), OAR_ERR_ARGUMENT);
        IS(oar_session_keep(live[1], 0, 1, t), OAR_ERR_ARGUMENT);
        IS(oar_session_close(live[1], 0, 1, t), OAR_ERR_ARGUMENT);
        IS(oar_propose_async(live[1], &p, "+1", 2, never_called, NULL), OAR_ERR_ARGUMENT);
        IS(oar_query_async(live[1], &q, NULL, 0, never_called, NULL), OAR_ERR_ARGUMENT);
        IS(oar_call_wait(live[3], t, ANSWER), OAR_ERR_ARGUMENT);
        IS(oar_queue_next(live[4], t, &c, sizeof c, 1, &out.len), OAR_ERR_ARGUMENT);
        IS(oar_work_next(live[1], OAR_WORK_ALL, t, &w), OAR_ERR_ARGUMENT);
        IS(oar_client_propose(live[2], NULL, "+1", 2, t, ANSWER), OAR_ERR_ARGUMENT);
        IS(oar_client_query(live[2], NULL, NULL, 0, t, ANSWER), OAR_ERR_ARGUMENT);
        IS(oar_client_barrier(live[2], t), OAR_ERR_ARGUMENT);
        IS(oar_client_status_json(live[2], t, &out.text), OAR_ERR_ARGUMENT);
        IS(oar_client_members_json(live[2], t, &out.text), OAR_ERR_ARGUMENT);
        IS(oar_events_next(live[5], t, &e), OAR_ERR_ARGUMENT);
    }
    OK(oar_propose(live[1], NULL, "+1", 2, INT64_MAX, NULL, NULL)); /* a timeout of 292 years does not overflow */
    OK(oar_query(live[1], NULL, NULL, 0, INT64_MAX, NULL, NULL));
    OK(oar_client_propose(live[2], NULL, "+1", 2, INT64_MAX, NULL, NULL));
    OK(oar_server_wait_ready(live[1], INT64_MAX));
    p.timeout = INT64_MAX;
    oar_call *call;
    OK(oar_propose_start(live[1], &p, "+1", 2, &call));
    OK(oar_call_wait(call, INT64_MAX, NULL, NULL));
    OK(oar_call_free(call));
    OK(oar_shutdown(INT64_MAX));
    free_all(live);
}

const struct test arguments_tests[] = {
    TEST(arguments, invalid_handles_are_rejected),
    TEST(arguments, null_pointers_are_rejected),
    TEST(arguments, negative_timeouts_are_rejected),
    {NULL, NULL},
};
