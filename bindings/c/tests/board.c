/* The state machine that board.h describes. */
#include "board.h"

static oar_status execute(struct board *b, const oar_entry *e) {
    if (e->command_len == 0) return OAR_OK;
    unsigned char key = *(const unsigned char *)e->command % KEYS;
    b->counters[key]++;
    return b->forgets ? OAR_OK : oar_changed(&key, 1);
}

static oar_status evaluate(struct board *b, const void *query, size_t len, uint32_t *answer) {
    struct goal goal;
    if (len != sizeof goal) return oar_fail("not a goal");
    memcpy(&goal, query, len);
    if (goal.key > ANY_KEY) return oar_fail("no such key");
    ADD(b->runs[goal.key]);
    *answer = 0;
    for (uint32_t key = 0; key < KEYS; key++)
        if (goal.key == key || goal.key == ANY_KEY) *answer += b->counters[key];
    if (*answer >= goal.value) return OAR_OK;
    unsigned char topic = (unsigned char)goal.key;
    if (goal.key != ANY_KEY) OK(oar_wait_for("never marked", 12)), OK(oar_wait_for(&topic, 1));
    return OAR_ERR_NOT_YET;
}

static oar_status apply(void *board, const oar_entry *entries, size_t count, oar_results *results) {
    (void)results;
    for (size_t i = 0; i < count; i++) OK(execute(board, &entries[i]));
    return OAR_OK;
}

static oar_status query(void *board, const void *question, size_t len, oar_buf *answer) {
    uint32_t counter;
    oar_status status = evaluate(board, question, len, &counter);
    return status == OAR_OK ? oar_buf_append(answer, &counter, sizeof counter) : status;
}

static oar_status prepare(void *board, void **snapshot) {
    struct board *b = board;
    CHECK((*snapshot = malloc(sizeof b->counters)) != NULL);
    memcpy(*snapshot, b->counters, sizeof b->counters);
    return OAR_OK;
}

static oar_status write_snapshot(void *board, void *snapshot, oar_writer *writer) {
    struct board *b = board;
    unsigned char *bytes = malloc(sizeof b->counters + b->padding);
    CHECK(bytes != NULL);
    memcpy(bytes, snapshot, sizeof b->counters);
    for (size_t i = 0; i < b->padding; i++) bytes[sizeof b->counters + i] = (unsigned char)(i % 251);
    oar_status status = oar_writer_write(writer, bytes, sizeof b->counters + b->padding);
    free(bytes);
    return status;
}

static void release(void *board, void *snapshot) { (void)board, free(snapshot); }

static oar_status restore(void *board, oar_reader *reader) {
    struct board *b = board;
    uint32_t counters[KEYS];
    char padding[4096];
    size_t got;
    oar_status status = oar_reader_read(reader, counters, sizeof counters, &got);
    if (status == OAR_OK && got < sizeof counters) return oar_fail("the snapshot ends too early");
    while (status == OAR_OK && got > 0) status = oar_reader_read(reader, padding, sizeof padding, &got);
    if (status == OAR_OK) memcpy(b->counters, counters, sizeof counters);
    return status;
}

const oar_state_machine board_callbacks = {
    .struct_size = sizeof board_callbacks, .apply = apply, .query = query, .snapshot_prepare = prepare,
    .snapshot_write = write_snapshot, .snapshot_release = release, .restore = restore,
};

oar_status board_new(void *user_data, uint64_t number, void **board) {
    (void)user_data, (void)number;
    return (*board = calloc(1, sizeof(struct board))) != NULL ? OAR_OK : oar_fail("no memory");
}

static oar_server *pulled;
static pthread_t worker;

static void *work(void *board) {
    static const uint32_t empty_results[4096];
    oar_work w;
    for (OAR_INIT(&w);;) {
        uint32_t counter = 0;
        OK(oar_work_next(pulled, OAR_WORK_ALL, OAR_FOREVER, &w));
        if (w.kind == OAR_WORK_CLOSED) return NULL;
        if (w.kind == OAR_WORK_QUERY) {
            oar_status status = evaluate(board, w.data, w.data_len, &counter);
            OK(oar_work_done(pulled, w.id, status, &counter, status == OAR_OK ? sizeof counter : 0));
            continue;
        }
        CHECK(w.kind == OAR_WORK_APPLY && w.entry_count <= 4096);
        OK(apply(board, w.entries, w.entry_count, NULL));
        OK(oar_work_done(pulled, w.id, OAR_OK, empty_results, w.entry_count * sizeof empty_results[0]));
    }
}

oar_server *start_board(oar_config *config, struct board *b, bool pull) {
    oar_server_options o;
    oar_server *server;
    OAR_INIT(&o);
    if (pull) o.flags = OAR_SERVER_PULL, o.pull_flags = OAR_PULL_NO_SNAPSHOTS;
    else o.machine = &board_callbacks, o.machine_user_data = b;
    OK(oar_server_open(config, 1, &o, &server));
    if (pull) pulled = server, worker = spawn(work, b);
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    return server;
}

void free_board(oar_server *server) {
    OK(oar_server_close(server));
    if (server == pulled) join(worker);
    OK(oar_server_free(server));
}

uint64_t increment(oar_client *client, unsigned key) {
    unsigned char command = (unsigned char)key;
    uint64_t index;
    OK(oar_client_propose_indexed(client, NULL, &command, 1, WAIT_MAX, NULL, NULL, &index));
    return index;
}

uint32_t take_counter(void *answer, size_t len) {
    uint32_t counter;
    CHECK(len == sizeof counter);
    memcpy(&counter, answer, len);
    oar_free(answer);
    return counter;
}

int waiters_of(oar_server *server) {
    char *json;
    OK(oar_server_status_json(server, &json));
    const char *at = strstr(json, "\"waiting\":");
    CHECK(at != NULL);
    int waiters = atoi(strchr(at, ':') + 1);
    oar_free(json);
    return waiters;
}
