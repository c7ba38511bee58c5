/* State machine checks: on which thread they call the callbacks, what they find, and how they end. examples/c-broken
 * shows the findings for typical bugs. */
#include "harness.h"

/* The bugs that the test's state machine, a sum, can have. */
enum mistake { NONE, RANDOM, FAILING, CANCELLING, STUCK_CLOCK, FORGETS, STOPS, HALF };

static struct state {
    pthread_t caller;
    enum mistake mistake;
    int made, destroyed, captured, released, applied, generated, hashes, queries, inside;
    int fails_at;                  /* the number of the machine_new call that fails */
    uint64_t last;                 /* the hash of the first machine, which executes each command once */
    bool generator_fails, factory_cancels, tries;
    bool ended;
} probe;

struct tally {
    uint64_t sum, count;
    int64_t due;
};

static void try_forbidden_calls(void);

/* Checks that the callback runs on the caller's thread, overlaps no other callback, and runs before the check has
 * returned. */
static void enter_callback(void) {
    CHECK(pthread_equal(pthread_self(), probe.caller) && probe.inside == 0 && !probe.ended);
    probe.inside++;
    if (probe.tries) probe.tries = false, try_forbidden_calls();
}
static oar_status leave_callback(oar_status status) {
    probe.inside--;
    return status;
}

static oar_status tally_new(void *user_data, uint64_t number, void **machine) {
    CHECK(user_data == &probe && number == (uint64_t)probe.made + 1);
    enter_callback();
    if (probe.factory_cancels) return leave_callback(OAR_ERR_CANCELLED);
    if (probe.fails_at == (int)number) return leave_callback(oar_fail("no more paper"));
    probe.made++;
    *machine = calloc(1, sizeof(struct tally));
    CHECK(*machine != NULL);
    return leave_callback(OAR_OK);
}

static oar_status tally_apply(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    struct tally *t = machine;
    enter_callback();
    for (size_t i = 0; i < count; i++) {
        uint64_t add = 0;
        if (entries[i].command_len >= 8) memcpy(&add, entries[i].command, 8);
        probe.applied++;
        if (probe.mistake == FAILING && t->count == 5) return leave_callback(oar_fail("the ink is dry"));
        if (probe.mistake == CANCELLING && probe.applied == 100) return leave_callback(OAR_ERR_CANCELLED);
        if (probe.mistake == RANDOM && t->count == 7) add += (uint64_t)probe.applied;
        t->sum += add;
        t->count++;
        if (add % 5 == 0) t->due = entries[i].time + 1000;
        OK(oar_results_add(results, &t->sum, sizeof t->sum));
    }
    return leave_callback(OAR_OK);
}

static oar_status tally_query(void *machine, const void *question, size_t len, oar_buf *answer) {
    (void)question, (void)len;
    enter_callback();
    probe.queries++;
    if (len == 3) return leave_callback(oar_fail("no such question")); /* rejecting a query is allowed */
    return leave_callback(oar_buf_append(answer, &((struct tally *)machine)->sum, 8));
}

static oar_status tally_prepare(void *machine, void **snapshot) {
    enter_callback();
    probe.captured++;
    *snapshot = malloc(sizeof(struct tally));
    CHECK(*snapshot != NULL);
    memcpy(*snapshot, machine, sizeof(struct tally));
    return leave_callback(OAR_OK);
}

static oar_status tally_write(void *machine, void *snapshot, oar_writer *writer) {
    (void)machine;
    enter_callback();
    return leave_callback(oar_writer_write(writer, snapshot, sizeof(struct tally)));
}

static void tally_release(void *machine, void *snapshot) {
    (void)machine;
    enter_callback();
    probe.released++;
    free(snapshot);
    leave_callback(OAR_OK);
}

static oar_status tally_restore(void *machine, oar_reader *reader) {
    struct tally t;
    size_t got;
    enter_callback();
    /* The check supplies a few bytes at a time, but one call of oar_reader_read must still fill the buffer. */
    size_t want = probe.mistake == STOPS ? sizeof t - 1 : sizeof t; /* the last byte of the due time is nearly always 0 */
    memset(&t, 0, sizeof t);
    if (probe.mistake == HALF) ((struct tally *)machine)->sum++;
    oar_status status = oar_reader_read(reader, &t, want, &got);
    if (status != OAR_OK) return leave_callback(status);
    if (got < want) return leave_callback(oar_fail("Restore: too short"));
    if (probe.mistake == FORGETS) t.count = 0;
    memcpy(machine, &t, sizeof t);
    return leave_callback(OAR_OK);
}

static int tally_next_due(void *machine, int64_t *time) {
    enter_callback();
    *time = ((struct tally *)machine)->due;
    return leave_callback(*time != 0);
}

static oar_status tally_expire(void *machine, uint64_t index, int64_t time) {
    struct tally *t = machine;
    enter_callback();
    CHECK(index > 0);
    if (t->due <= time && probe.mistake != STUCK_CLOCK) t->due = 0, t->sum++;
    return leave_callback(OAR_OK);
}

static uint64_t tally_hash(void *machine) {
    struct tally *t = machine;
    enter_callback();
    probe.hashes++;
    uint64_t hash = t->sum * 31 + t->count * 7 + (uint64_t)t->due;
    if (probe.made == 1) probe.last = hash;
    leave_callback(OAR_OK);
    return hash;
}

static void tally_destroy(void *machine) {
    enter_callback();
    probe.destroyed++;
    free(machine);
    leave_callback(OAR_OK);
}

static const oar_state_machine tally = {
    .struct_size = sizeof tally, .apply = tally_apply, .query = tally_query, .snapshot_prepare = tally_prepare,
    .snapshot_write = tally_write, .snapshot_release = tally_release, .restore = tally_restore,
    .next_due = tally_next_due, .expire = tally_expire, .state_hash = tally_hash, .destroy = tally_destroy,
};

static oar_status command(void *user_data, uint64_t random, oar_buf *made) {
    CHECK(user_data == &probe);
    enter_callback();
    probe.generated++;
    if (probe.generator_fails && probe.generated == 50) return leave_callback(oar_fail("out of numbers"));
    return leave_callback(oar_buf_append(made, &random, sizeof random));
}

static oar_check_options default_options(void) {
    oar_check_options o;
    OAR_INIT(&o);
    o.machine = &tally, o.machine_new = tally_new, o.command = command, o.user_data = &probe;
    o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED;
    o.clusters = 3;
    return o;
}

typedef oar_status (*check)(const oar_check_options *options, char **report);

/* Runs a check, and verifies that it has released every state machine, snapshot and byte. */
static oar_status run_check(check check, const oar_check_options *o, enum mistake mistake, char **report) {
    probe.caller = pthread_self();
    probe.mistake = mistake;
    probe.made = probe.destroyed = probe.captured = probe.released = probe.applied = probe.generated = probe.hashes = probe.queries = 0;
    probe.ended = false;
    oar_status status = check(o, report);
    probe.ended = true;
    CHECK(probe.destroyed == probe.made && probe.released == probe.captured && probe.inside == 0);
    CHECK(counts().bytes == 0);
    return status;
}

static void correct_machine_passes(void) {
    char *report;
    oar_check_options o = default_options();
    OK(run_check(oar_state_machine_check, &o, NONE, &report));
    HAS(report, "\"findings\":[]");
    HAS(report, "\"clusters\":0");
    CHECK(probe.made > 10 && probe.applied > 3000 && probe.captured > 5 && probe.hashes > 1000 && probe.queries > 100);
    oar_free(report);
    OK(run_check(oar_sim_run, &o, NONE, &report));
    HAS(report, "\"findings\":[]");
    HAS(report, "\"clusters\":3");
    oar_free(report);
    OK(run_check(oar_sim_run, &o, NONE, NULL));
    o.command = NULL;
    o.query = command;
    OK(run_check(oar_state_machine_check, &o, NONE, &report)); /* the report notes that the commands were random bytes */
    HAS(report, "random bytes; provide commands");
    oar_free(report);
}

/* The report contains the hash of the state after the last command, if that state was reached. */
static void report_has_the_final_hash(void) {
    char want[40], *report;
    oar_state_machine unhashed = tally;
    oar_check_options o = default_options();
    unhashed.state_hash = NULL;
    OK(run_check(oar_state_machine_check, &o, NONE, &report));
    snprintf(want, sizeof want, "\"final\":\"%016llx\"", (unsigned long long)probe.last);
    HAS(report, want);
    HAS(report, "\"final\":\"5456db2e909ccf81\""); /* the hash is the same in every process */
    oar_free(report);
    OK(run_check(oar_sim_run, &o, NONE, &report));
    HAS(report, want);
    oar_free(report);
    o.seed = 2;
    OK(run_check(oar_state_machine_check, &o, NONE, &report));
    CHECK(strstr(report, want) == NULL);
    oar_free(report);
    /* the machine fails before its last command */
    IS(run_check(oar_state_machine_check, &o, FAILING, &report), OAR_ERR_CHECK_FAILED);
    HAS(report, "\"final\":\"\"");
    oar_free(report);
    o.machine = &unhashed;
    OK(run_check(oar_state_machine_check, &o, NONE, &report)); /* without state_hash, the snapshot is hashed */
    CHECK(strspn(strstr(report, "\"final\":\"") + 9, "0123456789abcdef") == 16);
    oar_free(report);
    o.flags |= OAR_CHECK_SNAPSHOTS_VARY;
    OK(run_check(oar_state_machine_check, &o, NONE, &report));
    HAS(report, "\"final\":\"\"");
    oar_free(report);
}

/* The same seed gives the same finding, and the message says how to reproduce it. */
static void bugs_are_found_reproducibly(void) {
    static char first[1 << 16];
    char *report;
    oar_check_options o = default_options();
    o.seed = 5;
    FAILS_WITH(run_check(oar_state_machine_check, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED, "a restored snapshot equals replay");
    HAS(oar_last_error(), "hash ");
    HAS(oar_last_error(), "again with seed=5");
    CHECK(last_class_bits() == 0 && last_cause() == OAR_ERR_CHECK_FAILED && strlen(report) < sizeof first);
    strcpy(first, report);
    HAS(report, "\"hashes\":[\"");
    HAS(report, "\"seed\":5");
    HAS(report, "\"clustered\":false");
    oar_free(report);
    IS(run_check(oar_sim_run, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED); /* the standalone check already fails */
    CHECK(report != NULL);
    HAS(report, "clusters, because the state machine already failed the standalone check");
    oar_free(report);
    IS(run_check(oar_state_machine_check, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED);
    CHECK(strcmp(first, report) == 0);
    oar_free(report);
    FAILS_WITH(run_check(oar_state_machine_check, &o, RANDOM, NULL), OAR_ERR_CHECK_FAILED, "at command");
    FAILS_WITH(run_check(oar_state_machine_check, &o, STOPS, NULL), OAR_ERR_CHECK_FAILED, "left 1 bytes of the snapshot unread");
    FAILS_WITH(run_check(oar_state_machine_check, &o, STUCK_CLOCK, NULL), OAR_ERR_CHECK_FAILED, "next_due reports a timer that expire should have cleared");
    /* The message uses the names of oarlock.h, but the state machine's own message is not changed. */
    FAILS_WITH(run_check(oar_state_machine_check, &o, HALF, NULL), OAR_ERR_CHECK_FAILED, "return an error when capturing a snapshot from then on");
    HAS(oar_last_error(), "\"Restore: too short\"");
    o.flags = 0;
    FAILS_WITH(run_check(oar_state_machine_check, &o, NONE, NULL), OAR_ERR_CHECK_FAILED, "set OAR_CHECK_SNAPSHOTS_UNCHECKED");
    /* A failing callback is a finding that quotes the callback's message. */
    FAILS_WITH(run_check(oar_state_machine_check, &o, FAILING, NULL), OAR_ERR_CHECK_FAILED, "the ink is dry");
}

/* A query may fail. But it is a bug if the callback returns a number that is not a status, or OAR_ERR_ARGUMENT. */
static oar_status query_status;
static oar_status failing_query(void *machine, const void *question, size_t len, oar_buf *answer) {
    (void)machine, (void)question, (void)len;
    return query_status == OAR_OK ? oar_buf_append(answer, NULL, 4) : query_status;
}
static void query_with_invalid_status_is_a_bug(void) {
    oar_state_machine m = tally;
    oar_check_options o = default_options();
    oar_status wrong[] = {OAR_OK, OAR_ERR_ARGUMENT, -3, 42}, right[] = {OAR_ERR_STATE_MACHINE, OAR_ERR_NOT_FOUND, OAR_ERR_NO_MEMORY};
    m.query = failing_query;
    o.machine = &m, o.clusters = 1;
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        query_status = wrong[i];
        FAILS_WITH(run_check(oar_state_machine_check, &o, NONE, NULL), OAR_ERR_CHECK_FAILED, "got no answer: query returned ");
        CHECK(strstr(oar_last_error(), "stop") == NULL);
    }
    for (size_t i = 0; i < sizeof right / sizeof *right; i++) {
        query_status = right[i];
        OK(run_check(oar_sim_run, &o, NONE, NULL));
    }
}

/* A bug that appears only in a simulated cluster is reported with that cluster's seed and trace. */
static uint64_t restore_count, correct_restores = UINT64_MAX; /* restores are correct only until their count passes the limit */
static oar_status restore_that_fails_later(void *machine, oar_reader *reader) {
    oar_status status = tally_restore(machine, reader);
    if (status != OAR_OK) return status;
    if (++restore_count > correct_restores) ((struct tally *)machine)->sum++;
    return OAR_OK;
}

static void cluster_finding_has_seed_and_trace(void) {
    char *report;
    oar_state_machine m = tally;
    oar_check_options o = default_options();
    m.restore = restore_that_fails_later;
    o.machine = &m;
    OK(run_check(oar_state_machine_check, &o, NONE, NULL));
    correct_restores = 2 * restore_count; /* the standalone check, which runs first, needs this many restores */
    o.clusters = 50, o.clusters_from = 3;
    FAILS_WITH(run_check(oar_sim_run, &o, NONE, &report), OAR_ERR_CHECK_FAILED, "again with clusters_from=");
    HAS(report, "\"clustered\":true");
    HAS(report, "\"story\":\"");
    oar_free(report);
}

/* ---- Aborted checks ---- */

static void callback_can_abort_the_check(void) {
    char *report = (char *)1;
    oar_check_options o = default_options();
    check both[] = {oar_state_machine_check, oar_sim_run};
    for (int i = 0; i < 2; i++) {
        report = (char *)1;
        FAILS_WITH(run_check(both[i], &o, CANCELLING, &report), OAR_ERR_CANCELLED, "");
        CHECK(report == NULL && probe.applied == 100); /* no callback runs after the cancellation */
        probe.fails_at = 4;
        FAILS_WITH(run_check(both[i], &o, NONE, &report), OAR_ERR_STATE_MACHINE, "no more paper");
        CHECK(report == NULL && probe.made == 3);
        probe.fails_at = 0, probe.factory_cancels = true;
        IS(run_check(both[i], &o, NONE, &report), OAR_ERR_CANCELLED);
        probe.factory_cancels = false, probe.generator_fails = true;
        FAILS_WITH(run_check(both[i], &o, NONE, &report), OAR_ERR_STATE_MACHINE, "out of numbers");
        probe.generator_fails = false;
        OK(run_check(both[i], &o, NONE, NULL));
    }
}

/* ---- Misuse ---- */

#define REFUSED(expression) IS(expression, OAR_ERR_WOULD_DEADLOCK)
static oar_server *server;
static int answers;
static void answered(void *user_data, const oar_completion *c) { (void)user_data, (void)c, ADD(answers); }
static void try_forbidden_calls(void) {
    oar_check_options o = default_options();
    char *report;
    REFUSED(oar_state_machine_check(&o, &report));
    REFUSED(oar_sim_run(&o, &report));
    REFUSED(oar_propose(server, NULL, "+1", 2, OAR_FOREVER, NULL, NULL));
    OK(oar_propose_async(server, NULL, "+1", 2, answered, NULL));
    EVENTUALLY(GET(answers) > 0);
}

static void misuse_is_rejected(void) {
    struct machine m;
    char *report = (char *)1;
    oar_state_machine vtable = tally;
    oar_check_options o = default_options();
    probe.caller = pthread_self();
    IS(oar_state_machine_check(NULL, &report), OAR_ERR_ARGUMENT);
    CHECK(report == NULL);
#define WRONG(change, status, part)                                                                                    \
    o = default_options();                                                                                                     \
    change;                                                                                                            \
    report = (char *)1;                                                                                                \
    FAILS_WITH(oar_state_machine_check(&o, &report), status, part);                                                          \
    CHECK(report == NULL);                                                                                             \
    FAILS_WITH(oar_sim_run(&o, &report), status, part)
    WRONG(o.flags = 1u << 31, OAR_ERR_FLAGS, "flags");
    WRONG(o.machine = NULL, OAR_ERR_ARGUMENT, ".machine is");
    WRONG(o.machine_new = NULL, OAR_ERR_ARGUMENT, "machine_new");
    WRONG(o.callback_timeout = OAR_SECOND, OAR_ERR_ARGUMENT, "timed_out");
    WRONG(o.callback_timeout = -1, OAR_ERR_ARGUMENT, "callback_timeout");
    WRONG(o.commands = UINT32_MAX, OAR_ERR_ARGUMENT, "commands");
    WRONG(o.clusters_from = UINT64_MAX, OAR_ERR_ARGUMENT, "clusters_from");
    WRONG(o.struct_size = 8, OAR_ERR_STRUCT_SIZE, "oar_check_options");
    vtable.snapshot_write = NULL, vtable.snapshot_prepare = NULL, vtable.restore = NULL;
    WRONG(o.machine = &vtable, OAR_ERR_ARGUMENT, "compares states using snapshots");
    vtable = tally, vtable.query = NULL;
    WRONG(o.machine = &vtable, OAR_ERR_ARGUMENT, "query");
    vtable = tally, vtable.flags = 1u << 31;
    WRONG(o.machine = &vtable, OAR_ERR_FLAGS, "oar_state_machine.flags");
    machine_init(&m);
    server = start_single(&machine_plain, &m);
    o = default_options(), probe.tries = true;
    probe.caller = pthread_self(), probe.ended = false;
    OK(oar_state_machine_check(&o, NULL));
    CHECK(!probe.tries);
    OK(oar_server_free(server));
    int status;
    pid_t pid = fork_caller();
    if (pid == 0) _exit(oar_state_machine_check(&o, &report) == OAR_ERR_FORKED && oar_sim_run(&o, &report) == OAR_ERR_FORKED ? 0 : 1);
    CHECK(waitpid(pid, &status, 0) == pid && status == 0);
}

/* Several threads may run checks at once. Each thread receives the callbacks of its own check. */
static oar_status other_new(void *user_data, uint64_t number, void **machine) {
    CHECK(pthread_equal(pthread_self(), *(pthread_t *)user_data));
    return (void)number, (*machine = calloc(1, sizeof(long))) == NULL ? oar_fail("no memory") : OAR_OK;
}
static oar_status other_apply(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    for (size_t i = 0; i < count; i++) {
        *(long *)machine += (long)entries[i].command_len;
        OK(oar_results_add(results, machine, sizeof(long)));
    }
    return OAR_OK;
}
static oar_status other_query(void *machine, const void *q, size_t len, oar_buf *answer) { return (void)q, (void)len, oar_buf_append(answer, machine, sizeof(long)); }
static oar_status other_write(void *machine, void *snapshot, oar_writer *writer) {
    long value = (long)(intptr_t)snapshot;
    return (void)machine, oar_writer_write(writer, &value, sizeof value);
}
static oar_status other_prepare(void *machine, void **snapshot) { return *snapshot = (void *)(intptr_t)*(long *)machine, OAR_OK; }
static oar_status other_restore(void *machine, oar_reader *reader) {
    char bytes[sizeof(long) + 1];
    size_t len = 0, got = 1;
    while (got > 0 && len < sizeof bytes) {
        oar_status status = oar_reader_read(reader, bytes + len, sizeof bytes - len, &got);
        if (status != OAR_OK) return status;
        len += got;
    }
    if (len != sizeof(long)) return oar_fail("not of this length");
    memcpy(machine, bytes, sizeof(long));
    return OAR_OK;
}
static oar_status write_live_state(void *machine, void *prepared, oar_writer *writer) {
    CHECK(prepared == NULL);
    return oar_writer_write(writer, machine, sizeof(long));
}

static void machine_without_snapshot_prepare_passes(void) {
    pthread_t self = pthread_self();
    const oar_state_machine m = {
        .struct_size = sizeof m, .apply = other_apply, .query = other_query, .snapshot_write = write_live_state,
        .restore = other_restore, .destroy = free,
    };
    const oar_check_options o = {
        .struct_size = sizeof o, .flags = OAR_CHECK_SNAPSHOTS_UNCHECKED | OAR_CHECK_SERVER_THREADS, .machine = &m,
        .machine_new = other_new, .user_data = &self, .commands = 50, .clusters = 1,
    };
    OK(oar_sim_run(&o, NULL));
}

static void *check_thread(void *unused) {
    pthread_t self = pthread_self();
    oar_state_machine m = {
        .struct_size = sizeof m, .apply = other_apply, .query = other_query, .snapshot_prepare = other_prepare,
        .snapshot_write = other_write, .restore = other_restore, .destroy = free,
    };
    oar_check_options o;
    (void)unused;
    OAR_INIT(&o);
    o.machine = &m, o.machine_new = other_new, o.user_data = &self, o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED, o.clusters = 2;
    OK(oar_sim_run(&o, NULL));
    return NULL;
}

static void checks_can_run_concurrently(void) {
    pthread_t threads[3];
    for (int i = 0; i < 3; i++) threads[i] = spawn(check_thread, NULL);
    for (int i = 0; i < 3; i++) join(threads[i]);
}

/* These state machines depend on thread-local data that only the creating thread has. */
static __thread long on_creating_thread;
static oar_status thread_bound_apply(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    return on_creating_thread ? other_apply(machine, entries, count, results) : oar_fail("no connection on this thread");
}
static oar_status thread_bound_write(void *machine, void *snapshot, oar_writer *writer) {
    return on_creating_thread ? other_write(machine, snapshot, writer) : oar_fail("no file on this thread");
}
static oar_status apply_differently(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    for (size_t i = 0; i < count; i++) {
        *(long *)machine += on_creating_thread;
        OK(other_apply(machine, &entries[i], 1, results));
    }
    return OAR_OK;
}

static void thread_bound_state_is_detected(void) {
    pthread_t self = pthread_self();
    const oar_state_machine good = {
        .struct_size = sizeof good, .apply = other_apply, .query = other_query, .snapshot_prepare = other_prepare,
        .snapshot_write = other_write, .restore = other_restore, .destroy = free,
    };
    oar_state_machine bound[] = {good, good, good};
    const char *const says[] = {"no connection on this thread", "no file on this thread", "on the calling thread"};
    oar_check_options o;
    OAR_INIT(&o);
    on_creating_thread = 1;
    bound[0].apply = thread_bound_apply, bound[1].snapshot_write = thread_bound_write, bound[2].apply = apply_differently;
    o.machine_new = other_new, o.user_data = &self, o.commands = 40, o.clusters = 1;
    for (int i = 0; i < 3; i++) {
        o.machine = &bound[i], o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED;
        OK(oar_state_machine_check(&o, NULL));
        o.flags |= OAR_CHECK_SERVER_THREADS;
        FAILS_WITH(oar_state_machine_check(&o, NULL), OAR_ERR_CHECK_FAILED, says[i]);
        FAILS_WITH(oar_sim_run(&o, NULL), OAR_ERR_CHECK_FAILED, "works on the threads of a server");
    }
    o.machine = &good;
    OK(oar_sim_run(&o, NULL));
}

/* ---- Callbacks that hang ---- */

static struct gate hang = GATE_INIT;
static bool hangs_on_library_thread;
static volatile sig_atomic_t terminated;

static oar_status hanging_write(void *machine, void *snapshot, oar_writer *writer) {
    if (hangs_on_library_thread == !on_creating_thread) gate_pass(&hang);
    return other_write(machine, snapshot, writer);
}

static oar_status check_hanging_machine(int64_t timeout, void (*timed_out)(void *, const char *)) {
    pthread_t self = pthread_self();
    const oar_state_machine m = {
        .struct_size = sizeof m, .apply = other_apply, .query = other_query, .snapshot_prepare = other_prepare,
        .snapshot_write = hanging_write, .restore = other_restore, .destroy = free,
    };
    oar_check_options o;
    OAR_INIT(&o);
    on_creating_thread = 1;
    o.machine = &m, o.machine_new = other_new, o.user_data = &self, o.commands = 40;
    o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED | OAR_CHECK_SERVER_THREADS;
    o.callback_timeout = timeout, o.timed_out = timed_out;
    return oar_state_machine_check(&o, NULL);
}

static int hangs_named;

static void end_hang(void *caller, const char *message) {
    CHECK(!pthread_equal(pthread_self(), *(pthread_t *)caller));
    if (gate_inside(&hang) > 0) { /* otherwise a busy machine has delayed a callback, and the test tries again */
        HAS(message, "the callback snapshot_write did not return within 200ms");
        ADD(hangs_named);
    }
    gate_open(&hang);
}

static void callback_that_hangs_is_named(void) {
    for (int i = 0; i < 2; i++) {
        hangs_on_library_thread = i == 1;
        while (GET(hangs_named) == i) {
            gate_shut(&hang);
            FAILS_WITH(check_hanging_machine(OAR_SECOND / 5, end_hang), OAR_ERR_TIMEOUT, "did not return");
        }
    }
    OK(check_hanging_machine(WAIT_MAX, end_hang));
    CHECK(counts().bytes == 0);
}

static void note_signal(int number) { terminated = number; }

static void *terminate_during_hang(void *caller) {
    EVENTUALLY(gate_inside(&hang) == 1);
    CHECK(pthread_kill(*(pthread_t *)caller, SIGTERM) == 0);
    EVENTUALLY(terminated == SIGTERM);
    gate_open(&hang);
    return NULL;
}

static void caller_receives_signals_while_a_callback_hangs(void) {
    pthread_t self = pthread_self();
    CHECK(signal(SIGTERM, note_signal) != SIG_ERR);
    for (int i = 0; i < 2; i++) {
        hangs_on_library_thread = i == 1;
        terminated = 0;
        gate_shut(&hang);
        pthread_t sender = spawn(terminate_during_hang, &self);
        OK(check_hanging_machine(0, NULL));
        join(sender);
    }
}

const struct test check_tests[] = {
    TEST(check, callback_that_hangs_is_named),
    TEST(check, caller_receives_signals_while_a_callback_hangs),
    TEST(check, thread_bound_state_is_detected),
    TEST(check, correct_machine_passes),
    TEST(check, report_has_the_final_hash),
    TEST(check, bugs_are_found_reproducibly),
    TEST(check, query_with_invalid_status_is_a_bug),
    TEST(check, cluster_finding_has_seed_and_trace),
    TEST(check, callback_can_abort_the_check),
    TEST(check, misuse_is_rejected),
    TEST(check, machine_without_snapshot_prepare_passes),
    TEST(check, checks_can_run_concurrently),
    {NULL, NULL},
};
