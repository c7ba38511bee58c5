/* Named notes in the library's key-value store: a replicated state on disk. README.md has the commands. */
#include <oarlock.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#define TRY(call) do { oar_status failed = (call); if (failed != OAR_OK) return failed; } while (0)

static oar_status reply(oar_results *results, const char *text) { return oar_results_add(results, text, strlen(text)); }

/* "NAME=TEXT" appends to a note, and "NAME=" deletes it. */
static oar_status apply(void *unused, const oar_entry *entry, size_t one, oar_results *results) {
    const char *name = entry->command, *equals = name == NULL ? NULL : memchr(name, '=', entry->command_len);
    if (equals == NULL || equals - name > 255) return reply(results, "invalid");
    size_t name_len = (size_t)(equals - name), added = entry->command_len - name_len - 1, len;
    if (added == 0) {
        TRY(oar_kv_delete(name, name_len));
        return reply(results, "deleted");
    }
    const void *old;
    TRY(oar_kv_get(name, name_len, &old, &len));
    if (len + added > 1000000) return reply(results, "too long");
    char *note = malloc(len + added);
    if (note == NULL) return oar_fail("out of memory");
    if (old != NULL) memcpy(note, old, len);
    memcpy(note + len, equals + 1, added);
    oar_status status = oar_kv_put(name, name_len, note, len + added);
    free(note);
    return status == OAR_OK ? reply(results, "stored") : status;
}

struct page { oar_buf *answer; int names; };

static oar_status list_name(void *at, const void *name, size_t name_len, const void *note, size_t len) {
    struct page *page = at;
    TRY(oar_buf_append(page->answer, name, name_len));
    TRY(oar_buf_append(page->answer, " ", 1));
    return ++page->names < 100 ? OAR_OK : OAR_KV_STOP;
}

/* "NAME" returns a note, and "=NAME" lists up to 100 names from that one on. */
static oar_status query(void *unused, const void *request, size_t len, oar_buf *answer) {
    const char *name = request;
    if (len > 0 && name[0] == '=') return oar_kv_scan(name + 1, len - 1, NULL, 0, list_name, &(struct page){answer, 0});
    const void *note;
    TRY(oar_kv_get(name, len, &note, &len));
    return oar_buf_append(answer, note, len);
}

static volatile sig_atomic_t terminated;
static void terminate(int number) { terminated = number; }
static void print_log(void *unused, const oar_log_record *record) { fprintf(stderr, "%s\n", record->text); }

static oar_status serve(const char *id, const char *directory, const char *list, const char *settings) {
    oar_node_options node = {.struct_size = sizeof node, .cluster = "notes", .id = strtoull(id, NULL, 10),
                             .data_dir = directory, .settings_file = settings};
    oar_state_machine machine = {.struct_size = sizeof machine, .flags = OAR_MACHINE_KV, .apply = apply, .query = query};
    oar_server_options options = {.struct_size = sizeof options, .application = "notes", .machine = &machine, .log = print_log};
    oar_server *server;
    oar_member *members;
    size_t count;
    signal(SIGTERM, terminate);
    TRY(oar_server_open_node(&node, &options, &server));
    TRY(oar_parse_members(list, sizeof *members, &members, &count));
    TRY(oar_server_run(server, members, count, 0));
    oar_free(members);
    oar_status status = OAR_ERR_TIMEOUT;
    while (!terminated && status == OAR_ERR_TIMEOUT) status = oar_server_wait_stopped(server, OAR_SECOND / 10);
    if (status != OAR_ERR_TIMEOUT) fprintf(stderr, "%s\n", oar_last_error());
    TRY(oar_server_free(server)); /* also after a failure, so that the library records any damage */
    exit(status != OAR_ERR_TIMEOUT);
}

static oar_status call(int writes, const char *servers, const char *text) {
    oar_client_options options = {.struct_size = sizeof options, .servers = servers};
    oar_client *client;
    void *result;
    size_t len;
    TRY(oar_client_open(NULL, &options, &client));
    if (writes) TRY(oar_client_propose(client, NULL, text, strlen(text), 60 * OAR_SECOND, &result, &len));
    else TRY(oar_client_query(client, NULL, text, strlen(text), 60 * OAR_SECOND, &result, &len));
    printf("%.*s\n", (int)len, len > 0 ? (const char *)result : "");
    oar_free(result);
    return oar_client_free(client);
}

static oar_status run(int argc, char **argv) {
    if ((argc == 5 || argc == 6) && strcmp(argv[1], "serve") == 0) return serve(argv[2], argv[3], argv[4], argv[5]);
    if (argc == 4 && strcmp(argv[1], "write") == 0) return call(1, argv[2], argv[3]);
    if (argc == 4 && strcmp(argv[1], "read") == 0) return call(0, argv[2], argv[3]);
    fputs("usage: notes serve ID DIRECTORY MEMBERS [SETTINGS] | write SERVERS NAME=TEXT | read SERVERS NAME\n", stderr);
    exit(2);
}

int main(int argc, char **argv) {
    if (OAR_CHECK_ABI() == OAR_OK && run(argc, argv) == OAR_OK) return 0;
    fprintf(stderr, "%s\n", oar_last_error());
    return 1;
}
