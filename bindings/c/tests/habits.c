/* The everyday habits of C programmers give correct programs, or errors that name the mistake. */
#include "harness.h"

enum { CALLS = 300, TEXT_BYTES_MAX = 6000 };

/* No text of this file contains a zero byte, so its string ends exactly at its length. */
static void check_string(const void *text, size_t len) { CHECK(strlen(text) == len); }
static void check_result(const void *text, size_t len) { CHECK(len == 0 || strlen(text) == len); }

static oar_status admit_text(void *unused, const void *command, size_t len) {
    (void)unused;
    check_string(command, len);
    return OAR_OK;
}
static oar_status echo_command(void *unused, const oar_entry *entry, size_t one, oar_results *results) {
    (void)unused;
    (void)one;
    check_string(entry->command, entry->command_len);
    return oar_results_add(results, entry->command, entry->command_len);
}
static oar_status echo_query(void *unused, const void *query, size_t len, oar_buf *answer) {
    (void)unused;
    check_string(query, len);
    return oar_buf_append(answer, query, len);
}

static int completed;
static void check_completion(void *len, const oar_completion *completion) {
    CHECK(completion->status == OAR_OK && completion->result_len == *(size_t *)len);
    check_result(completion->result, completion->result_len);
    ADD(completed);
}

static void check_feed(oar_server *server, const size_t *lengths) {
    oar_feed *feed;
    oar_feed_batch batch;
    OAR_INIT(&batch);
    OK(oar_server_feed(server, NULL, &feed));
    for (size_t seen = 0; seen < CALLS;) {
        OK(oar_feed_next(feed, WAIT_MAX, &batch));
        for (size_t i = 0; i < batch.count && seen < CALLS; i++) {
            CHECK(batch.items[i].data_len == lengths[seen++]);
            check_result(batch.items[i].data, batch.items[i].data_len);
        }
    }
    OK(oar_feed_free(feed));
}

static void a_zero_byte_follows_what_the_library_hands_out(void) {
    static char text[TEXT_BYTES_MAX];
    static size_t lengths[CALLS];
    const oar_state_machine echo = {.struct_size = sizeof echo, .admit = admit_text, .apply = echo_command, .query = echo_query};
    struct machine unused;
    unsigned seed = test_seed();
    machine_init(&unused);
    oar_server *server = start_single(&echo, &unused);
    memset(text, '7', sizeof text);
    for (int i = 0; i < CALLS; i++) {
        lengths[i] = i == 1 ? 0 : (size_t)rand_r(&seed) % (i % 4 == 0 ? TEXT_BYTES_MAX : 300);
        OK(oar_propose_async(server, NULL, text, lengths[i], check_completion, &lengths[i]));
    }
    EVENTUALLY(GET(completed) == CALLS);
    check_feed(server, lengths);
    for (int i = 0; i < CALLS; i++) {
        void *result;
        size_t len;
        OK(i % 2 == 0 ? oar_query(server, NULL, text, lengths[i], WAIT_MAX, &result, &len)
                      : oar_propose(server, NULL, text, lengths[i], WAIT_MAX, &result, &len));
        CHECK(len == lengths[i]);
        check_result(result, len);
        oar_free(result);
        OK(oar_query_async(server, NULL, text, lengths[i], check_completion, &lengths[i]));
    }
    EVENTUALLY(GET(completed) == 2 * CALLS);
    OK(oar_server_free(server));
}

static void a_failure_of_apply_points_to_admit_and_to_results(void) {
    struct machine m;
    machine_init(&m);
    oar_server *server = start_single(&machine_plain, &m);
    FAILS_WITH(oar_propose(server, NULL, "fail no such account", 20, WAIT_MAX, NULL, NULL), OAR_ERR_UNKNOWN, "no such account");
    HAS(oar_last_error(), "fail in admit, or let apply return a result");
    OK(oar_server_free(server));
}

static void a_timeout_gives_its_length_with_the_unit(void) {
    char address[64];
    struct machine m;
    oar_client *client;
    oar_call *call;
    const int listener = silent_server(address, sizeof address);
    const oar_client_options to = {.struct_size = sizeof to, .servers = address};
    const oar_query_options soon = {.struct_size = sizeof soon, .timeout = 1500};
    OK(oar_client_open(NULL, &to, &client));
    FAILS_WITH(oar_client_query(client, NULL, "", 0, 10, NULL, NULL), OAR_ERR_NOT_SENT, "the timeout was 10 ns");
    OK(oar_client_query_start(client, &soon, "", 0, &call));
    FAILS_WITH(oar_call_wait(call, WAIT_MAX, NULL, NULL), OAR_ERR_NOT_SENT, "the timeout was 1.5 us");
    OK(oar_call_free(call));
    OK(oar_client_free(client));
    CHECK(close(listener) == 0);
    machine_init(&m);
    oar_server *server = start_single(&machine_plain, &m);
    FAILS_WITH(oar_server_wait_stopped(server, 2 * OAR_MILLISECOND), OAR_ERR_TIMEOUT, "the timeout was 2 ms");
    OK(oar_server_free(server));
}

const struct test habits_tests[] = {
    TEST(habits, a_zero_byte_follows_what_the_library_hands_out),
    TEST(habits, a_failure_of_apply_points_to_admit_and_to_results),
    TEST(habits, a_timeout_gives_its_length_with_the_unit),
    {NULL, NULL},
};
