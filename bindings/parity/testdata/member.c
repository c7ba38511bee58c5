/* One member of a cluster in C, controlled by one request a line on stdin. README.md describes the protocol. */
#define _POSIX_C_SOURCE 200809L
#include <inttypes.h>
#include <oarlock.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>

enum { WORDS_MAX = 32, NUMBER_MAX = 32 };

static oar_node_options node;
static oar_server *server;
static oar_client *client;

/* ---- The state machine: a counter ---- */

static uint64_t value, active_version;
static const char *name = "counter", *former_name, *version = "1"; /* the settings whose keys begin with "program." */

static size_t format_value(char *text) { return (size_t)snprintf(text, NUMBER_MAX, "%" PRIu64, value); }

static oar_status apply(void *unused, const oar_entry *entries, size_t count, oar_results *results) {
    (void)unused;
    for (size_t i = 0; i < count; i++) {
        char text[NUMBER_MAX] = "";
        if (entries[i].command_len > 0 && entries[i].command_len < sizeof text) memcpy(text, entries[i].command, entries[i].command_len);
        bool skew = strncmp(text, "skew ", 5) == 0;
        if (skew) {
            if (strtoull(text + 5, NULL, 10) == node.id) value += 1000;
        } else if (strncmp(text, "break ", 6) != 0) {
            value += strtoull(text, NULL, 10);
        } else if (strtoull(text + 6, NULL, 10) == node.id) {
            return oar_fail("broken on request");
        }
        oar_status status = skew ? oar_results_add(results, "0", 1) : oar_results_add(results, text, format_value(text));
        if (status != OAR_OK) return status;
    }
    return OAR_OK;
}

static oar_status query(void *unused, const void *request, size_t request_len, oar_buf *answer) {
    char text[NUMBER_MAX];
    (void)unused, (void)request, (void)request_len;
    return oar_buf_append(answer, text, format_value(text));
}

static oar_status snapshot_prepare(void *unused, void **snapshot) {
    (void)unused;
    *snapshot = (void *)(uintptr_t)(value * 10 + active_version);
    return OAR_OK;
}

static oar_status snapshot_write(void *unused, void *snapshot, oar_writer *writer) {
    char text[NUMBER_MAX];
    (void)unused;
    const uintptr_t captured = (uintptr_t)snapshot;
    return oar_writer_write(writer, text, (size_t)snprintf(text, sizeof text, "%" PRIuPTR ".%" PRIuPTR, captured / 10, captured % 10));
}

static oar_status restore(void *unused, oar_reader *reader) {
    char text[NUMBER_MAX] = "", *end;
    size_t got;
    (void)unused;
    oar_status status = oar_reader_read(reader, text, sizeof text - 1, &got);
    if (status != OAR_OK) return status;
    uint64_t restored = strtoull(text, &end, 10);
    if (end == text || *end != '.' || strtoull(end + 1, NULL, 10) != active_version)
        return oar_fail("the snapshot is not a number, a full stop and the active version");
    value = restored;
    return OAR_OK;
}

static uint64_t state_hash(void *unused) { return (void)unused, value; }
static oar_status set_version(void *unused, uint64_t active) { return (void)unused, active_version = active, OAR_OK; }

static oar_status migrate(void *unused, uint64_t to, const oar_entry *entry) {
    (void)unused, (void)entry;
    if (to == 2) value *= 100;
    return OAR_OK;
}

static oar_status admit(void *unused, const void *command, size_t len) {
    (void)unused;
    return len == 2 && memcmp(command, "13", 2) == 0 ? oar_fail("an unlucky number") : OAR_OK;
}

static void write_log(void *unused, const oar_log_record *record) {
    (void)unused;
    fprintf(stderr, "%s: %s\n", record->component, record->text);
}

/* ---- Work that runs only while this server leads ---- */

static pthread_t worker;
static bool has_worker;
static pthread_mutex_t work_mutex = PTHREAD_MUTEX_INITIALIZER;
static uint64_t work_term, work_runs;

static void set_work_term(uint64_t term) {
    pthread_mutex_lock(&work_mutex);
    work_term = term, work_runs += term != 0;
    pthread_mutex_unlock(&work_mutex);
}

static void *work_while_leader(void *unused) {
    for (uint64_t term; oar_server_wait_leading(server, OAR_FOREVER, &term) == OAR_OK;) {
        set_work_term(term);
        if (oar_server_wait_deposed(server, term, OAR_FOREVER) != OAR_OK) abort();
        set_work_term(0);
    }
    return unused;
}

/* ---- Answers ---- */

static void print_on_one_line(const char *text, const char *for_newline) {
    for (; *text != 0; text++)
        if (*text != '\n') {
            putchar(*text);
        } else if (text[1] != 0) {
            fputs(for_newline, stdout);
        }
}

/* Prints "ok", or the kind and the message of the last error. Returns whether the call succeeded. */
static bool report(oar_status status, bool is_command) {
    oar_error_detail detail;
    OAR_INIT(&detail);
    if (status == OAR_OK) return fputs("ok", stdout), true;
    if (oar_last_error_detail(&detail) != OAR_OK) abort();
    const char *kind = is_command && (detail.class_bits & OAR_CLASS_MAYBE_COMMITTED) ? "unknown"
                       : status == OAR_ERR_REJECTED                                  ? "rejected"
                       : status == OAR_ERR_FORMATTED                                 ? "exists"
                       : status == OAR_ERR_NOT_FORMATTED                             ? "nostore"
                       : status == OAR_ERR_TIMEOUT || detail.cause == OAR_ERR_TIMEOUT ? "timeout"
                                                                                      : "failed";
    printf("error %s ", kind);
    print_on_one_line(oar_last_error(), " ");
    return false;
}

/* ---- Requests ---- */

static char *words[WORDS_MAX];
static size_t word_count;

static uint64_t number(size_t i) { return i < word_count ? strtoull(words[i], NULL, 10) : 0; }
static int64_t timeout(void) { return (int64_t)number(1) * OAR_MILLISECOND; }

static oar_status create(void) {
    oar_member members[WORDS_MAX];
    for (size_t i = 1; i < word_count; i++) {
        char *equals;
        OAR_INIT(&members[i - 1]);
        members[i - 1].id = strtoull(words[i], &equals, 10);
        members[i - 1].address = *equals == '=' ? equals + 1 : NULL;
    }
    return oar_server_create(server, members, word_count - 1);
}

static oar_status join(void) {
    for (size_t i = 3; i < word_count; i++) words[i][-1] = ','; /* the words are adjacent in the line */
    return oar_server_join(server, word_count > 2 ? words[2] : NULL, 0, timeout());
}

static oar_status start(void) { return oar_server_start(server); }

/* Opens a new server for each attempt, because a failed join closes the server. */
static void open_and_run(oar_status (*run)(void)) {
    oar_state_machine machine;
    oar_server_options options;
    oar_declaration declaration;
    OAR_INIT(&machine), OAR_INIT(&options), OAR_INIT(&declaration);
    declaration.version_min = 1, declaration.version_max = strtoull(version, NULL, 10);
    machine.declaration = &declaration, machine.set_version = set_version, machine.migrate = migrate;
    machine.state_hash = state_hash, machine.admit = admit;
    options.application = name, options.former_names = &former_name, options.former_name_count = former_name != NULL;
    machine.apply = apply, machine.query = query, machine.restore = restore;
    machine.snapshot_prepare = snapshot_prepare, machine.snapshot_write = snapshot_write;
    options.machine = &machine, options.log = write_log;
    value = 0;
    oar_status status = oar_server_open_node(&node, &options, &server);
    if (status == OAR_OK) status = run();
    if (status == OAR_OK) status = oar_server_client(server, NULL, &client);
    if (report(status, false)) return;
    if (oar_server_free(server) != OAR_OK) abort();
    server = NULL;
}

static void stopped(void) {
    oar_status status = oar_server_wait_stopped(server, timeout());
    if (status == OAR_ERR_CLOSED) {
        fputs("ok closed", stdout);
    } else if (status == OAR_ERR_FENCED) {
        fputs("ok failed ", stdout);
        print_on_one_line(oar_last_error(), " ");
    } else {
        (void)report(status, false);
    }
}

/* Proposes a command, or queries if command is NULL. */
static void call(const char *command) {
    void *result;
    size_t len;
    oar_status status = command == NULL ? oar_client_query(client, NULL, NULL, 0, timeout(), &result, &len)
                                        : oar_client_propose(client, NULL, command, strlen(command), timeout(), &result, &len);
    if (report(status, command != NULL)) printf(" %.*s", (int)len, (char *)result);
    oar_free(result);
}

static void propose(const char *prefix) {
    char command[NUMBER_MAX];
    (void)snprintf(command, sizeof command, "%s%" PRIu64, prefix, number(2));
    call(command);
}

static void role(void) {
    oar_group_info info;
    OAR_INIT(&info);
    if (report(oar_server_group_info(server, 0, &info), false))
        printf(" %s %" PRIu64, info.role == OAR_ROLE_LEADER && !info.fenced ? "leader" : "other", info.term);
}

static const char *flag(uint32_t flags, uint32_t bit) { return flags & bit ? "true" : "false"; }

static void rules(void) {
    oar_group_info i;
    OAR_INIT(&i);
    if (!report(oar_server_group_info(server, 0, &i), false)) return;
    printf(" %" PRIu64 " %s %s %s", i.version, flag(i.flags, OAR_GROUP_FINALIZED), flag(i.flags, OAR_GROUP_HELD), flag(i.flags, OAR_GROUP_QUARANTINED));
}

static void upgrade(void) {
    oar_upgrade_info i;
    OAR_INIT(&i);
    if (!report(oar_client_upgrade(client, (uint32_t)number(2), timeout(), &i, NULL), false)) return;
    printf(" %" PRIu64 " %s %s %" PRIu32, i.version, flag(i.flags, OAR_GROUP_FINALIZED), flag(i.flags, OAR_GROUP_HELD), i.blockers);
}

static void verify(void) {
    uint32_t verdict;
    if (report(oar_client_verify(client, 0, timeout(), &verdict, NULL), false))
        fputs(verdict == OAR_VERDICT_EQUAL ? " equal" : verdict == OAR_VERDICT_DIFFERENT ? " different" : " incomplete", stdout);
}

static void voters(void) {
    void *result;
    size_t len;
    oar_member member;
    if (!report(oar_client_members(client, timeout(), &result, &len), false)) return;
    for (uint32_t i = 0; OAR_INIT(&member), oar_member_read(result, len, i, &member) == OAR_OK; i++)
        if (member.roles & OAR_MEMBER_VOTER) printf(" %" PRIu64, member.id);
    oar_free(result);
}

static void problems(void) {
    char *text;
    int count = 0;
    if (!report(oar_server_problems(server, &text), false)) return;
    for (const char *at = text; *at != 0; at++) count += *at == '\n';
    printf(count == 0 ? " %d" : " %d ", count);
    print_on_one_line(text, "; ");
    oar_free(text);
}

static oar_status remove_member(void) {
    oar_change change;
    oar_order request;
    OAR_INIT(&change), OAR_INIT(&request);
    change.kind = OAR_CHANGE_REMOVE, change.id = number(2);
    request.changes = &change, request.change_count = 1;
    return oar_client_change_membership(client, &request, timeout(), NULL, NULL);
}

static void work(void) {
    if (has_worker || pthread_create(&worker, NULL, work_while_leader, NULL) != 0) abort();
    has_worker = true;
    fputs("ok", stdout);
}

static void working(void) {
    pthread_mutex_lock(&work_mutex);
    printf("ok %" PRIu64 " %" PRIu64, work_term, work_runs);
    pthread_mutex_unlock(&work_mutex);
}

/* The client would outlive its server and use the other members, so it is closed together with the server. */
static oar_status close_client_after(oar_status status) { return status == OAR_OK ? oar_client_close(client) : status; }

static bool is(const char *request) { return word_count > 0 && strcmp(words[0], request) == 0; }

static void answer(void) {
    if (is("create")) open_and_run(create);
    else if (is("join")) open_and_run(join);
    else if (is("start")) open_and_run(start);
    else if (is("ready")) (void)report(oar_server_wait_ready(server, timeout()), false);
    else if (is("stopped")) stopped();
    else if (is("add")) propose("");
    else if (is("break")) propose("break ");
    else if (is("skew")) propose("skew ");
    else if (is("rules")) rules();
    else if (is("upgrade")) upgrade();
    else if (is("verify")) verify();
    else if (is("replace")) (void)report(oar_client_replace_state(client, number(2), timeout()), false);
    else if (is("release")) (void)report(oar_client_release_quarantine(client, number(2), timeout()), false);
    else if (is("get")) call(NULL);
    else if (is("role")) role();
    else if (is("voters")) voters();
    else if (is("problems")) problems();
    else if (is("transfer")) (void)report(oar_client_transfer_leadership(client, number(2), timeout()), false);
    else if (is("remove")) (void)report(remove_member(), false);
    else if (is("leave")) (void)report(close_client_after(oar_server_leave(server, timeout())), false);
    else if (is("work")) work();
    else if (is("working")) working();
    else if (is("close")) (void)report(close_client_after(oar_server_close(server)), false);
    else fputs("error failed unknown request", stdout);
}

int main(int argc, char **argv) {
    char line[4096];
    if (argc < 6) return fputs("usage: member CLUSTER ID DIR ADDRESS CLIENT_ADDRESS [KEY=VALUE]...\n", stderr), 2;
    OAR_INIT(&node);
    node.cluster = argv[1], node.id = strtoull(argv[2], NULL, 10), node.data_dir = argv[3];
    node.address = argv[4], node.client_address = argv[5];
    node.settings = (const char *const *)argv + 6;
    for (int i = 6; i < argc; i++) {
        if (strncmp(argv[i], "program.name=", 13) == 0) name = argv[i] + 13;
        else if (strncmp(argv[i], "program.former_name=", 20) == 0) former_name = argv[i] + 20;
        else if (strncmp(argv[i], "program.version=", 16) == 0) version = argv[i] + 16;
        else argv[6 + node.setting_count++] = argv[i];
    }
    while (fgets(line, sizeof line, stdin) != NULL) {
        word_count = 0;
        for (char *word = strtok(line, " \n"); word != NULL && word_count < WORDS_MAX; word = strtok(NULL, " \n")) words[word_count++] = word;
        answer();
        putchar('\n');
        fflush(stdout);
    }
    if (server != NULL && oar_server_close(server) != OAR_OK) return fprintf(stderr, "%s\n", oar_last_error()), 1;
    if (has_worker && pthread_join(worker, NULL) != 0) return 1;
    return oar_client_free(client) != OAR_OK || oar_server_free(server) != OAR_OK;
}
