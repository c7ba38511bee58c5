/* Shard sets: kinds in push and pull mode, the lifetime of their state machines, and the clients of shards. */
#include "harness.h"

enum { SERVERS = 4, SHARDS = 8, WORKERS = 3 };

/* The state machine of a shard. Every command adds 1 and has an empty result. The answer is the sum. */
struct tally {
    struct host *host;
    uint64_t group;
    uint32_t number;
    long sum, captured;
    int calls, captures; /* those that have begun and not ended */
};

/* One server, whose kind is "tally". It runs at most one set at a time. */
static struct host {
    oar_server *server;
    bool pull;
    pthread_t workers[WORKERS];
    struct tally first, *shards[SHARDS];
    int created, destroyed, dropped, kind_destroyed;
    struct gate releases; /* in pull mode, SNAPSHOT_RELEASE items of shard 0 pass it */
} hosts[SERVERS];

enum { WORKS, FAILS, FORGETS, FAILS_LATE };
static int first_mode; /* what create does for shard 0 */

static pthread_mutex_t shards_mutex = PTHREAD_MUTEX_INITIALIZER;

static int alive(struct host *h) { return GET(h->created) - GET(h->destroyed); }

static oar_status apply(void *user_data, const oar_entry *entries, size_t count, oar_results *results) {
    (void)entries, (void)results;
    ((struct tally *)user_data)->sum += (long)count;
    return OAR_OK;
}

static oar_status query(void *user_data, const void *request, size_t len, oar_buf *answer) {
    (void)request;
    return len > 0 ? OAR_ERR_NOT_YET : oar_buf_append(answer, &((struct tally *)user_data)->sum, sizeof(long));
}

static oar_status prepare(void *user_data, void **snapshot) {
    struct tally *t = user_data;
    ADD(t->captures);
    PUT(t->captured, t->sum);
    *snapshot = (void *)t->sum;
    return OAR_OK;
}

static oar_status write_snapshot(void *user_data, void *snapshot, oar_writer *writer) {
    long sum = (long)snapshot;
    CHECK(GET(((struct tally *)user_data)->captures) > 0);
    return oar_writer_write(writer, &sum, sizeof sum);
}

static void release(void *user_data, void *snapshot) {
    (void)snapshot;
    __atomic_sub_fetch(&((struct tally *)user_data)->captures, 1, __ATOMIC_SEQ_CST);
}

static oar_status restore(void *user_data, oar_reader *reader) {
    size_t got;
    return oar_reader_read(reader, &((struct tally *)user_data)->sum, sizeof(long), &got);
}

static void destroy(void *user_data) {
    struct tally *t = user_data;
    struct host *h = t->host;
    if (t == &h->first) return;
    CHECK(GET(t->calls) == 0 && GET(t->captures) == 0);
    pthread_mutex_lock(&shards_mutex);
    CHECK(h->shards[t->number] == t);
    h->shards[t->number] = NULL;
    pthread_mutex_unlock(&shards_mutex);
    free(t);
    ADD(h->destroyed);
}

static const oar_state_machine tally_callbacks = {
    .struct_size = sizeof tally_callbacks, .apply = apply, .query = query, .snapshot_prepare = prepare,
    .snapshot_write = write_snapshot, .snapshot_release = release, .restore = restore, .destroy = destroy,
};

static oar_shard last_created; /* its strings are no longer valid */

static oar_status create(void *user_data, const oar_shard *shard) {
    struct host *h = user_data;
    const int mode = shard->number == 0 ? GET(first_mode) : WORKS;
    CHECK(strcmp(shard->set, "votes") == 0 && strcmp(shard->kind, "tally") == 0 && shard->count == SHARDS && shard->number < SHARDS);
    HAS(shard->dir, "data/");
    IS(oar_server_close(h->server), OAR_ERR_WOULD_DEADLOCK);
    if (mode == FAILS) return oar_fail("no memory for a tally");
    if (mode == FORGETS) return OAR_OK;
    struct tally *t = calloc(1, sizeof *t);
    CHECK(t != NULL);
    t->host = h, t->group = shard->group, t->number = shard->number;
    pthread_mutex_lock(&shards_mutex);
    CHECK(h->shards[t->number] == NULL);
    h->shards[t->number] = t, last_created = *shard;
    pthread_mutex_unlock(&shards_mutex);
    ADD(h->created);
    oar_shard_machine m;
    OAR_INIT(&m);
    m.machine = h->pull ? &tally_callbacks : NULL, m.machine_user_data = t;
    FAILS_WITH(oar_shard_attach(shard, &m), OAR_ERR_ARGUMENT, "OAR_SERVER_PULL");
    m.machine = h->pull ? NULL : &tally_callbacks;
    OK(oar_shard_attach(shard, &m));
    IS(oar_shard_attach(shard, &m), OAR_ERR_ORDER);
    return mode == FAILS_LATE ? oar_fail("too late for a tally") : OAR_OK;
}

static struct tally *find(struct host *h, uint64_t group) {
    struct tally *found = group == OAR_GROUP_DEFAULT ? &h->first : NULL;
    pthread_mutex_lock(&shards_mutex);
    for (int i = 0; i < SHARDS; i++)
        if (h->shards[i] != NULL && h->shards[i]->group == group) found = h->shards[i];
    pthread_mutex_unlock(&shards_mutex);
    return found;
}

static oar_status drop(void *user_data, const oar_shard *shard) {
    struct host *h = user_data;
    CHECK(strcmp(shard->set, "votes") == 0 && find(h, shard->group) == NULL);
    ADD(h->dropped);
    return OAR_OK;
}

static void destroy_kind(void *user_data) { ADD(((struct host *)user_data)->kind_destroyed); }

static const oar_kind tally_kind = {.struct_size = sizeof tally_kind, .create = create, .drop = drop, .destroy = destroy_kind};

/* Performs an item of a state machine. It leaves the output in *data and *len. */
static oar_status perform(struct tally *t, const oar_work *w, long *sum, const void **data, size_t *len) {
    static const uint32_t lengths[1024];
    void *snapshot;
    switch (w->kind) {
    case OAR_WORK_APPLY: return *data = lengths, *len = w->entry_count * sizeof lengths[0], apply(t, w->entries, w->entry_count, NULL);
    case OAR_WORK_QUERY: return *sum = t->sum, *data = sum, *len = sizeof *sum, w->data_len > 0 ? OAR_ERR_NOT_YET : OAR_OK;
    case OAR_WORK_SNAPSHOT_PREPARE: return prepare(t, &snapshot);
    case OAR_WORK_SNAPSHOT_WRITE: return write_snapshot(t, (void *)GET(t->captured), w->writer);
    case OAR_WORK_RESTORE: return restore(t, w->reader);
    default:
        CHECK(w->kind == OAR_WORK_SNAPSHOT_RELEASE);
        if (t != &t->host->first && t->number == 0) gate_pass(&t->host->releases);
        return release(t, NULL), OAR_OK;
    }
}

static void *work(void *host) {
    struct host *h = host;
    for (;;) {
        oar_work w;
        OAR_INIT(&w);
        OK(oar_work_next(h->server, OAR_WORK_ALL, OAR_FOREVER, &w));
        if (w.kind == OAR_WORK_CLOSED) return NULL;
        oar_status status = OAR_OK;
        const void *data = NULL;
        size_t len = 0;
        long sum;
        struct tally *t = find(h, w.group);
        CHECK((t == NULL) == (w.kind == OAR_WORK_CREATE || w.kind == OAR_WORK_DROP));
        if (t == NULL) {
            status = w.kind == OAR_WORK_CREATE ? create(h, w.shard) : drop(h, w.shard);
            if (status != OAR_OK) data = "for a tally", len = strlen(data);
        } else if (w.kind == OAR_WORK_DESTROY) {
            destroy(t);
        } else {
            ADD(t->calls);
            status = perform(t, &w, &sum, &data, &len);
            __atomic_sub_fetch(&t->calls, 1, __ATOMIC_SEQ_CST);
        }
        OK(oar_work_done(h->server, w.id, status, data, len));
    }
}

static struct host *start_host(oar_config *config, uint64_t id, bool pull) {
    struct host *h = &hosts[id - 1];
    oar_server_options o;
    OAR_INIT(&o);
    *h = (struct host){.pull = pull, .first.host = h, .releases = GATE_INIT};
    gate_open(&h->releases);
    if (pull) o.flags = OAR_SERVER_PULL;
    else o.machine = &tally_callbacks, o.machine_user_data = &h->first;
    OK(oar_server_open(config, id, &o, &h->server));
    OK(oar_server_register_kind(h->server, "tally", pull ? NULL : &tally_kind, h));
    OK(oar_server_start(h->server));
    for (int i = 0; pull && i < WORKERS; i++) h->workers[i] = spawn(work, h);
    return h;
}

static void stop_host(struct host *h) {
    OK(oar_server_close(h->server));
    for (int i = 0; h->pull && i < WORKERS; i++) join(h->workers[i]);
    CHECK(alive(h) == 0 && h->kind_destroyed == 0);
    OK(oar_server_free(h->server));
    CHECK(h->kind_destroyed == !h->pull);
}

static oar_shard_options votes_options(void) {
    oar_shard_options o;
    OAR_INIT(&o);
    o.kind = "tally", o.count = SHARDS;
    return o;
}

static oar_shards *create_votes(oar_client *client) {
    oar_shard_options o = votes_options();
    oar_shards *votes;
    OK(oar_client_create_shards(client, "votes", &o, WAIT_MAX, &votes));
    return votes;
}

static oar_client *shard(oar_shards *set, uint32_t number) {
    oar_client *client;
    OK(oar_shards_client(set, number, &client));
    return client;
}

static long sum_in(oar_client *client) {
    void *answer;
    size_t len;
    long sum;
    OK(oar_client_query(client, NULL, NULL, 0, WAIT_MAX, &answer, &len));
    CHECK(len == sizeof sum);
    memcpy(&sum, answer, len);
    oar_free(answer);
    return sum;
}

static bool has_problem(struct host *h, const char *part) {
    char *text;
    OK(oar_server_problems(h->server, &text));
    bool found = strstr(text, part) != NULL;
    oar_free(text);
    return found;
}

static void keys_have_the_same_shards_as_in_go(void) {
    static const struct {
        const char *key;
        uint32_t count, number;
    } vectors[] = {{"", 256, 239}, {"a", 256, 210}, {"abc", 256, 68}, {"", 16384, 15313}, {"abc", 16384, 4399}, {"a", 3, 2}, {"a", 1, 0}};
    uint32_t number;
    for (size_t i = 0; i < sizeof vectors / sizeof vectors[0]; i++) {
        OK(oar_shard_of(vectors[i].key, strlen(vectors[i].key), vectors[i].count, &number));
        CHECK(number == vectors[i].number);
    }
    OK(oar_shard_of(NULL, 0, 256, &number));
    CHECK(number == 239);
    IS(oar_shard_of(NULL, 1, 256, &number), OAR_ERR_ARGUMENT);
    IS(oar_shard_of("a", 1, 0, &number), OAR_ERR_ARGUMENT);
    IS(oar_shard_of("a", 1, 1, NULL), OAR_ERR_ARGUMENT);
}

static int completed;

/* Routes the next command from inside the callback. */
static void propose_again(void *set, const oar_completion *c) {
    oar_client *client;
    CHECK(c->status == OAR_OK);
    if (ADD(completed) > 1) return;
    OK(oar_shards_client_for(set, "a", 1, &client));
    OK(oar_client_free(client));
    OK(oar_client_propose_async(client, NULL, "3", 1, propose_again, set));
}

/* Makes six proposals to the shard of the key "a". */
static void propose_in_every_form(oar_shards *votes) {
    oar_client *client;
    oar_queue *queue;
    oar_call *call;
    oar_completion done[3];
    const size_t lengths[] = {1, 1};
    OK(oar_shards_client_for(votes, "a", 1, &client));
    CHECK(client == shard(votes, 6));
    OK(oar_client_propose(client, NULL, "1", 1, WAIT_MAX, NULL, NULL));
    OK(oar_client_propose_async(client, NULL, "2", 1, propose_again, votes));
    EVENTUALLY(GET(completed) == 2);
    OK(oar_client_propose_start(client, NULL, "4", 1, &call));
    OK(oar_call_wait(call, WAIT_MAX, NULL, NULL));
    OK(oar_call_free(call));
    OK(oar_queue_new(&queue));
    OK(oar_client_propose_batch(client, NULL, "56", lengths, 2, queue, 0));
    OK(oar_client_query_queued(client, NULL, "never", 5, queue, 2));
    OK(oar_queue_cancel(queue, 2));
    for (size_t seen = 0, count; seen < 3; seen += count) {
        OK(oar_queue_next(queue, WAIT_MAX, done, sizeof done[0], 3, &count));
        for (size_t i = 0; i < count; i++) CHECK(done[i].status == (done[i].tag == 2 ? OAR_ERR_NOT_SENT : OAR_OK));
    }
    OK(oar_queue_free(queue));
}

static void check_feed(oar_client *client, const char *commands) {
    oar_feed *feed;
    oar_feed_batch batch;
    OAR_INIT(&batch);
    OK(oar_client_feed(client, NULL, &feed));
    while (*commands != 0) {
        OK(oar_feed_next(feed, WAIT_MAX, &batch));
        for (size_t i = 0; i < batch.count; i++) CHECK(batch.items[i].data_len == 1 && *(const char *)batch.items[i].data == *commands++);
    }
    OK(oar_feed_free(feed));
}

static void use_restart_and_delete(bool pull) {
    oar_config *config = cluster_config(1, false);
    struct host *h = start_host(config, 1, pull);
    oar_client *client;
    oar_shards *again;
    char *json;
    OK(oar_client_open(config, NULL, &client));
    FAILS_WITH(oar_client_shards(client, "votes", WAIT_MAX, &again), OAR_ERR_NO_SHARDS, "votes");
    oar_shards *votes = create_votes(client);
    OK(oar_client_shards(client, "votes", WAIT_MAX, &again));
    CHECK(again == votes && create_votes(client) == votes && alive(h) == SHARDS);
    oar_shard_options o;
    OAR_INIT(&o);
    OK(oar_shards_options(votes, &o));
    CHECK(strcmp(o.kind, "tally") == 0 && o.count == SHARDS && o.replicas == 3);
    o.count++;
    IS(oar_client_create_shards(client, "votes", &o, WAIT_MAX, &again), OAR_ERR_SHARDS_EXIST);
    OK(oar_client_list_shards_json(client, WAIT_MAX, &json));
    CHECK(strcmp(json, "[{\"count\":8,\"kind\":\"tally\",\"name\":\"votes\",\"replicas\":3}]") == 0);
    oar_free(json);

    propose_in_every_form(votes);
    check_feed(shard(votes, 6), "123456");
    OK(oar_server_snapshot(h->server, h->shards[6]->group, WAIT_MAX));
    OK(oar_client_propose(shard(votes, 6), NULL, "7", 1, WAIT_MAX, NULL, NULL));
    stop_host(h);
    CHECK(h->created == SHARDS && h->dropped == 0);
    start_host(config, 1, pull);
    for (uint32_t i = 0; i < SHARDS; i++) CHECK(sum_in(shard(votes, i)) == (i == 6 ? 7 : 0));

    OK(oar_client_delete_shards(client, "votes", WAIT_MAX));
    EVENTUALLY(GET(h->dropped) >= SHARDS && alive(h) == 0);
    IS(oar_client_delete_shards(client, "votes", WAIT_MAX), OAR_ERR_NO_SHARDS);
    again = create_votes(client);
    CHECK(again != votes && sum_in(shard(again, 6)) == 0);
    IS(oar_client_query(shard(votes, 6), NULL, NULL, 0, WAIT_MAX, NULL, NULL), OAR_ERR_NO_SHARDS);

    oar_client *last = shard(again, 1);
    oar_call *call;
    OK(oar_client_query_start(last, NULL, "never", 5, &call));
    OK(oar_client_free(client));
    IS(oar_call_wait(call, 0, NULL, NULL), OAR_ERR_CLOSED);
    OK(oar_call_free(call));
    IS(oar_client_barrier(last, WAIT_MAX), OAR_ERR_HANDLE);
    IS(oar_shards_client(again, 1, &last), OAR_ERR_HANDLE);
    stop_host(h);
    OK(oar_config_free(config));
}

static void set_is_used_restarted_and_deleted(void) { use_restart_and_delete(false); }
static void set_is_used_restarted_and_deleted_in_pull_mode(void) { use_restart_and_delete(true); }

static void failed_creation_is_reported_and_repeated(void) {
    oar_config *config = cluster_config(1, false);
    struct host *h = start_host(config, 1, false);
    oar_client *client;
    OK(oar_client_open(config, NULL, &client));
    oar_shards *votes = create_votes(client);
    static const char *const messages[] = {[FAILS] = "for a tally", [FORGETS] = "oar_shard_attach", [FAILS_LATE] = "for a tally"};
    for (int round = 0; round < 6; round++) {
        stop_host(h);
        PUT(first_mode, FAILS + round / 2);
        start_host(config, 1, round % 2);
        EVENTUALLY(has_problem(h, messages[first_mode]));
        CHECK(sum_in(shard(votes, 1)) == 0);
        PUT(first_mode, WORKS);
        OK(oar_client_propose(shard(votes, 0), NULL, "", 0, WAIT_MAX, NULL, NULL));
        CHECK(sum_in(shard(votes, 0)) == round + 1);
        EVENTUALLY(!has_problem(h, "tally") && alive(h) == SHARDS);
    }
    oar_shard_machine m;
    OAR_INIT(&m);
    IS(oar_shard_attach(&last_created, &m), OAR_ERR_ORDER);
    OK(oar_client_free(client));
    stop_host(h);
    OK(oar_config_free(config));
}

/* Nothing waits for a SNAPSHOT_RELEASE item, so only the queue keeps DESTROY from overtaking it. */
static void destroy_waits_for_a_release_on_another_thread(void) {
    oar_config *config = cluster_config(1, false);
    struct host *h = start_host(config, 1, true);
    oar_client *client;
    OK(oar_client_open(config, NULL, &client));
    oar_shards *votes = create_votes(client);
    OK(oar_client_propose(shard(votes, 0), NULL, "", 0, WAIT_MAX, NULL, NULL));
    /* The server examines a snapshot after the first command. Its release must not occupy a worker at the gate. */
    struct tally *t = h->shards[0];
    EVENTUALLY(GET(t->captured) == 1 && GET(t->captures) == 0);
    gate_shut(&h->releases);
    OK(oar_server_snapshot(h->server, t->group, WAIT_MAX));
    EVENTUALLY(gate_inside(&h->releases) > 0);
    OK(oar_server_close(h->server));
    EVENTUALLY(alive(h) == 1);
    gate_open(&h->releases);
    stop_host(h);
    OK(oar_client_free(client));
    OK(oar_config_free(config));
}

static long acknowledged[SHARDS];
static bool writes_end;

static void *write_to_all(void *votes) {
    for (uint32_t i = 0; !GET(writes_end); i = (i + 1) % SHARDS, pause_a_little()) {
        OK(oar_client_propose(shard(votes, i), NULL, "", 0, WAIT_MAX, NULL, NULL));
        acknowledged[i]++;
    }
    return NULL;
}

static void shards_move_between_push_and_pull_servers(void) {
    oar_config *config = cluster_config(SERVERS, false);
    oar_client *client;
    for (uint64_t id = 1; id <= SERVERS; id++) start_host(config, id, id % 2 == 0);
    OK(oar_server_client(hosts[0].server, NULL, &client));
    oar_shards *votes = create_votes(client);
    pthread_t writer = spawn(write_to_all, votes);
    for (uint64_t id = 3; id <= 4; id++) {
        struct host *h = &hosts[id - 1];
        OK(oar_client_balance(client, WAIT_MAX));
        EVENTUALLY(alive(h) > 0);
        OK(oar_client_drain(client, id, WAIT_MAX));
        CHECK(alive(h) == 0 && GET(h->dropped) > 0);
        IS(oar_client_drain(client, 1, WAIT_MAX), OAR_ERR_PLACEMENT);
        OK(oar_client_cancel_drain(client, id, WAIT_MAX));
    }
    PUT(writes_end, true);
    join(writer);
    for (uint32_t i = 0; i < SHARDS; i++) CHECK(sum_in(shard(votes, i)) == acknowledged[i]);
    OK(oar_client_free(client));
    for (int i = 0; i < SERVERS; i++) stop_host(&hosts[i]);
    OK(oar_config_free(config));
}

static void check_registration(oar_config *config) {
    struct machine m;
    oar_kind kind = tally_kind;
    machine_init(&m);
    oar_server *server = open_server(config, 1, &machine_full, &m);
    IS(oar_server_register_kind(NULL, "tally", &kind, hosts), OAR_ERR_HANDLE);
    IS(oar_server_register_kind(server, NULL, &kind, hosts), OAR_ERR_ARGUMENT);
    IS(oar_server_register_kind(server, "tally", NULL, hosts), OAR_ERR_ARGUMENT);
    FAILS_WITH(oar_server_register_kind(server, "a b", &kind, hosts), OAR_ERR_ARGUMENT, "letters");
    kind.flags = 1;
    IS(oar_server_register_kind(server, "tally", &kind, hosts), OAR_ERR_FLAGS);
    kind.flags = 0, kind.create = NULL;
    IS(oar_server_register_kind(server, "tally", &kind, hosts), OAR_ERR_ARGUMENT);
    OK(oar_server_register_kind(server, "tally", &tally_kind, hosts));
    FAILS_WITH(oar_server_register_kind(server, "tally", &tally_kind, hosts), OAR_ERR_ORDER, "already");
    OK(oar_server_start(server));
    FAILS_WITH(oar_server_register_kind(server, "other", &tally_kind, hosts), OAR_ERR_ORDER, "before");
    OK(oar_server_free(server));
    CHECK(hosts[0].kind_destroyed == 1);
}

static oar_status first_machine(void *user_data, uint64_t id, void **m) { return (void)id, *m = user_data, OAR_OK; }

static void cluster_in_memory_refuses_shards(void) {
    oar_cluster_options options;
    oar_cluster *cluster;
    oar_server *server;
    oar_client *client;
    oar_shards *set;
    oar_shard_options o = votes_options();
    OAR_INIT(&options);
    hosts[0].first.host = hosts;
    options.servers = 1, options.machine = &tally_callbacks, options.machine_new = first_machine, options.machine_new_user_data = &hosts[0].first;
    OK(oar_cluster_new(&options, &cluster));
    OK(oar_cluster_start(cluster, 1));
    OK(oar_cluster_server(cluster, 1, &server));
    FAILS_WITH(oar_server_register_kind(server, "tally", &tally_kind, hosts), OAR_ERR_UNSUPPORTED, "log.kind");
    OK(oar_server_client(server, NULL, &client));
    FAILS_WITH(oar_client_create_shards(client, "votes", &o, WAIT_MAX, &set), OAR_ERR_UNSUPPORTED, "log.kind");
    OK(oar_client_free(client));
    OK(oar_cluster_free(cluster));
}

static void invalid_arguments_are_rejected(void) {
    oar_config *config = cluster_config(1, false);
    oar_client *client, *none;
    oar_shards *set;
    oar_shard_options o = votes_options();
    check_registration(config);
    OK(oar_client_open(config, NULL, &client));
    IS(oar_client_create_shards(client, "votes", &o, OAR_MILLISECOND, &set), OAR_ERR_UNKNOWN); /* no server is running */
    CHECK(last_cause() == OAR_ERR_TIMEOUT && set == NULL);
    IS(oar_client_create_shards(client, NULL, &o, WAIT_MAX, &set), OAR_ERR_ARGUMENT);
    IS(oar_client_create_shards(client, "votes", NULL, WAIT_MAX, &set), OAR_ERR_ARGUMENT);
    IS(oar_client_create_shards(client, "votes", &o, WAIT_MAX, NULL), OAR_ERR_ARGUMENT);
    FAILS_WITH(oar_client_shards(client, "../votes", WAIT_MAX, &set), OAR_ERR_ARGUMENT, "letters");
    o.replicas = 4;
    FAILS_WITH(oar_client_create_shards(client, "votes", &o, WAIT_MAX, &set), OAR_ERR_ARGUMENT, "3 or 5");
    o.replicas = 0, o.kind = NULL;
    FAILS_WITH(oar_client_create_shards(client, "votes", &o, WAIT_MAX, &set), OAR_ERR_ARGUMENT, "kind");
    IS(oar_client_drain(client, 0, WAIT_MAX), OAR_ERR_ARGUMENT);
    IS(oar_client_delete_shards(client, NULL, WAIT_MAX), OAR_ERR_ARGUMENT);
    IS(oar_client_list_shards_json(client, WAIT_MAX, NULL), OAR_ERR_ARGUMENT);
    IS(oar_shards_client((oar_shards *)client, 0, &none), OAR_ERR_HANDLE);

    struct host *h = start_host(config, 1, false);
    /* check_registration may have stopped the new cluster before it had finalized itself. */
    OK(oar_client_upgrade(client, OAR_UPGRADE_FINALIZE, WAIT_MAX, NULL, NULL));
    oar_shards *votes = create_votes(client);
    FAILS_WITH(oar_shards_client(votes, SHARDS, &none), OAR_ERR_ARGUMENT, "0 to 7");
    IS(oar_client_shards(shard(votes, 0), "votes", WAIT_MAX, &set), OAR_ERR_ARGUMENT);
    OK(oar_client_close(client));
    IS(oar_client_propose(shard(votes, 1), NULL, "", 0, WAIT_MAX, NULL, NULL), OAR_ERR_CLOSED);
    OK(oar_client_free(client));
    stop_host(h);
    OK(oar_config_free(config));
}

static bool is_held_after(oar_client *client, uint32_t action) {
    oar_upgrade_info info;
    OAR_INIT(&info);
    OK(oar_client_upgrade(client, action, WAIT_MAX, &info, NULL));
    return (info.flags & OAR_GROUP_HELD) != 0;
}

static void upgrade_and_verify_cover_all_shards(void) {
    oar_client *client;
    uint32_t verdict;
    oar_config *config = cluster_config(1, false);
    struct host *h = start_host(config, 1, false);
    OK(oar_client_open(config, NULL, &client));
    oar_shards *votes = create_votes(client);
    CHECK(is_held_after(client, OAR_UPGRADE_FINALIZE_HELD));
    CHECK(!is_held_after(shard(votes, 0), OAR_UPGRADE_RELEASE));
    for (uint32_t i = 1; i < SHARDS; i++) CHECK(is_held_after(shard(votes, i), OAR_UPGRADE_SHOW));
    CHECK(!is_held_after(client, OAR_UPGRADE_SHOW));
    OK(oar_client_verify(client, 0, WAIT_MAX, &verdict, NULL));
    CHECK(verdict == OAR_VERDICT_EQUAL);
    OK(oar_client_close(client));
    IS(oar_client_verify(client, 0, WAIT_MAX, &verdict, NULL), OAR_ERR_CLOSED);
    CHECK(verdict == 0);
    OK(oar_client_free(client));
    stop_host(h);
    OK(oar_config_free(config));
}

const struct test shards_tests[] = {
    TEST(shards, keys_have_the_same_shards_as_in_go),
    TEST(shards, set_is_used_restarted_and_deleted),
    TEST(shards, set_is_used_restarted_and_deleted_in_pull_mode),
    TEST(shards, failed_creation_is_reported_and_repeated),
    TEST(shards, destroy_waits_for_a_release_on_another_thread),
    TEST(shards, shards_move_between_push_and_pull_servers),
    TEST(shards, cluster_in_memory_refuses_shards),
    TEST(shards, invalid_arguments_are_rejected),
    TEST(shards, upgrade_and_verify_cover_all_shards),
    {NULL, NULL},
};
