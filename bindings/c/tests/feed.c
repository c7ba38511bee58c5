/* Feeds, and the indexes of proposals. waiting.c has a random run with crashes. */
#include "board.h"

#include <poll.h>

static struct board board;
static oar_server *server;
static oar_client *client;
static oar_feed_batch batch;
static size_t taken; /* the number of items of the batch that next_item has returned */

static void start(bool memory) {
    oar_config *config = cluster_config(1, memory);
    set(config, "snapshots.keep_bytes", "1KiB");
    server = start_board(config, &board, false);
    OK(oar_client_open(config, NULL, &client));
    OK(oar_config_free(config));
}

static void stop(oar_feed *feed) {
    OK(oar_feed_free(feed));
    OK(oar_client_free(client));
    free_board(server);
}

static oar_feed *open_feed(uint64_t from, uint64_t chain, uint32_t flags, bool remote) {
    oar_feed_options o;
    oar_feed *feed;
    OAR_INIT(&o), OAR_INIT(&batch);
    o.from = from, o.chain = chain, o.flags = flags, taken = 0;
    OK(remote ? oar_client_feed(client, &o, &feed) : oar_server_feed(server, &o, &feed));
    return feed;
}

static oar_feed_item next_item(oar_feed *feed) {
    for (; taken == batch.count; taken = 0) OK(oar_feed_next(feed, WAIT_MAX, &batch));
    return batch.items[taken++];
}

/* Reads until the feed fails. */
static oar_status end_of(oar_feed *feed) {
    oar_status status;
    while ((status = oar_feed_next(feed, WAIT_MAX, &batch)) == OAR_OK) CHECK(batch.count == 0);
    return status;
}

static void feed_delivers_each_executed_command_once(void) {
    uint64_t first, again, second, third;
    oar_propose_options in;
    oar_call *call;
    OAR_INIT(&in);
    start(true);
    OK(oar_session_open(server, 0, WAIT_MAX, &in.session));
    in.sequence = in.floor = 1;
    OK(oar_propose_indexed(server, &in, "one", 3, WAIT_MAX, NULL, NULL, &first));
    OK(oar_propose_indexed(server, &in, "one", 3, WAIT_MAX, NULL, NULL, &again));
    CHECK(again == first);
    OK(oar_client_propose_start(client, NULL, NULL, 0, &call));
    OK(oar_call_wait(call, WAIT_MAX, NULL, NULL));
    OK(oar_call_index(call, &second));
    OK(oar_call_free(call));
    third = increment(client, 3);
    for (int remote = 0; remote < 2; remote++) {
        oar_feed *feed = open_feed(0, 0, 0, remote);
        oar_feed_item item = next_item(feed);
        CHECK(item.kind == OAR_ITEM_COMMAND && item.index == first && item.term > 0 && item.data_len == 3 && memcmp(item.data, "one", 3) == 0);
        CHECK(memcmp(item.data, batch.items + batch.count, item.data_len) == 0 && batch.bytes >= batch.count * sizeof item + 3);
        item = next_item(feed);
        CHECK(item.index == second && item.data == NULL && item.data_len == 0);
        OK(oar_feed_free(feed));
        feed = open_feed(item.index + 1, item.chain, 0, remote);
        CHECK(next_item(feed).index == third && batch.from > third);
        OK(oar_feed_free(feed));

        feed = open_feed(item.index + 1, item.chain ^ 1, 0, remote);
        IS(end_of(feed), OAR_ERR_FEED_HISTORY);
        CHECK(batch.from == item.index + 1 && batch.chain == (item.chain ^ 1));
        OK(oar_feed_free(feed));
        feed = open_feed(third + 1000, 0, 0, remote);
        IS(end_of(feed), OAR_ERR_FEED_AHEAD);
        IS(oar_feed_next(feed, 0, &batch), OAR_ERR_FEED_AHEAD);
        OK(oar_feed_free(feed));
    }
    stop(NULL);
}

static void event_loop_reads_a_feed_from_now(void) {
    struct pollfd watched = {.events = POLLIN};
    start(true);
    (void)increment(client, 1);
    oar_feed *feed = open_feed(OAR_FEED_NOW, 0, 0, true);
    OK(oar_feed_fd(feed, &watched.fd));
    OK(oar_feed_next(feed, WAIT_MAX, &batch));
    CHECK(batch.count == 0 && batch.from != OAR_FEED_NOW);
    for (int i = 0; i < 20; i++) {
        uint64_t index = increment(client, 2);
        do {
            CHECK(poll(&watched, 1, 120000) == 1);
            OK(oar_feed_next(feed, 0, &batch));
        } while (batch.count == 0);
        CHECK(batch.count == 1 && batch.items[0].index == index);
        oar_feed_batch last;
        oar_status status;
        do { /* a timeout reports the position, even into a new struct */
            last = batch;
            OAR_INIT(&batch);
        } while ((status = oar_feed_next(feed, 0, &batch)) == OAR_OK);
        IS(status, OAR_ERR_TIMEOUT);
        CHECK(batch.count == 0 && batch.from > index && batch.from == last.from && batch.chain == last.chain);
        IS(oar_feed_next(feed, -2, &batch), OAR_ERR_ARGUMENT);
        CHECK(batch.from == last.from && batch.chain == last.chain);
    }
    EVENTUALLY(oar_feed_next(feed, 0, &batch) == OAR_ERR_TIMEOUT && poll(&watched, 1, 0) == 0);
    OK(oar_feed_close(feed));
    CHECK(poll(&watched, 1, 0) == 1);
    IS(oar_feed_next(feed, 0, &batch), OAR_ERR_CLOSED);
    stop(feed);
}

/* Reads a snapshot of the board, compares it with the board, and returns its index. */
static uint64_t check_snapshot(oar_feed *feed, uint64_t position) {
    size_t size = sizeof board.counters + board.padding, got = 0;
    unsigned char *bytes = malloc(size);
    oar_feed_item begin = next_item(feed), item;
    CHECK(bytes != NULL && begin.kind == OAR_ITEM_SNAPSHOT_BEGIN);
    for (; (item = next_item(feed)).kind == OAR_ITEM_SNAPSHOT_DATA; got += item.data_len) {
        CHECK(item.data_len <= size - got && item.data_len < board.padding && batch.from == position);
        memcpy(bytes + got, item.data, item.data_len);
    }
    CHECK(item.kind == OAR_ITEM_SNAPSHOT_END && item.index == begin.index && batch.from == item.index + 1 && batch.chain == item.chain);
    CHECK(got == size && memcmp(bytes, board.counters, sizeof board.counters) == 0);
    for (size_t i = 0; i < board.padding; i++) CHECK(bytes[sizeof board.counters + i] == i % 251);
    free(bytes);
    return item.index;
}

static void late_reader_gets_the_first_index_or_a_snapshot(void) {
    static char large[64 << 10];
    uint64_t last = 0;
    board.padding = (2 << 20) + 77;
    start(true);
    oar_feed *idle = open_feed(0, 0, 0, true); /* a reader that never reads does not hold the log */
    for (int round = 0; round < 3; round++) {
        for (int i = 0; i < 8; i++) OK(oar_propose_indexed(server, NULL, large, sizeof large, WAIT_MAX, NULL, NULL, &last));
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    oar_feed *feed;
    oar_status status;
    do { /* the log is cut in the background */
        feed = open_feed(1, 0, 0, true);
        status = oar_feed_next(feed, WAIT_MAX, &batch);
        OK(oar_feed_free(feed));
    } while (status == OAR_OK);
    IS(status, OAR_ERR_FEED_GONE);
    CHECK(batch.first > 1 && batch.first <= info_of(server).last_index + 1);
    for (int remote = 0; remote < 2; remote++) {
        uint64_t from = remote ? 1 : OAR_FEED_NOW;
        feed = open_feed(from, 0, OAR_FEED_WITH_SNAPSHOTS, remote);
        CHECK(check_snapshot(feed, from) >= last);
        last = increment(client, 5);
        CHECK(next_item(feed).index == last);
        OK(oar_feed_free(feed));
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    feed = open_feed(1, 0, OAR_FEED_WITH_SNAPSHOTS, true); /* this one is freed in the middle of its snapshot */
    CHECK(next_item(feed).kind == OAR_ITEM_SNAPSHOT_BEGIN && next_item(feed).kind == OAR_ITEM_SNAPSHOT_DATA);
    OK(oar_feed_free(idle));
    stop(feed);
}

static void *read_until_closed(void *feed) {
    oar_feed_batch mine;
    oar_status status;
    OAR_INIT(&mine);
    while ((status = oar_feed_next(feed, OAR_FOREVER, &mine)) == OAR_OK) {}
    CHECK(status == OAR_ERR_CLOSED || status == OAR_ERR_HANDLE);
    return NULL;
}

static void closing_ends_a_reader_that_waits(void) {
    enum { CLOSED, FREED, OF_CLIENT, OF_SERVER, FEEDS };
    oar_feed *feeds[FEEDS], *late;
    pthread_t readers[FEEDS];
    start(true);
    for (int i = 0; i < FEEDS; i++) {
        feeds[i] = open_feed(OAR_FEED_NOW, 0, 0, i != OF_SERVER);
        OK(oar_feed_next(feeds[i], WAIT_MAX, &batch));
        readers[i] = spawn(read_until_closed, feeds[i]);
    }
    CHECK(counts().feeds == FEEDS);
    OK(oar_feed_close(feeds[CLOSED]));
    join(readers[CLOSED]);
    OK(oar_feed_free(feeds[FREED]));
    join(readers[FREED]);
    OK(oar_client_close(client));
    IS(oar_client_feed(client, NULL, &late), OAR_ERR_CLOSED);
    OK(oar_client_free(client));
    join(readers[OF_CLIENT]);
    free_board(server);
    join(readers[OF_SERVER]);
    for (int i = 0; i < FEEDS; i++) {
        IS(oar_feed_next(feeds[i], 0, &batch), i == FREED ? OAR_ERR_HANDLE : OAR_ERR_CLOSED);
        if (i != FREED) OK(oar_feed_free(feeds[i]));
    }
}

static void each_group_has_its_own_feed(void) {
    static struct board other;
    const uint64_t members[] = {1};
    oar_group_options group;
    oar_propose_options in;
    oar_feed_options o;
    oar_feed *feed;
    uint64_t index;
    OAR_INIT(&group), OAR_INIT(&in), OAR_INIT(&o), OAR_INIT(&batch);
    start(false);
    group.machine = &board_callbacks, group.machine_user_data = &other, group.members = members, group.member_count = 1;
    OK(oar_server_open_group(server, 2, &group));
    OK(oar_server_wait_group_ready(server, 2, WAIT_MAX));
    (void)increment(client, 1);
    o.group = in.group = 2;
    OK(oar_propose_indexed(server, &in, "second", 6, WAIT_MAX, NULL, NULL, &index));
    OK(oar_server_feed(server, &o, &feed));
    oar_feed_item item = next_item(feed);
    CHECK(item.index == index && item.data_len == 6);
    OK(oar_feed_free(feed));
    o.group = 3;
    OK(oar_server_feed(server, &o, &feed));
    IS(end_of(feed), OAR_ERR_NO_GROUP);
    stop(feed);
}

static void bad_arguments_open_no_feed(void) {
    oar_feed_options o;
    oar_feed *feed = BOGUS(oar_feed, 1);
    oar_config *config = cluster_config(1, true);
    oar_server *unstarted = open_server(config, 1, &board_callbacks, NULL);
    IS(oar_server_feed(unstarted, NULL, &feed), OAR_ERR_ORDER);
    CHECK(feed == NULL);
    OK(oar_server_free(unstarted));
    OK(oar_config_free(config));
    start(true);
    IS(oar_server_feed(server, NULL, NULL), OAR_ERR_ARGUMENT);
    OAR_INIT(&o), o.struct_size = 8;
    IS(oar_server_feed(server, &o, &feed), OAR_ERR_STRUCT_SIZE);
    OAR_INIT(&o), o.flags = 4;
    IS(oar_server_feed(server, &o, &feed), OAR_ERR_FLAGS);
    OAR_INIT(&o), o.group = 1;
    IS(oar_client_feed(client, &o, &feed), OAR_ERR_ARGUMENT);
    OAR_INIT(&o), o.from = OAR_FEED_NOW, o.chain = 1;
    IS(oar_client_feed(client, &o, &feed), OAR_ERR_ARGUMENT);
    IS(oar_propose_indexed(server, NULL, "x", 1, WAIT_MAX, NULL, NULL, NULL), OAR_ERR_ARGUMENT);
    CHECK(board.counters['x' % KEYS] == 0);
    feed = open_feed(0, 0, 0, false);
    IS(oar_feed_next(feed, -2, &batch), OAR_ERR_ARGUMENT);
    IS(oar_feed_next(feed, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_feed_fd(feed, NULL), OAR_ERR_ARGUMENT);
    stop(feed);
}

const struct test feed_tests[] = {
    TEST(feed, feed_delivers_each_executed_command_once),
    TEST(feed, event_loop_reads_a_feed_from_now),
    TEST(feed, late_reader_gets_the_first_index_or_a_snapshot),
    TEST(feed, closing_ends_a_reader_that_waits),
    TEST(feed, each_group_has_its_own_feed),
    TEST(feed, bad_arguments_open_no_feed),
    {NULL, NULL},
};
