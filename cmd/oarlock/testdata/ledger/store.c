/* An application on the library's key-value store, for ABI 1.9 and later. It treats a command as plain bytes, and returns
 * results in the form of the other ledgers. Usage: store node CONFIG ID */
#include <oarlock.h>

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#define TRY(call)                              \
    do {                                       \
        oar_status status_ = (call);           \
        if (status_ != OAR_OK) return status_; \
    } while (0)

/* The sum of a command's bytes selects a key, and whether to delete it. The result has the old value's length. */
static oar_status apply(void *unused, const oar_entry *entry, size_t one, oar_results *results) {
    (void)unused, (void)one;
    unsigned sum = 0;
    for (size_t i = 0; i < entry->command_len; i++) sum += ((const unsigned char *)entry->command)[i];
    const unsigned char key = sum % 23;
    const void *old;
    size_t len;
    TRY(oar_kv_get(&key, 1, &old, &len));
    TRY(sum % 3 == 0 ? oar_kv_delete(&key, 1) : oar_kv_put(&key, 1, entry->command, entry->command_len));
    const unsigned char result[] = {0x92, 0xa0, len % 128}; /* MessagePack: no refusal, and a number */
    return oar_results_add(results, result, sizeof result);
}

static oar_status list(void *answer, const void *key, size_t key_len, const void *value, size_t len) {
    TRY(oar_buf_append(answer, key, key_len));
    return oar_buf_append(answer, value, len);
}

static oar_status query(void *unused, const void *text, size_t len, oar_buf *answer) {
    (void)unused, (void)text, (void)len;
    return oar_kv_scan(NULL, 0, NULL, 0, list, answer);
}

static volatile sig_atomic_t terminated;
static void terminate(int number) { terminated = number; }

static oar_status serve(const char *path, uint64_t id) {
    oar_state_machine machine = {.struct_size = sizeof machine, .flags = OAR_MACHINE_KV, .apply = apply, .query = query};
    oar_server_options options = {.struct_size = sizeof options, .machine = &machine};
    oar_config *config;
    oar_server *server;
    signal(SIGTERM, terminate);
    TRY(OAR_CHECK_ABI());
    TRY(oar_config_load_file(path, &config));
    TRY(oar_server_open(config, id, &options, &server));
    TRY(oar_server_start(server));
    while (!terminated) {
        oar_status status = oar_server_wait_stopped(server, OAR_SECOND / 20);
        if (status != OAR_ERR_TIMEOUT) return status;
    }
    return oar_server_free(server);
}

int main(int argc, char **argv) {
    if (argc == 4 && serve(argv[2], strtoull(argv[3], NULL, 10)) == OAR_OK) return 0;
    fprintf(stderr, "%s\n", oar_last_error());
    return 1;
}
