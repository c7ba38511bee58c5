/* A server, a client and two tools for the state machine in store.c. README.md has the commands. */
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "store.h"

static void check(oar_status status) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s: %s\n", oar_status_name(status), oar_last_error());
    exit(1);
}

static void check_lmdb(int error) {
    if (error == 0) return;
    fprintf(stderr, "LMDB: %s\n", mdb_strerror(error));
    exit(1);
}

static struct store *open_store(const char *directory) {
    struct store *store;
    if (mkdir(directory, 0700) != 0 && errno != EEXIST) check_lmdb(errno);
    check_lmdb(store_open(directory, &store));
    return store;
}

/* ---- The server ---- */

static volatile sig_atomic_t stopping;

static void request_stop(int number) { stopping = number; }

static void print_log(void *unused, const oar_log_record *record) {
    (void)unused;
    fprintf(stderr, "%s\n", record->text);
}

/* Starts the server from a list such as "1@host:7101,2@host:7102". */
static void start_from_list(oar_server *server, const char *list) {
    oar_member *members;
    size_t count;
    check(oar_parse_members(list, sizeof *members, &members, &count));
    check(oar_server_run(server, members, count, 0));
    oar_free(members);
}

/* If `address` is NULL, `members` is the list of all members. Otherwise it is "create", or the addresses to join. */
static void serve(const char *id, const char *address, char *members, char **settings, int setting_count) {
    char data_dir[64], database[64];
    snprintf(data_dir, sizeof data_dir, "data-%s", id);
    snprintf(database, sizeof database, "lmdb-%s", id);
    oar_node_options node = {
        .struct_size = sizeof node, .cluster = "counters", .id = strtoull(id, NULL, 10), .data_dir = data_dir,
        .address = address, .settings = (const char *const *)settings, .setting_count = (size_t)setting_count,
    };
    oar_server_options options = {
        .struct_size = sizeof options, .application = "lmdb-counters", .log = print_log,
        .machine = &store_machine, .machine_user_data = open_store(database),
    };
    oar_server *server;
    check(oar_server_open_node(&node, &options, &server));
    if (address == NULL) start_from_list(server, members);
    else if (strcmp(members, "create") == 0) check(oar_server_create(server, NULL, 0));
    else check(oar_server_join(server, members, 0, 120 * OAR_SECOND));
    check(oar_server_wait_ready(server, 120 * OAR_SECOND));
    signal(SIGINT, request_stop);
    signal(SIGTERM, request_stop);
    puts("ready");
    while (!stopping) {
        oar_status status = oar_server_wait_stopped(server, OAR_SECOND / 10);
        if (status != OAR_ERR_TIMEOUT) check(status);
    }
    check(oar_server_free(server));
}

/* ---- The client ---- */

static void add(const char *servers, const char *name, long times) {
    oar_client_options options = {.struct_size = sizeof options, .servers = servers};
    oar_client *client;
    check(oar_client_open(NULL, &options, &client));
    for (long i = 0; i < times; i++) {
        uint64_t *count;
        size_t len;
        check(oar_client_propose(client, NULL, name, strlen(name), 60 * OAR_SECOND, (void **)&count, &len));
        if (len == sizeof *count) printf("%" PRIu64 "\n", *count);
        else puts("invalid name");
        oar_free(count);
    }
    check(oar_client_free(client));
}

/* ---- Tools ---- */

/* Prints the number of LMDB's commits, and then the counters. */
static void dump(const char *directory) {
    struct store *s;
    MDB_envinfo info;
    MDB_txn *txn;
    MDB_cursor *cursor;
    MDB_val name, value;
    int error;
    check_lmdb(store_open(directory, &s));
    check_lmdb(mdb_env_info(s->env, &info));
    printf("%zu commits\n", (size_t)info.me_last_txnid);
    check_lmdb(mdb_txn_begin(s->env, NULL, MDB_RDONLY, &txn));
    check_lmdb(mdb_cursor_open(txn, s->counters, &cursor));
    while ((error = mdb_cursor_get(cursor, &name, &value, MDB_NEXT)) == 0) {
        uint64_t count;
        memcpy(&count, value.mv_data, sizeof count);
        printf("%.*s %" PRIu64 "\n", (int)name.mv_size, (const char *)name.mv_data, count);
    }
    if (error != MDB_NOTFOUND) check_lmdb(error);
    mdb_cursor_close(cursor);
    mdb_txn_abort(txn);
    store_machine.destroy(s);
}

static oar_status new_store(void *unused, uint64_t number, void **store) {
    char directory[64];
    (void)unused;
    snprintf(directory, sizeof directory, "check-%" PRIu64, number);
    *store = open_store(directory);
    return OAR_OK;
}

static oar_status reopen_store(void *unused, void *crashed, void **store) {
    char directory[64];
    const char *path;
    (void)unused;
    check_lmdb(mdb_env_get_path(((struct store *)crashed)->env, &path));
    snprintf(directory, sizeof directory, "%s", path);
    store_machine.destroy(crashed);
    *store = open_store(directory);
    return OAR_OK;
}

static oar_status random_name(void *unused, uint64_t random, oar_buf *made) {
    char name = (char)('a' + random % 8);
    (void)unused;
    return oar_buf_append(made, &name, 1);
}

static void report_hang(void *unused, const char *message) {
    (void)unused;
    fprintf(stderr, "%s\n", message);
    abort();
}

static void check_machine(void) {
    oar_check_options options = {
        .struct_size = sizeof options, .flags = OAR_CHECK_SERVER_THREADS | OAR_CHECK_SNAPSHOTS_UNCHECKED, .commands = 60,
        .machine = &store_machine, .machine_new = new_store, .reopen = reopen_store, .command = random_name,
        .callback_timeout = 60 * OAR_SECOND, .timed_out = report_hang,
    };
    check(oar_state_machine_check(&options, NULL));
}

int main(int argc, char **argv) {
    const char *command = argc > 1 ? argv[1] : "";
    setvbuf(stdout, NULL, _IOLBF, 0);
    check(OAR_CHECK_ABI());
    if (strcmp(command, "serve") == 0 && argc >= 4 && strchr(argv[3], '@')) serve(argv[2], NULL, argv[3], argv + 4, argc - 4);
    else if (strcmp(command, "serve") == 0 && argc >= 5) serve(argv[2], argv[3], argv[4], argv + 5, argc - 5);
    else if (strcmp(command, "add") == 0 && argc == 5) add(argv[2], argv[3], atol(argv[4]));
    else if (strcmp(command, "dump") == 0 && argc == 3) dump(argv[2]);
    else if (strcmp(command, "check") == 0 && argc == 2) check_machine();
    else {
        fputs("usage: counters serve ID 1@HOST:PORT,... [KEY=VALUE...] | add SERVERS NAME TIMES | dump DIR | check\n", stderr);
        return 2;
    }
    return 0;
}
