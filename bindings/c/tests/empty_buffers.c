/* A pointer with the length 0 may have any value. Rust passes the address 1 or 8 for an empty slice, which Go's runtime
 * takes for a sign of corruption. It does so only by chance, so the library's Go half fails if such a pointer reaches it. */
#include "harness.h"

#include <sys/socket.h>

#define NO_BYTES BOGUS(void, 1)
#define NO_ITEMS BOGUS(void, 8)

static const oar_declaration no_schema = {.struct_size = sizeof no_schema, .schema = NO_ITEMS};

static void plain_functions_ignore_the_pointer(void) {
    oar_config *config;
    uint32_t number, of_null, owner;
    size_t count;
    IS(oar_config_parse(NO_BYTES, 0, NULL, &config), OAR_ERR_CONFIG);
    config = cluster_config(2, true);
    OK(oar_config_members(config, NO_ITEMS, 0, &count));
    CHECK(count == 2);
    OK(oar_config_free(config));
    OK(oar_shard_of(NO_BYTES, 0, 1000, &number));
    OK(oar_shard_of(NULL, 0, 1000, &of_null));
    CHECK(number == of_null);
    OK(oar_recognize(NO_BYTES, 0, &owner));
    CHECK(owner == OAR_OWNER_UNDECIDED);

    oar_membership membership = {.struct_size = sizeof membership};
    oar_member member = {.struct_size = sizeof member};
    oar_plan plan = {.struct_size = sizeof plan};
    oar_plan_member planned = {.struct_size = sizeof planned};
    const void *stage;
    CHECK(oar_membership_read(NO_BYTES, 0, &membership) == oar_membership_read(NULL, 0, &membership));
    CHECK(oar_member_read(NO_BYTES, 0, 0, &member) == oar_member_read(NULL, 0, 0, &member));
    CHECK(oar_plan_read(NO_BYTES, 0, &plan) == oar_plan_read(NULL, 0, &plan));
    CHECK(oar_plan_member_read(NO_BYTES, 0, 0, &planned) == oar_plan_member_read(NULL, 0, 0, &planned));
    CHECK(oar_plan_stage(NO_BYTES, 0, 0, &stage, &count) == oar_plan_stage(NULL, 0, 0, &stage, &count));
}

/* ---- A state machine that has nothing to say ---- */

static oar_status count_key(void *count, const void *key, size_t key_len, const void *value, size_t len) {
    CHECK(key != NULL && key_len == 0 && value != NULL && len == 0);
    ++*(int *)count;
    return OAR_OK;
}

static oar_status apply_to_keys(void *unused, const oar_entry *entry, size_t one, oar_results *results) {
    (void)unused, (void)one;
    const void *value;
    size_t len;
    int count = 0;
    CHECK((entry->command == NULL) == (entry->level > 0 && entry->level < 4) && entry->command_len == 0);
    OK(oar_kv_put(NO_BYTES, 0, NO_BYTES, 0));
    OK(oar_kv_get(NO_BYTES, 0, &value, &len));
    OK(oar_kv_scan(NO_BYTES, 0, NO_BYTES, 0, count_key, &count));
    CHECK(value != NULL && len == 0 && count == 1);
    OK(oar_kv_delete(NO_BYTES, 0));
    OK(oar_kv_get(NULL, 0, &value, &len));
    CHECK(value == NULL);
    OK(oar_changed(NO_BYTES, 0));
    OK(oar_changed_batch(NO_BYTES, NO_ITEMS, 0));
    OK(oar_results_append(results, NO_BYTES, 0));
    return oar_results_add(results, NO_BYTES, 0);
}

static oar_status answer_nothing(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused, (void)query;
    CHECK(len == 0);
    OK(oar_wait_for(NO_BYTES, 0));
    return oar_buf_append(answer, NO_BYTES, 0);
}

static const oar_state_machine silent = {
    .struct_size = sizeof silent, .flags = OAR_MACHINE_KV, .apply = apply_to_keys, .query = answer_nothing, .declaration = &no_schema,
};

static int completed;

static void count_completion(void *unused, const oar_completion *completion) {
    (void)unused;
    CHECK(completion->status == OAR_OK && completion->result_len == 0);
    ADD(completed);
}

static void await_call(oar_call *call) {
    OK(oar_call_wait(call, WAIT_MAX, NULL, NULL));
    OK(oar_call_free(call));
}

static void await_queued(oar_queue *queue, int count) {
    while (count-- > 0) {
        oar_completion completion = {.struct_size = sizeof completion};
        size_t got;
        OK(oar_queue_next(queue, WAIT_MAX, &completion, sizeof completion, 1, &got));
        CHECK(got == 1 && completion.status == OAR_OK);
    }
}

static void call_server(oar_server *server, oar_queue *queue) {
    oar_call *call;
    uint64_t index;
    OK(oar_propose(server, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL));
    OK(oar_propose_indexed(server, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL, &index));
    OK(oar_query(server, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL));
    OK(oar_propose_async(server, NULL, NO_BYTES, 0, count_completion, NULL));
    OK(oar_query_async(server, NULL, NO_BYTES, 0, count_completion, NULL));
    OK(oar_propose_queued(server, NULL, NO_BYTES, 0, queue, 0));
    OK(oar_query_queued(server, NULL, NO_BYTES, 0, queue, 0));
    await_queued(queue, 2);
    OK(oar_propose_start(server, NULL, NO_BYTES, 0, &call));
    await_call(call);
    OK(oar_query_start(server, NULL, NO_BYTES, 0, &call));
    await_call(call);
}

static void call_client(oar_client *client, oar_queue *queue) {
    static const size_t lengths[2];
    oar_call *call;
    uint64_t index;
    OK(oar_client_propose(client, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL));
    OK(oar_client_propose_indexed(client, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL, &index));
    OK(oar_client_query(client, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL));
    OK(oar_client_propose_async(client, NULL, NO_BYTES, 0, count_completion, NULL));
    OK(oar_client_query_async(client, NULL, NO_BYTES, 0, count_completion, NULL));
    OK(oar_client_propose_queued(client, NULL, NO_BYTES, 0, queue, 0));
    OK(oar_client_query_queued(client, NULL, NO_BYTES, 0, queue, 0));
    OK(oar_client_propose_batch(client, NULL, NO_BYTES, NO_ITEMS, 0, queue, 0));
    OK(oar_client_query_batch(client, NULL, NO_BYTES, NO_ITEMS, 0, queue, 0));
    OK(oar_client_propose_batch(client, NULL, NO_BYTES, lengths, 2, queue, 0));
    OK(oar_client_query_batch(client, NULL, NO_BYTES, lengths, 2, queue, 0));
    await_queued(queue, 6);
    OK(oar_client_propose_start(client, NULL, NO_BYTES, 0, &call));
    await_call(call);
    OK(oar_client_query_start(client, NULL, NO_BYTES, 0, &call));
    await_call(call);
}

static oar_server *create_node(const oar_server_options *options) {
    char address[32];
    (void)snprintf(address, sizeof address, "127.0.0.1:%d", free_ports(1));
    oar_node_options node = {
        .struct_size = sizeof node, .id = 1, .cluster = "empty", .data_dir = "data", .address = address, .settings = NO_ITEMS, .tags = NO_ITEMS,
    };
    oar_server *server;
    OK(oar_server_open_node(&node, options, &server));
    FAILS_WITH(oar_server_run(server, NO_ITEMS, 0, 0), OAR_ERR_ARGUMENT, "members is empty");
    OK(oar_server_create(server, NO_ITEMS, 0));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    return server;
}

static void calls_and_callbacks_ignore_the_pointer(void) {
    oar_server_options options = {.struct_size = sizeof options, .machine = &silent, .former_names = NO_ITEMS};
    oar_server *server = create_node(&options);
    oar_client *client;
    oar_queue *queue;
    OK(oar_server_client(server, NULL, &client));
    OK(oar_queue_new(&queue));
    call_server(server, queue);
    call_client(client, queue);
    EVENTUALLY(GET(completed) == 4);
    OK(oar_queue_free(queue));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

/* ---- Further groups, shards, shared ports, test clusters and pull mode ---- */

static oar_status apply_nothing(void *unused, const oar_entry *entries, size_t count, oar_results *results) {
    (void)unused, (void)entries, (void)count, (void)results;
    return OAR_OK;
}

static oar_status write_nothing(void *unused, void *snapshot, oar_writer *writer) {
    (void)unused, (void)snapshot;
    return oar_writer_write(writer, NO_BYTES, 0);
}

static oar_status restore_nothing(void *unused, oar_reader *reader) {
    (void)unused;
    size_t got;
    IS(oar_reader_read(reader, NO_BYTES, 0, &got), OAR_ERR_ARGUMENT);
    return OAR_OK;
}

static const oar_state_machine stateless = {
    .struct_size = sizeof stateless, .apply = apply_nothing, .query = answer_nothing, .snapshot_write = write_nothing,
    .restore = restore_nothing, .declaration = &no_schema,
};

static oar_status create_shard(void *unused, const oar_shard *shard) {
    (void)unused;
    oar_shard_machine machine = {.struct_size = sizeof machine, .machine = &stateless, .former_names = NO_ITEMS};
    OK(oar_shard_attach(shard, &machine));
    return OAR_OK;
}

static void groups_and_shards_ignore_the_pointer(void) {
    oar_config *config = cluster_config(1, false);
    oar_server *server = open_server(config, 1, &stateless, NULL);
    oar_kind kind = {.struct_size = sizeof kind, .create = create_shard};
    OK(oar_server_register_kind(server, "empty", &kind, NULL));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    oar_group_options group = {.struct_size = sizeof group, .machine = &stateless, .members = NO_ITEMS};
    OK(oar_server_open_group(server, 2, &group));

    oar_client *client, *of_shard;
    oar_shards *shards;
    oar_shard_options set = {.struct_size = sizeof set, .kind = "empty", .count = 1};
    OK(oar_server_client(server, NULL, &client));
    OK(oar_client_create_shards(client, "set", &set, WAIT_MAX, &shards));
    OK(oar_shards_client_for(shards, NO_BYTES, 0, &of_shard));
    OK(oar_client_propose(of_shard, NULL, NO_BYTES, 0, WAIT_MAX, NULL, NULL));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static void shared_port_ignores_the_pointer(void) {
    oar_server_options options = {.struct_size = sizeof options, .flags = OAR_SERVER_SHARED_PORT, .machine = &stateless};
    oar_server *server = create_node(&options);
    int ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    OK(oar_server_accept(server, ends[0], NO_BYTES, 0));
    OK(oar_server_free(server));
    CHECK(close(ends[0]) == 0 && close(ends[1]) == 0);
}

static oar_status new_nothing(void *unused, uint64_t number, void **machine) {
    (void)unused, (void)number, (void)machine;
    return OAR_OK;
}

static void test_cluster_ignores_the_pointer(void) {
    oar_cluster_options o = {.struct_size = sizeof o, .servers = 1, .machine = &stateless, .machine_new = new_nothing, .former_names = NO_ITEMS};
    oar_cluster *cluster;
    OK(oar_cluster_new(&o, &cluster));
    OK(oar_cluster_set_machine(cluster, &o));
    CHECK(oar_cluster_split(cluster, NO_ITEMS, 0) == oar_cluster_split(cluster, NULL, 0));
    OK(oar_cluster_free(cluster));
}

static void *complete_without_output(void *server) {
    for (;;) {
        oar_work work = {.struct_size = sizeof work};
        OK(oar_work_next(server, OAR_WORK_ALL, OAR_FOREVER, &work));
        if (work.kind == OAR_WORK_CLOSED) return NULL;
        OK(oar_work_done(server, work.id, OAR_OK, NO_BYTES, 0));
    }
}

static void pull_mode_ignores_the_pointer(void) {
    oar_config *config = cluster_config(1, true);
    oar_server_options options = {.struct_size = sizeof options, .flags = OAR_SERVER_PULL, .pull_declaration = &no_schema, .former_names = NO_ITEMS};
    oar_server *server;
    OK(oar_server_open(config, 1, &options, &server));
    pthread_t worker = spawn(complete_without_output, server);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_query(server, NULL, NULL, 0, WAIT_MAX, NULL, NULL));
    OK(oar_server_close(server));
    join(worker);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test empty_buffers_tests[] = {
    TEST(empty_buffers, plain_functions_ignore_the_pointer),
    TEST(empty_buffers, calls_and_callbacks_ignore_the_pointer),
    TEST(empty_buffers, groups_and_shards_ignore_the_pointer),
    TEST(empty_buffers, shared_port_ignores_the_pointer),
    TEST(empty_buffers, test_cluster_ignores_the_pointer),
    TEST(empty_buffers, pull_mode_ignores_the_pointer),
    {NULL, NULL},
};
