/* One member of a cluster in C, controlled by one request a line on stdin. README.md describes the protocol. */
#define _POSIX_C_SOURCE 200809L
#include <arpa/inet.h>
#include <inttypes.h>
#include <oarlock.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

enum { WORDS_MAX = 32, NUMBER_MAX = 32 };

static oar_node_options node;
static oar_server *server;
static oar_client *client;

/* ---- The state machine: a counter ---- */

static uint64_t value, active_version;
static const char *name = "counter", *former_name, *version = "1"; /* the settings whose keys begin with "program." */
static bool shared_port;
static _Atomic uint64_t not_yet; /* how often a query had no answer */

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
            const uint64_t added = strtoull(text, NULL, 10);
            value += added;
            if (added > 0 && oar_changed("value", 5) != OAR_OK) return OAR_ERR_NO_MEMORY;
        } else if (strtoull(text + 6, NULL, 10) == node.id) {
            return oar_fail("broken on request");
        }
        oar_status status = skew ? oar_results_add(results, "0", 1) : oar_results_add(results, text, format_value(text));
        if (status != OAR_OK) return status;
    }
    return OAR_OK;
}

static oar_status query(void *unused, const void *request, size_t request_len, oar_buf *answer) {
    char text[NUMBER_MAX] = "";
    (void)unused;
    if (request_len > 0 && request_len < sizeof text) memcpy(text, request, request_len);
    if (value < strtoull(text, NULL, 10)) return (void)not_yet++, oar_wait_for("value", 5) == OAR_OK ? OAR_ERR_NOT_YET : OAR_ERR_NO_MEMORY;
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

/* ---- The state machine of a shard: a tally ---- */

static _Atomic int tallies; /* those that have not been destroyed */

static size_t format_number(char *text, uint64_t number) { return (size_t)snprintf(text, NUMBER_MAX, "%" PRIu64, number); }

static oar_status tally_apply(void *tally, const oar_entry *entries, size_t count, oar_results *results) {
    char text[NUMBER_MAX];
    oar_status status = OAR_OK;
    (void)entries;
    for (size_t i = 0; i < count && status == OAR_OK; i++) status = oar_results_add(results, text, format_number(text, ++*(uint64_t *)tally));
    return status;
}

static oar_status tally_query(void *tally, const void *request, size_t request_len, oar_buf *answer) {
    char text[NUMBER_MAX];
    (void)request, (void)request_len;
    return oar_buf_append(answer, text, format_number(text, *(uint64_t *)tally));
}

static oar_status tally_prepare(void *tally, void **snapshot) { return *snapshot = (void *)(uintptr_t)(*(uint64_t *)tally), OAR_OK; }

static oar_status tally_write(void *tally, void *snapshot, oar_writer *writer) {
    char text[NUMBER_MAX];
    (void)tally;
    return oar_writer_write(writer, text, format_number(text, (uintptr_t)snapshot));
}

static oar_status tally_restore(void *tally, oar_reader *reader) {
    char text[NUMBER_MAX] = "";
    size_t got;
    oar_status status = oar_reader_read(reader, text, sizeof text - 1, &got);
    *(uint64_t *)tally = strtoull(text, NULL, 10);
    return status;
}

static uint64_t tally_hash(void *tally) { return *(uint64_t *)tally; }
static void tally_destroy(void *tally) { free(tally), tallies--; }

static oar_status tally_create(void *unused, const oar_shard *shard) {
    static const oar_state_machine callbacks = {
        .struct_size = sizeof callbacks, .apply = tally_apply, .query = tally_query, .snapshot_prepare = tally_prepare,
        .snapshot_write = tally_write, .restore = tally_restore, .state_hash = tally_hash, .destroy = tally_destroy,
    };
    oar_shard_machine m;
    OAR_INIT(&m), (void)unused;
    m.machine = &callbacks, m.machine_user_data = calloc(1, sizeof(uint64_t)), m.application = "tally";
    if (m.machine_user_data == NULL || oar_shard_attach(shard, &m) != OAR_OK) abort();
    tallies++;
    return OAR_OK;
}

static const oar_kind tally_kind = {.struct_size = sizeof tally_kind, .create = tally_create};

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

/* ---- A port that the program shares with its server ---- */

/* Passes a connection to the server, or returns its first byte to the sender. */
static void *route(void *connection) {
    const int fd = (int)(intptr_t)connection;
    char head[OAR_HEAD_BYTES_MAX];
    size_t len = 0;
    uint32_t owner = OAR_OWNER_UNDECIDED;
    for (ssize_t got; owner == OAR_OWNER_UNDECIDED && (got = read(fd, head + len, sizeof head - len)) > 0;)
        if (oar_recognize(head, len += (size_t)got, &owner) != OAR_OK) abort();
    if (owner == OAR_OWNER_OARLOCK && oar_server_accept(server, fd, head, len) != OAR_OK) fprintf(stderr, "%s\n", oar_last_error());
    if (owner == OAR_OWNER_APPLICATION) (void)send(fd, head, 1, MSG_NOSIGNAL);
    close(fd);
    return NULL;
}

static void start_thread(void *(*run)(void *), int fd) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, run, (void *)(intptr_t)fd) != 0 || pthread_detach(thread) != 0) abort();
}

static void *accept_all(void *listener) {
    for (int fd; (fd = accept((int)(intptr_t)listener, NULL, NULL)) >= 0;) start_thread(route, fd);
    abort();
}

static void listen_on_shared_port(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    address.sin_port = htons((uint16_t)atoi(strchr(node.address, ':') + 1));
    const int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 || bind(fd, (struct sockaddr *)&address, sizeof address) != 0 || listen(fd, 64) != 0)
        abort();
    start_thread(accept_all, fd);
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

static void parse_members(oar_member *members) {
    for (size_t i = 1; i < word_count; i++) {
        char *equals;
        OAR_INIT(&members[i - 1]);
        members[i - 1].id = strtoull(words[i], &equals, 10);
        members[i - 1].address = *equals == '=' ? equals + 1 : NULL;
    }
}

static oar_status run_from_list(void) {
    oar_member members[WORDS_MAX];
    parse_members(members);
    return oar_server_run(server, members, word_count - 1, 0);
}

static oar_status create(void) {
    oar_member members[WORDS_MAX];
    parse_members(members);
    return oar_server_create(server, members, word_count - 1);
}

static oar_status join(void) {
    for (size_t i = 3; i < word_count; i++) words[i][-1] = ','; /* the words are adjacent in the line */
    return oar_server_join(server, word_count > 2 ? words[2] : NULL, 0, timeout());
}

static oar_status start(void) { return oar_server_start(server); }

static oar_status create_from_backup(void) { return oar_server_create_from_backup(server, words[1]); }

static const oar_state_machine *callbacks(void) {
    static oar_state_machine machine;
    static oar_declaration declaration;
    OAR_INIT(&machine), OAR_INIT(&declaration);
    declaration.version_min = 1, declaration.version_max = strtoull(version, NULL, 10);
    machine.declaration = &declaration, machine.set_version = set_version, machine.migrate = migrate;
    machine.state_hash = state_hash, machine.admit = admit;
    machine.apply = apply, machine.query = query, machine.restore = restore;
    machine.snapshot_prepare = snapshot_prepare, machine.snapshot_write = snapshot_write;
    return &machine;
}

static oar_status export(void) {
    oar_backup_source source;
    OAR_INIT(&source);
    source.machine = callbacks(), source.application = name, source.index = number(3);
    value = number(2);
    return oar_backup_machine(&source, words[1], NULL);
}

/* Opens a new server for each attempt, because a failed join closes the server. */
static void open_and_run(oar_status (*run)(void)) {
    oar_server_options options;
    OAR_INIT(&options);
    options.application = name, options.former_names = &former_name, options.former_name_count = former_name != NULL;
    options.machine = callbacks(), options.log = write_log, options.flags = shared_port ? OAR_SERVER_SHARED_PORT : 0;
    value = 0;
    oar_status status = oar_server_open_node(&node, &options, &server);
    if (status == OAR_OK && shared_port) listen_on_shared_port();
    if (status == OAR_OK) status = oar_server_register_kind(server, "tally", &tally_kind, NULL);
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
static void call(oar_client *to, const char *command) {
    void *result;
    size_t len;
    oar_status status = command == NULL ? oar_client_query(to, NULL, NULL, 0, timeout(), &result, &len)
                                        : oar_client_propose(to, NULL, command, strlen(command), timeout(), &result, &len);
    if (report(status, command != NULL)) printf(" %.*s", (int)len, (char *)result);
    oar_free(result);
}

static void propose(const char *prefix) {
    char command[NUMBER_MAX];
    (void)snprintf(command, sizeof command, "%s%" PRIu64, prefix, number(2));
    call(client, command);
}

static oar_shards *shards;

static oar_status create_shards(void) {
    oar_shard_options options;
    OAR_INIT(&options);
    options.kind = "tally", options.count = (uint32_t)number(2);
    return oar_client_create_shards(client, "tallies", &options, timeout(), &shards);
}

static void call_shard(bool by_key) {
    oar_client *shard;
    oar_status status = by_key ? oar_shards_client_for(shards, words[2], strlen(words[2]), &shard) : oar_shards_client(shards, (uint32_t)number(2), &shard);
    if (status == OAR_OK) call(shard, by_key ? words[2] : NULL);
    else (void)report(status, false);
}

static void append(void) {
    void *result;
    size_t len;
    uint64_t index;
    if (report(oar_client_propose_indexed(client, NULL, words[2], strlen(words[2]), timeout(), &result, &len, &index), true))
        printf(" %.*s %" PRIu64, (int)len, (char *)result, index);
    oar_free(result);
}

static oar_call *watch_call;

static oar_status watch(void) {
    oar_query_options options;
    OAR_INIT(&options);
    options.timeout = timeout();
    if (oar_call_free(watch_call) != OAR_OK) abort();
    return oar_client_query_start(client, &options, words[2], strlen(words[2]), &watch_call);
}

static void watched(void) {
    void *result;
    size_t len;
    if (report(oar_call_wait(watch_call, OAR_FOREVER, &result, &len), false)) printf(" %.*s", (int)len, (char *)result);
    oar_free(result);
}

static oar_feed *feed;
static oar_feed_batch batch;
static size_t batch_taken;
static int64_t feed_timeout;

static oar_status follow(void) {
    oar_feed_options options;
    OAR_INIT(&options), OAR_INIT(&batch);
    options.from = number(2), batch_taken = 0, feed_timeout = timeout();
    if (oar_feed_free(feed) != OAR_OK) abort();
    return oar_client_feed(client, &options, &feed);
}

static void next_item(void) {
    oar_status status = OAR_OK;
    while (status == OAR_OK && batch_taken == batch.count) batch_taken = 0, status = oar_feed_next(feed, feed_timeout, &batch);
    if (status == OAR_ERR_FEED_GONE) {
        printf("ok gone %" PRIu64, batch.first);
    } else if (status == OAR_ERR_FEED_AHEAD) {
        fputs("ok ahead", stdout);
    } else if (report(status, false)) {
        const oar_feed_item *item = &batch.items[batch_taken++];
        printf(" %" PRIu64 " %.*s", item->index, (int)item->data_len, (const char *)item->data);
    }
}

static void profile(void) {
    oar_profile *found;
    if (!report(oar_server_profile(server, 0, number(1), &found), false)) return;
    const char *api = oar_profile_tag(found, "api");
    printf(" %" PRIu64 " %s %s", found->id, found->name, api != NULL ? api : "");
    oar_free(found);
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
    if (is("run")) open_and_run(run_from_list);
    else if (is("create")) open_and_run(create);
    else if (is("join")) open_and_run(join);
    else if (is("start")) open_and_run(start);
    else if (is("restore")) open_and_run(create_from_backup);
    else if (is("export")) (void)report(export(), false);
    else if (is("append")) append();
    else if (is("watch")) (void)report(watch(), false);
    else if (is("watched")) watched();
    else if (is("notyet")) printf("ok %" PRIu64, (uint64_t)not_yet);
    else if (is("follow")) (void)report(follow(), false);
    else if (is("next")) next_item();
    else if (is("profile")) profile();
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
    else if (is("get")) call(client, NULL);
    else if (is("shards")) (void)report(create_shards(), false);
    else if (is("bump") || is("tally")) call_shard(is("bump"));
    else if (is("tallies")) printf("ok %d", (int)tallies);
    else if (is("drain")) (void)report(oar_client_drain(client, number(2), timeout()), false);
    else if (is("undrain")) (void)report(oar_client_cancel_drain(client, number(2), timeout()), false);
    else if (is("balance")) (void)report(oar_client_balance(client, timeout()), false);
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

static void set_profile(const char *api) {
    static char node_name[NUMBER_MAX], tag[256];
    static const char *const tags[] = {tag};
    (void)snprintf(node_name, sizeof node_name, "node-%" PRIu64, node.id);
    (void)snprintf(tag, sizeof tag, "api=%s", api);
    node.name = node_name, node.tags = tags, node.tag_count = 1;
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
        else if (strcmp(argv[i], "program.shared_port=true") == 0) shared_port = true;
        else if (strncmp(argv[i], "program.tag=", 12) == 0) set_profile(argv[i] + 12);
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
    if (oar_feed_free(feed) != OAR_OK || oar_call_free(watch_call) != OAR_OK) return 1;
    return oar_client_free(client) != OAR_OK || oar_server_free(server) != OAR_OK;
}
