/* A durable state machine resumes from its stored state. A state machine that keeps state without declaring it is
 * stopped. */
#include "harness.h"

/* A sum that is stored in a file together with the library's records. Each commit rewrites the file. */
struct ledger {
    const char *path;
    long sum;
    uint64_t index;
    int applied, commits, restored, written;
    uint64_t synced;
    struct kept {
        unsigned char key[40], value[300];
        size_t key_len, value_len;
    } kept[32];
    size_t count;
    bool fails;
};

static oar_status ledger_apply(void *at, const oar_entry *entries, size_t count, oar_results *results) {
    struct ledger *l = at;
    for (size_t i = 0; i < count; i++) {
        l->sum += (long)entries[i].command_len;
        l->applied++;
        OK(oar_results_add(results, &l->sum, sizeof l->sum));
    }
    return OAR_OK;
}
static oar_status ledger_query(void *at, const void *query, size_t len, oar_buf *answer) {
    return (void)query, (void)len, oar_buf_append(answer, &((struct ledger *)at)->sum, sizeof(long));
}
static oar_status ledger_prepare(void *at, void **snapshot) { return *snapshot = (void *)((struct ledger *)at)->sum, OAR_OK; }
static oar_status ledger_write(void *at, void *snapshot, oar_writer *writer) {
    long sum = (long)snapshot;
    return ADD(((struct ledger *)at)->written), oar_writer_write(writer, &sum, sizeof sum);
}
static oar_status ledger_restore(void *at, oar_reader *reader) {
    struct ledger *l = at;
    size_t got;
    OK(oar_reader_read(reader, &l->sum, sizeof l->sum, &got));
    l->restored++;
    return got == sizeof l->sum ? OAR_OK : oar_fail("the snapshot ends too early");
}

static void store_record(struct ledger *l, const oar_record *r) {
    size_t i = 0;
    while (i < l->count && (l->kept[i].key_len != r->key_len || memcmp(l->kept[i].key, r->key, r->key_len) != 0)) i++;
    CHECK(((const char *)r->key)[r->key_len] == 0);
    if (r->value == NULL) {
        if (i < l->count) l->kept[i] = l->kept[--l->count];
        return;
    }
    CHECK(i < 32 && r->key_len <= sizeof l->kept[i].key && r->value_len <= sizeof l->kept[i].value);
    if (i == l->count) l->count++;
    memcpy(l->kept[i].key, r->key, r->key_len);
    if (r->value_len > 0) memcpy(l->kept[i].value, r->value, r->value_len);
    l->kept[i].key_len = r->key_len, l->kept[i].value_len = r->value_len;
}

static oar_status ledger_commit(void *at, uint64_t index, uint32_t flags, const oar_record *records, size_t count) {
    struct ledger *l = at;
    char path[64];
    if (l->fails) return oar_fail("the ledger is full");
    CHECK(index >= l->index || (flags & OAR_COMMIT_ALL) != 0);
    if (flags & OAR_COMMIT_ALL) l->count = 0;
    for (size_t i = 0; i < count; i++) store_record(l, &records[i]);
    l->index = index;
    l->commits++;
    (void)snprintf(path, sizeof path, "%s.new", l->path);
    FILE *f = fopen(path, "w");
    CHECK(f != NULL && fwrite(l, sizeof *l, 1, f) == 1 && fclose(f) == 0 && rename(path, l->path) == 0);
    return OAR_OK;
}
static oar_status ledger_load(void *at, uint64_t *index, oar_records *records) {
    struct ledger *l = at, stored;
    FILE *f = fopen(l->path, "r");
    if (f == NULL) return OAR_OK; /* the storage is new */
    CHECK(fread(&stored, sizeof stored, 1, f) == 1 && fclose(f) == 0);
    stored.path = l->path, stored.fails = l->fails, stored.applied = stored.commits = stored.restored = 0;
    *l = stored;
    *index = l->index;
    for (size_t i = 0; i < l->count; i++)
        OK(oar_records_add(records, l->kept[i].key, l->kept[i].key_len, l->kept[i].value, l->kept[i].value_len));
    return OAR_OK;
}

static oar_state_machine ledger_callbacks(bool durable) {
    oar_state_machine v;
    OAR_INIT(&v);
    v.apply = ledger_apply, v.query = ledger_query;
    v.snapshot_prepare = ledger_prepare, v.snapshot_write = ledger_write, v.restore = ledger_restore;
    if (durable) v.load = ledger_load, v.commit = ledger_commit;
    return v;
}

static struct ledger ledger;

static uint64_t program; /* the value for oar_server_options.program */

static oar_server *start_with_ledger(oar_config *config, uint64_t id, const oar_state_machine *v, struct ledger *l) {
    oar_server_options options;
    oar_server *server;
    OAR_INIT(&options);
    options.program = program;
    options.machine = v, options.machine_user_data = l;
    OK(oar_server_open(config, id, &options, &server));
    OK(oar_server_start(server));
    return server;
}

static oar_server *start_with_new_ledger(oar_config *config, const oar_state_machine *v) {
    memset(&ledger, 0, sizeof ledger);
    ledger.path = "ledger";
    return start_with_ledger(config, 1, v, &ledger);
}

static long propose_for_sum(oar_server *server, const oar_propose_options *options, const char *command) {
    void *result;
    size_t len;
    long sum;
    OK(oar_propose(server, options, command, strlen(command), WAIT_MAX, &result, &len));
    CHECK(len == sizeof sum);
    memcpy(&sum, result, sizeof sum);
    oar_free(result);
    return sum;
}

static void durable_machine_resumes_after_restart(void) {
    oar_state_machine v = ledger_callbacks(true);
    oar_config *config = cluster_config(1, false);
    oar_propose_options in;
    OAR_INIT(&in);
    oar_server *server = start_with_new_ledger(config, &v);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_session_open(server, 0, WAIT_MAX, &in.session));
    for (in.sequence = in.floor = 1; in.sequence <= 10; in.sequence++, in.floor++) CHECK(propose_for_sum(server, &in, "x") == (long)in.sequence);
    OK(oar_server_free(server));
    CHECK(ledger.applied == 10 && ledger.commits > 1 && ledger.count > 0);

    CHECK(system("cp ledger earlier") == 0);
    server = start_with_new_ledger(config, &v);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(ledger.applied == 0 && ledger.sum == 10); /* no command is executed again */
    in.sequence = in.floor = 10;
    /* a retry returns the result from before the restart */
    CHECK(propose_for_sum(server, &in, "x") == 10 && ledger.sum == 10);
    in.sequence = in.floor = 11;
    CHECK(propose_for_sum(server, &in, "xy") == 12);
    OK(oar_server_free(server));

    CHECK(rename("earlier", "ledger") == 0); /* simulates a crash that loses the last commits */
    server = start_with_new_ledger(config, &v);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(ledger.applied == 1 && ledger.sum == 12);
    CHECK(propose_for_sum(server, &in, "xy") == 12 && ledger.applied == 1);
    ledger.fails = true;
    CHECK(oar_propose(server, NULL, "x", 1, WAIT_MAX, NULL, NULL) != OAR_OK);
    FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "the ledger is full");
    CHECK(last_cause() == OAR_ERR_STATE_MACHINE);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* A server that was down catches up. It then restarts alone, and resumes from its stored state. */
static void durable_machine_stores_what_it_caught_up(void) {
    static struct ledger ledgers[3];
    static char paths[3][16];
    oar_state_machine v = ledger_callbacks(true);
    oar_config *config = cluster_config(3, false);
    oar_server *servers[3] = {NULL, NULL, NULL};
    for (int i = 0; i < 3; i++) {
        (void)snprintf(paths[i], sizeof paths[i], "ledger%d", i);
        ledgers[i].path = paths[i];
        servers[i] = start_with_ledger(config, (uint64_t)i + 1, &v, &ledgers[i]);
    }
    for (int i = 0; i < 3; i++) OK(oar_server_wait_ready(servers[i], WAIT_MAX));
    OK(oar_server_free(servers[2]));
    int leader = leader_of(servers, 2);
    for (int i = 1; i <= 30; i++) {
        (void)propose_for_sum(servers[leader], NULL, "x");
        if (i % 10 == 0) OK(oar_server_snapshot(servers[0], 0, WAIT_MAX)), OK(oar_server_snapshot(servers[1], 0, WAIT_MAX));
    }
    servers[2] = start_with_ledger(config, 3, &v, &ledgers[2]);
    EVENTUALLY(ledgers[2].sum == 30); /* the server has caught up */
    for (int i = 0; i < 3; i++) OK(oar_server_free(servers[i]));
    memset(&ledgers[2], 0, sizeof ledgers[2]), ledgers[2].path = paths[2];
    oar_server *alone = start_with_ledger(config, 3, &v, &ledgers[2]);
    EVENTUALLY(ledgers[2].sum == 30);
    OK(oar_server_free(alone));
    CHECK(ledgers[2].applied == 0);
    OK(oar_config_free(config));
}

/* This state machine keeps its sum across restarts without being durable, like one that writes to a file or a
 * database. */
static void undeclared_persistence_stops_the_server(void) {
    oar_state_machine v = ledger_callbacks(false);
    oar_config *config = cluster_config(1, false);
    oar_server *server = start_with_new_ledger(config, &v);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    for (long i = 1; i <= 3; i++) CHECK(propose_for_sum(server, NULL, "x") == i);
    OK(oar_server_free(server));
    server = start_with_new_ledger(config, &v); /* The machine starts empty, so the whole log is replayed */
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(propose_for_sum(server, NULL, "x") == 4);
    OK(oar_server_free(server));
    for (int i = 0; i < 2; i++) { /* The machine does not start empty, so each start fails */
        ledger.sum = 4;
        server = start_with_ledger(config, 1, &v, &ledger);
        FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "did not start empty");
        CHECK(last_cause() == OAR_ERR_STATE_MACHINE && strstr(oar_last_error(), "results.json") != NULL);
        OK(oar_server_free(server));
    }
    ledger.sum = 100, v.flags = OAR_MACHINE_RESULTS_VARY;
    server = start_with_ledger(config, 1, &v, &ledger);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(propose_for_sum(server, NULL, "x") == 105);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static unsigned char stray; /* stands for the bytes that a struct inherits from the stack */
static int stray_warnings;

static oar_status apply_with_stray_bytes(void *at, const oar_entry *entry, size_t one, oar_results *results) {
    struct ledger *l = at;
    l->sum += (long)entry->command_len;
    OK(oar_results_append(results, &l->sum, sizeof l->sum));
    return (void)one, oar_results_append(results, &stray, 1);
}
static void count_stray_warnings(void *unused, const oar_log_record *record) {
    (void)unused;
    if (strstr(record->text, "padding") != NULL) ADD(stray_warnings);
}

static void stray_bytes_in_results_stop_only_a_machine_that_did_not_start_empty(void) {
    oar_state_machine v = ledger_callbacks(false);
    oar_config *config = cluster_config(1, false);
    oar_server_options options = {.struct_size = sizeof options, .machine = &v, .machine_user_data = &ledger, .log = count_stray_warnings};
    v.apply = apply_with_stray_bytes;
    for (int run = 0; run < 5; run++) {
        oar_server *server;
        const bool starts_empty = run < 4;
        if (starts_empty) memset(&ledger, 0, sizeof ledger);
        stray = (unsigned char)run;
        OK(oar_server_open(config, 1, &options, &server));
        OK(oar_server_start(server));
        if (starts_empty) {
            OK(oar_server_wait_ready(server, WAIT_MAX));
            OK(oar_propose(server, NULL, "x", 1, WAIT_MAX, NULL, NULL));
            CHECK(ledger.sum == run + 1);
            EVENTUALLY(GET(stray_warnings) == run);
        } else {
            FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "padding");
        }
        OK(oar_server_free(server));
    }
    OK(oar_config_free(config));
}

/* Runs a server whose results are all larger by `more`. `stops` says whether the server must detect that. */
static void run_with(oar_config *config, long more, bool stops) {
    oar_state_machine v = ledger_callbacks(false);
    memset(&ledger, 0, sizeof ledger), ledger.sum = more;
    oar_server *server = start_with_ledger(config, 1, &v, &ledger);
    if (stops) {
        FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "did not start empty");
    } else {
        OK(oar_server_wait_ready(server, WAIT_MAX));
        CHECK(propose_for_sum(server, NULL, "x") > more);
    }
    OK(oar_server_free(server));
}

/* A new program version may return different results. Later restarts are compared with the new results. */
static void new_program_version_may_change_results(void) {
    oar_config *config = cluster_config(1, false);
    for (program = 1; program <= 3; program++) {
        run_with(config, (long)program * 100, false);
        run_with(config, (long)program * 100, false);
        run_with(config, 1000, true);
    }
    program = 0;
    OK(oar_config_free(config));
}

/* If the program declares no version, a copy of the executable counts as a new version. */
static void new_executable_may_change_results(void) {
    oar_config *config;
    if (access("cluster.toml", F_OK) == 0) { /* this process is the copy */
        OK(oar_config_load_file("cluster.toml", &config));
        run_with(config, 100, false);
        run_with(config, 200, true);
    } else {
        char copied[64];
        (void)snprintf(copied, sizeof copied, "cp /proc/%d/exe copy", (int)getpid());
        config = cluster_config(1, false);
        OK(oar_config_write_file(config, "cluster.toml"));
        run_with(config, 0, false);
        CHECK(system(copied) == 0 && system("./copy --here durable.new_executable_may_change_results") == 0);
    }
    OK(oar_config_free(config));
}

/* ---- Snapshots on demand ---- */

static oar_status ledger_sync(void *at, uint64_t index) {
    struct ledger *l = at;
    CHECK(index == l->index);
    PUT(l->synced, index);
    return OAR_OK;
}

/* Runs the ledger of the first server in pull mode. */
static void *ledger_worker(void *server) {
    static const uint32_t empty[1024];
    oar_work w;
    for (OAR_INIT(&w);;) {
        OK(oar_work_next(server, OAR_WORK_ALL, OAR_FOREVER, &w));
        if (w.kind == OAR_WORK_CLOSED) return NULL;
        if (w.kind == OAR_WORK_COMMIT) OK(ledger_commit(&ledger, w.index, w.flags, w.records, w.record_count));
        if (w.kind == OAR_WORK_SYNC) OK(ledger_sync(&ledger, w.index));
        if (w.kind == OAR_WORK_SNAPSHOT_WRITE) OK(ledger_write(&ledger, NULL, w.writer));
        OK(oar_work_done(server, w.id, OAR_OK, empty, w.kind == OAR_WORK_LOAD ? sizeof(uint64_t) : w.entry_count * sizeof empty[0]));
    }
}

static bool log_is_cut(oar_server *server) {
    oar_feed_batch batch;
    oar_feed *feed;
    OAR_INIT(&batch);
    OK(oar_server_feed(server, NULL, &feed));
    oar_status status = oar_feed_next(feed, WAIT_MAX, &batch);
    OK(oar_feed_free(feed));
    return status == OAR_ERR_FEED_GONE;
}

/* Proposes until the server has cut its log, which must have taken a sync and no snapshot. */
static void check_log_is_cut_without_snapshot(oar_server *server) {
    static char large[16 << 10];
    OK(oar_server_wait_ready(server, WAIT_MAX));
    EVENTUALLY(info_of(server).flags & OAR_GROUP_FINALIZED);
    int written = GET(ledger.written);
    EVENTUALLY(oar_propose(server, NULL, large, sizeof large, WAIT_MAX, NULL, NULL) == OAR_OK && log_is_cut(server));
    CHECK(GET(ledger.synced) > 0 && GET(ledger.written) == written);
}

static oar_config *config_with_short_log(void) {
    oar_config *config = cluster_config(1, false);
    set(config, "snapshots.log_bytes", "64KiB");
    set(config, "snapshots.keep_bytes", "1KiB");
    return config;
}

static void machine_that_syncs_is_not_copied_and_never_starts_empty(void) {
    oar_state_machine v = ledger_callbacks(true);
    oar_config *config = config_with_short_log();
    v.sync = ledger_sync;
    v.flags |= OAR_MACHINE_EMPTY_SNAPSHOTS; /* otherwise a trial would count */
    oar_server *server = start_with_new_ledger(config, &v);
    check_log_is_cut_without_snapshot(server);
    long sum = propose_for_sum(server, NULL, "x");
    OK(oar_server_free(server));
    server = start_with_new_ledger(config, &v);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(propose_for_sum(server, NULL, "x") == sum + 1);
    OK(oar_server_free(server));

    CHECK(remove("ledger") == 0);
    server = start_with_new_ledger(config, &v);
    IS(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED);
    CHECK(ledger.applied == 0);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static void machine_syncs_in_pull_mode(void) {
    oar_config *config = config_with_short_log();
    oar_state_machine volatile_machine = ledger_callbacks(false);
    oar_server_options o;
    oar_server *server;
    OAR_INIT(&o);
    volatile_machine.sync = ledger_sync, o.machine = &volatile_machine;
    FAILS_WITH(oar_server_open(config, 1, &o, &server), OAR_ERR_ARGUMENT, "sync requires");
    o.machine = NULL, o.flags = OAR_SERVER_PULL, o.pull_flags = OAR_PULL_SYNC;
    FAILS_WITH(oar_server_open(config, 1, &o, &server), OAR_ERR_FLAGS, "OAR_PULL_DURABLE");
    o.pull_flags |= OAR_PULL_DURABLE | OAR_PULL_EMPTY_SNAPSHOTS, ledger.path = "ledger";
    OK(oar_server_open(config, 1, &o, &server));
    pthread_t worker = spawn(ledger_worker, server);
    OK(oar_server_start(server));
    check_log_is_cut_without_snapshot(server);
    OK(oar_server_close(server));
    join(worker);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test durable_tests[] = {
    TEST(durable, durable_machine_resumes_after_restart),
    TEST(durable, durable_machine_stores_what_it_caught_up),
    TEST(durable, undeclared_persistence_stops_the_server),
    TEST(durable, stray_bytes_in_results_stop_only_a_machine_that_did_not_start_empty),
    TEST(durable, new_program_version_may_change_results),
    TEST(durable, new_executable_may_change_results),
    TEST(durable, machine_that_syncs_is_not_copied_and_never_starts_empty),
    TEST(durable, machine_syncs_in_pull_mode),
    {NULL, NULL},
};
