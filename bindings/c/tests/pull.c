/* Pull mode, in which the application's threads fetch the state machine's work. */
#include "harness.h"

static oar_server *server;
static long sum;
static int seen[OAR_WORK_INSPECT + 1], released;
static uint32_t schema_flags;

/* Performs a work item and completes it. */
static void perform_work(const oar_work *w) {
    char text[32];
    int n;
    size_t got;
    ADD(seen[w->kind]);
    CHECK(w->group == 1 && w->struct_size == sizeof *w);
    switch (w->kind) {
    case OAR_WORK_APPLY: {
        unsigned char frame[4096];
        uint32_t lengths[256];
        size_t at = w->entry_count * 4;
        CHECK(w->entry_count <= 256 && w->data == (const void *)w->entries && w->data_len >= w->entry_count * sizeof(oar_entry));
        for (size_t i = 0; i < w->entry_count; i++) {
            const oar_entry *e = &w->entries[i];
            CHECK(e->level == (w->level == 0 ? 1 : w->level));
            const char *end = (const char *)w->data + w->data_len;
            CHECK(e->command_len == 0 || ((const char *)e->command > (const char *)w->data && (const char *)e->command + e->command_len <= end));
            if (e->command_len == 4 && memcmp(e->command, "fail", 4) == 0) {
                OK(oar_work_done(server, w->id, OAR_ERR_STATE_MACHINE, "pulled and torn", 15));
                return;
            }
            PUT(sum, sum + 1);
            n = snprintf(text, sizeof text, "%ld", sum);
            lengths[i] = (uint32_t)n;
            memcpy(frame + at, text, (size_t)n);
            at += (size_t)n;
        }
        memcpy(frame, lengths, w->entry_count * 4);
        OK(oar_work_done(server, w->id, OAR_OK, frame, at));
        return;
    }
    case OAR_WORK_QUERY:
        if (w->data_len == 4 && memcmp(w->data, "fail", 4) == 0) {
            OK(oar_work_done(server, w->id, OAR_ERR_QUERY, "never heard of it", 17));
            return;
        }
        n = snprintf(text, sizeof text, "%ld", sum);
        OK(oar_work_done(server, w->id, OAR_OK, text, (size_t)n));
        return;
    case OAR_WORK_SNAPSHOT_WRITE: OK(oar_writer_write(w->writer, &sum, sizeof sum)); break;
    case OAR_WORK_SNAPSHOT_RELEASE: ADD(released); break;
    case OAR_WORK_RESTORE:
        OK(oar_reader_read(w->reader, &sum, sizeof sum, &got));
        CHECK(got == sizeof sum);
        OK(oar_reader_read(w->reader, text, sizeof text, &got));
        CHECK(got == 0);
        break;
    case OAR_WORK_STATE_HASH: OK(oar_work_done(server, w->id, OAR_OK, &sum, 8)); return;
    case OAR_WORK_SET_SCHEMA: PUT(schema_flags, w->flags); break;
    case OAR_WORK_INSPECT: OK(oar_work_done(server, w->id, OAR_OK, "{}", 2)); return;
    case OAR_WORK_CHANGE_SCHEMA:
    case OAR_WORK_NEXT_DUE: break;
    default: CHECK(w->kind == OAR_WORK_SNAPSHOT_PREPARE || w->kind == OAR_WORK_EXPIRE);
    }
    OK(oar_work_done(server, w->id, OAR_OK, NULL, 0));
}

static void *worker(void *kinds) {
    oar_work w;
    for (;;) {
        OAR_INIT(&w);
        OK(oar_work_next(server, (uint32_t)(uintptr_t)kinds, OAR_FOREVER, &w));
        if (w.kind == OAR_WORK_CLOSED) return NULL;
        CHECK((w.kind & (uint32_t)(uintptr_t)kinds) != 0);
        perform_work(&w);
    }
}

static void open_pull(oar_config *config, uint32_t flags) {
    oar_server_options o;
    OAR_INIT(&o);
    o.flags = OAR_SERVER_PULL, o.pull_flags = flags;
    OK(oar_server_open(config, 1, &o, &server));
}

/* Runs a server with `threads` worker threads, takes a snapshot, and restarts from it. */
static void run_and_restart(int threads, uint32_t flags) {
    pthread_t t[4];
    oar_config *config = cluster_config(1, false);
    const uint32_t snapshot_kinds = OAR_WORK_SNAPSHOT_WRITE | OAR_WORK_SNAPSHOT_RELEASE;
    uint32_t kinds[4] = {OAR_WORK_ALL, OAR_WORK_ALL, OAR_WORK_QUERY, OAR_WORK_QUERY};
    if (threads > 1) kinds[0] = OAR_WORK_ALL & ~snapshot_kinds, kinds[1] = snapshot_kinds;
    for (int run = 0; run < 2; run++) {
        open_pull(config, flags);
        /* workers may start before the server */
        for (int i = 0; i < threads; i++) t[i] = spawn(worker, (void *)(uintptr_t)kinds[i]);
        OK(oar_server_start(server));
        OK(oar_server_wait_ready(server, WAIT_MAX));
        if (run == 1) CHECK(sum_of(server) == 12 && seen[OAR_WORK_RESTORE] == 1);
        for (long i = 1; i <= 10; i++) add(server, 1, i + 12 * run);
        CHECK(sum_of(server) == 10 + 12 * run);
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
        FAILS_WITH(oar_query(server, NULL, "fail", 4, WAIT_MAX, NULL, NULL), OAR_ERR_QUERY, "never heard");
        add(server, 1, 11 + 12 * run);
        add(server, 1, 12 + 12 * run);
        OK(oar_server_close(server));
        for (int i = 0; i < threads; i++) join(t[i]);
        CHECK(released == seen[OAR_WORK_SNAPSHOT_PREPARE]);
        OK(oar_server_free(server));
        if (run == 0) sum = 0;
    }
    OK(oar_config_free(config));
}

static void one_worker_does_all_work(void) { run_and_restart(1, 0); }
static void second_worker_writes_snapshots(void) { run_and_restart(2, OAR_PULL_STATE_HASH | OAR_PULL_SCHEDULED); CHECK(seen[OAR_WORK_NEXT_DUE] > 0); }
static void queries_run_on_several_workers(void) { run_and_restart(4, OAR_PULL_CONCURRENT_QUERIES); }

/* ---- Fetching single work items ---- */

static pthread_t proposer;
static oar_status proposed, proposed_cause;
static void *propose_thread(void *command) {
    proposed = oar_propose(server, NULL, command, strlen(command), OAR_FOREVER, NULL, NULL);
    proposed_cause = proposed == OAR_OK ? OAR_OK : last_cause();
    return NULL;
}

static oar_work fetch_item(uint32_t kinds) {
    oar_work w;
    OAR_INIT(&w);
    OK(oar_work_next(server, kinds, WAIT_MAX, &w));
    return w;
}

static void set_up(uint32_t flags) {
    oar_config *config = cluster_config(1, true);
    oar_work w;
    open_pull(config, flags);
    OAR_INIT(&w);
    IS(oar_work_next(server, OAR_WORK_ALL, 0, &w), OAR_ERR_TIMEOUT); /* the server has not started yet */
    IS(oar_work_next(server, OAR_WORK_ALL, 20 * OAR_MILLISECOND, &w), OAR_ERR_TIMEOUT);
    OK(oar_server_start(server));
    OK(oar_config_free(config));
    while (info_of(server).role != OAR_ROLE_LEADER) pause_a_little();
    if (!(flags & OAR_PULL_NO_SNAPSHOTS)) { /* the election has not waited for the snapshot of the empty state */
        const uint32_t kinds[] = {OAR_WORK_SNAPSHOT_PREPARE, OAR_WORK_SNAPSHOT_WRITE, OAR_WORK_SNAPSHOT_RELEASE};
        OK(oar_server_wait_ready(server, WAIT_MAX));
        for (int i = 0; i < 3; i++) w = fetch_item(kinds[i]), perform_work(&w);
    }
    proposer = spawn(propose_thread, "+1");
}

static void *complete_from_other_thread(void *id) {
    IS(oar_work_done(server, *(uint64_t *)id, OAR_OK, NULL, 0), OAR_ERR_ORDER);
    return NULL;
}

static void invalid_output_is_rejected(void) {
    set_up(OAR_PULL_NO_SNAPSHOTS);
    oar_work w = fetch_item(OAR_WORK_APPLY);
    uint32_t short_one[2] = {1, 0}, long_one[2] = {9, 0}, huge[2] = {UINT32_MAX, 0};
    CHECK(w.entry_count == 1 && w.entries[0].command_len == 2 && memcmp(w.entries[0].command, "+1", 2) == 0);
    IS(oar_work_done(server, w.id, OAR_OK, NULL, 0), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id, OAR_OK, short_one, 3), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id, OAR_OK, short_one, 4), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id, OAR_OK, short_one, 8), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id, OAR_OK, long_one, 8), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id, OAR_OK, huge, 8), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w.id + 1, OAR_OK, short_one, 5), OAR_ERR_ORDER);
    join(spawn(complete_from_other_thread, &w.id)); /* only the fetching thread may complete the item */
    /* An unfinished work item counts as a callback. */
    IS(oar_propose(server, NULL, "+1", 2, WAIT_MAX, NULL, NULL), OAR_ERR_WOULD_DEADLOCK);
    IS(oar_server_close(server), OAR_ERR_WOULD_DEADLOCK);
    IS(oar_work_next(server, OAR_WORK_ALL, 0, &w), OAR_ERR_WOULD_DEADLOCK);
    CHECK(w.id == 0);
    uint64_t id = 1;
    while (oar_work_done(server, id, OAR_OK, short_one, 5) == OAR_ERR_ORDER && id < 1000) id++;
    IS(oar_work_done(server, id, OAR_OK, short_one, 5), OAR_ERR_ORDER); /* an item can be completed only once */
    join(proposer);
    IS(proposed, OAR_OK);
    oar_status status = oar_server_snapshot(server, 0, WAIT_MAX);
    IS(status, OAR_ERR_UNSUPPORTED);
    OK(oar_server_free(server));
}

static void entries_that_were_not_executed_come_again(void) {
    const uint32_t none[] = {OAR_NOT_EXECUTED, OAR_NOT_EXECUTED, OAR_NOT_EXECUTED}, gap[] = {0, OAR_NOT_EXECUTED, 0};
    const uint32_t first[] = {0, OAR_NOT_EXECUTED, OAR_NOT_EXECUTED};
    oar_queue *queue;
    set_up(OAR_PULL_NO_SNAPSHOTS | OAR_PULL_PARTIAL);
    OK(oar_queue_new(&queue));
    oar_work w = fetch_item(OAR_WORK_APPLY);
    OK(oar_work_done(server, w.id, OAR_OK, first, 4));
    join(proposer);
    for (bool had_three = false; !had_three;) { /* the server need not put the three commands into one item */
        for (int i = 0; i < 3; i++) OK(oar_propose_queued(server, NULL, &"abc"[i], 1, queue, 0));
        for (int i = 0; i < 3; i++) {
            w = fetch_item(OAR_WORK_APPLY);
            CHECK(w.flags == OAR_APPLY_PARTIAL && w.entry_count <= 3 && *(const char *)w.entries[0].command == "abc"[i]);
            IS(oar_work_done(server, w.id, OAR_OK, none, 4 * w.entry_count), OAR_ERR_ARGUMENT);
            if (w.entry_count == 3) {
                IS(oar_work_done(server, w.id, OAR_OK, gap, sizeof gap), OAR_ERR_ARGUMENT);
                had_three = true;
            }
            OK(oar_work_done(server, w.id, OAR_OK, first, 4 * w.entry_count));
        }
    }
    OK(oar_server_free(server));
    OK(oar_queue_free(queue));
}

static void commands_like_an_admitted_one_need_no_item(void) {
    char commands[][6] = {"\x81\x01\x81\x02\x03", "\x81\x01\x81\x02\x04", "\x81\x01\x81\x02\xc3"}; /* {1: {2: 3}}, 4 and true */
    const uint32_t admitted = 0, alike = OAR_ADMIT_ALIKE;
    set_up(OAR_PULL_NO_SNAPSHOTS | OAR_PULL_ADMIT);
    for (int i = -1; i < 3; i++) {
        if (i >= 0) proposer = spawn(propose_thread, commands[i]);
        oar_work w = fetch_item(OAR_WORK_ADMIT | OAR_WORK_APPLY);
        CHECK((w.kind == OAR_WORK_ADMIT) == (i != 1));
        if (w.kind == OAR_WORK_ADMIT) {
            OK(oar_work_done(server, w.id, OAR_OK, &alike, 4));
            w = fetch_item(OAR_WORK_APPLY);
        }
        IS(oar_work_done(server, w.id, OAR_OK, &alike, 4), OAR_ERR_ARGUMENT);
        OK(oar_work_done(server, w.id, OAR_OK, &admitted, 4));
        join(proposer);
        IS(proposed, OAR_OK);
    }
    OK(oar_server_free(server));
}

static void only_the_code_for_arrays_covers_arrays(void) {
    char commands[][8] = {"\x81\x01\x81\x02\x91\x03", "\x81\x01\x81\x02\x91\x03", "\x81\x01\x81\x02\x92\x04\x05", "\x81\x01\x81\x02\x92\x04\xc3"};
    set_up(OAR_PULL_NO_SNAPSHOTS | OAR_PULL_ADMIT);
    for (int i = -1; i < 4; i++) {
        const uint32_t alike = i < 1 ? OAR_ADMIT_ALIKE : OAR_ADMIT_ALIKE_ARRAYS;
        if (i >= 0) proposer = spawn(propose_thread, commands[i]);
        oar_work w = fetch_item(OAR_WORK_ADMIT | OAR_WORK_APPLY);
        CHECK((w.kind == OAR_WORK_ADMIT) == (i != 2));
        if (w.kind == OAR_WORK_ADMIT) {
            OK(oar_work_done(server, w.id, OAR_OK, &alike, 4));
            w = fetch_item(OAR_WORK_APPLY);
        }
        IS(oar_work_done(server, w.id, OAR_OK, &alike, 4), OAR_ERR_ARGUMENT);
        perform_work(&w);
        join(proposer);
        IS(proposed, OAR_OK);
    }
    OK(oar_server_free(server));
}

/* ---- Batches of queries ---- */

enum { QUERIES = 100 };

static oar_queue *set_up_queries(uint32_t flags) {
    oar_queue *queue;
    set_up(OAR_PULL_NO_SNAPSHOTS | flags);
    oar_work w = fetch_item(OAR_WORK_APPLY);
    perform_work(&w);
    join(proposer);
    OK(oar_queue_new(&queue));
    return queue;
}

/* Each query is one byte, which is also its tag. */
static void submit_queries(oar_queue *queue) {
    for (unsigned char i = 0; i < QUERIES; i++) OK(oar_query_queued(server, NULL, &i, 1, queue, i));
}

static oar_completion next_completion(oar_queue *queue) {
    oar_completion c;
    size_t count;
    OK(oar_queue_next(queue, WAIT_MAX, &c, sizeof c, 1, &count));
    return c;
}

/* Runs some of an item's queries with random outcomes, which it records. Returns how many have a final outcome. */
static int answer_some(const oar_work *w, int outcomes[QUERIES]) {
    const oar_status choices[] = {OAR_OK, OAR_ERR_QUERY, OAR_ERR_NOT_YET};
    unsigned char output[9 * (QUERIES + 1)] = {0};
    if (w->entry_count == 0) {
        int *outcome = &outcomes[*(const unsigned char *)w->data];
        CHECK(*outcome == -1 || *outcome == OAR_ERR_NOT_YET);
        *outcome = OAR_OK;
        IS(oar_work_answer(server, w->id, OAR_OK, w->data, 1), OAR_ERR_ARGUMENT);
        OK(oar_work_done(server, w->id, OAR_OK, w->data, 1));
        return 1;
    }
    CHECK(w->time >= 0 && w->time <= 10 * OAR_MILLISECOND);
    IS(oar_work_done(server, w->id, OAR_OK, NULL, 0), OAR_ERR_ARGUMENT);
    IS(oar_work_done(server, w->id, OAR_OK, output, 8 * (w->entry_count + 1)), OAR_ERR_ARGUMENT);
    const bool all_fail = rand() % 8 == 0;
    const size_t count = all_fail ? w->entry_count : 1 + (size_t)rand() % w->entry_count;
    const size_t early = (size_t)rand() % count; /* so many go to oar_work_answer */
    int ended = 0;
    for (size_t i = 0; i < count; i++) {
        const unsigned char query = *(const unsigned char *)w->entries[i].command;
        CHECK(outcomes[query] == -1);
        outcomes[query] = all_fail && i >= early ? OAR_ERR_QUERY : choices[rand() % 3];
        const int32_t head[2] = {outcomes[query], 1};
        memcpy(output + 9 * i, head, sizeof head);
        output[9 * i + 8] = outcomes[query] == OAR_OK ? query : '#';
        ended += outcomes[query] != OAR_ERR_NOT_YET;
        if (i < early) OK(oar_work_answer(server, w->id, outcomes[query], output + 9 * i + 8, 1));
    }
    const unsigned char *rest = output + 9 * early;
    const size_t rest_len = 9 * (count - early);
    if (early + 1 == w->entry_count) IS(oar_work_answer(server, w->id, OAR_OK, NULL, 0), OAR_ERR_ARGUMENT);
    if (count == w->entry_count && early > 0) IS(oar_work_done(server, w->id, OAR_OK, output, 9 * count), OAR_ERR_ARGUMENT);
    for (size_t cut = 1; cut < 9; cut++) IS(oar_work_done(server, w->id, OAR_OK, rest, rest_len - cut), OAR_ERR_ARGUMENT);
    OK(all_fail ? oar_work_done(server, w->id, OAR_ERR_QUERY, "#", 1) : oar_work_done(server, w->id, OAR_OK, rest, rest_len));
    return ended;
}

/* Returns the number of batches in which the queries have come. */
static int run_queries(oar_queue *queue) {
    int outcomes[QUERIES], batches = 0;
    for (int i = 0; i < QUERIES; i++) outcomes[i] = -1;
    submit_queries(queue);
    for (int ended = 0; ended < QUERIES;) {
        oar_work w = fetch_item(OAR_WORK_QUERY);
        batches += w.entry_count > 0;
        ended += answer_some(&w, outcomes);
    }
    for (int i = 0; i < QUERIES; i++) {
        oar_completion c = next_completion(queue);
        CHECK(c.status == outcomes[c.tag] && c.index > 0);
        CHECK(c.status == OAR_OK ? c.result_len == 1 && *(const unsigned char *)c.result == c.tag : strchr(c.text, '#') != NULL);
    }
    return batches;
}

static void each_query_of_a_batch_has_its_own_outcome(void) {
    oar_queue *queue = set_up_queries(OAR_PULL_QUERY_BATCH);
    srand(test_seed());
    for (int batches = 0; batches < 50;) batches += run_queries(queue);
    OK(oar_server_free(server));
    OK(oar_queue_free(queue));
}

static void queries_come_alone_without_the_flag(void) {
    oar_queue *queue = set_up_queries(0);
    CHECK(run_queries(queue) == 0);
    OK(oar_server_free(server));
    OK(oar_queue_free(queue));
}

static void batch_outlives_a_cancelled_query_and_can_be_abandoned(void) {
    oar_queue *queue = set_up_queries(OAR_PULL_QUERY_BATCH);
    oar_work w;
    int left = 0;
    for (;; left--) {
        if (left == 0) {
            submit_queries(queue);
            left = QUERIES;
        }
        w = fetch_item(OAR_WORK_QUERY);
        if (w.entry_count > 0) break;
        perform_work(&w);
        OK(next_completion(queue).status);
    }
    const unsigned char first = *(const unsigned char *)w.entries[0].command;
    OK(oar_queue_cancel(queue, first));
    CHECK(*(const unsigned char *)w.entries[0].command == first);
    OK(oar_work_answer(server, w.id, OAR_ERR_QUERY, "#", 1));
    OK(oar_work_abandon(server));
    IS(oar_work_answer(server, w.id, OAR_OK, NULL, 0), OAR_ERR_ORDER);
    IS(oar_work_done(server, w.id, OAR_OK, NULL, 0), OAR_ERR_ORDER);
    OK(oar_server_free(server));
    for (; left > 0; left--) CHECK(next_completion(queue).status != OAR_OK);
    OK(oar_queue_free(queue));
}

static void failed_item_stops_the_replica(void) {
    set_up(0);
    oar_work w = fetch_item(OAR_WORK_ALL);
    OK(oar_work_done(server, w.id, OAR_ERR_STATE_MACHINE, "torn", 4));
    join(proposer);
    CHECK(proposed == OAR_ERR_UNKNOWN && proposed_cause == OAR_ERR_STATE_MACHINE);
    FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "torn");
    FAILS_WITH(oar_propose(server, NULL, "+1", 2, WAIT_MAX, NULL, NULL), OAR_ERR_FENCED, "torn");
    OK(oar_server_free(server));
}

/* A RESTORE item that leaves bytes unread has failed. */
static void incomplete_restore_stops_the_replica(void) {
    oar_config *config = cluster_config(1, false);
    char some[3];
    size_t got;
    open_pull(config, 0);
    pthread_t t = spawn(worker, (void *)(uintptr_t)OAR_WORK_ALL);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    add(server, 1, 1);
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    OK(oar_server_close(server));
    join(t);
    OK(oar_server_free(server));
    open_pull(config, 0);
    OK(oar_config_free(config));
    OK(oar_server_start(server));
    oar_work w = fetch_item(OAR_WORK_RESTORE);
    OK(oar_reader_read(w.reader, some, sizeof some, &got));
    CHECK(got == sizeof some);
    OK(oar_work_done(server, w.id, OAR_OK, NULL, 0));
    FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "left 5 bytes of the snapshot unread");
    OK(oar_server_free(server));
}

/* Closing a server discards the items that were not fetched, and waits for those that were. */
static void close_discards_unfetched_items(void) {
    set_up(0);
    pause_a_little();
    OK(oar_server_close(server));
    join(proposer);
    CHECK(proposed == OAR_ERR_UNKNOWN || proposed == OAR_ERR_CLOSED);
    oar_work w = fetch_item(OAR_WORK_ALL);
    CHECK(w.kind == OAR_WORK_CLOSED);
    /* OAR_WORK_CLOSED does not count as an unfinished item */
    IS(oar_barrier(server, 0, WAIT_MAX), OAR_ERR_CLOSED);
    OK(oar_server_free(server));
}

static int closed;
static void *close_thread(void *unused) {
    (void)unused;
    OK(oar_server_close(server));
    ADD(closed);
    return NULL;
}

static void close_waits_for_fetched_items(void) {
    uint32_t frame[1] = {0};
    set_up(0);
    oar_work w = fetch_item(OAR_WORK_APPLY);
    pthread_t closer = spawn(close_thread, NULL);
    for (int i = 0; i < 25; i++) pause_a_little();
    CHECK(GET(closed) == 0);
    OK(oar_work_done(server, w.id, OAR_OK, frame, sizeof frame));
    join(closer);
    join(proposer);
    CHECK(proposed == OAR_OK || proposed == OAR_ERR_UNKNOWN);
    OK(oar_server_free(server));
}

/* Simulates a program whose worker threads have ended. */
static void abandon_fails_fetched_items(void) {
    set_up(0);
    oar_work w = fetch_item(OAR_WORK_APPLY);
    OK(oar_work_abandon(server));
    OK(oar_work_abandon(server));
    IS(oar_work_done(server, w.id, OAR_OK, NULL, 0), OAR_ERR_ORDER); /* the item no longer exists */
    join(proposer);
    CHECK(proposed != OAR_OK);
    w = fetch_item(OAR_WORK_ALL);
    CHECK(w.kind == OAR_WORK_CLOSED);
    OK(oar_server_close(server)); /* this thread no longer counts as being in a callback */
    OK(oar_server_free(server));
}

/* The server is freed while this thread holds a SNAPSHOT_RELEASE item. Completing the item must still end the thread's
 * callback state. */
static void *hold_release_item(void *done) {
    oar_work w = fetch_item(OAR_WORK_SNAPSHOT_RELEASE);
    PUT(*(int *)done, 1);
    while (GET(*(int *)done) != 2) pause_a_little();
    oar_status status = oar_work_done(server, w.id, OAR_OK, NULL, 0);
    CHECK(status == OAR_OK || status == OAR_ERR_HANDLE);
    oar_queue *queue;
    oar_completion c;
    size_t n;
    OK(oar_queue_new(&queue));
    IS(oar_queue_next(queue, 0, &c, sizeof c, 1, &n), OAR_ERR_TIMEOUT); /* not OAR_ERR_WOULD_DEADLOCK */
    OK(oar_queue_free(queue));
    return NULL;
}

static void release_can_be_completed_after_free(void) {
    int state = 0;
    oar_config *config = cluster_config(1, true);
    open_pull(config, 0);
    OK(oar_config_free(config));
    pthread_t t = spawn(worker, (void *)(uintptr_t)(OAR_WORK_ALL & ~OAR_WORK_SNAPSHOT_RELEASE)), last = spawn(hold_release_item, &state);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    add(server, 1, 1);
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    EVENTUALLY(GET(state) == 1);
    OK(oar_server_close(server));
    join(t);
    OK(oar_server_free(server));
    PUT(state, 2);
    join(last);
}

/* The snapshot of the empty state is still queued. */
static void server_closes_without_any_fetched_item(void) {
    oar_config *config = cluster_config(1, true);
    open_pull(config, 0);
    OK(oar_config_free(config));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_server_close(server));
    OK(oar_server_free(server));
}

static void close_takes_a_snapshot_of_an_inspected_machine(void) {
    const char *const schema[] = {"sum"};
    const oar_declaration declaration = {.struct_size = sizeof declaration, .schema = schema, .schema_count = 1, .level_max = 2};
    const oar_server_options o = {
        .struct_size = sizeof o, .flags = OAR_SERVER_PULL, .pull_flags = OAR_PULL_INSPECT, .pull_declaration = &declaration};
    oar_config *config = cluster_config(1, false);
    OK(oar_server_open(config, 1, &o, &server));
    const pthread_t t = spawn(worker, (void *)(uintptr_t)OAR_WORK_ALL);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    add(server, 1, 1);
    const int before = seen[OAR_WORK_SNAPSHOT_PREPARE];
    OK(oar_server_close(server));
    join(t);
    CHECK(OAR_SCHEMA_LEVEL(schema_flags) == 2 && seen[OAR_WORK_SNAPSHOT_PREPARE] == before + 1);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test pull_tests[] = {
    TEST(pull, one_worker_does_all_work),
    TEST(pull, second_worker_writes_snapshots),
    TEST(pull, queries_run_on_several_workers),
    TEST(pull, invalid_output_is_rejected),
    TEST(pull, entries_that_were_not_executed_come_again),
    TEST(pull, commands_like_an_admitted_one_need_no_item),
    TEST(pull, only_the_code_for_arrays_covers_arrays),
    TEST(pull, each_query_of_a_batch_has_its_own_outcome),
    TEST(pull, queries_come_alone_without_the_flag),
    TEST(pull, batch_outlives_a_cancelled_query_and_can_be_abandoned),
    TEST(pull, failed_item_stops_the_replica),
    TEST(pull, close_discards_unfetched_items),
    TEST(pull, server_closes_without_any_fetched_item),
    TEST(pull, close_waits_for_fetched_items),
    TEST(pull, close_takes_a_snapshot_of_an_inspected_machine),
    TEST(pull, abandon_fails_fetched_items),
    TEST(pull, release_can_be_completed_after_free),
    TEST(pull, incomplete_restore_stops_the_replica),
    {NULL, NULL},
};
