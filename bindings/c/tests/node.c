/* Servers that are created, joined and left in code, that repair themselves, and that work only while they lead. */
#include "harness.h"

#include <sys/socket.h>

enum { N = 3 };

static struct member {
    struct machine machine;
    char address[32], dir[16];
    oar_server *server;
    oar_client *client;
    bool pull; /* a worker thread runs the state machine */
    bool witness;
    pthread_t worker;
} members[N];

static const char *settings[] = {"timing.election_timeout_min=500ms", "timing.election_timeout_max=1s", "timing.heartbeat_interval=50ms",
                                 "log.repair=false"};

static void assign_addresses(void) {
    int port = free_ports(N);
    for (int i = 0; i < N; i++) {
        (void)snprintf(members[i].address, sizeof members[i].address, "127.0.0.1:%d", port + i);
        (void)snprintf(members[i].dir, sizeof members[i].dir, "data/%d", i + 1);
    }
}

static oar_node_options node_options(int i) {
    oar_node_options n;
    OAR_INIT(&n);
    n.id = (uint64_t)i + 1, n.cluster = "sums", n.data_dir = members[i].dir, n.address = members[i].address;
    n.settings = settings, n.setting_count = sizeof settings / sizeof settings[0];
    return n;
}

/* Runs a sum in pull mode. Every command adds 1 and has an empty result. */
static void *pull_worker(void *member) {
    static const uint32_t lengths[1024];
    struct member *m = member;
    long captured = 0, restored;
    size_t got;
    oar_work w;
    for (OAR_INIT(&w);;) {
        OK(oar_work_next(m->server, OAR_WORK_ALL, OAR_FOREVER, &w));
        if (w.kind == OAR_WORK_CLOSED) return NULL;
        if (w.kind == OAR_WORK_APPLY) PUT(m->machine.sum, m->machine.sum + (long)w.entry_count);
        if (w.kind == OAR_WORK_SNAPSHOT_PREPARE) captured = m->machine.sum;
        if (w.kind == OAR_WORK_SNAPSHOT_WRITE) OK(oar_writer_write(w.writer, &captured, sizeof captured));
        if (w.kind == OAR_WORK_RESTORE) {
            OK(oar_reader_read(w.reader, &restored, sizeof restored, &got));
            PUT(m->machine.sum, restored), ADD(m->machine.restored);
        }
        OK(oar_work_done(m->server, w.id, OAR_OK, lengths, w.entry_count * sizeof lengths[0]));
    }
}

static oar_server *open_with(int i, oar_node_options n, const oar_state_machine *vtable) {
    oar_server_options o;
    OAR_INIT(&o);
    machine_init(&members[i].machine);
    if (members[i].pull) o.flags = OAR_SERVER_PULL;
    else o.machine = vtable, o.machine_user_data = &members[i].machine;
    if (members[i].witness) o.flags |= OAR_SERVER_WITNESS;
    OK(oar_server_open_node(&n, &o, &members[i].server));
    return members[i].server;
}

static oar_server *open_member(int i) { return open_with(i, node_options(i), &machine_full); }

/* Finishes the start of a member. The worker starts only now, which shows that starting a server needs no worker. */
static void attach(int i) {
    if (members[i].pull) members[i].worker = spawn(pull_worker, &members[i]);
    OK(oar_server_client(members[i].server, NULL, &members[i].client));
}

static void start_member(int i) {
    OK(oar_server_start(open_member(i)));
    attach(i);
}

static void free_member(int i) {
    struct member *m = &members[i];
    OK(oar_client_free(m->client));
    if (m->server != NULL) OK(oar_server_close(m->server));
    if (m->server != NULL && m->pull) join(m->worker);
    OK(oar_server_free(m->server));
    m->server = NULL, m->client = NULL;
}

static void free_members(void) {
    for (int i = 0; i < N; i++) free_member(i);
}

static void create_cluster(void) {
    oar_member initial[N];
    assign_addresses();
    for (int i = 0; i < N; i++) OAR_INIT(&initial[i]), initial[i].id = (uint64_t)i + 1, initial[i].address = members[i].address;
    for (int i = 0; i < N; i++) {
        OK(oar_server_create(open_member(i), initial, N));
        attach(i);
    }
    for (int i = 0; i < N; i++) OK(oar_server_wait_ready(members[i].server, WAIT_MAX));
}

static long take_number(void *bytes, size_t len) {
    char text[32] = "";
    CHECK(len < sizeof text);
    if (len > 0) memcpy(text, bytes, len);
    oar_free(bytes);
    return atol(text);
}

static long increment_through(int i) {
    void *result;
    size_t len;
    OK(oar_client_propose(members[i].client, NULL, "+1", 2, WAIT_MAX, &result, &len));
    return take_number(result, len);
}

static long read_through(int i) {
    void *answer;
    size_t len;
    OK(oar_client_query(members[i].client, NULL, NULL, 0, WAIT_MAX, &answer, &len));
    return take_number(answer, len);
}

/* Retries, because a transfer fails while its target is still catching up. */
static void make_leader(int i) { EVENTUALLY(oar_client_transfer_leadership(members[i].client, (uint64_t)i + 1, WAIT_MAX) == OAR_OK); }

static bool has_problem(int i, const char *part) {
    char *text;
    OK(oar_server_problems(members[i].server, &text));
    bool found = part == NULL ? text[0] != 0 : strstr(text, part) != NULL;
    CHECK(text[0] == 0 || text[strlen(text) - 1] == '\n');
    oar_free(text);
    return found;
}

static void cluster_grows_and_shrinks(void) {
    assign_addresses();
    OK(oar_server_create(open_member(0), NULL, 0));
    attach(0);
    CHECK(increment_through(0) == 1);
    for (int i = 1; i < N; i++) {
        OK(oar_server_join(open_member(i), members[i - 1].address, 0, WAIT_MAX));
        attach(i);
        CHECK(increment_through(i) == i + 1);
    }
    EVENTUALLY(info_of(members[0].server).voters == N);
    make_leader(0);
    EVENTUALLY(oar_propose(members[1].server, NULL, "+0", 2, WAIT_MAX, NULL, NULL) == OAR_ERR_NOT_LEADER);

    free_member(1); /* A restart needs only the id and the directory. */
    oar_node_options least;
    OAR_INIT(&least);
    least.id = 2, least.data_dir = members[1].dir;
    OK(oar_server_start(open_with(1, least, &machine_full)));
    attach(1);
    CHECK(read_through(1) == N);

    EVENTUALLY(oar_server_leave(members[2].server, WAIT_MAX) == OAR_OK);
    IS(oar_server_wait_stopped(members[2].server, 0), OAR_ERR_CLOSED);
    EVENTUALLY(info_of(members[0].server).voters == N - 1);
    CHECK(increment_through(2) == N + 1); /* The client outlives its server. */
    free_members();
}

static void removed_server_cannot_join_again(void) {
    oar_change change;
    oar_order request;
    create_cluster();
    OAR_INIT(&change), OAR_INIT(&request);
    change.kind = OAR_CHANGE_REMOVE, change.id = 3, request.changes = &change, request.change_count = 1;
    EVENTUALLY(oar_client_change_membership(members[1].client, &request, WAIT_MAX, NULL, NULL) == OAR_OK);
    EVENTUALLY(info_of(members[2].server).flags & OAR_GROUP_REMOVED);
    free_member(2);
    FAILS_WITH(oar_server_join(open_member(2), members[0].address, 0, WAIT_MAX), OAR_ERR_REFUSED, "removed");
    free_members();
}

static void failed_create_can_be_continued(void) {
    assign_addresses();
    IS(oar_server_start(open_member(0)), OAR_ERR_NOT_FORMATTED);
    OK(oar_server_create(members[0].server, NULL, 0));
    IS(oar_server_create(members[0].server, NULL, 0), OAR_ERR_ORDER);
    oar_node_options same_port = node_options(1);
    same_port.address = members[0].address;
    same_port.cluster = "other sums";
    FAILS_WITH(oar_server_create(open_with(1, same_port, &machine_full), NULL, 0), OAR_ERR_ADDRESS, "call oar_server_start");
    free_member(0);
    OK(oar_server_start(members[1].server));
    OK(oar_server_wait_ready(members[1].server, WAIT_MAX));
    FAILS_WITH(oar_server_create(open_member(0), NULL, 0), OAR_ERR_FORMATTED, "data/1");
    free_members();
}

static void join_covers_or_reports_every_group(void) {
    static struct machine second;
    const uint64_t first_id = 1;
    oar_group_options group;
    assign_addresses();
    OK(oar_server_create(open_member(0), NULL, 0));
    OAR_INIT(&group);
    machine_init(&second);
    group.machine = &machine_full, group.machine_user_data = &second, group.members = &first_id, group.member_count = 1;
    OK(oar_server_open_group(members[0].server, 2, &group));
    OK(oar_server_join(open_member(1), members[0].address, 0, WAIT_MAX));
    CHECK(has_problem(1, "but not groups [2]"));
    OK(oar_server_leave(members[1].server, WAIT_MAX));
    free_member(1);
    CHECK(system("rm -r data/2") == 0);
    static struct machine joining;
    oar_group_info info;
    OAR_INIT(&info);
    machine_init(&joining);
    group.flags = OAR_OPEN_AT_START, group.machine_user_data = &joining;
    OK(oar_server_open_group(open_member(2), 2, &group));
    OK(oar_server_join(members[2].server, members[0].address, 0, WAIT_MAX));
    OK(oar_server_group_info(members[0].server, 2, &info));
    CHECK(info.voters == 2);
    OK(oar_server_leave(members[2].server, WAIT_MAX));
    EVENTUALLY(oar_server_group_info(members[0].server, 2, &info) == OAR_OK && info.voters == 1);
    oar_node_options n = node_options(1);
    n.id = 4, n.flags = OAR_NODE_DEFAULT_GROUP_ONLY; /* A removed id cannot join again. */
    OK(oar_server_join(open_with(1, n, &machine_full), members[0].address, 0, WAIT_MAX));
    CHECK(!has_problem(1, "but not groups"));
    OK(oar_server_leave(members[1].server, WAIT_MAX));
    free_members();
}

static void lost_disk_is_replaced_only_on_request(void) {
    create_cluster();
    CHECK(increment_through(0) == 1);
    free_member(2);
    CHECK(system("rm -r data/3") == 0);
    FAILS_WITH(oar_server_join(open_member(2), members[0].address, 0, WAIT_MAX), OAR_ERR_MEMBER_EXISTS, "OAR_JOIN_REPLACE_DISK");
    IS(oar_server_start(members[2].server), OAR_ERR_CLOSED);
    free_member(2);
    OK(oar_server_join(open_member(2), members[0].address, OAR_JOIN_REPLACE_DISK, WAIT_MAX));
    EVENTUALLY(GET(members[2].machine.sum) == 1);
    free_members();
}

/* Starts a member from the list of all members, which also supplies its address. */
static void run_member(int i, oar_node_options n, uint32_t flags) {
    oar_member list[N];
    for (int k = 0; k < N; k++) OAR_INIT(&list[k]), list[k].id = (uint64_t)k + 1, list[k].address = members[k].address;
    n.address = NULL;
    OK(oar_server_run(open_with(i, n, &machine_full), list, N, flags));
    attach(i);
}

static void run_members(void) {
    for (int i = N - 1; i >= 0; i--) run_member(i, node_options(i), 0);
    for (int i = 0; i < N; i++) OK(oar_server_wait_ready(members[i].server, WAIT_MAX));
}

static void one_call_creates_and_restarts_a_cluster(void) {
    assign_addresses();
    for (long sum = 1; sum <= 2; sum++) {
        run_members();
        CHECK(increment_through(0) == sum && read_through(2) == sum);
        free_members();
    }
}

static void one_call_replaces_a_lost_disk_only_on_request(void) {
    assign_addresses();
    run_members();
    CHECK(increment_through(0) == 1);
    free_member(2);
    CHECK(system("rm -r data/3") == 0);
    run_member(2, node_options(2), 0);
    FAILS_WITH(oar_server_wait_ready(members[2].server, WAIT_MAX), OAR_ERR_MEMBER_EXISTS, "OAR_JOIN_REPLACE_DISK");
    FAILS_WITH(oar_server_wait_stopped(members[2].server, WAIT_MAX), OAR_ERR_MEMBER_EXISTS, "OAR_JOIN_REPLACE_DISK");
    IS(oar_propose(members[2].server, NULL, "+1", 2, WAIT_MAX, NULL, NULL), OAR_ERR_MEMBER_EXISTS);
    CHECK(access("data/3/log", F_OK) != 0);
    free_member(2);
    run_member(2, node_options(2), OAR_JOIN_REPLACE_DISK);
    OK(oar_server_wait_ready(members[2].server, WAIT_MAX));
    CHECK(GET(members[2].machine.sum) == 1);
    free_members();
}

static void one_call_starts_three_servers_from_a_backup(void) {
    assign_addresses();
    run_members();
    CHECK(increment_through(0) == 1);
    OK(oar_client_backup(members[0].client, "one.backup", WAIT_MAX));
    free_members();
    CHECK(system("rm -r data") == 0);
    FILE *file = fopen("settings.toml", "w");
    CHECK(file != NULL);
    CHECK(fputs("cluster.name = 'restored sums'\nstart.from_backup = 'one.backup'\n", file) >= 0 && fclose(file) == 0);
    for (long sum = 2; sum < 2 + 2 * N;) { /* The second start ignores the backup. */
        for (int i = 0; i < N; i++) {
            oar_node_options n = node_options(i);
            n.cluster = "restored sums", n.initial_backup = "one.backup";
            if (i == 0) { /* This server gets the same options from a file. */
                n.cluster = n.initial_backup = NULL;
                n.settings_file = "settings.toml";
            }
            run_member(i, n, 0);
        }
        for (int i = 0; i < N; i++) CHECK(increment_through(i) == sum++);
        free_members();
    }
}

static void one_call_creates_no_cluster_if_that_is_forbidden(void) {
    assign_addresses();
    for (int i = 0; i < N; i++) {
        oar_node_options n = node_options(i);
        n.flags = OAR_NODE_NO_BOOTSTRAP;
        run_member(i, n, 0);
    }
    EVENTUALLY(has_problem(0, "OAR_NODE_NO_BOOTSTRAP"));
    IS(oar_server_wait_ready(members[0].server, 0), OAR_ERR_TIMEOUT);
    oar_client *client;
    OK(oar_server_client(members[0].server, NULL, &client));
    FAILS_WITH(oar_client_bootstrap(client, WAIT_MAX), OAR_ERR_CHANGE_IMPOSSIBLE, "OAR_NODE_NO_BOOTSTRAP");
    OK(oar_client_free(client));
    oar_identity who;
    oar_query_options stale;
    OAR_INIT(&who), OAR_INIT(&stale);
    stale.consistency = OAR_STALE;
    IS(oar_server_identity(members[0].server, &who), OAR_ERR_NOT_READY);
    CHECK(oar_status_class(oar_propose(members[0].server, NULL, "+1", 2, WAIT_MAX, NULL, NULL)) & OAR_CLASS_RETRYABLE);
    CHECK(oar_status_class(oar_query(members[0].server, &stale, NULL, 0, WAIT_MAX, NULL, NULL)) & OAR_CLASS_RETRYABLE);
    CHECK(access("data/1/log", F_OK) != 0);
    free_members();
}

static void calls_name_the_missing_bootstrap(void) {
    int port = free_ports(N);
    assign_addresses();
    /* LOCALHOST reaches the loopback interface, but is a host name like any other. */
    for (int i = 0; i < N; i++) (void)snprintf(members[i].address, sizeof members[i].address, "LOCALHOST:%d", port + i);
    for (int i = 0; i < N; i++) {
        oar_node_options n = node_options(i);
        n.flags = OAR_NODE_INSECURE;
        run_member(i, n, 0);
    }
    for (int i = 0; i < N; i++) EVENTUALLY(has_problem(i, "oarlock bootstrap"));
    FAILS_WITH(oar_server_wait_ready(members[0].server, 0), OAR_ERR_TIMEOUT, "oarlock bootstrap");
    CHECK(oar_client_propose(members[0].client, NULL, "+1", 2, OAR_SECOND, NULL, NULL) != OAR_OK);
    HAS(oar_last_error(), "oarlock bootstrap");
    OK(oar_client_bootstrap(members[1].client, WAIT_MAX));
    CHECK(increment_through(0) == 1);
    free_members();
}

static void witness_executes_nothing_until_it_starts_as_a_full_member(void) {
    const oar_state_machine *vtables[] = {NULL, &machine_full};
    long sum = 0;
    assign_addresses();
    for (size_t k = 0; k < 2; k++) {
        oar_member list[N];
        oar_group_info info;
        for (int i = 0; i < N; i++) OAR_INIT(&list[i]), list[i].id = (uint64_t)i + 1, list[i].address = members[i].address;
        members[2].witness = true;
        OK(oar_server_run(open_with(2, node_options(2), vtables[k]), list, N, 0));
        attach(2);
        for (int i = 0; i < 2; i++) run_member(i, node_options(i), 0);
        CHECK(increment_through(2) == ++sum && read_through(2) == sum);
        OK(oar_server_wait_ready(members[2].server, WAIT_MAX));
        OAR_INIT(&info);
        OK(oar_server_group_info(members[2].server, 0, &info));
        CHECK(info.flags & OAR_GROUP_WITNESS);
        FAILS_WITH(oar_query(members[2].server, NULL, NULL, 0, WAIT_MAX, NULL, NULL), OAR_ERR_BEHIND, "witness");
        CHECK(GET(members[2].machine.sum) == 0);
        free_members();
    }
    members[2].witness = false;
    run_members();
    CHECK(GET(members[2].machine.sum) == sum);
    free_members();
}

static char silent_address[32];

static void *join_silent_cluster(void *unused) {
    IS(oar_server_join(members[0].server, silent_address, 0, OAR_FOREVER), OAR_ERR_CLOSED);
    return unused;
}

static void join_ends_at_timeout_or_close(void) {
    int listener = silent_server(silent_address, sizeof silent_address);
    assign_addresses();
    (void)open_member(0);
    pthread_t joiner = spawn(join_silent_cluster, NULL);
    int connection = accept(listener, NULL, NULL); /* The join is now waiting for an answer. */
    OK(oar_server_close(members[0].server));
    join(joiner);
    IS(oar_server_join(open_member(1), silent_address, 0, 100 * OAR_MILLISECOND), OAR_ERR_TIMEOUT);
    IS(oar_server_wait_stopped(members[1].server, 0), OAR_ERR_CLOSED);
    CHECK(close(connection) == 0 && close(listener) == 0);
    free_members();
}

static void backup_creates_a_new_cluster(void) {
    assign_addresses();
    OK(oar_server_create(open_member(0), NULL, 0));
    attach(0);
    CHECK(increment_through(0) == 1);
    OK(oar_client_backup(members[0].client, "one.backup", WAIT_MAX));
    oar_node_options other = node_options(1);
    other.cluster = "restored sums";
    IS(oar_server_create_from_backup(open_with(1, other, &machine_full), "missing.backup"), OAR_ERR_NOT_FOUND);
    OK(oar_server_create_from_backup(members[1].server, "one.backup"));
    attach(1);
    CHECK(increment_through(1) == 2 && read_through(0) == 1);
    free_members();
}

/* Restarts server 3 from an older copy of its directory, as if its disk had lost writes. Returns the cluster's sum. */
static long lose_writes(const oar_state_machine *vtable, oar_identity *before) {
    settings[3] = "log.repair=true";
    create_cluster();
    make_leader(0);
    CHECK(increment_through(0) == 1);
    EVENTUALLY(GET(members[2].machine.sum) == 1);
    /* Restoring this snapshot makes the state machine non-empty before the repair begins. */
    if (vtable->restore != NULL) OK(oar_server_snapshot(members[2].server, 0, WAIT_MAX));
    OAR_INIT(before);
    OK(oar_server_identity(members[2].server, before));
    free_member(2);
    CHECK(system("cp -a data/3 older") == 0);
    start_member(2);
    for (long sum = 2; sum <= 6; sum++) {
        CHECK(increment_through(0) == sum);
        EVENTUALLY(GET(members[2].machine.sum) == sum);
    }
    free_member(2);
    CHECK(system("rm -r data/3 && mv older data/3") == 0);
    OK(oar_server_start(open_with(2, node_options(2), vtable)));
    attach(2);
    return 6;
}

static bool has_new_store(const oar_identity *before) {
    oar_identity now;
    OAR_INIT(&now);
    OK(oar_server_identity(members[2].server, &now));
    return memcmp(now.store, before->store, sizeof now.store) != 0;
}

static void running_server_repairs_itself(void) {
    oar_identity before;
    oar_events *events;
    oar_event event;
    long sum = lose_writes(&machine_full, &before);
    OK(oar_events_open(members[2].server, NULL, &events));
    while (!has_new_store(&before)) {
        CHECK(oar_barrier(members[2].server, 0, 10 * OAR_MILLISECOND) != OAR_ERR_CLOSED);
        IS(oar_server_wait_stopped(members[2].server, OAR_MILLISECOND), OAR_ERR_TIMEOUT);
    }
    OK(oar_server_wait_ready(members[2].server, WAIT_MAX));
    CHECK(increment_through(2) == ++sum);
    EVENTUALLY(oar_barrier(members[2].server, 0, WAIT_MAX) == OAR_OK);
    CHECK(GET(members[2].machine.sum) == sum); /* No command was executed twice. */
    CHECK(GET(members[2].machine.restored) == 2); /* The stored snapshot, and then the empty state. */
    make_leader(2);
    do { /* The subscription follows the new server. */
        OAR_INIT(&event);
        OK(oar_events_next(events, WAIT_MAX, &event));
    } while (event.kind != OAR_EVENT_ROLE || event.role != OAR_ROLE_LEADER);
    OK(oar_events_free(events));
    free_members();
}

static void running_server_repairs_itself_in_pull_mode(void) {
    members[2].pull = true;
    running_server_repairs_itself();
}

static void server_without_snapshots_is_repaired_at_restart(void) {
    oar_identity before;
    long sum = lose_writes(&machine_plain, &before);
    FAILS_WITH(oar_server_wait_stopped(members[2].server, WAIT_MAX), OAR_ERR_FENCED, "start the server again");
    CHECK(last_cause() == OAR_ERR_DAMAGED && has_problem(2, "start the server again"));
    IS(oar_barrier(members[2].server, 0, WAIT_MAX), OAR_ERR_FENCED);
    free_member(2);
    OK(oar_server_start(open_with(2, node_options(2), &machine_plain)));
    CHECK(has_new_store(&before));
    EVENTUALLY(GET(members[2].machine.sum) == sum);
    free_members();
}

static void leadership_and_problems_are_reported(void) {
    uint64_t first, second;
    create_cluster();
    make_leader(0);
    OK(oar_server_wait_leading(members[0].server, WAIT_MAX, &first));
    IS(oar_server_wait_deposed(members[0].server, first, 0), OAR_ERR_TIMEOUT);
    IS(oar_server_wait_leading(members[1].server, 20 * OAR_MILLISECOND, &second), OAR_ERR_TIMEOUT);
    CHECK(second == 0 && increment_through(2) == 1);
    make_leader(1);
    OK(oar_server_wait_deposed(members[0].server, first, WAIT_MAX));
    OK(oar_server_wait_leading(members[1].server, WAIT_MAX, &second));
    CHECK(second > first && GET(members[1].machine.sum) == 1 && !has_problem(1, NULL));
    IS(oar_propose(members[1].server, NULL, "fail two\nlines", 14, WAIT_MAX, NULL, NULL), OAR_ERR_UNKNOWN);
    OK(oar_server_wait_deposed(members[1].server, second, WAIT_MAX));
    FAILS_WITH(oar_server_wait_leading(members[1].server, WAIT_MAX, &second), OAR_ERR_FENCED, "two\nlines");
    CHECK(has_problem(1, "two lines"));
    free_members();
}

static void proposal_is_executed_only_in_its_term(void) {
    oar_propose_options old, current;
    oar_call *call;
    OAR_INIT(&old), OAR_INIT(&current);
    machine_init(&members[0].machine);
    oar_client *client;
    oar_server *server = start_single_with_client(&machine_plain, &members[0].machine, &client);
    OK(oar_server_wait_leading(server, WAIT_MAX, &old.term));
    OK(oar_propose(server, &old, "+1", 2, WAIT_MAX, NULL, NULL));
    OK(oar_step_down(server, 0, WAIT_MAX));
    OK(oar_server_wait_deposed(server, old.term, WAIT_MAX));
    OK(oar_server_wait_leading(server, WAIT_MAX, &current.term));
    FAILS_WITH(oar_propose(server, &old, "+10", 3, WAIT_MAX, NULL, NULL), OAR_ERR_NOT_LEADER, "in term");
    OK(oar_propose_start(server, &old, "+10", 3, &call));
    IS(oar_call_wait(call, WAIT_MAX, NULL, NULL), OAR_ERR_NOT_LEADER);
    OK(oar_call_free(call));
    FAILS_WITH(oar_client_propose(client, &current, "+10", 3, WAIT_MAX, NULL, NULL), OAR_ERR_ARGUMENT, "term must be 0");
    OK(oar_propose(server, &current, "+1", 2, WAIT_MAX, NULL, NULL));
    old.struct_size = offsetof(oar_propose_options, term); /* a program for ABI 1.8 has other data there */
    OK(oar_propose(server, &old, "+1", 2, WAIT_MAX, NULL, NULL));
    CHECK(sum_of(server) == 3);
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

/* Calls go through random members while others restart and leadership moves. A local sum is the oracle. */
static void random_members_execute_each_command_once(void) {
    unsigned seed = test_seed();
    long sum = 0;
    create_cluster();
    for (int step = 0; step < 120; step++) {
        int i = rand_r(&seed) % N, action = rand_r(&seed) % 16;
        if (action == 0) free_member(i), start_member(i);
        else if (action == 1) make_leader(i);
        else if (action < 6) CHECK(read_through(i) == sum);
        else CHECK(increment_through(i) == ++sum);
    }
    for (int i = 0; i < N; i++) EVENTUALLY(GET(members[i].machine.sum) == sum);
    free_members();
}

static void invalid_arguments_change_nothing(void) {
    const char *no_value[] = {"log.repair"}, *unknown_key[] = {"log.mend=true"};
    oar_server_options o;
    oar_client_options with_servers;
    oar_member initial;
    oar_server *server;
    oar_client *client;
    uint64_t term;
    assign_addresses();
    OAR_INIT(&o), OAR_INIT(&with_servers), OAR_INIT(&initial);
    o.machine = &machine_plain, with_servers.servers = "127.0.0.1:1";
    oar_node_options good = node_options(0), n = good;
    IS(oar_server_open_node(NULL, &o, &server), OAR_ERR_ARGUMENT);
    IS(oar_server_open_node(&n, NULL, &server), OAR_ERR_ARGUMENT);
    IS(oar_server_open_node(&n, &o, NULL), OAR_ERR_ARGUMENT);
    n = good, n.struct_size = 8;
    IS(oar_server_open_node(&n, &o, &server), OAR_ERR_STRUCT_SIZE);
    n = good, n.flags = 1u << 31;
    IS(oar_server_open_node(&n, &o, &server), OAR_ERR_FLAGS);
    n = good, n.id = 0;
    FAILS_WITH(oar_server_open_node(&n, &o, &server), OAR_ERR_ARGUMENT, ".id");
    n = good, n.data_dir = NULL;
    FAILS_WITH(oar_server_open_node(&n, &o, &server), OAR_ERR_ARGUMENT, ".data_dir");
    n = good, n.settings = no_value, n.setting_count = 1;
    FAILS_WITH(oar_server_open_node(&n, &o, &server), OAR_ERR_ARGUMENT, "key=value");
    n.settings = unknown_key;
    FAILS_WITH(oar_server_create(open_with(0, n, &machine_plain), NULL, 0), OAR_ERR_CONFIG, "log.mend");
    n = good, n.cluster = NULL;
    FAILS_WITH(oar_server_create(open_with(1, n, &machine_plain), NULL, 0), OAR_ERR_ARGUMENT, "oar_node_options.cluster");
    FAILS_WITH(oar_server_join(members[1].server, "127.0.0.1:1", 0, 0), OAR_ERR_ARGUMENT, "oar_node_options.cluster");
    const oar_member first = {.struct_size = sizeof first, .id = 1, .address = members[0].address};
    FAILS_WITH(oar_server_run(members[1].server, &first, 1, 0), OAR_ERR_ARGUMENT, "oar_node_options.cluster");
    server = open_member(2);
    IS(oar_server_run(server, NULL, 0, 0), OAR_ERR_ARGUMENT);
    IS(oar_server_run(server, NULL, 1, 0), OAR_ERR_ARGUMENT);
    IS(oar_server_run(server, &first, 1, 2), OAR_ERR_FLAGS);
    FAILS_WITH(oar_server_run(server, &first, 1, 0), OAR_ERR_CONFIG, "server 3");
    IS(oar_server_create(server, NULL, 1), OAR_ERR_ARGUMENT);
    IS(oar_server_create(server, &initial, 1), OAR_ERR_ARGUMENT);
    initial.id = 1, initial.address = members[0].address;
    FAILS_WITH(oar_server_create(server, &initial, 1), OAR_ERR_CONFIG, "does not include server 3");
    IS(oar_server_create_from_backup(server, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_join(server, NULL, 0, 0), OAR_ERR_ARGUMENT);
    IS(oar_server_join(server, members[0].address, 2, 0), OAR_ERR_FLAGS);
    IS(oar_server_join(server, members[0].address, 0, -2), OAR_ERR_ARGUMENT);
    IS(oar_server_leave(server, 0), OAR_ERR_ORDER);
    IS(oar_server_client(server, NULL, &client), OAR_ERR_ORDER);
    IS(oar_server_client(server, &with_servers, &client), OAR_ERR_ARGUMENT);
    IS(oar_server_problems(server, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_wait_leading(server, 0, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_wait_leading(server, 0, &term), OAR_ERR_ORDER);
    IS(oar_server_wait_deposed(server, 0, 0), OAR_ERR_ARGUMENT);
    CHECK(access("data", F_OK) != 0);
    free_members();
}

static void configured_server_can_join_but_not_create(void) {
    char *first_address;
    oar_config *config = cluster_config(2, true);
    set(config, "log.kind", "segments"), set(config, "member.2.founder", "false");
    OK(oar_server_format(config, 1));
    for (int i = 0; i < 2; i++) {
        machine_init(&members[i].machine);
        members[i].server = open_server(config, (uint64_t)i + 1, &machine_full, &members[i].machine);
    }
    FAILS_WITH(oar_server_create(members[1].server, NULL, 0), OAR_ERR_ORDER, "oar_server_format");
    const oar_member second = {.struct_size = sizeof second, .id = 2, .address = "127.0.0.1:1"};
    FAILS_WITH(oar_server_run(members[1].server, &second, 1, 0), OAR_ERR_ORDER, "oar_server_start");
    OK(oar_server_start(members[0].server));
    OK(oar_config_value(config, "member.1.address", &first_address));
    OK(oar_server_join(members[1].server, first_address, 0, WAIT_MAX));
    attach(1);
    CHECK(increment_through(1) == 1);
    oar_free(first_address);
    OK(oar_config_free(config));
    free_members();
}

static void parsed_list_has_the_struct_size_of_the_caller(void) {
    struct newer_member {
        oar_member known;
        uint64_t added[3];
    };
    char text[128];
    oar_member *list;
    size_t count;
    assign_addresses();
    (void)snprintf(text, sizeof text, "2@%s,\n1@%s", members[1].address, members[0].address);
    OK(oar_parse_members(text, sizeof(struct newer_member), &list, &count));
    memset(text, 0, sizeof text);
    CHECK(count == 2);
    for (size_t i = 0; i < count; i++) {
        const struct newer_member *m = (const struct newer_member *)list + i;
        CHECK(m->known.struct_size == sizeof *m && m->known.id == 2 - i && m->known.roles == 0);
        CHECK(strcmp(m->known.address, members[1 - i].address) == 0);
        CHECK(m->added[0] == 0 && m->added[1] == 0 && m->added[2] == 0);
    }
    const oar_node_options node = node_options(0);
    const oar_server_options options = {.struct_size = sizeof options, .machine = &machine_full, .machine_user_data = &members[0].machine};
    machine_init(&members[0].machine);
    OK(oar_server_open_node(&node, &options, &members[0].server));
    OK(oar_server_run(members[0].server, list, count, 0));
    oar_free(list);
    free_members();
}

static void refused_list_returns_no_members(void) {
    oar_member stale, *list = &stale;
    size_t count = 1;
    FAILS_WITH(oar_parse_members("1@a:1,b:2", sizeof *list, &list, &count), OAR_ERR_CONFIG, "b:2");
    CHECK(list == NULL && count == 0);
    FAILS_WITH(oar_parse_members("1@a:1,1@b:2", sizeof *list, &list, &count), OAR_ERR_CONFIG, "member 1 is listed twice");
    IS(oar_parse_members(NULL, sizeof *list, &list, &count), OAR_ERR_ARGUMENT);
    IS(oar_parse_members("1@a:1", sizeof *list, NULL, &count), OAR_ERR_ARGUMENT);
    IS(oar_parse_members("1@a:1", sizeof *list, &list, NULL), OAR_ERR_ARGUMENT);
    const size_t sizes[] = {0, sizeof(oar_member *), sizeof *list - 8, sizeof *list + 1, SIZE_MAX - 7};
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) IS(oar_parse_members("1@a:1", sizes[i], &list, &count), OAR_ERR_STRUCT_SIZE);
}

const struct test node_tests[] = {
    TEST(node, parsed_list_has_the_struct_size_of_the_caller),
    TEST(node, refused_list_returns_no_members),
    TEST(node, cluster_grows_and_shrinks),
    TEST(node, removed_server_cannot_join_again),
    TEST(node, failed_create_can_be_continued),
    TEST(node, lost_disk_is_replaced_only_on_request),
    TEST(node, one_call_creates_and_restarts_a_cluster),
    TEST(node, one_call_replaces_a_lost_disk_only_on_request),
    TEST(node, one_call_starts_three_servers_from_a_backup),
    TEST(node, one_call_creates_no_cluster_if_that_is_forbidden),
    TEST(node, calls_name_the_missing_bootstrap),
    TEST(node, witness_executes_nothing_until_it_starts_as_a_full_member),
    TEST(node, join_covers_or_reports_every_group),
    TEST(node, join_ends_at_timeout_or_close),
    TEST(node, backup_creates_a_new_cluster),
    TEST(node, running_server_repairs_itself),
    TEST(node, running_server_repairs_itself_in_pull_mode),
    TEST(node, server_without_snapshots_is_repaired_at_restart),
    TEST(node, leadership_and_problems_are_reported),
    TEST(node, proposal_is_executed_only_in_its_term),
    TEST(node, random_members_execute_each_command_once),
    TEST(node, invalid_arguments_change_nothing),
    TEST(node, configured_server_can_join_but_not_create),
    {NULL, NULL},
};
