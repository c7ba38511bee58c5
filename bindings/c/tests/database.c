/* The log in an application's database. The test's database is in memory and can inject faults. */
#include "harness.h"

enum fault { NO_FAULT, SIGNED_KEYS, READS_END, KEEPS_DELETED, DELETES_LAST, KEEPS_OLD, SHARED, NO_SYNC, TORN, HIDES_FAILURE, CUTS_VALUES,
             NO_OPEN, NO_WRITE, NO_READ, BAD_READ, CORRUPT, NO_CLOSE };

struct row {
    size_t key_len, value_len;
    unsigned char bytes[];
};

static struct table {
    char name[33];
    struct row **rows;
    size_t count;
    int inside, fails_at; /* fails_at is 1 + the number of records that the next write stores */
} tables[400];
static int table_count, open_count, destroyed, fault;
static struct gate writing = GATE_INIT;
static struct machine machines[3];

static int compare(const struct row *r, const unsigned char *key, size_t len) {
    int order = memcmp(r->bytes, key, len < r->key_len ? len : r->key_len);
    if (GET(fault) == SIGNED_KEYS && (r->bytes[0] ^ key[0]) & 0x80) order = -order;
    return order != 0 ? order : (int)r->key_len - (int)len;
}

static size_t find(const struct table *t, const void *key, size_t len) {
    size_t from = 0;
    for (size_t to = t->count; from < to;) {
        size_t middle = (from + to) / 2;
        if (compare(t->rows[middle], key, len) < 0) from = middle + 1;
        else to = middle;
    }
    return from;
}

static void erase(struct table *t, size_t from, size_t to) {
    if (from >= to) return;
    for (size_t i = from; i < to; i++) free(t->rows[i]);
    memmove(t->rows + from, t->rows + to, (t->count - to) * sizeof *t->rows);
    t->count -= to - from;
}

static void erase_ranges(struct table *t, const oar_key_range *r, size_t count) {
    for (size_t i = 0; i < count; i++) erase(t, find(t, r[i].from, r[i].from_len), find(t, r[i].to, r[i].to_len));
}

static void put(struct table *t, const oar_record *r) {
    size_t at = find(t, r->key, r->key_len);
    if (at < t->count && compare(t->rows[at], r->key, r->key_len) == 0) {
        if (GET(fault) == KEEPS_OLD) return;
        erase(t, at, at + 1);
    }
    struct row *row = malloc(sizeof *row + r->key_len + r->value_len);
    CHECK(row != NULL && (t->rows = realloc(t->rows, (t->count + 1) * sizeof *t->rows)) != NULL);
    row->key_len = r->key_len, row->value_len = GET(fault) == CUTS_VALUES ? r->value_len % 65536 : r->value_len;
    memcpy(mempcpy(row->bytes, r->key, r->key_len), r->value, r->value_len);
    memmove(t->rows + at + 1, t->rows + at, (t->count++ - at) * sizeof *t->rows);
    t->rows[at] = row;
}

static oar_status open_table(void *user_data, const char *directory, const char *name, uint32_t flags, void **db) {
    int i = 0;
    CHECK(user_data == tables && access(directory, W_OK) == 0 && strlen(name) == 32);
    if (fault == NO_OPEN) return oar_fail("no licence");
    while (i < table_count && strcmp(tables[i].name, name) != 0) i++;
    CHECK(i < 400 && (i == table_count) == (flags == OAR_DATABASE_CREATE));
    if (i == table_count) strcpy(tables[table_count++].name, name);
    *db = &tables[fault == SHARED ? 399 : i];
    ADD(open_count);
    return OAR_OK;
}

static oar_status write_table(void *db, const oar_key_range *deleted, size_t deleted_count, const oar_record *records, size_t count) {
    struct table *t = db;
    int with = GET(fault), fails_at = t->fails_at;
    t->fails_at = 0;
    gate_pass(&writing);
    if (with == NO_WRITE || (fails_at > 1 && with != TORN)) return with == HIDES_FAILURE ? OAR_OK : oar_fail("the disk is gone");
    CHECK(ADD(t->inside) == 1);
    if (with != KEEPS_DELETED) erase_ranges(t, deleted, deleted_count);
    for (size_t i = 0; i < count && (with != TORN || (int)i + 1 != fails_at); i++) put(t, &records[i]);
    if (with == DELETES_LAST) erase_ranges(t, deleted, deleted_count);
    PUT(t->inside, 0);
    return fails_at > 0 ? oar_fail("the sync has failed") : OAR_OK;
}

static oar_status read_table(void *db, const oar_key_range *range, size_t bytes_wanted, oar_records *records) {
    struct table *t = db;
    int with = GET(fault);
    if (with == NO_READ) return 12345;
    if (with == CORRUPT) return oar_fail("page 7 is corrupt"), OAR_ERR_DAMAGED;
    if (with == BAD_READ) IS(oar_records_add(records, "k", 1, NULL, 1), OAR_ERR_ARGUMENT);
    CHECK(ADD(t->inside) == 1);
    for (size_t i = find(t, range->from, range->from_len), bytes = 0; i < t->count && bytes < bytes_wanted; i++) {
        const struct row *r = t->rows[i];
        if (compare(r, range->to, range->to_len) >= (with == READS_END ? 1 : 0)) break;
        OK(oar_records_add(records, r->bytes, r->key_len, r->bytes + r->key_len, r->value_len));
        bytes += r->value_len;
    }
    PUT(t->inside, 0);
    return OAR_OK;
}

static oar_status close_table(void *db) {
    IS(oar_shutdown(0), OAR_ERR_WOULD_DEADLOCK);
    CHECK(db != NULL && __atomic_sub_fetch(&open_count, 1, __ATOMIC_SEQ_CST) >= 0);
    return GET(fault) == NO_CLOSE ? oar_fail("still busy") : OAR_OK;
}

static void destroy(void *user_data) { CHECK(user_data == tables && GET(open_count) == 0 && ADD(destroyed) > 0); }
static void fail_next_write(void *db, uint64_t seed) { ((struct table *)db)->fails_at = 1 + (int)(seed % 3); }

static void crash(void *db) {
    if (fault == NO_SYNC) erase(db, 0, 1);
    OK(close_table(db));
}

static const oar_database database = {sizeof database, 0, open_table, write_table, read_table, close_table, destroy, crash, fail_next_write};

static oar_config *database_config(unsigned members) {
    oar_config *config = cluster_config(members, true);
    set(config, "log.kind", "segments");
    gate_open(&writing);
    OK(oar_config_use_database(config, &database, tables));
    return config;
}

static oar_config *formatted_database_config(unsigned members) {
    oar_config *config = database_config(members);
    for (unsigned id = 1; id <= members; id++) OK(oar_server_format(config, id));
    return config;
}

static oar_server *start_empty(oar_config *config, int id) {
    machine_init(&machines[id - 1]);
    return start_server(config, (uint64_t)id, &machine_full, &machines[id - 1]);
}

static oar_server *start_ready(oar_config *config) {
    oar_server *server = start_empty(config, 1);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    return server;
}

static void correct_database_passes_the_check(void) {
    gate_open(&writing);
    OK(oar_database_check(&database, tables, "."));
    CHECK(table_count > 50 && open_count == 0 && destroyed == 0);
}

static void check_finds_each_fault(void) {
    static const char *const messages[] = {
        [SIGNED_KEYS] = "in order", [READS_END] = "of its range", [KEEPS_DELETED] = "delete exactly", [DELETES_LAST] = "delete before",
        [KEEPS_OLD] = "replace the value", [SHARED] = "its own records", [NO_SYNC] = "survive a crash", [TORN] = "or not at all",
        [HIDES_FAILURE] = "reported success", [CUTS_VALUES] = "BlocksOfAnySize", [NO_OPEN] = "no licence", [NO_WRITE] = "the disk is gone",
        [NO_READ] = "read returned 12345", [BAD_READ] = "oar_records_add", [CORRUPT] = "page 7", [NO_CLOSE] = "still busy",
    };
    gate_open(&writing);
    for (fault = SIGNED_KEYS; fault <= NO_CLOSE; fault++) {
        FAILS_WITH(oar_database_check(&database, tables, "."), OAR_ERR_CHECK_FAILED, messages[fault]);
        CHECK(open_count == 0);
    }
}

static void invalid_arguments_are_rejected(void) {
    oar_database d = database;
    oar_config *config = cluster_config(1, false);
    IS(oar_config_use_database(NULL, &d, tables), OAR_ERR_HANDLE);
    IS(oar_config_use_database(config, NULL, tables), OAR_ERR_ARGUMENT);
    FAILS_WITH(oar_database_check(&d, tables, "nowhere"), OAR_ERR_NOT_FOUND, "nowhere");
    d.read = NULL;
    FAILS_WITH(oar_config_use_database(config, &d, tables), OAR_ERR_ARGUMENT, "oar_database.read");
    d.flags = 1;
    IS(oar_database_check(&d, tables, NULL), OAR_ERR_FLAGS);
    d.struct_size = 8;
    IS(oar_config_use_database(config, &d, tables), OAR_ERR_STRUCT_SIZE);
    OK(oar_config_use_database(config, &database, tables));
    IS(oar_config_use_database(config, &database, tables), OAR_ERR_ORDER);
    IS(oar_server_format(config, 1), OAR_ERR_FORMATTED);
    oar_server *server = open_server(config, 1, &machine_full, machines);
    FAILS_WITH(oar_server_start(server), OAR_ERR_CONFIG, "of the kind \"segments\"");
    set(config, "log.kind", "memory");
    FAILS_WITH(oar_config_validate(config), OAR_ERR_CONFIG, "not in memory");
    OK(oar_config_free(config));
    CHECK(destroyed == 0);
    OK(oar_server_free(server));
    CHECK(destroyed == 1);
}

static void database_errors_reach_the_caller(void) {
    oar_config *config = database_config(1), *without;
    oar_server *server = open_server(config, 1, &machine_full, machines);
    fault = NO_WRITE;
    FAILS_WITH(oar_server_format(config, 1), OAR_ERR_STORAGE, "the disk is gone");
    IS(oar_server_start(server), OAR_ERR_NOT_FORMATTED);
    fault = NO_FAULT;
    OK(oar_server_format(config, 1));
    for (fault = NO_OPEN; fault <= CORRUPT; fault++) IS(oar_server_start(server), fault == CORRUPT ? OAR_ERR_DAMAGED : OAR_ERR_STORAGE);
    fault = NO_FAULT;
    OK(oar_server_free(server));
    add(server = start_ready(config), 5, 5);
    PUT(fault, NO_WRITE);
    CHECK(propose(server, "+1", NULL, 0) != OAR_OK && last_cause() == OAR_ERR_STORAGE);
    FAILS_WITH(oar_server_wait_stopped(server, WAIT_MAX), OAR_ERR_FENCED, "the disk is gone");
    PUT(fault, NO_FAULT);
    IS(propose(server, "+1", NULL, 0), OAR_ERR_FENCED);
    OK(oar_server_free(server));
    add(server = start_ready(config), 2, 7);
    PUT(fault, NO_CLOSE);
    FAILS_WITH(oar_server_close(server), OAR_ERR_STORAGE, "still busy");
    OK(oar_server_free(server));
    OK(oar_config_write_file(config, "cluster.toml"));
    OK(oar_config_load_file("cluster.toml", &without));
    server = open_server(without, 1, &machine_full, machines);
    FAILS_WITH(oar_server_start(server), OAR_ERR_CONFIG, "oar_config_use_database");
    OK(oar_server_free(server));
    OK(oar_config_free(without));
    OK(oar_config_free(config));
}

static void hung_write_makes_free_time_out(void) {
    oar_call *call;
    oar_config *config = formatted_database_config(1);
    set(config, "timing.close_timeout", "200ms");
    oar_server *server = start_ready(config);
    OK(oar_config_free(config));
    gate_shut(&writing);
    OK(oar_propose_start(server, NULL, "+1", 2, &call));
    EVENTUALLY(gate_inside(&writing) == 1);
    IS(oar_server_free(server), OAR_ERR_TIMEOUT);
    CHECK(destroyed == 0 && GET(open_count) == 1 && GET(machines[0].sum) == 0);
    gate_open(&writing);
    EVENTUALLY(oar_server_free(server) == OAR_OK);
    CHECK(destroyed == 1);
    OK(oar_call_free(call));
}

/* A server whose database was emptied reports damage instead of starting as new, and log.repair replaces the store. */
static void emptied_database_is_repaired(void) {
    oar_client *client;
    oar_config *config = formatted_database_config(3);
    oar_server *s[3] = {start_empty(config, 1), start_empty(config, 2), start_empty(config, 3)};
    OK(oar_client_open(config, NULL, &client));
    OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
    EVENTUALLY(GET(machines[0].sum) + GET(machines[1].sum) + GET(machines[2].sum) == 15);
    OK(oar_server_free(s[0]));
    erase(&tables[0], 0, tables[0].count);
    s[0] = open_server(config, 1, &machine_full, machines);
    FAILS_WITH(oar_server_start(s[0]), OAR_ERR_DAMAGED, "set log.repair");
    OK(oar_server_free(s[0]));
    set(config, "log.repair", "true");
    s[0] = start_empty(config, 1);
    EVENTUALLY(GET(machines[0].sum) == 5);
    CHECK(table_count == 4);
    OK(oar_client_free(client));
    for (int i = 0; i < 3; i++) OK(oar_server_free(s[i]));
    OK(oar_config_free(config));
}

/* A backup moves the data from a built-in log into a database. */
static void backup_restores_into_a_database(void) {
    oar_client *client;
    machine_init(machines);
    oar_server *server = start_single_with_client(&machine_full, machines, &client);
    add(server, 5, 5);
    OK(oar_client_backup(client, "saved", WAIT_MAX));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
    oar_config *config = database_config(1);
    OK(oar_server_restore(config, 1, "saved"));
    for (long sum = 6; sum <= 8; sum++) {
        add(server = start_ready(config), 1, sum);
        if (sum == 7) OK(oar_server_snapshot(server, 0, WAIT_MAX));
        OK(oar_server_free(server));
    }
    CHECK(tables[0].count > 0);
    OK(oar_config_free(config));
}

const struct test database_tests[] = {
    TEST(database, correct_database_passes_the_check),
    TEST(database, check_finds_each_fault),
    TEST(database, invalid_arguments_are_rejected),
    TEST(database, database_errors_reach_the_caller),
    TEST(database, hung_write_makes_free_time_out),
    TEST(database, emptied_database_is_repaired),
    TEST(database, backup_restores_into_a_database),
    {NULL, NULL},
};
