/* Consistency levels of queries, on leaders and on followers. */
#include "harness.h"

enum { N = 3 };
static struct machine machines[N + 1][4];
static int start_count[N + 1];

static oar_status factory(void *user_data, uint64_t id, void **machine) {
    (void)user_data;
    CHECK(id >= 1 && id <= N && start_count[id] < 4);
    struct machine *m = &machines[id][start_count[id]++];
    machine_init(m);
    *machine = m;
    return OAR_OK;
}

static oar_cluster *start_cluster(const char *drift) {
    oar_cluster *c;
    oar_config *config = long_timeout_config();
    oar_cluster_options o;
    OAR_INIT(&o);
    set(config, "timing.clock_drift_ppm", drift);
    o.machine = &machine_full, o.machine_new = factory, o.config = config;
    OK(oar_cluster_new(&o, &c));
    OK(oar_config_free(config));
    OK(oar_cluster_start(c, 0));
    return c;
}

static oar_server *server_of(oar_cluster *c, uint64_t id) {
    oar_server *s;
    OK(oar_cluster_server(c, id, &s));
    return s;
}

static uint64_t wait_for_leader(oar_cluster *c) {
    uint64_t id;
    OK(oar_cluster_leader(c, WAIT_MAX, &id));
    return id;
}

static oar_query_options query_options(uint32_t consistency, int64_t max_age, uint64_t min_index) {
    oar_query_options o;
    OAR_INIT(&o);
    o.consistency = consistency, o.max_age = max_age, o.min_index = min_index;
    return o;
}

static long take_number(void *bytes, size_t len) {
    char text[32] = "";
    CHECK(len < sizeof text);
    memcpy(text, bytes, len);
    oar_free(bytes);
    return atol(text);
}

static oar_status sum_at(oar_server *server, oar_query_options o, long *sum) {
    void *got;
    size_t len;
    oar_status status = oar_query(server, &o, NULL, 0, WAIT_MAX, &got, &len);
    if (status == OAR_OK) *sum = take_number(got, len);
    return status;
}

/* After each command, queries every server at every level. */
static void every_server_answers_at_every_level(void) {
    oar_cluster *c = start_cluster("200");
    oar_client *client;
    long sum;
    OK(oar_cluster_client(c, NULL, &client));
    for (long n = 1; n <= 20; n++) {
        uint64_t seen = 0;
        OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
        OK(oar_client_seen(client, &seen));
        CHECK(seen > 0);
        for (uint64_t id = 1; id <= N; id++) {
            oar_server *s = server_of(c, id);
            OK(sum_at(s, query_options(OAR_LINEARIZABLE, 0, 0), &sum));
            CHECK(sum == n);
            OK(sum_at(s, query_options(OAR_LEASE, 0, 0), &sum));
            CHECK(sum == n);
            OK(sum_at(s, query_options(OAR_BOUNDED, 0, seen), &sum));
            CHECK(sum == n);
            OK(sum_at(s, query_options(OAR_BOUNDED, 60 * OAR_SECOND, 0), &sum));
            OK(sum_at(s, query_options(OAR_STALE, 0, 0), &sum));
            CHECK(sum == n); /* the linearizable query has already made the server catch up */
            oar_query_options o = query_options(OAR_BOUNDED, 0, seen);
            OK(oar_barrier_at(s, &o, WAIT_MAX));
            OK(oar_barrier(s, 0, WAIT_MAX));
        }
    }
    EVENTUALLY(info_of(server_of(c, wait_for_leader(c))).flags & OAR_GROUP_LEASE);
    OK(oar_client_free(client));
    OK(oar_cluster_free(c));
}

/* A partitioned server answers only the queries whose level it can still guarantee. */
static void partitioned_server_answers_only_weak_reads(void) {
    oar_cluster *c = start_cluster("0");
    uint64_t alone = wait_for_leader(c) % N + 1;
    oar_server *s = server_of(c, alone);
    oar_client *client;
    uint64_t seen;
    long sum;
    OK(oar_cluster_client(c, NULL, &client));
    OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
    OK(oar_cluster_settle(c, WAIT_MAX));
    OK(oar_client_seen(client, &seen));
    OK(sum_at(s, query_options(OAR_LINEARIZABLE, 0, 0), &sum));
    OK(oar_cluster_split(c, &alone, 1));
    OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
    oar_status status = sum_at(s, query_options(OAR_LINEARIZABLE, 0, 0), &sum);
    CHECK(status == OAR_ERR_NO_LEADER || status == OAR_ERR_NOT_LEADER);
    OK(sum_at(s, query_options(OAR_STALE, 0, 0), &sum));
    CHECK(sum == 1);
    OK(sum_at(s, query_options(OAR_BOUNDED, 3600 * OAR_SECOND, seen), &sum));
    CHECK(sum == 1);
    uint64_t later;
    OK(oar_client_seen(client, &later));
    CHECK(later > seen);
    IS(sum_at(s, query_options(OAR_BOUNDED, 0, later), &sum), OAR_ERR_BEHIND);
    CHECK(last_class_bits() == (OAR_CLASS_RETRYABLE | OAR_CLASS_REDIRECT));
    OK(oar_cluster_heal(c));
    EVENTUALLY(sum_at(s, query_options(OAR_BOUNDED, 0, later), &sum) == OAR_OK && sum == 2);
    OK(oar_client_free(client));
    OK(oar_cluster_free(c));
}

struct answered {
    int called;
    uint64_t index;
};
static void record_index(void *user_data, const oar_completion *completion) {
    struct answered *a = user_data;
    CHECK(completion->status == OAR_OK);
    a->index = completion->index;
    ADD(a->called);
}

/* A client that reads from any server sees its own commands, and never an older state than before. */
static void client_reads_its_own_writes_on_any_server(void) {
    oar_cluster *c = start_cluster("0");
    oar_client *client, *reader;
    oar_client_options o;
    uint64_t seen, before = 0;
    void *got;
    size_t len;
    OAR_INIT(&o);
    o.flags = OAR_CLIENT_READ_ANY;
    OK(oar_cluster_client(c, &o, &client));
    OK(oar_cluster_client(c, &o, &reader));
    OK(oar_client_seen(client, &seen));
    CHECK(seen == 0);
    for (long n = 1; n <= 50; n++) {
        oar_query_options q = query_options(OAR_BOUNDED, 60 * OAR_SECOND, 0);
        OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
        OK(oar_client_query(client, &q, NULL, 0, WAIT_MAX, &got, &len));
        CHECK(take_number(got, len) == n);
        OK(oar_client_query(client, NULL, NULL, 0, WAIT_MAX, &got, &len));
        CHECK(take_number(got, len) == n);
        OK(oar_client_seen(client, &seen));
        CHECK(seen > before);
        before = seen;
        q = query_options(OAR_BOUNDED, 0, seen); /* pass one client's index to another client */
        OK(oar_client_query(reader, &q, NULL, 0, WAIT_MAX, &got, &len));
        CHECK(take_number(got, len) == n);
    }
    struct answered p = {0, 0}, q = {0, 0};
    oar_server *s = server_of(c, wait_for_leader(c));
    OK(oar_propose_async(s, NULL, "+1", 2, record_index, &p));
    EVENTUALLY(GET(p.called) == 1);
    OK(oar_query_async(s, NULL, NULL, 0, record_index, &q));
    EVENTUALLY(GET(q.called) == 1);
    CHECK(p.index > seen && q.index >= p.index);
    OK(oar_client_free(client));
    OK(oar_client_free(reader));
    OK(oar_cluster_free(c));
}

static oar_status echo(void *unused, const void *query, size_t query_len, oar_buf *answer) {
    (void)unused;
    return oar_buf_append(answer, query, query_len);
}

/* Short and long answers leave C in different ways. */
static void answers_of_every_length_arrive_whole(void) {
    static struct machine m;
    unsigned char sent[300];
    oar_state_machine callbacks = machine_plain;
    callbacks.query = echo;
    machine_init(&m);
    oar_server *s = start_single(&callbacks, &m);
    for (size_t length = 0; length <= sizeof sent; length++) {
        void *got;
        size_t len;
        for (size_t i = 0; i < length; i++) sent[i] = (unsigned char)(length + i);
        OK(oar_query(s, NULL, length > 0 ? sent : NULL, length, WAIT_MAX, &got, &len));
        CHECK(len == length && (len == 0 || memcmp(got, sent, len) == 0));
        oar_free(got);
    }
    OK(oar_server_free(s));
}

const struct test reads_tests[] = {
    TEST(reads, every_server_answers_at_every_level),
    TEST(reads, partitioned_server_answers_only_weak_reads),
    TEST(reads, client_reads_its_own_writes_on_any_server),
    TEST(reads, answers_of_every_length_arrive_whole),
    {NULL, NULL},
};
