/* counters: named counters in C, replicated over three processes, with snapshots.
 *
 *   counters ID              run a server, with its data in data/ID
 *   counters add NAME N      add to a counter and print its value
 *   counters get NAME        print it
 *   counters lead ID         transfer leadership, and print the members
 *
 * A configuration file before these arguments takes the place of the list of members. `counters FILE init PORT` writes
 * such a file, and formats three data directories beside it.
 */
#include <oarlock.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

/* ---- The state: counters by name, sorted, so that two servers write the same snapshot ---- */

enum { NAME_MAX_BYTES = 63 };

struct counter {
    char name[NAME_MAX_BYTES + 1];
    int64_t value;
};

struct counters {
    struct counter *list;
    size_t count, room;
};

/* Returns the position of a name, or the position at which it would be inserted. */
static size_t position_of(const struct counters *c, const char *name) {
    size_t low = 0, high = c->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (strcmp(c->list[middle].name, name) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

static struct counter *find(const struct counters *c, const char *name) {
    size_t at = position_of(c, name);
    return at < c->count && strcmp(c->list[at].name, name) == 0 ? &c->list[at] : NULL;
}

/* Returns the counter with that name, and creates it if necessary. Returns NULL if memory runs out. */
static struct counter *find_or_create(struct counters *c, const char *name) {
    struct counter *there = find(c, name);
    size_t at = position_of(c, name);
    if (there != NULL) return there;
    if (c->count == c->room) {
        size_t room = c->room == 0 ? 16 : 2 * c->room;
        struct counter *larger = realloc(c->list, room * sizeof *larger);
        if (larger == NULL) return NULL;
        c->list = larger;
        c->room = room;
    }
    memmove(&c->list[at + 1], &c->list[at], (c->count - at) * sizeof *c->list);
    c->count++;
    memset(&c->list[at], 0, sizeof c->list[at]); /* the bytes after the name also go into snapshots */
    strcpy(c->list[at].name, name);
    return &c->list[at];
}

/* ---- The state machine ---- */

/* A command is a struct counter: the name, and the amount to add. */
static oar_status apply(void *user_data, const oar_entry *entry, size_t one, oar_results *results) {
    static const char refusal[] = "invalid command"; /* the same result on every server */
    struct counter add, *counter;
    (void)one;
    if (entry->command_len != sizeof add) return oar_results_add(results, refusal, sizeof refusal - 1);
    memcpy(&add, entry->command, sizeof add);
    add.name[NAME_MAX_BYTES] = '\0';
    if ((counter = find_or_create(user_data, add.name)) == NULL) return oar_fail("cannot allocate a counter: out of memory");
    /* An overflow wraps around in the same way on every server. */
    counter->value = (int64_t)((uint64_t)counter->value + (uint64_t)add.value);
    return oar_results_add(results, &counter->value, sizeof counter->value);
}

static oar_status query(void *user_data, const void *name, size_t name_len, oar_buf *answer) {
    char text[NAME_MAX_BYTES + 1] = "";
    const struct counter *counter;
    if (name_len > NAME_MAX_BYTES) return oar_fail("the counter name is longer than 63 bytes");
    memcpy(text, name, name_len);
    if ((counter = find(user_data, text)) == NULL) return oar_fail("there is no such counter");
    return oar_buf_append(answer, &counter->value, sizeof counter->value);
}

/* Copies the state while commands wait. The copy is written while they continue. */
static oar_status snapshot_prepare(void *user_data, void **snapshot) {
    const struct counters *c = user_data;
    struct counters *copy = calloc(1, sizeof *copy);
    if (copy != NULL && c->count > 0 && (copy->list = malloc(c->count * sizeof *copy->list)) == NULL) {
        free(copy);
        copy = NULL;
    }
    if (copy == NULL) return oar_fail("cannot allocate a snapshot: out of memory");
    copy->count = c->count;
    if (c->count > 0) memcpy(copy->list, c->list, c->count * sizeof *c->list);
    *snapshot = copy;
    return OAR_OK;
}

static oar_status snapshot_write(void *user_data, void *snapshot, oar_writer *writer) {
    const struct counters *copy = snapshot;
    (void)user_data;
    return oar_writer_write(writer, copy->list, copy->count * sizeof *copy->list);
}

static void snapshot_release(void *user_data, void *snapshot) {
    struct counters *copy = snapshot;
    (void)user_data;
    free(copy->list);
    free(copy);
}

static oar_status restore(void *user_data, oar_reader *reader) {
    struct counters *c = user_data;
    struct counter one;
    c->count = 0;
    for (;;) {
        size_t got;
        oar_status status = oar_reader_read(reader, &one, sizeof one, &got);
        if (status != OAR_OK) return status;
        if (got == 0) return OAR_OK;
        if (got < sizeof one) return oar_fail("the snapshot is truncated in the middle of a counter");
        struct counter *there = find_or_create(c, one.name);
        if (there == NULL) return oar_fail("cannot allocate a counter: out of memory");
        *there = one;
    }
}

static void destroy(void *user_data) {
    struct counters *c = user_data;
    free(c->list);
    free(c);
}

/* ---- The program. Its `config` is NULL unless a file takes the place of this list. ---- */

static const oar_member members[] = {{.struct_size = sizeof(oar_member), .id = 1, .address = "127.0.0.1:4601"},
                                     {.struct_size = sizeof(oar_member), .id = 2, .address = "127.0.0.1:4602"},
                                     {.struct_size = sizeof(oar_member), .id = 3, .address = "127.0.0.1:4603"}};
static const oar_client_options to_members = {.struct_size = sizeof to_members,
                                              .servers = "127.0.0.1:4601,127.0.0.1:4602,127.0.0.1:4603"};

static void check(oar_status status) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s: %s\n", oar_status_name(status), oar_last_error());
    exit(1);
}

static void make_cluster(const char *file, uint16_t port) {
    oar_config *config;
    check(oar_config_generate(3, "data", port, &config));
    check(oar_config_set(config, "snapshots.log_bytes", "64 KiB")); /* small, so that snapshots occur soon */
    check(oar_config_write_file(config, file));
    for (uint64_t id = 1; id <= 3; id++) check(oar_server_format(config, id));
    check(oar_config_free(config));
}

static volatile sig_atomic_t stopping;

static void request_stop(int number) { stopping = number; }

static oar_server *start_server(oar_config *config, uint64_t id, const oar_server_options *options) {
    oar_server *server;
    if (config != NULL) {
        check(oar_server_open(config, id, options, &server));
        check(oar_server_start(server));
        return server;
    }
    const char *settings[] = {"snapshots.log_bytes=64KiB"}; /* small, so that snapshots occur soon */
    char data_dir[32];
    snprintf(data_dir, sizeof data_dir, "data/%llu", (unsigned long long)id);
    oar_node_options node = {.struct_size = sizeof node, .cluster = "counters", .id = id, .data_dir = data_dir,
                             .settings = settings, .setting_count = 1};
    check(oar_server_open_node(&node, options, &server));
    check(oar_server_run(server, members, sizeof members / sizeof *members, 0));
    return server;
}

static void run_server(oar_config *config, uint64_t id) {
    oar_state_machine machine;
    oar_server_options options;
    oar_server *server;
    OAR_INIT(&machine);
    machine.apply = apply;
    machine.query = query;
    machine.snapshot_prepare = snapshot_prepare;
    machine.snapshot_write = snapshot_write;
    machine.snapshot_release = snapshot_release;
    machine.restore = restore;
    machine.destroy = destroy;
    OAR_INIT(&options);
    options.machine = &machine;
    options.machine_user_data = calloc(1, sizeof(struct counters));
    options.application = "counters";
    server = start_server(config, id, &options);
    check(oar_server_wait_ready(server, 60 * OAR_SECOND));
    signal(SIGTERM, request_stop);
    oar_group_info info;
    OAR_INIT(&info);
    check(oar_server_group_info(server, 0, &info));
    printf("ready, at snapshot %llu\n", (unsigned long long)info.snapshot_index);
    fflush(stdout);
    while (!stopping) {
        oar_status status = oar_server_wait_stopped(server, OAR_SECOND / 10);
        if (status != OAR_ERR_TIMEOUT) check(status);
    }
    check(oar_server_free(server));
}

static void send_request(oar_config *config, const char *name, const char *add) {
    oar_client *client;
    void *answer;
    size_t answer_len;
    int64_t value;
    check(oar_client_open(config, config == NULL ? &to_members : NULL, &client));
    if (add != NULL) {
        struct counter command = {"", strtoll(add, NULL, 10)};
        strncpy(command.name, name, NAME_MAX_BYTES);
        check(oar_client_propose(client, NULL, &command, sizeof command, 10 * OAR_SECOND, &answer, &answer_len));
    } else {
        check(oar_client_query(client, NULL, name, strlen(name), 10 * OAR_SECOND, &answer, &answer_len));
    }
    if (answer_len == sizeof value) {
        memcpy(&value, answer, sizeof value);
        printf("%lld\n", (long long)value);
    }
    oar_free(answer);
    check(oar_client_free(client));
}

/* Transfers leadership to a server, and prints the members. */
static void transfer_and_list_members(oar_config *config, uint64_t to) {
    oar_client *client;
    oar_membership all;
    oar_member one;
    void *answer;
    size_t answer_len;
    OAR_INIT(&all);
    OAR_INIT(&one);
    check(oar_client_open(config, config == NULL ? &to_members : NULL, &client));
    check(oar_client_transfer_leadership(client, to, 10 * OAR_SECOND));
    check(oar_client_members(client, 10 * OAR_SECOND, &answer, &answer_len));
    check(oar_membership_read(answer, answer_len, &all));
    for (uint32_t i = 0; i < all.members; i++) {
        check(oar_member_read(answer, answer_len, i, &one));
        printf("%llu at %s%s\n", (unsigned long long)one.id, one.address, one.roles & OAR_MEMBER_VOTER ? ", votes" : "");
    }
    oar_free(answer);
    check(oar_client_free(client));
}

static int is_request(const char *word) {
    return strcmp(word, "add") == 0 || strcmp(word, "get") == 0 || strcmp(word, "lead") == 0;
}

int main(int argc, char **argv) {
    oar_config *config = NULL;
    check(OAR_CHECK_ABI());
    if (argc < 2 || (argc == 2 && atoi(argv[1]) <= 0)) {
        fprintf(stderr, "usage: counters ID | add NAME N | get NAME | lead ID\n");
        return 2;
    }
    if (argc > 2 && !is_request(argv[1])) {
        if (argc == 4 && strcmp(argv[2], "init") == 0) {
            make_cluster(argv[1], (uint16_t)atoi(argv[3]));
            return 0;
        }
        check(oar_config_load_file(argv[1], &config));
        argc--;
        argv++;
    }
    if (argc == 2) {
        run_server(config, strtoull(argv[1], NULL, 10));
    } else if (strcmp(argv[1], "lead") == 0) {
        transfer_and_list_members(config, strtoull(argv[2], NULL, 10));
    } else {
        send_request(config, argv[2], argc > 3 ? argv[3] : NULL);
    }
    check(oar_config_free(config));
    return 0;
}
