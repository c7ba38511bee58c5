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
} the;

struct tally {
    uint64_t sum, count;
    int64_t due;
};

static void try_everything(void);

/* Checks that the callback runs on the caller's thread, overlaps no other callback, and runs before the check has
 * returned. */
static void enter(void) {
    CHECK(pthread_equal(pthread_self(), the.caller) && the.inside == 0 && !the.ended);
    the.inside++;
    if (the.tries) the.tries = false, try_everything();
}
static oar_status leave(oar_status status) {
    the.inside--;
    return status;
}

static oar_status tally_new(void *user_data, uint64_t number, void **machine) {
    CHECK(user_data == &the && number == (uint64_t)the.made + 1);
    enter();
    if (the.factory_cancels) return leave(OAR_ERR_CANCELLED);
    if (the.fails_at == (int)number) return leave(oar_fail("no more paper"));
    the.made++;
    *machine = calloc(1, sizeof(struct tally));
    CHECK(*machine != NULL);
    return leave(OAR_OK);
}

static oar_status tally_apply(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    struct tally *t = machine;
    enter();
    for (size_t i = 0; i < count; i++) {
        uint64_t add = 0;
        if (entries[i].command_len >= 8) memcpy(&add, entries[i].command, 8);
        the.applied++;
        if (the.mistake == FAILING && t->count == 5) return leave(oar_fail("the ink is dry"));
        if (the.mistake == CANCELLING && the.applied == 100) return leave(OAR_ERR_CANCELLED);
        if (the.mistake == RANDOM && t->count == 7) add += (uint64_t)the.applied;
        t->sum += add;
        t->count++;
        if (add % 5 == 0) t->due = entries[i].time + 1000;
        OK(oar_results_add(results, &t->sum, sizeof t->sum));
    }
    return leave(OAR_OK);
}

static oar_status tally_query(void *machine, const void *question, size_t len, oar_buf *answer) {
    (void)question, (void)len;
    enter();
    the.queries++;
    if (len == 3) return leave(oar_fail("no such question")); /* rejecting a query is allowed */
    return leave(oar_buf_append(answer, &((struct tally *)machine)->sum, 8));
}

static oar_status tally_prepare(void *machine, void **snapshot) {
    enter();
    the.captured++;
    *snapshot = malloc(sizeof(struct tally));
    CHECK(*snapshot != NULL);
    memcpy(*snapshot, machine, sizeof(struct tally));
    return leave(OAR_OK);
}

static oar_status tally_write(void *machine, void *snapshot, oar_writer *writer) {
    (void)machine;
    enter();
    return leave(oar_writer_write(writer, snapshot, sizeof(struct tally)));
}

static void tally_release(void *machine, void *snapshot) {
    (void)machine;
    enter();
    the.released++;
    free(snapshot);
    leave(OAR_OK);
}

static oar_status tally_restore(void *machine, oar_reader *reader) {
    struct tally t;
    size_t got;
    enter();
    /* The check supplies a few bytes at a time, but one call of oar_reader_read must still fill the buffer. */
    size_t want = the.mistake == STOPS ? sizeof t - 1 : sizeof t; /* the last byte of the due time is nearly always 0 */
    memset(&t, 0, sizeof t);
    if (the.mistake == HALF) ((struct tally *)machine)->sum++;
    oar_status status = oar_reader_read(reader, &t, want, &got);
    if (status != OAR_OK) return leave(status);
    if (got < want) return leave(oar_fail("Restore: too short"));
    if (the.mistake == FORGETS) t.count = 0;
    memcpy(machine, &t, sizeof t);
    return leave(OAR_OK);
}

static int tally_next_due(void *machine, int64_t *time) {
    enter();
    *time = ((struct tally *)machine)->due;
    return leave(*time != 0);
}

static oar_status tally_expire(void *machine, uint64_t index, int64_t time) {
    struct tally *t = machine;
    enter();
    CHECK(index > 0);
    if (t->due <= time && the.mistake != STUCK_CLOCK) t->due = 0, t->sum++;
    return leave(OAR_OK);
}

static uint64_t tally_hash(void *machine) {
    struct tally *t = machine;
    enter();
    the.hashes++;
    uint64_t hash = t->sum * 31 + t->count * 7 + (uint64_t)t->due;
    if (the.made == 1) the.last = hash;
    leave(OAR_OK);
    return hash;
}

static void tally_destroy(void *machine) {
    enter();
    the.destroyed++;
    free(machine);
    leave(OAR_OK);
}

static const oar_state_machine tally = {
    sizeof tally, 0,           tally_apply,   tally_query,    tally_prepare, tally_write,
    tally_release, tally_restore, tally_next_due, tally_expire, tally_hash,    tally_destroy,
    NULL,          NULL,
};

static oar_status command(void *user_data, uint64_t random, oar_buf *made) {
    CHECK(user_data == &the);
    enter();
    the.generated++;
    if (the.generator_fails && the.generated == 50) return leave(oar_fail("out of numbers"));
    return leave(oar_buf_append(made, &random, sizeof random));
}

static oar_check_options options(void) {
    oar_check_options o;
    OAR_INIT(&o);
    o.machine = &tally, o.machine_new = tally_new, o.command = command, o.user_data = &the;
    o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED;
    o.clusters = 3;
    return o;
}

typedef oar_status (*check)(const oar_check_options *options, char **report);

/* Runs a check, and verifies that it has released every state machine, snapshot and byte. */
static oar_status run(check check, const oar_check_options *o, enum mistake mistake, char **report) {
    the.caller = pthread_self();
    the.mistake = mistake;
    the.made = the.destroyed = the.captured = the.released = the.applied = the.generated = the.hashes = the.queries = 0;
    the.ended = false;
    oar_status status = check(o, report);
    the.ended = true;
    CHECK(the.destroyed == the.made && the.released == the.captured && the.inside == 0);
    CHECK(counts().bytes == 0);
    return status;
}

static void passes(void) {
    char *report;
    oar_check_options o = options();
    OK(run(oar_state_machine_check, &o, NONE, &report));
    HAS(report, "\"findings\":[]");
    HAS(report, "\"clusters\":0");
    CHECK(the.made > 10 && the.applied > 3000 && the.captured > 5 && the.hashes > 1000 && the.queries > 100);
    oar_free(report);
    OK(run(oar_sim_run, &o, NONE, &report));
    HAS(report, "\"findings\":[]");
    HAS(report, "\"clusters\":3");
    oar_free(report);
    OK(run(oar_sim_run, &o, NONE, NULL));
    o.command = NULL;
    o.query = command;
    OK(run(oar_state_machine_check, &o, NONE, &report)); /* the report notes that the commands were random bytes */
    HAS(report, "random bytes; provide commands");
    oar_free(report);
}

/* The report contains the hash of the state after the last command, if that state was reached. */
static void has_final_hash(void) {
    char want[40], *report;
    oar_state_machine unhashed = tally;
    oar_check_options o = options();
    unhashed.state_hash = NULL;
    OK(run(oar_state_machine_check, &o, NONE, &report));
    snprintf(want, sizeof want, "\"final\":\"%016llx\"", (unsigned long long)the.last);
    HAS(report, want);
    HAS(report, "\"final\":\"5456db2e909ccf81\""); /* the hash is the same in every process */
    oar_free(report);
    OK(run(oar_sim_run, &o, NONE, &report));
    HAS(report, want);
    oar_free(report);
    o.seed = 2;
    OK(run(oar_state_machine_check, &o, NONE, &report));
    CHECK(strstr(report, want) == NULL);
    oar_free(report);
    /* the machine fails before its last command */
    IS(run(oar_state_machine_check, &o, FAILING, &report), OAR_ERR_CHECK_FAILED);
    HAS(report, "\"final\":\"\"");
    oar_free(report);
    o.machine = &unhashed;
    OK(run(oar_state_machine_check, &o, NONE, &report)); /* without state_hash, the snapshot is hashed */
    CHECK(strspn(strstr(report, "\"final\":\"") + 9, "0123456789abcdef") == 16);
    oar_free(report);
    o.flags |= OAR_CHECK_SNAPSHOTS_VARY;
    OK(run(oar_state_machine_check, &o, NONE, &report));
    HAS(report, "\"final\":\"\"");
    oar_free(report);
}

/* The same seed gives the same finding, and the message says how to reproduce it. */
static void finds(void) {
    static char first[1 << 16];
    char *report;
    oar_check_options o = options();
    o.seed = 5;
    SAYS(run(oar_state_machine_check, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED, "a restored snapshot equals replay");
    HAS(oar_last_error(), "hash ");
    HAS(oar_last_error(), "again with seed=5");
    CHECK(class_bits() == 0 && cause() == OAR_ERR_CHECK_FAILED && strlen(report) < sizeof first);
    strcpy(first, report);
    HAS(report, "\"hashes\":[\"");
    HAS(report, "\"seed\":5");
    HAS(report, "\"clustered\":false");
    oar_free(report);
    IS(run(oar_sim_run, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED); /* the standalone check already fails */
    CHECK(report != NULL);
    HAS(report, "clusters, because the state machine already failed the standalone check");
    oar_free(report);
    IS(run(oar_state_machine_check, &o, FORGETS, &report), OAR_ERR_CHECK_FAILED);
    CHECK(strcmp(first, report) == 0);
    oar_free(report);
    SAYS(run(oar_state_machine_check, &o, RANDOM, NULL), OAR_ERR_CHECK_FAILED, "at command");
    SAYS(run(oar_state_machine_check, &o, STOPS, NULL), OAR_ERR_CHECK_FAILED, "left 1 bytes of the snapshot unread");
    SAYS(run(oar_state_machine_check, &o, STUCK_CLOCK, NULL), OAR_ERR_CHECK_FAILED, "next_due reports a timer that expire should have cleared");
    /* The message uses the names of oarlock.h, but the state machine's own message is not changed. */
    SAYS(run(oar_state_machine_check, &o, HALF, NULL), OAR_ERR_CHECK_FAILED, "return an error when capturing a snapshot from then on");
    HAS(oar_last_error(), "\"Restore: too short\"");
    o.flags = 0;
    SAYS(run(oar_state_machine_check, &o, NONE, NULL), OAR_ERR_CHECK_FAILED, "set OAR_CHECK_SNAPSHOTS_UNCHECKED");
    /* A failing callback is a finding that quotes the callback's message. */
    SAYS(run(oar_state_machine_check, &o, FAILING, NULL), OAR_ERR_CHECK_FAILED, "the ink is dry");
}

/* A query may fail. But it is a bug if the callback returns a number that is not a status, or OAR_ERR_ARGUMENT. */
static oar_status query_status;
static oar_status failing_query(void *machine, const void *question, size_t len, oar_buf *answer) {
    (void)machine, (void)question, (void)len;
    return query_status == OAR_OK ? oar_buf_append(answer, NULL, 4) : query_status;
}
static void finds_queries_without_an_answer(void) {
    oar_state_machine m = tally;
    oar_check_options o = options();
    oar_status wrong[] = {OAR_OK, OAR_ERR_ARGUMENT, -3, 42}, right[] = {OAR_ERR_STATE_MACHINE, OAR_ERR_NOT_FOUND, OAR_ERR_NO_MEMORY};
    m.query = failing_query;
    o.machine = &m, o.clusters = 1;
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        query_status = wrong[i];
        SAYS(run(oar_state_machine_check, &o, NONE, NULL), OAR_ERR_CHECK_FAILED, "got no answer: query returned ");
        CHECK(strstr(oar_last_error(), "stop") == NULL);
    }
    for (size_t i = 0; i < sizeof right / sizeof *right; i++) {
        query_status = right[i];
        OK(run(oar_sim_run, &o, NONE, NULL));
    }
}

/* A bug that appears only in a simulated cluster is reported with that cluster's seed and trace. */
static uint64_t age, sound_until = UINT64_MAX; /* restores are correct only until their count passes the limit */
static oar_status aging_restore(void *machine, oar_reader *reader) {
    oar_status status = tally_restore(machine, reader);
    if (status != OAR_OK) return status;
    if (++age > sound_until) ((struct tally *)machine)->sum++;
    return OAR_OK;
}

static void finds_in_clusters(void) {
    char *report;
    oar_state_machine m = tally;
    oar_check_options o = options();
    m.restore = aging_restore;
    o.machine = &m;
    OK(run(oar_state_machine_check, &o, NONE, NULL));
    sound_until = 2 * age; /* the standalone check, which runs first, needs this many restores */
    o.clusters = 50, o.clusters_from = 3;
    SAYS(run(oar_sim_run, &o, NONE, &report), OAR_ERR_CHECK_FAILED, "again with clusters_from=");
    HAS(report, "\"clustered\":true");
    HAS(report, "\"story\":\"");
    oar_free(report);
}

/* ---- Aborted checks ---- */

static void ends(void) {
    char *report = (char *)1;
    oar_check_options o = options();
    check both[] = {oar_state_machine_check, oar_sim_run};
    for (int i = 0; i < 2; i++) {
        report = (char *)1;
        SAYS(run(both[i], &o, CANCELLING, &report), OAR_ERR_CANCELLED, "");
        CHECK(report == NULL && the.applied == 100); /* no callback runs after the cancellation */
        the.fails_at = 4;
        SAYS(run(both[i], &o, NONE, &report), OAR_ERR_STATE_MACHINE, "no more paper");
        CHECK(report == NULL && the.made == 3);
        the.fails_at = 0, the.factory_cancels = true;
        IS(run(both[i], &o, NONE, &report), OAR_ERR_CANCELLED);
        the.factory_cancels = false, the.generator_fails = true;
        SAYS(run(both[i], &o, NONE, &report), OAR_ERR_STATE_MACHINE, "out of numbers");
        the.generator_fails = false;
        OK(run(both[i], &o, NONE, NULL));
    }
}

/* ---- Misuse ---- */

#define REFUSED(expression) IS(expression, OAR_ERR_WOULD_DEADLOCK)
static oar_server *server;
static int answers;
static void answered(void *user_data, const oar_completion *c) { (void)user_data, (void)c, ADD(answers); }
static void try_everything(void) {
    oar_check_options o = options();
    char *report;
    REFUSED(oar_state_machine_check(&o, &report));
    REFUSED(oar_sim_run(&o, &report));
    REFUSED(oar_propose(server, NULL, "+1", 2, OAR_FOREVER, NULL, NULL));
    OK(oar_propose_async(server, NULL, "+1", 2, answered, NULL));
    EVENTUALLY(GET(answers) > 0);
}

static void misuse(void) {
    struct machine m;
    char *report = (char *)1;
    oar_state_machine vtable = tally;
    oar_check_options o = options();
    the.caller = pthread_self();
    IS(oar_state_machine_check(NULL, &report), OAR_ERR_ARGUMENT);
    CHECK(report == NULL);
#define WRONG(change, status, part)                                                                                    \
    o = options();                                                                                                     \
    change;                                                                                                            \
    report = (char *)1;                                                                                                \
    SAYS(oar_state_machine_check(&o, &report), status, part);                                                          \
    CHECK(report == NULL);                                                                                             \
    SAYS(oar_sim_run(&o, &report), status, part)
    WRONG(o.flags = 1u << 31, OAR_ERR_FLAGS, "flags");
    WRONG(o.machine = NULL, OAR_ERR_ARGUMENT, ".machine is");
    WRONG(o.machine_new = NULL, OAR_ERR_ARGUMENT, "machine_new");
    WRONG(o.commands = UINT32_MAX, OAR_ERR_ARGUMENT, "commands");
    WRONG(o.clusters_from = UINT64_MAX, OAR_ERR_ARGUMENT, "clusters_from");
    WRONG(o.struct_size = 8, OAR_ERR_STRUCT_SIZE, "oar_check_options");
    vtable.snapshot_write = NULL, vtable.snapshot_prepare = NULL, vtable.restore = NULL;
    WRONG(o.machine = &vtable, OAR_ERR_ARGUMENT, "compares states using snapshots");
    vtable = tally, vtable.query = NULL;
    WRONG(o.machine = &vtable, OAR_ERR_ARGUMENT, "query");
    vtable = tally, vtable.flags = 8;
    WRONG(o.machine = &vtable, OAR_ERR_FLAGS, "oar_state_machine.flags");
    machine_init(&m);
    server = single(&machine_plain, &m);
    o = options(), the.tries = true;
    the.caller = pthread_self(), the.ended = false;
    OK(oar_state_machine_check(&o, NULL));
    CHECK(!the.tries);
    OK(oar_server_free(server));
    int status;
    pid_t pid = fork();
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
static void *checking(void *unused) {
    pthread_t self = pthread_self();
    oar_state_machine m = {sizeof m, 0, other_apply, other_query, other_prepare, other_write, NULL, other_restore, NULL, NULL, NULL, free, NULL, NULL};
    oar_check_options o;
    (void)unused;
    OAR_INIT(&o);
    o.machine = &m, o.machine_new = other_new, o.user_data = &self, o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED, o.clusters = 2;
    OK(oar_sim_run(&o, NULL));
    return NULL;
}

static void side_by_side(void) {
    pthread_t threads[3];
    for (int i = 0; i < 3; i++) threads[i] = spawn(checking, NULL);
    for (int i = 0; i < 3; i++) join(threads[i]);
}

/* These state machines depend on thread-local data that only the creating thread has. */
static __thread long at_home;
static oar_status apply_at_home(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    return at_home ? other_apply(machine, entries, count, results) : oar_fail("no connection on this thread");
}
static oar_status write_at_home(void *machine, void *snapshot, oar_writer *writer) {
    return at_home ? other_write(machine, snapshot, writer) : oar_fail("no file on this thread");
}
static oar_status apply_differently(void *machine, const oar_entry *entries, size_t count, oar_results *results) {
    for (size_t i = 0; i < count; i++) {
        *(long *)machine += at_home;
        OK(other_apply(machine, &entries[i], 1, results));
    }
    return OAR_OK;
}

static void server_threads(void) {
    pthread_t self = pthread_self();
    const oar_state_machine good = {sizeof good, 0, other_apply, other_query, other_prepare, other_write, NULL, other_restore, NULL, NULL, NULL, free, NULL, NULL};
    oar_state_machine bound[] = {good, good, good};
    const char *const says[] = {"no connection on this thread", "no file on this thread", "on the calling thread"};
    oar_check_options o;
    OAR_INIT(&o);
    at_home = 1;
    bound[0].apply = apply_at_home, bound[1].snapshot_write = write_at_home, bound[2].apply = apply_differently;
    o.machine_new = other_new, o.user_data = &self, o.commands = 40, o.clusters = 1;
    for (int i = 0; i < 3; i++) {
        o.machine = &bound[i], o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED;
        OK(oar_state_machine_check(&o, NULL));
        o.flags |= OAR_CHECK_SERVER_THREADS;
        SAYS(oar_state_machine_check(&o, NULL), OAR_ERR_CHECK_FAILED, says[i]);
        SAYS(oar_sim_run(&o, NULL), OAR_ERR_CHECK_FAILED, "works on the threads of a server");
    }
    o.machine = &good;
    OK(oar_sim_run(&o, NULL));
}

const struct phase check_phases[] = {
    {"check.server-threads", server_threads},
    {"check.passes", passes}, {"check.has-final-hash", has_final_hash}, {"check.finds", finds},
    {"check.finds-no-answer", finds_queries_without_an_answer},
    {"check.finds-in-clusters", finds_in_clusters}, {"check.ends", ends},
    {"check.misuse", misuse}, {"check.side-by-side", side_by_side}, {NULL, NULL},
};
