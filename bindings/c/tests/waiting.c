/* Queries that wait for a later state, and the ways to end their wait. */
#include "board.h"

static struct board board;
static oar_server *server;
static oar_client *client;
static const struct goal unreached = {0, 1000};

static void start(bool pull) {
    oar_config *config = cluster_config(1, true);
    server = start_board(config, &board, pull);
    OK(oar_client_open(config, NULL, &client));
    OK(oar_config_free(config));
}

static void stop(void) {
    OK(oar_client_free(client));
    free_board(server);
}

static oar_call *wait_for(uint32_t key, uint32_t value, bool remote) {
    struct goal goal = {key, value};
    oar_call *call;
    OK(remote ? oar_client_query_start(client, NULL, &goal, sizeof goal, &call) : oar_query_start(server, NULL, &goal, sizeof goal, &call));
    return call;
}

/* Checks a waiter's answer and the index that it reflects, and frees the call. */
static void check_answer(oar_call *call, uint32_t counter, uint64_t index_min) {
    void *answer;
    size_t len;
    uint64_t index;
    OK(oar_call_wait(call, WAIT_MAX, &answer, &len));
    OK(oar_call_index(call, &index));
    CHECK(take_counter(answer, len) == counter && index >= index_min);
    OK(oar_call_free(call));
}

static void wake_by_topic(bool pull) {
    uint64_t index = 0;
    start(pull);
    oar_call *local = wait_for(0, 2, false), *remote = wait_for(0, 2, true), *any = wait_for(ANY_KEY, 30, false);
    EVENTUALLY(waiters_of(server) == 3);
    int runs = GET(board.runs[0]);
    for (int i = 0; i < 30; i++) index = increment(client, 1);
    check_answer(any, 30, index);
    CHECK(GET(board.runs[0]) < runs + 10); /* a query may run without need, but not after every batch */
    (void)increment(client, 0);
    IS(oar_call_wait(local, 0, NULL, NULL), OAR_ERR_PENDING);
    IS(oar_call_index(local, &index), OAR_ERR_ORDER);
    index = increment(client, 0);
    check_answer(local, 2, index);
    check_answer(remote, 2, index);
    stop();
}

static void query_wakes_for_its_topic(void) { wake_by_topic(false); }
static void query_wakes_for_its_topic_in_pull_mode(void) { wake_by_topic(true); }

static oar_completion next_completion(oar_queue *queue) {
    oar_completion c;
    size_t count;
    OK(oar_queue_next(queue, WAIT_MAX, &c, sizeof c, 1, &count));
    return c;
}

static void queue_waiter(oar_queue *queue, uint64_t tag, bool remote, const oar_query_options *o) {
    OK(remote ? oar_client_query_queued(client, o, &unreached, sizeof unreached, queue, tag)
              : oar_query_queued(server, o, &unreached, sizeof unreached, queue, tag));
}

static void give_up_in_every_way(bool remote) {
    const oar_status timed_out = remote ? OAR_ERR_NOT_SENT : OAR_ERR_TIMEOUT;
    oar_queue *queue;
    oar_query_options brief;
    OAR_INIT(&brief);
    brief.timeout = 30 * OAR_MILLISECOND;
    start(false);
    IS(remote ? oar_client_query(client, NULL, &unreached, sizeof unreached, brief.timeout, NULL, NULL)
              : oar_query(server, NULL, &unreached, sizeof unreached, brief.timeout, NULL, NULL), timed_out);
    OK(oar_queue_new(&queue));
    queue_waiter(queue, 1, remote, &brief);
    CHECK(next_completion(queue).status == timed_out);
    EVENTUALLY(waiters_of(server) == 0);

    oar_call *cancelled = wait_for(0, 1, remote), *freed = wait_for(0, 1, remote);
    queue_waiter(queue, 2, remote, NULL), queue_waiter(queue, 2, remote, NULL), queue_waiter(queue, 3, remote, NULL);
    EVENTUALLY(waiters_of(server) == 5);
    OK(oar_call_cancel(cancelled));
    IS(oar_call_wait(cancelled, WAIT_MAX, NULL, NULL), OAR_ERR_NOT_SENT);
    CHECK(last_cause() == OAR_ERR_CANCELLED);
    OK(oar_call_free(freed));
    OK(oar_queue_cancel(queue, 2));
    OK(oar_queue_cancel(queue, 99));
    for (int i = 0; i < 2; i++) {
        oar_completion c = next_completion(queue);
        CHECK(c.tag == 2 && c.status == OAR_ERR_NOT_SENT && c.cause == OAR_ERR_CANCELLED);
    }
    EVENTUALLY(waiters_of(server) == 1);
    OK(oar_queue_free(queue));
    OK(oar_call_free(cancelled));
    EVENTUALLY(waiters_of(server) == 0 && counts().calls == 0);
    stop();
}

static void server_drops_a_query_whose_caller_gave_up(void) { give_up_in_every_way(false); }
static void client_drops_a_query_whose_caller_gave_up(void) { give_up_in_every_way(true); }

/* A call can time out while it is still in the inbox that another thread is draining. */
static void *wait_briefly(void *remote) {
    for (int i = 0; i < 150; i++) {
        if (remote != NULL) IS(oar_client_query(client, NULL, &unreached, sizeof unreached, 1, NULL, NULL), OAR_ERR_NOT_SENT);
        else IS(oar_query(server, NULL, &unreached, sizeof unreached, 1, NULL, NULL), OAR_ERR_TIMEOUT);
    }
    return NULL;
}

static void timeout_reaches_a_query_that_was_not_accepted_yet(void) {
    pthread_t threads[12];
    start(false);
    for (int i = 0; i < 12; i++) threads[i] = spawn(wait_briefly, i % 2 == 0 ? client : NULL);
    for (int i = 0; i < 12; i++) join(threads[i]);
    EVENTUALLY(waiters_of(server) == 0 && counts().calls == 0);
    stop();
}

static void *wait_until_closed(void *remote) {
    IS(remote != NULL ? oar_client_query(client, NULL, &unreached, sizeof unreached, OAR_FOREVER, NULL, NULL)
                      : oar_query(server, NULL, &unreached, sizeof unreached, OAR_FOREVER, NULL, NULL), OAR_ERR_CLOSED);
    return NULL;
}

static void closing_ends_waiting_queries(void) {
    for (int pull = 0; pull < 2; pull++) {
        start(pull);
        pthread_t local = spawn(wait_until_closed, NULL), remote = spawn(wait_until_closed, client);
        EVENTUALLY(waiters_of(server) == 2);
        OK(oar_client_free(client));
        join(remote);
        EVENTUALLY(waiters_of(server) == 1);
        free_board(server);
        join(local);
    }
}

struct outcome {
    int called;
    oar_status status;
};

static void record_outcome(void *user_data, const oar_completion *c) {
    struct outcome *o = user_data;
    o->status = c->status;
    ADD(o->called);
}

/* Such a call cannot be cancelled, and takes a shorter path. */
static void callback_without_a_timeout_waits_for_its_answer_or_the_close(void) {
    static struct outcome answered, closed;
    const struct goal next = {0, 1};
    start(false);
    OK(oar_query_async(server, NULL, &next, sizeof next, record_outcome, &answered));
    OK(oar_query_async(server, NULL, &unreached, sizeof unreached, record_outcome, &closed));
    EVENTUALLY(waiters_of(server) == 2);
    (void)increment(client, 0);
    EVENTUALLY(GET(answered.called) == 1);
    CHECK(answered.status == OAR_OK && GET(closed.called) == 0);
    stop();
    CHECK(answered.called == 1 && closed.called == 1 && closed.status == OAR_ERR_CLOSED);
}

/* The timer of this state machine increments counter 1 once counter 0 is positive. */
static int timer_due(void *b, int64_t *time) { return *time = 1, ((struct board *)b)->counters[0] > ((struct board *)b)->counters[1]; }
static oar_status timer_expires(void *b, uint64_t index, int64_t time) {
    const size_t lengths[] = {2, 0, 1};
    (void)index, (void)time;
    ((struct board *)b)->counters[1] = ((struct board *)b)->counters[0];
    IS(oar_wait_for("x", 1), OAR_ERR_ORDER);
    IS(oar_changed(NULL, 1), OAR_ERR_ARGUMENT);
    IS(oar_changed_batch("x", NULL, 1), OAR_ERR_ARGUMENT);
    return oar_changed_batch("ab\1", lengths, 3);
}

static void timer_marks_topics(void) {
    oar_state_machine callbacks = board_callbacks;
    callbacks.next_due = timer_due, callbacks.expire = timer_expires;
    server = start_single_with_client(&callbacks, (struct machine *)(void *)&board, &client);
    oar_call *call = wait_for(1, 1, false);
    EVENTUALLY(waiters_of(server) == 1);
    check_answer(call, 1, increment(client, 0));
    IS(oar_changed("x", 1), OAR_ERR_ORDER);
    IS(oar_wait_for("x", 1), OAR_ERR_ORDER);
    stop();
}

static oar_status any_command(void *user_data, uint64_t random, oar_buf *made) { return (void)user_data, oar_buf_append(made, &random, 1); }
static oar_status any_goal(void *user_data, uint64_t random, oar_buf *made) {
    struct goal goal = {(uint32_t)(random % (KEYS + 1)), (uint32_t)(random >> 8) % 12};
    return (void)user_data, oar_buf_append(made, &goal, sizeof goal);
}
static oar_status forgetful_board_new(void *user_data, uint64_t number, void **b) {
    OK(board_new(user_data, number, b));
    return ((struct board *)*b)->forgets = true, OAR_OK;
}

static void checks_find_a_topic_that_is_not_marked(void) {
    oar_state_machine callbacks = board_callbacks;
    oar_check_options o;
    OAR_INIT(&o);
    callbacks.destroy = free;
    o.machine = &callbacks, o.machine_new = board_new, o.command = any_command, o.query = any_goal;
    o.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED | OAR_CHECK_SERVER_THREADS, o.commands = 80, o.clusters = 1;
    OK(oar_sim_run(&o, NULL));
    o.machine_new = forgetful_board_new;
    FAILS_WITH(oar_state_machine_check(&o, NULL), OAR_ERR_CHECK_FAILED, "would keep waiting");
}

/* ---- A random run ---- */

enum { STEPS = 900 };

/* What the test knows without the library: the commands in their order, and what it has asked for. */
static struct {
    uint32_t counters[KEYS];
    struct { unsigned key; uint64_t index; } commands[STEPS];
    struct { struct goal goal; bool cancelled, completed; } waiters[STEPS];
    size_t command_count, waiter_count, completed, fed;
} oracle;

/* Returns the value that a counter had after the given index. */
static uint32_t counter_at(uint32_t key, uint64_t index) {
    uint32_t counter = 0;
    for (size_t i = 0; i < oracle.command_count; i++) counter += oracle.commands[i].key == key && oracle.commands[i].index <= index;
    return counter;
}

static void check_completion(oar_completion c) {
    uint32_t answer;
    CHECK(c.tag < oracle.waiter_count && !oracle.waiters[c.tag].completed);
    struct goal goal = oracle.waiters[c.tag].goal;
    oracle.waiters[c.tag].completed = true, oracle.completed++;
    if (c.status != OAR_OK) {
        CHECK(oracle.waiters[c.tag].cancelled && c.status == OAR_ERR_NOT_SENT && c.cause == OAR_ERR_CANCELLED);
        return;
    }
    CHECK(c.result_len == sizeof answer);
    memcpy(&answer, c.result, sizeof answer);
    CHECK(answer >= goal.value && answer == counter_at(goal.key, c.index));
}

/* Waits for every waiter that the oracle says must complete. A lost wake-up ends in a timeout here. */
static void collect_due_waiters(oar_queue *queue) {
    for (size_t i = 0; i < oracle.waiter_count; i++) {
        struct goal goal = oracle.waiters[i].goal;
        bool due = oracle.waiters[i].cancelled || oracle.counters[goal.key] >= goal.value;
        while (due && !oracle.waiters[i].completed) check_completion(next_completion(queue));
    }
}

/* Reads the feed up to the last command, and keeps in *resume where another feed would continue. */
static void collect_feed(oar_feed *feed, oar_feed_options *resume) {
    oar_feed_batch batch;
    for (OAR_INIT(&batch); oracle.fed < oracle.command_count; resume->from = batch.from, resume->chain = batch.chain) {
        OK(oar_feed_next(feed, WAIT_MAX, &batch));
        for (const oar_feed_item *item = batch.items; item < batch.items + batch.count; item++, oracle.fed++) {
            CHECK(oracle.fed < oracle.command_count && item->kind == OAR_ITEM_COMMAND && item->data_len == 1);
            CHECK(item->index == oracle.commands[oracle.fed].index && *(const unsigned char *)item->data == oracle.commands[oracle.fed].key);
        }
    }
}

/* Commands, waiters, cancellations and feed reads are mixed with crashes. */
static void run_with_crashes(oar_state_machine callbacks, oar_machine_factory machine_new) {
    unsigned seed = test_seed();
    oar_cluster_options o;
    oar_client_options any_server;
    oar_feed_options resume;
    oar_cluster *cluster;
    oar_queue *queue;
    oar_feed *feed;
    OAR_INIT(&o), OAR_INIT(&any_server), OAR_INIT(&resume);
    callbacks.destroy = free;
    o.machine = &callbacks, o.machine_new = machine_new, any_server.flags = seed % 2 ? OAR_CLIENT_READ_ANY : 0;
    OK(oar_cluster_new(&o, &cluster));
    OK(oar_cluster_start(cluster, 0));
    OK(oar_cluster_client(cluster, &any_server, &client));
    OK(oar_queue_new(&queue));
    OK(oar_client_feed(client, NULL, &feed));
    for (int step = 1; step <= STEPS; step++) {
        uint32_t choice = (uint32_t)rand_r(&seed) % 100, key = (uint32_t)rand_r(&seed) % KEYS, number = (uint32_t)rand_r(&seed);
        if (step % 150 == 0) {
            uint64_t victim = number % 3 + 1;
            OK(oar_cluster_start(cluster, 0));
            if (step % 300 == 0) OK(oar_cluster_leader(cluster, WAIT_MAX, &victim));
            OK(oar_cluster_crash(cluster, victim));
        } else if (choice < 35) {
            oracle.commands[oracle.command_count].key = key, oracle.counters[key]++;
            oracle.commands[oracle.command_count++].index = increment(client, key);
        } else if (choice < 75) {
            struct goal *goal = &oracle.waiters[oracle.waiter_count].goal;
            *goal = (struct goal){key, oracle.counters[key] + number % 12};
            OK(oar_client_query_queued(client, NULL, goal, sizeof *goal, queue, oracle.waiter_count++));
        } else if (choice < 85 && oracle.waiter_count > 0) {
            size_t tag = oracle.waiter_count - 1 - number % (oracle.waiter_count < 40 ? oracle.waiter_count : 40);
            oracle.waiters[tag].cancelled = true;
            OK(oar_queue_cancel(queue, tag));
        } else if (choice < 94) {
            collect_due_waiters(queue);
        } else if (choice < 98) {
            collect_feed(feed, &resume);
        } else {
            OK(oar_feed_free(feed));
            OK(oar_client_feed(client, &resume, &feed));
        }
    }
    collect_due_waiters(queue);
    collect_feed(feed, &resume);
    CHECK(oracle.completed > STEPS / 8 && oracle.fed > STEPS / 8);
    OK(oar_feed_free(feed));
    OK(oar_queue_free(queue));
    OK(oar_client_free(client));
    OK(oar_cluster_free(cluster));
}

static void waiters_and_feed_match_the_oracle_through_crashes(void) { run_with_crashes(board_callbacks, board_new); }

/* A board with timers, load and commit, which checks the thread of each transaction. A crash loses its whole storage. */
struct stored_board {
    struct board board;
    bool open;
    pthread_t owner;
    int64_t due;
};

static int commands_committed, timers_fired;

static void join_transaction(struct stored_board *b) {
    CHECK(!b->open || pthread_equal(b->owner, pthread_self()));
    b->open = true;
    b->owner = pthread_self();
    usleep(500); /* after a slow callback, Go is likely to continue on another thread */
}

static oar_status stored_apply(void *board, const oar_entry *entries, size_t count, oar_results *results) {
    join_transaction(board);
    ADD(commands_committed);
    ((struct stored_board *)board)->due = entries[0].time + 1;
    return board_callbacks.apply(board, entries, count, results);
}

static oar_status stored_restore(void *board, oar_reader *reader) {
    join_transaction(board);
    return board_callbacks.restore(board, reader);
}

static int stored_next_due(void *board, int64_t *time) {
    struct stored_board *b = board;
    if (b->open) join_transaction(b);
    *time = b->due;
    return b->due != 0;
}

static oar_status stored_expire(void *board, uint64_t index, int64_t time) {
    struct stored_board *b = board;
    (void)index;
    join_transaction(b);
    ADD(timers_fired);
    if (b->due <= time) b->due = 0;
    return OAR_OK;
}

static oar_status stored_commit(void *board, uint64_t index, uint32_t flags, const oar_record *records, size_t count) {
    (void)index, (void)flags, (void)records, (void)count;
    join_transaction(board);
    ((struct stored_board *)board)->open = false;
    return OAR_OK;
}

static oar_status stored_load(void *board, uint64_t *index, oar_records *records) {
    (void)board, (void)records;
    *index = 0;
    return OAR_OK;
}

static oar_status stored_query(void *board, const void *question, size_t len, oar_buf *answer) {
    CHECK(!((struct stored_board *)board)->open);
    return board_callbacks.query(board, question, len, answer);
}

static oar_status stored_prepare(void *board, void **snapshot) {
    CHECK(!((struct stored_board *)board)->open);
    return board_callbacks.snapshot_prepare(board, snapshot);
}

static oar_status stored_new(void *user_data, uint64_t number, void **board) {
    (void)user_data, (void)number;
    return (*board = calloc(1, sizeof(struct stored_board))) != NULL ? OAR_OK : oar_fail("no memory");
}

static void waiters_and_feed_match_while_transactions_keep_their_thread(void) {
    oar_state_machine v = board_callbacks;
    v.apply = stored_apply, v.restore = stored_restore, v.query = stored_query, v.snapshot_prepare = stored_prepare;
    v.next_due = stored_next_due, v.expire = stored_expire, v.load = stored_load, v.commit = stored_commit;
    run_with_crashes(v, stored_new);
    CHECK(GET(commands_committed) > 0 && GET(timers_fired) > 0);
}

const struct test waiting_tests[] = {
    TEST(waiting, query_wakes_for_its_topic),
    TEST(waiting, query_wakes_for_its_topic_in_pull_mode),
    TEST(waiting, server_drops_a_query_whose_caller_gave_up),
    TEST(waiting, client_drops_a_query_whose_caller_gave_up),
    TEST(waiting, timeout_reaches_a_query_that_was_not_accepted_yet),
    TEST(waiting, closing_ends_waiting_queries),
    TEST(waiting, callback_without_a_timeout_waits_for_its_answer_or_the_close),
    TEST(waiting, timer_marks_topics),
    TEST(waiting, checks_find_a_topic_that_is_not_marked),
    TEST(waiting, waiters_and_feed_match_the_oracle_through_crashes),
    TEST(waiting, waiters_and_feed_match_while_transactions_keep_their_thread),
    {NULL, NULL},
};
