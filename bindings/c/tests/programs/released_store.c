/* The application that wrote store.tar.gz and store.txt in internal/compat/testdata. It must run on 0.8.0, and behave as it
 * did then. released.sh runs it. Usage: released_store record|rise|continue DIRECTORY ADDRESS */
#include <oarlock.h>

#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#define TIMEOUT (120 * OAR_SECOND)

static void check(oar_status status) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s\n", oar_last_error());
    exit(1);
}

/* A command is a number. It deletes its key, empties it, or appends to it, and returns the previous value. */
static oar_status apply(void *unused, const oar_entry *entry, size_t one, oar_results *results) {
    (void)unused, (void)one;
    const unsigned char number = *(const unsigned char *)entry->command, key[] = {number % 5 * 63, 0, 255};
    const size_t key_len = number % 4;
    unsigned char value[256] = {number};
    const void *old;
    size_t len;
    check(oar_kv_get(key, key_len, &old, &len));
    if (len > 0) memcpy(value + 1, old, len);
    check(number % 7 == 0 ? oar_kv_delete(key, key_len) : oar_kv_put(key, key_len, value, number % 11 == 0 ? 0 : len + 1));
    return oar_results_add(results, old, len);
}

static void print_hex(const void *bytes, size_t len, char end) {
    for (size_t i = 0; i < len; i++) printf("%02x", ((const unsigned char *)bytes)[i]);
    putchar(end);
}

static oar_status print_key(void *unused, const void *key, size_t key_len, const void *value, size_t len) {
    (void)unused;
    print_hex(key, key_len, '=');
    print_hex(value, len, '\n');
    return OAR_OK;
}

static oar_status print_state(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused, (void)query, (void)len, (void)answer;
    return oar_kv_scan(NULL, 0, NULL, 0, print_key, NULL);
}

static oar_server *start(const char *directory, const char *address) {
    static const char *const settings[] = {"log.segment_bytes=1 MiB"};
    oar_member member = {.struct_size = sizeof member, .id = 1, .address = address};
    oar_state_machine machine = {.struct_size = sizeof machine, .flags = OAR_MACHINE_KV, .apply = apply, .query = print_state};
    oar_node_options node = {.struct_size = sizeof node, .cluster = "store", .id = 1, .data_dir = directory, .settings = settings, .setting_count = 1};
    oar_server_options options = {.struct_size = sizeof options, .application = "store", .machine = &machine};
    oar_server *server;
    check(oar_server_open_node(&node, &options, &server));
    check(oar_server_run(server, &member, 1, 0));
    check(oar_server_wait_ready(server, TIMEOUT));
    return server;
}

static void execute(oar_server *server, unsigned char first, unsigned char end) {
    for (unsigned char number = first; number < end; number++) {
        void *result;
        size_t len;
        check(oar_propose(server, NULL, &number, 1, TIMEOUT, &result, &len));
        print_hex(result, len, '\n');
        oar_free(result);
    }
}

/* Leaves keys in Pebble's tables and in its write-ahead log, a snapshot with entries after it, and a backup of the first part. */
static void record(const char *directory, const char *address) {
    oar_client *client;
    oar_server *server = start(directory, address);
    execute(server, 0, 40);
    check(oar_server_client(server, NULL, &client));
    check(oar_client_backup(client, "first.backup", TIMEOUT));
    check(oar_client_free(client));
    check(oar_server_free(server));
    server = start(directory, address);
    execute(server, 40, 50);
    check(oar_server_snapshot(server, 0, TIMEOUT));
    execute(server, 50, 60);
    check(oar_server_free(server));
    exit(0);
}

/* Waits until the group has the highest level, and ends as a crash does. */
static void rise(const char *directory, const char *address) {
    oar_client *client;
    oar_upgrade_info info = {.struct_size = sizeof info};
    check(oar_server_client(start(directory, address), NULL, &client));
    for (int64_t waited = 0; waited < TIMEOUT; waited += OAR_SECOND / 50) {
        check(oar_client_upgrade(client, OAR_UPGRADE_SHOW, TIMEOUT, &info, NULL));
        if (info.level == info.level_max) raise(SIGKILL);
        poll(NULL, 0, 20);
    }
    fprintf(stderr, "the group stays at level %d\n", (int)info.level);
    exit(1);
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;
    if (strcmp(argv[1], "record") == 0) record(argv[2], argv[3]);
    if (strcmp(argv[1], "rise") == 0) rise(argv[2], argv[3]);
    for (unsigned char first = 60; first < 100; first += 20) {
        oar_server *server = start(argv[2], argv[3]);
        check(oar_query(server, NULL, NULL, 0, TIMEOUT, NULL, NULL));
        execute(server, first, first + 20);
        check(oar_server_free(server));
    }
    return 0;
}
