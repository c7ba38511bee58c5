/* The library's key-value store. bindings/parity/notes_test.go has the tests with several processes. */
#include "harness.h"

#include <glob.h>

static oar_config *config;
static oar_server *server;

/* ---- A state machine that runs the test's own code in its callbacks ---- */

static oar_status (*step)(void);

static oar_status apply_step(void *unused, const oar_entry *entries, size_t count, oar_results *results) {
    (void)unused, (void)entries, (void)results;
    CHECK(count == 1);
    return step();
}

static oar_status query_step(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused, (void)query, (void)len, (void)answer;
    return step();
}

static oar_status admit_step(void *unused, const void *command, size_t len) { return query_step(unused, command, len, NULL); }
static oar_state_machine stepping = {.struct_size = sizeof stepping, .flags = OAR_MACHINE_KV, .apply = apply_step, .query = query_step};

static oar_status in_apply(oar_status (*run)(void)) {
    step = run;
    return oar_propose(server, NULL, NULL, 0, WAIT_MAX, NULL, NULL);
}

static oar_status in_query(oar_status (*run)(void)) {
    step = run;
    return oar_query(server, NULL, NULL, 0, WAIT_MAX, NULL, NULL);
}

static void restart(const oar_state_machine *machine, void *user_data) {
    OK(oar_server_free(server));
    if (config == NULL) config = cluster_config(1, false);
    server = start_server(config, 1, machine, user_data);
    OK(oar_server_wait_ready(server, WAIT_MAX));
}

static void finish(void) {
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static oar_status put(const char *key, const char *value) { return oar_kv_put(key, strlen(key), value, strlen(value)); }

static const char *get(const char *key) {
    const void *value;
    size_t len;
    OK(oar_kv_get(key, strlen(key), &value, &len));
    CHECK((uintptr_t)value % 16 == 0 && len == (value == NULL ? 0 : strlen(value)));
    return value;
}

static bool is(const char *got, const char *want) { return got != NULL && strcmp(got, want) == 0; }
static oar_status put_a(void) { return put("a", "1"); }
static oar_status has_a(void) { return is(get("a"), "1") ? OAR_OK : oar_fail("no a"); }

static oar_status visit_with(void *status, const void *key, size_t key_len, const void *value, size_t len) {
    (void)key, (void)key_len, (void)value, (void)len;
    return *(oar_status *)status;
}

static oar_status scan_with(oar_status status) { return oar_kv_scan(NULL, 0, NULL, 0, visit_with, &status); }

/* ---- Random calls, compared with an array ---- */

struct bytes {
    const char *at; /* NULL for a missing value */
    size_t len;
};

enum { KEYS = 11, NOISE_MAX = 100000 };
static const struct bytes keys[KEYS] = { /* in order */
    {"", 0}, {"\0", 1}, {"a", 1}, {"a\0", 2}, {"a\0b", 3}, {"aa", 2}, {"ab", 2}, {"b", 1}, {"c", 1}, {"\x80", 1}, {"\xff\xff", 2},
};
static char noise_bytes[NOISE_MAX];
static struct model {
    struct bytes values[KEYS];
} model, before_command;
static unsigned seed;

/* Most of these are short. Some exceed the buffers in which commands and results pass between C and Go. */
static struct bytes random_bytes(unsigned *from) {
    static const int limits[] = {1, 2, 4, 4, 20, 20, 20, 300, 1500, 1500, 6000, NOISE_MAX / 2};
    size_t len = (size_t)(rand_r(from) % limits[rand_r(from) % 12]) * (size_t)(1 + rand_r(from) % 2);
    return (struct bytes){noise_bytes + (size_t)rand_r(from) % (NOISE_MAX - len), len};
}

static bool equal(struct bytes want, const void *got, size_t len) { return len == want.len && (len == 0 || memcmp(want.at, got, len) == 0); }

/* The library ends each copy with a zero. */
static bool is_copy(struct bytes want, const void *got, size_t len) {
    if (want.at == NULL) return got == NULL && len == 0;
    return got != NULL && equal(want, got, len) && ((const char *)got)[len] == '\0';
}

struct expected_scan {
    struct model at_start;
    int next, end, depth;
    bool writes;
};

static void random_call(bool writes, int depth);

static void skip_missing(struct expected_scan *s) {
    while (s->next < s->end && s->at_start.values[s->next].at == NULL) s->next++;
}

static oar_status compare_visit(void *at, const void *key, size_t key_len, const void *value, size_t len) {
    struct expected_scan *s = at;
    random_call(s->writes, s->depth + 1);
    skip_missing(s);
    CHECK(s->next < s->end && is_copy(keys[s->next], key, key_len) && is_copy(s->at_start.values[s->next], value, len));
    s->next++;
    if (rand_r(&seed) % 6 != 0) return OAR_OK;
    s->end = s->next;
    return OAR_KV_STOP;
}

/* An empty argument may be NULL. */
static const void *pointer_to(struct bytes b) { return b.len == 0 && rand_r(&seed) % 2 == 0 ? NULL : b.at; }

static void random_call(bool writes, int depth) {
    int k = rand_r(&seed) % KEYS, to = rand_r(&seed) % KEYS, action = rand_r(&seed) % 5;
    const struct bytes key = keys[k], expected = model.values[k];
    const void *before;
    size_t before_len;
    OK(oar_kv_get(pointer_to(key), key.len, &before, &before_len));
    if (writes && rand_r(&seed) % 40 == 0) {
        model = before_command;
        OK(oar_kv_rollback());
    } else if (action < 2 && writes) {
        const struct bytes value = model.values[k] = random_bytes(&seed);
        OK(oar_kv_put(key.at, key.len, pointer_to(value), value.len));
    } else if (action == 2 && writes) {
        model.values[k] = (struct bytes){NULL, 0};
        OK(oar_kv_delete(pointer_to(key), key.len));
    } else if (depth < 2) {
        struct expected_scan s = {model, k, to == 0 ? KEYS : to, depth, writes};
        OK(oar_kv_scan(key.at, key.len, pointer_to(keys[to]), keys[to].len, compare_visit, &s));
        skip_missing(&s);
        CHECK(s.next >= s.end);
    }
    CHECK(is_copy(expected, before, before_len));
    if (rand_r(&seed) % 2 == 0) OK(oar_kv_release(before));
}

static char large[OAR_KV_BYTES_MAX + 1];

static oar_status put_too_much(void) { return oar_kv_put("a", 1, large, sizeof large); }
static bool fails_for_size(size_t command_len) { return command_len % 7 == 3; }

/* Makes random calls, and returns the command as its result. Some commands end with a value that is too large. */
static oar_status apply_at_random(void *unused, const oar_entry *entries, size_t count, oar_results *results) {
    (void)unused;
    CHECK(count == 1);
    before_command = model;
    for (int i = 0; i < 10; i++) random_call(true, 0);
    if (rand_r(&seed) % 4 == 0) {
        model = before_command;
        OK(oar_kv_rollback());
    }
    if (rand_r(&seed) % 4 == 0) IS(put_too_much(), OAR_ERR_TOO_LARGE); /* An error that apply handles undoes nothing. */
    if (fails_for_size(entries->command_len)) {
        model = before_command;
        OK(oar_results_add(results, "lost", 4));
        const oar_status status = put_too_much();
        return rand_r(&seed) % 2 == 0 ? status : oar_fail(oar_last_error());
    }
    return entries->command_len == 0 ? OAR_OK : oar_results_add(results, entries->command, entries->command_len);
}

/* These commands may share a transaction, in which a rollback must keep the writes of the earlier ones. */
static void propose_at_once(unsigned *from, int count) {
    oar_call *calls[8];
    struct bytes commands[8];
    for (int i = 0; i < count; i++) {
        commands[i] = random_bytes(from);
        OK(oar_propose_start(server, NULL, commands[i].at, commands[i].len, &calls[i]));
    }
    for (int i = 0; i < count; i++) {
        void *result;
        size_t len;
        const bool fails = fails_for_size(commands[i].len);
        IS(oar_call_wait(calls[i], WAIT_MAX, &result, &len), fails ? OAR_ERR_TOO_LARGE : OAR_OK);
        CHECK(fails || equal(commands[i], result, len));
        oar_free(result);
        OK(oar_call_free(calls[i]));
    }
}

static oar_status random_reads(void) {
    for (int i = 0; i < 20; i++) random_call(false, 0);
    return OAR_OK;
}

static void lose_keys_after_a_snapshot(void) {
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    OK(oar_server_close(server));
    CHECK(system("rm -r data/1/kv-state") == 0);
}

static void call_at_random(bool in_memory) {
    unsigned own_seed = seed = test_seed(); /* The callbacks use `seed` on other threads. */
    for (int i = 0; i < NOISE_MAX; i++) noise_bytes[i] = (char)(rand_r(&seed) % 3 * 100);
    stepping.apply = apply_at_random;
    config = cluster_config(1, in_memory);
    restart(&stepping, NULL);
    for (int round = 1; round < 90; round++) {
        if (round == 60 && !in_memory) lose_keys_after_a_snapshot();
        if (round % 30 == 0 && !in_memory) restart(&stepping, NULL);
        OK(in_query(random_reads));
        propose_at_once(&own_seed, round % 4 == 0 ? 8 : 1);
    }
    finish();
}

static void random_calls_agree_with_an_array(void) { call_at_random(false); }
static void random_calls_in_memory_agree_with_an_array(void) { call_at_random(true); }

/* ---- Misuse and failures ---- */

static void *expect_no_access(void *unused) {
    const void *value = "";
    size_t len = 1;
    FAILS_WITH(oar_kv_get("a", 1, &value, &len), OAR_ERR_ORDER, "OAR_MACHINE_KV");
    CHECK(value == NULL && len == 0);
    IS(put("a", "2"), OAR_ERR_ORDER);
    IS(oar_kv_delete("a", 1), OAR_ERR_ORDER);
    IS(oar_kv_rollback(), OAR_ERR_ORDER);
    IS(oar_kv_release(&len), OAR_ERR_ORDER);
    IS(scan_with(OAR_OK), OAR_ERR_ORDER);
    return unused;
}

static oar_status lacks_access(void) {
    expect_no_access(NULL);
    return OAR_OK;
}

static oar_status use_another_thread(void) {
    join(spawn(expect_no_access, NULL));
    return has_a();
}

static oar_status ignore_refused_write(void) {
    IS(put("a", "2"), OAR_ERR_ORDER);
    IS(scan_with(OAR_OK), OAR_ERR_ORDER);
    return OAR_OK;
}

static oar_status release_twice(void) {
    const char *value = get("a");
    OK(oar_kv_release(value));
    return oar_kv_release(value);
}

static oar_status fail_in_visitors(void) {
    IS(scan_with(OAR_ERR_MALFORMED), OAR_ERR_MALFORMED);
    OK(has_a());
    IS(scan_with(OAR_ERR_NO_MEMORY), OAR_ERR_NO_MEMORY);
    return OAR_OK;
}

static void misuse_gives_errors_and_changes_nothing(void) {
    restart(&stepping, NULL);
    OK(in_apply(put_a));
    expect_no_access(NULL);
    OK(in_apply(use_another_thread));
    FAILS_WITH(in_query(ignore_refused_write), OAR_ERR_QUERY, "must not write");
    FAILS_WITH(in_query(oar_kv_rollback), OAR_ERR_QUERY, "must not write");
    FAILS_WITH(in_query(release_twice), OAR_ERR_QUERY, "oar_kv_release");
    FAILS_WITH(in_query(fail_in_visitors), OAR_ERR_QUERY, "memory");
    stepping.admit = admit_step;
    restart(&stepping, NULL);
    FAILS_WITH(in_apply(ignore_refused_write), OAR_ERR_REJECTED, "must not write");
    OK(in_apply(has_a));
    OK(oar_server_free(server));
    CHECK(system("rm -r data") == 0);
    stepping.flags = 0;
    server = start_single(&stepping, NULL);
    OK(in_apply(lacks_access));
    finish();
}

static oar_status ignore_bad_argument(void) {
    OK(put("a", "2"));
    IS(oar_kv_put("b", 1, NULL, 1), OAR_ERR_ARGUMENT);
    return OAR_OK;
}

static oar_status write_and_fail(void) {
    OK(put("a", "2"));
    return oar_fail("on fire");
}

static void failed_command_stores_nothing(void) {
    restart(&stepping, NULL);
    OK(in_apply(put_a));
    FAILS_WITH(in_apply(ignore_bad_argument), OAR_ERR_UNKNOWN, "value is NULL");
    step = has_a;
    restart(&stepping, NULL);
    FAILS_WITH(in_apply(write_and_fail), OAR_ERR_UNKNOWN, "on fire");
    step = has_a;
    restart(&stepping, NULL);
    OK(in_query(has_a));
    finish();
}

static void restore_from_snapshot(void) {
    lose_keys_after_a_snapshot();
    restart(&stepping, NULL);
}

static oar_status put_extremes(void) {
    IS(oar_kv_put("a", 1, large, sizeof large), OAR_ERR_TOO_LARGE);
    IS(oar_kv_put(large, sizeof large, "a", 1), OAR_ERR_TOO_LARGE);
    OK(oar_kv_put(NULL, 0, NULL, 0));
    return oar_kv_put(large, OAR_KV_BYTES_MAX, large, OAR_KV_BYTES_MAX);
}

static oar_status has_extremes(void) {
    const void *value;
    size_t len;
    OK(oar_kv_get(large, OAR_KV_BYTES_MAX, &value, &len));
    CHECK(len == OAR_KV_BYTES_MAX && memcmp(value, large, len) == 0 && get("a") == NULL && is(get(""), ""));
    return OAR_OK;
}

static void slow_extreme_sizes_survive_a_restore(void) {
    restart(&stepping, NULL);
    OK(in_apply(put_extremes));
    restore_from_snapshot();
    OK(in_query(has_extremes));
    finish();
}

static oar_status visit_with_too_much(void *unused, const void *key, size_t key_len, const void *value, size_t len) {
    (void)unused, (void)key, (void)key_len, (void)value, (void)len;
    return put_too_much();
}

static oar_status put_too_much_in_a_scan(void) { return oar_kv_scan(NULL, 0, NULL, 0, visit_with_too_much, NULL); }

static void value_above_the_limit_fails_its_command_and_each_retry(void) {
    oar_propose_options once = {.struct_size = sizeof once, .sequence = 1};
    oar_client *client;
    restart(&stepping, NULL);
    OK(in_apply(put_a));
    OK(oar_session_open(server, 0, WAIT_MAX, &once.session));
    OK(oar_client_open(config, NULL, &client));
    step = put_too_much_in_a_scan;
    FAILS_WITH(oar_client_propose(client, NULL, NULL, 0, WAIT_MAX, NULL, NULL), OAR_ERR_TOO_LARGE, "limit of 16 MiB");
    CHECK(last_class_bits() == 0);
    FAILS_WITH(oar_propose(server, &once, NULL, 0, WAIT_MAX, NULL, NULL), OAR_ERR_TOO_LARGE, "limit of 16 MiB");
    step = has_a;
    OK(oar_client_propose(client, NULL, NULL, 0, WAIT_MAX, NULL, NULL));
    OK(oar_client_free(client));
    restore_from_snapshot();
    FAILS_WITH(oar_propose(server, &once, NULL, 0, WAIT_MAX, NULL, NULL), OAR_ERR_TOO_LARGE, "limit of 16 MiB");
    finish();
}

static oar_status return_too_large(void) { return OAR_ERR_TOO_LARGE; }
static oar_status fail_after_too_much(void) { return put_too_much() == OAR_OK ? OAR_OK : oar_fail("on fire"); }

static oar_status misuse_after_too_much(void) {
    const oar_status status = put_too_much();
    IS(oar_kv_put("b", 1, NULL, 1), OAR_ERR_ARGUMENT);
    return status;
}

/* These failures may be those of one server, which must not skip a command that the others execute. */
static void other_failures_near_the_limit_stop_the_server(void) {
    oar_status (*const commands[])(void) = {return_too_large, fail_after_too_much, misuse_after_too_much};
    const char *const says[] = {"apply returned 11 (OAR_ERR_TOO_LARGE)", "on fire", "value is NULL"};
    for (int i = 0; i < 3; i++) {
        step = put_a;
        restart(&stepping, NULL);
        FAILS_WITH(in_apply(put_too_much), OAR_ERR_TOO_LARGE, "undone");
        FAILS_WITH(in_apply(commands[i]), OAR_ERR_UNKNOWN, says[i]);
        FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, says[i]);
    }
    finish();
}

static oar_status return_failure(void) { return oar_buf_append(NULL, "", 0); }
static oar_status return_own_status(void) { return OAR_ERR_ARGUMENT; }
static oar_status return_other_status(void) { return return_failure() == OAR_OK ? OAR_OK : OAR_ERR_MALFORMED; }
static oar_status return_own_text(void) { return return_failure() == OAR_OK ? OAR_OK : oar_fail("my own words"); }
static oar_status fail_before_a_visitor(void) { return scan_with(return_failure()); }

static void unrelated_failure_is_no_explanation(void) {
    oar_status (*const unexplained[])(void) = {return_own_status, return_other_status, return_own_text, fail_before_a_visitor};
    restart(&stepping, NULL);
    OK(in_apply(put_a));
    for (int i = 0; i < 40; i++) { /* The queries may run on several threads. */
        FAILS_WITH(in_query(return_failure), OAR_ERR_QUERY, "buf is NULL");
        IS(in_query(unexplained[i % 4]), OAR_ERR_QUERY);
        CHECK(strstr(oar_last_error(), "buf is NULL") == NULL);
    }
    finish();
}

static oar_status put_noise(void) {
    enum { NOISE_BYTES = 20000 };
    for (int i = 0; i < NOISE_BYTES; i++) large[i] = (char)rand_r(&seed);
    OK(put_a());
    /* These two fill the first and the last block of the table, which a restore leaves in the cache. */
    OK(oar_kv_put("b", 1, large + NOISE_BYTES / 2, NOISE_BYTES / 2));
    OK(oar_kv_put("z", 1, large + NOISE_BYTES / 2, NOISE_BYTES / 2));
    return oar_kv_put("noise", 5, large, NOISE_BYTES / 2);
}

/* Inverts a bit of the value "noise" in its table. A second call undoes that. */
static void flip_noise(void) {
    glob_t tables;
    int flipped = 0;
    CHECK(glob("data/1/kv-state/pebble/*.sst", 0, NULL, &tables) == 0);
    for (size_t i = 0; i < tables.gl_pathc; i++) {
        FILE *f = fopen(tables.gl_pathv[i], "r+b");
        CHECK(f != NULL);
        char table[65536];
        const char *noise = memmem(table, fread(table, 1, sizeof table, f), large + 1, 16);
        if (noise != NULL) {
            CHECK(fseek(f, noise - 1 - table, SEEK_SET) == 0 && fputc(noise[-1] ^ 1, f) != EOF);
            flipped++;
        }
        CHECK(fclose(f) == 0);
    }
    globfree(&tables);
    CHECK(flipped == 1);
}

static int survived_failures;

static oar_status get_noise(void *unused, const void *key, size_t key_len, const void *value, size_t len) {
    (void)unused, (void)key, (void)key_len;
    FAILS_WITH(oar_kv_get("noise", 5, &value, &len), OAR_ERR_STORAGE, "damaged");
    return OAR_OK;
}

static oar_status ignore_failed_get(void) {
    OK(put("a", "2"));
    IS(oar_kv_scan("a", 1, "aa", 2, get_noise, NULL), OAR_ERR_STORAGE);
    IS(put("a", "3"), OAR_ERR_STORAGE);
    ADD(survived_failures);
    return OAR_OK;
}

static oar_status ignore_failed_scan(void) {
    IS(scan_with(OAR_OK), OAR_ERR_STORAGE);
    ADD(survived_failures);
    return OAR_OK;
}

static void read_damaged_file(oar_status (*in_callback)(oar_status (*)(void)), oar_status (*run)(void), bool admits) {
    restart(&stepping, NULL);
    OK(in_apply(put_noise));
    if (admits) stepping.admit = admit_step;
    restore_from_snapshot(); /* puts the keys into a table of the lowest level, which no compaction reads */
    flip_noise();
    CHECK(in_callback(run) != OAR_OK);
    FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "kv-state away");
    CHECK(GET(survived_failures) == 1);
    OK(oar_server_free(server));
    server = open_server(config, 1, &stepping, NULL);
    FAILS_WITH(oar_server_start(server), OAR_ERR_STATE_MACHINE, "damaged");
    flip_noise();
    CHECK(remove("data/1/kv-state/damage") == 0);
    step = has_a;
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(in_query(has_a));
    finish();
}

static void command_that_ignores_damage_is_not_committed(void) { read_damaged_file(in_apply, ignore_failed_get, false); }
static void damage_in_query_stops_the_replica(void) { read_damaged_file(in_query, ignore_failed_scan, false); }
static void damage_in_admit_stops_the_replica(void) { read_damaged_file(in_apply, ignore_failed_scan, true); }

static void unsupported_uses_are_refused(void) {
    oar_state_machine m = machine_full;
    oar_server_options options = {.struct_size = sizeof options, .machine = &m};
    oar_group_options group = {.struct_size = sizeof group, .machine = &stepping};
    oar_backup_source source = {.struct_size = sizeof source, .machine = &stepping};
    oar_shard_machine attached = {.struct_size = sizeof attached, .machine = &stepping};
    oar_shard shard = {.struct_size = sizeof shard};
    config = cluster_config(1, true);
    m.flags = OAR_MACHINE_KV;
    FAILS_WITH(oar_server_open(config, 1, &options, &server), OAR_ERR_ARGUMENT, "leave the snapshot callbacks");
    m = stepping;
    m.flags |= OAR_MACHINE_CONCURRENT_QUERIES;
    FAILS_WITH(oar_server_open(config, 1, &options, &server), OAR_ERR_ARGUMENT, "concurrent");
    m.flags = OAR_MACHINE_KV | OAR_MACHINE_BATCHES;
    FAILS_WITH(oar_server_open(config, 1, &options, &server), OAR_ERR_ARGUMENT, "batches");
    restart(&stepping, NULL);
    FAILS_WITH(oar_server_open_group(server, 2, &group), OAR_ERR_UNSUPPORTED, "default group");
    IS(oar_backup_machine(&source, "backup", NULL), OAR_ERR_UNSUPPORTED);
    IS(oar_shard_attach(&shard, &attached), OAR_ERR_UNSUPPORTED);
    finish();
}

/* ---- Waiting ---- */

static int waits;
static bool wants_a;

static oar_status await_a(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused, (void)query, (void)len, (void)answer;
    if ((get("a") != NULL) == wants_a) return OAR_OK;
    OK(oar_wait_for("a", 1));
    ADD(waits);
    return OAR_ERR_NOT_YET;
}

static oar_status delete_a(void) { return oar_kv_delete("a", 1); }

static void writes_wake_the_queries_of_their_key(void) {
    stepping.query = await_a;
    restart(&stepping, NULL);
    for (int i = 0; i < 2; i++) {
        oar_call *call;
        wants_a = i == 0;
        PUT(waits, 0);
        OK(oar_query_start(server, NULL, NULL, 0, &call));
        EVENTUALLY(GET(waits) > 0);
        OK(in_apply(wants_a ? put_a : delete_a));
        OK(oar_call_wait(call, WAIT_MAX, NULL, NULL));
        OK(oar_call_free(call));
    }
    finish();
}

/* ---- A counter, in each kind of server ---- */

static long stored_count(void) {
    const char *text = get("count");
    return text == NULL ? 0 : atol(text);
}

static void store_count(long count) {
    char text[32];
    (void)snprintf(text, sizeof text, "%ld", count);
    OK(put("count", text));
}

/* With a user_data, the counter wrongly keeps its count there. */
static oar_status apply_count(void *outside, const oar_entry *entries, size_t count, oar_results *results) {
    (void)entries, (void)count;
    store_count(outside == NULL ? stored_count() + 1 : ++*(long *)outside);
    return oar_results_add(results, get("count"), strlen(get("count")));
}

static oar_status query_count(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused, (void)query, (void)len;
    const char *text = stored_count() == 0 ? "0" : get("count");
    OK(scan_with(OAR_OK));
    return oar_buf_append(answer, text, strlen(text));
}

static oar_status set_version(void *unused, uint64_t active) {
    (void)unused, (void)active;
    return lacks_access();
}

static oar_status migrate(void *unused, uint64_t to, const oar_entry *entry) {
    (void)unused, (void)entry;
    store_count(1000);
    OK(oar_kv_rollback()); /* It must keep the writes of the previous migration, and of commands. */
    store_count(stored_count() * (long)to);
    return OAR_OK;
}

static const oar_state_machine counter = {
    .struct_size = sizeof counter, .flags = OAR_MACHINE_KV, .apply = apply_count, .query = query_count, .destroy = free,
};

static oar_state_machine newer_counter(void) {
    static const oar_declaration versions = {.struct_size = sizeof versions, .version_min = 1, .version_max = 3};
    oar_state_machine m = counter;
    m.declaration = &versions;
    m.set_version = set_version;
    m.migrate = migrate;
    return m;
}

static oar_status new_counter(void *wrong, uint64_t number, void **outside) {
    (void)number;
    *outside = wrong == NULL ? NULL : calloc(1, sizeof(long));
    return OAR_OK;
}

static void each_migration_runs_once(void) {
    const oar_state_machine newer = newer_counter();
    restart(&counter, NULL);
    add(server, 1, 1);
    for (int i = 0; i < 2; i++) {
        restart(&newer, NULL);
        EVENTUALLY(info_of(server).version == 3);
        CHECK(sum_of(server) == 6);
    }
    finish();
}

static void keys_do_not_outlive_a_log_in_memory(void) {
    config = cluster_config(1, true);
    for (int i = 0; i < 2; i++) {
        restart(&counter, NULL);
        add(server, 1, 1);
    }
    CHECK(access("data/1/kv-state", F_OK) != 0);
    finish();
}

static void test_cluster_restores_and_migrates(void) {
    const oar_state_machine newer = newer_counter();
    oar_cluster_options o = {.struct_size = sizeof o, .servers = 1, .machine = &counter, .machine_new = new_counter};
    oar_cluster *cluster;
    OK(oar_cluster_new(&o, &cluster));
    for (int life = 0; life < 3; life++) {
        OK(oar_cluster_start(cluster, 0));
        OK(oar_cluster_server(cluster, 1, &server));
        OK(oar_server_wait_ready(server, WAIT_MAX));
        if (life > 0) EVENTUALLY(info_of(server).version == 3);
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
        add(server, 1, life == 0 ? 1 : 6 + life);
        OK(oar_cluster_crash(cluster, 0));
        o.machine = &newer;
        OK(oar_cluster_set_machine(cluster, &o));
    }
    OK(oar_cluster_free(cluster));
    EVENTUALLY(counts().goroutines < 10);
}

static void slow_checks_find_state_outside_the_keys(void) {
    const oar_state_machine newer = newer_counter();
    oar_check_options o = {
        .struct_size = sizeof o, .flags = OAR_CHECK_SERVER_THREADS, .machine = &newer, .machine_new = new_counter,
        .previous = &counter, .previous_new = new_counter, .commands = 20, .clusters = 1,
    };
    char *report;
    OK(oar_sim_run(&o, &report));
    CHECK(strstr(report, "no disk") == NULL);
    oar_free(report);
    o.user_data = &o;
    IS(oar_state_machine_check(&o, NULL), OAR_ERR_CHECK_FAILED);
    EVENTUALLY(counts().goroutines < 10);
}

static oar_server *open_node(uint64_t id, const char *directory, uint32_t flags, char address[32]) {
    (void)snprintf(address, 32, "127.0.0.1:%d", free_ports(1));
    oar_node_options node = {.struct_size = sizeof node, .id = id, .cluster = "kv", .data_dir = directory, .address = address};
    oar_server_options options = {.struct_size = sizeof options, .flags = flags, .machine = &counter};
    oar_server *opened;
    OK(oar_server_open_node(&node, &options, &opened));
    return opened;
}

static void witness_has_no_keys(void) {
    char first[32], second[32];
    server = open_node(1, "full", 0, first);
    OK(oar_server_create(server, NULL, 0));
    oar_server *witness = open_node(2, "witness", OAR_SERVER_WITNESS, second);
    OK(oar_server_join(witness, first, 0, WAIT_MAX));
    CHECK(access("full/kv-state", F_OK) == 0 && access("witness/kv-state", F_OK) != 0);
    OK(oar_server_free(witness));
    finish();
}

static void new_log_never_adopts_former_keys(void) {
    char address[32];
    oar_client *client;
    restart(&counter, NULL);
    add(server, 1, 1);
    OK(oar_server_client(server, NULL, &client));
    OK(oar_client_backup(client, "backup", WAIT_MAX));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
    CHECK(system("mkdir former && mv data/1/kv-state former && rm -r data/1") == 0);
    server = open_node(1, "former", 0, address);
    CHECK(oar_server_create(server, NULL, 0) != OAR_OK);
    HAS(oar_last_error(), "keys of a former store");
    CHECK(oar_server_create_from_backup(server, "backup") != OAR_OK);
    HAS(oar_last_error(), "keys of a former store");
    OK(oar_server_free(server));
    CHECK(rename("former", "data/1") == 0);
    OK(oar_server_format(config, 1)); /* it does not know the state machine */
    server = start_server(config, 1, &counter, NULL);
    IS(oar_server_wait_ready(server, WAIT_MAX), OAR_ERR_FENCED);
    finish();
}

const struct test kv_tests[] = {
    TEST(kv, random_calls_agree_with_an_array),
    TEST(kv, random_calls_in_memory_agree_with_an_array),
    TEST(kv, misuse_gives_errors_and_changes_nothing),
    TEST(kv, failed_command_stores_nothing),
    TEST(kv, slow_extreme_sizes_survive_a_restore),
    TEST(kv, value_above_the_limit_fails_its_command_and_each_retry),
    TEST(kv, other_failures_near_the_limit_stop_the_server),
    TEST(kv, unrelated_failure_is_no_explanation),
    TEST(kv, command_that_ignores_damage_is_not_committed),
    TEST(kv, damage_in_query_stops_the_replica),
    TEST(kv, damage_in_admit_stops_the_replica),
    TEST(kv, unsupported_uses_are_refused),
    TEST(kv, writes_wake_the_queries_of_their_key),
    TEST(kv, each_migration_runs_once),
    TEST(kv, keys_do_not_outlive_a_log_in_memory),
    TEST(kv, test_cluster_restores_and_migrates),
    TEST(kv, slow_checks_find_state_outside_the_keys),
    TEST(kv, witness_has_no_keys),
    TEST(kv, new_log_never_adopts_former_keys),
    {NULL, NULL},
};
